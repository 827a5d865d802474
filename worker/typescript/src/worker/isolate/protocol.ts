// The messages between a worker and the processes that run its isolated jobs.

import type { Handler } from "../../client/handler.js";
import type { ProcessInfo } from "../process/process-tree.js";
import type { Calls, Delivery, Report } from "../protocol.js";
import type { Reply } from "../replies.js";

/** The environment variable that makes a program a job process. It holds an `Assignment` as JSON. */
export const ASSIGNMENT_VARIABLE = "WINDLASS_JOB_PROCESS";
/**
 * The file descriptor to which a job process writes why it kills itself. It cannot send a message for that,
 * because messages need the event loop, which may be blocked.
 */
export const REASON_FD = 4;
/** How long the timers, requests and subprocesses that a handler has left may go on before its process is killed. */
export const LEFTOVERS_WAIT_MS = 1_000;

export interface Assignment {
  workerPid: number;
  /** The keys of the isolated handlers. They select the right call of `work` in a program that has several. */
  handlers: string[];
  maxMemoryBytes: number | undefined;
  releaseOnStop: boolean;
}

/** Identifies a handler in both processes. */
export function keyOf({ source: { isSubscription, queue, kinds } }: Handler): string {
  return JSON.stringify(isSubscription ? [kinds[0], queue] : [kinds[0]]);
}

/** The calls of the network thread that a running job makes. */
export type JobCall = <Name extends "progress" | "request">(
  name: Name,
  ...args: Parameters<Calls[Name]>
) => ReturnType<Calls[Name]>;

/** The report of each job of a call, by lease. A suspended job has none. */
export type Reports = Map<string, Report | undefined>;

export type StopCause = "timeout" | "cancellation" | "interruption" | "silence" | "loss";

export type ToProcess =
  | { type: "run"; handler: string; deliveries: Delivery[]; isStopping: boolean }
  | { type: "stop"; lease: string; cause: StopCause }
  | { type: "stopping" }
  | Reply;

export type FromProcess =
  | { type: "ready" }
  /** The call has arrived, and its handler runs next. */
  | { type: "begun" }
  | { type: "call"; call: number; name: "progress" | "request"; args: unknown[] }
  | { type: "request"; lease: string; hasBegun: boolean }
  /**
   * Subprocesses that the worker must kill when the process ends. It could not find them itself once they
   * have left the session and lost their parent.
   */
  | { type: "subprocesses"; found: ProcessInfo[] }
  | { type: "emit"; lease: string; event: string | undefined }
  | { type: "suspended" | "cancelled" | "advanced"; lease: string }
  | { type: "uncaught"; lease: string; error: string }
  /**
   * The failure has reached Sentry and OpenTelemetry, so the worker must not record it again if it kills the process.
   */
  | { type: "recorded"; lease: string }
  /**
   * The reports of the jobs that were not stopped. They count even if the process is killed or crashes before `done`.
   */
  | { type: "decided"; reports: Reports }
  | { type: "done"; reports: Reports; isReusable: boolean; hasLeftovers: boolean }
  /** Follows a `done` with `hasLeftovers` once that work has ended. */
  | { type: "idle" };

/**
 * Wraps a message on the IPC channel. The application can use that channel too, for example to send `"ready"`
 * to a process manager.
 */
export interface Envelope<Message> {
  windlass?: Message;
}

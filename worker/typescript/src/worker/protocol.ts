// The messages between a worker and its network thread.

import { type Logger, REDELIVER_HEADER } from "../common.js";
import type { Endpoint } from "../transport.js";
import type { Reply } from "./replies.js";
import type { Session } from "./thread/session.js";

/** The start of the note that is stored in place of a result. */
export const RESULT_NOT_KEPT = "the result was not kept";

export const STOP_SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** Signals within this time count as one, because tools that forward a signal can make it arrive twice. */
export const SIGNAL_REPEAT_MS = 500;

export interface ProbeAddress {
  host: string;
  port: number;
}

export interface ThreadSettings {
  probe: ProbeAddress | undefined;
  endpoints: Endpoint[];
  /** Undefined if the worker does not handle signals. */
  stopTimeoutMs: number | undefined;
  releaseOnStop: boolean;
  stopUnconfirmed: boolean;
  /** Shared with the thread that serves the probes. */
  readiness?: Int32Array;
  /** The trusted certificates of the main thread, which a new thread does not inherit. */
  certificates?: string[];
}

/** A job in the response to a fetch. */
export interface Delivery {
  id: string;
  queue: string;
  kind: string;
  payload: unknown;
  lease: string;
  token: { epoch: number; delivery: number };
  attempt: number;
  max_attempts: number;
  enqueued_at: number;
  timeout_ms: number | null;
  tags: string[];
  headers: Record<string, string>;
}

/** Returns whether a job is dead after an interruption, because it must not start twice. */
export function startsOnlyOnce({ max_attempts, headers }: Delivery, releaseOnStop: boolean): boolean {
  return max_attempts === 1 && !releaseOnStop && headers[REDELIVER_HEADER] !== "1";
}

export interface FetchRequest {
  worker: string;
  count: number;
  wait_ms: number;
}

export interface FetchOptions {
  /** How long the fetched jobs may be held back to gather a call with many jobs. */
  gatherMs: number;
  /**
   * Whether a Windlass server has ever responded to this worker. Until then, a response from another program
   * is taken to mean a wrong URL.
   */
  hasBeenServed: boolean;
}

/** The body of the response to a fetch, and the cell of each job's `Claim`. */
export interface FetchResult {
  text: string;
  cells: Uint8Array;
}

/** The outcome of an attempt: the last segment of its route, and its body as JSON without the lease. */
export interface Report {
  action: "ack" | "fail" | "snooze" | "release";
  body: string;
  /** Whether the job is dead if its result is refused. */
  needsResult?: boolean;
}

export const RELEASE: Report = { action: "release", body: "{}" };

/**
 * The state of a lease. The server reports the first three. The worker sets `unconfirmed` if the server has
 * not answered its heartbeats for too long.
 */
export type LeaseState = "held" | "cancel_requested" | "lost" | "unconfirmed";

export type Backlog = "none" | "ready" | "rate_limited";

/** @internal The operations of the network thread that have a reply. `namespace` is an index. */
export interface Calls extends Pick<
  Session,
  "progress" | "request" | "backlog" | "forget" | "flush" | "announceStop" | "leave"
> {
  fetch(request: FetchRequest, options: FetchOptions, namespace: number): Promise<FetchResult | undefined>;
}

/** @internal */
export type ToThread =
  | ({ type: "report"; lease: string } & Report)
  | { type: "emit"; lease: string; event: string | undefined }
  | { type: "call"; call: number; name: keyof Calls; args: unknown[] }
  /** The answer to `overdue`. */
  | { type: "alive" }
  | { type: "pong" }
  /** The thread serves the probes, also for the other workers of the process. */
  | { type: "probes"; address: ProbeAddress; others: Int32Array[] }
  /** The process is exiting, and waits until the thread notifies `done`. */
  | { type: "exit"; reason: string; isInterruption: boolean; done: Int32Array };

export type FromThread =
  | Reply
  | { type: "lease"; lease: string; state: LeaseState }
  /** The stop timeout has passed since a signal. */
  | { type: "overdue" }
  | { type: "ping" }
  /** The server has said that the namespace with this index does not exist. */
  | { type: "deleted"; namespace: number }
  | { type: "log"; level: keyof Logger; message: string };

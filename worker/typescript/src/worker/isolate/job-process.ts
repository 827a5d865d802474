// The worker's handle for a job process, which runs one call of a handler at a time.

import { type ChildProcess, fork } from "node:child_process";
import type { Handler } from "../../client/handler.js";
import { Countdown } from "../../common.js";
import { guard } from "../process/exit-guard.js";
import { isAlive, kill, killTrees, type ProcessInfo, sessionOf } from "../process/process-tree.js";
import { STOP_SIGNALS } from "../protocol.js";
import { errorReply } from "../replies.js";
import type { RunningJob } from "../running-job.js";
import { Cancelled, Interrupted, LeaseLost, TimedOut, Unconfirmed } from "../stop-reasons.js";
import {
  type Assignment,
  ASSIGNMENT_VARIABLE,
  type Envelope,
  type FromProcess,
  type JobCall,
  keyOf,
  LEFTOVERS_WAIT_MS,
  REASON_FD,
  type Reports,
  type ToProcess,
} from "./protocol.js";

/** A subclass comes before its base class. */
const STOP_CAUSES = [
  [TimedOut, "timeout"],
  [Cancelled, "cancellation"],
  [Unconfirmed, "silence"],
  [Interrupted, "interruption"],
  [LeaseLost, "loss"],
] as const;

/** The last message of a call, or how the process has ended without it. */
type CallEnd = Extract<FromProcess, { type: "done" }> | string;

export class JobProcess {
  /** Resolves when the program has reached `work`. */
  readonly ready: Promise<void>;
  /** Resolves when the process has ended, with a text that says how. */
  readonly ended: Promise<string>;
  /**
   * The leases of the current call's jobs whose failure the process has already sent to Sentry and
   * OpenTelemetry.
   */
  readonly recorded = new Set<string>();
  /** The reports of the current call that have arrived before its end, by lease. */
  decided: Reports = new Map();
  isAlive = true;
  readonly #child: ChildProcess;
  readonly #call: JobCall;
  #jobs: RunningJob[] = [];
  /**
   * Subprocesses that the process has reported, and that are killed when it ends. They may have left its
   * session and lost their parent by then, so they could not be found otherwise.
   */
  #remembered: ProcessInfo[] = [];
  #onReady!: () => void;
  #onCallEnd: ((result: CallEnd) => void) | undefined;
  /** Why the process has ended itself, if it has. */
  #reason = "";
  #sentCalls = 0;
  #begunCalls = 0;
  /** Resolves when the work that the last call has left has ended. */
  #idle: Promise<void> | undefined;
  #onIdle: (() => void) | undefined;

  constructor(program: string, assignment: Assignment, call: JobCall) {
    this.#call = call;
    this.ready = new Promise((resolve) => (this.#onReady = resolve));
    const env = { ...process.env, [ASSIGNMENT_VARIABLE]: JSON.stringify(assignment) };
    // A detached process leads its own session and process group. Its subprocesses join these, and Ctrl-C
    // does not reach them.
    const detached = process.platform !== "win32";
    const child = fork(program, process.argv.slice(2), {
      env,
      detached,
      serialization: "advanced",
      stdio: ["ignore", "inherit", "inherit", "ipc", "pipe"],
    });
    this.#child = child;
    // The streams are missing if the process could not be created.
    child.stdio?.[REASON_FD]?.on("data", (text) => (this.#reason += text)).on("error", () => {});
    child.on("message", (envelope: Envelope<FromProcess> | null) => {
      if (envelope?.windlass) this.#receive(envelope.windlass);
    });
    child.on("exit", () => {
      this.isAlive = false;
      kill(-(child.pid as number));
      killTrees([...sessionOf(child.pid as number), ...this.#remembered.filter(isAlive)].map(({ pid }) => pid));
    });
    this.ended = new Promise((resolve) => {
      child.on("error", (error) => resolve(`its process could not be created (${error.message})`));
      child.on("close", (status, signal) =>
        resolve(
          `${this.#reason && `${this.#reason}; `}its process ${signal ? `was ended by signal ${signal}` : `exited with status ${status}`}`,
        ),
      );
    });
    void this.ended.then((how) => this.#onCallEnd?.(how));
    guard(child);
  }

  /**
   * Whether a stop signal may have ended the process: it has called `process.exit`, as a listener for the
   * signal would, or was killed by such a signal.
   */
  get mayHaveObeyedSignal(): boolean {
    return this.#child.exitCode !== null || STOP_SIGNALS.some((signal) => signal === this.#child.signalCode);
  }

  /** Whether the program has run to its end or exceeded the memory limit, as opposed to failing. */
  get hasEndedOnPurpose(): boolean {
    return this.#child.exitCode === 0 || this.#reason !== "";
  }

  /**
   * Whether the process has ended while it was idle after an earlier call, so that the current call never
   * began. This is never true for the first call, because a payload that crashes every process would then be
   * delivered for ever without using an attempt.
   */
  get hasMissedCall(): boolean {
    return this.#begunCalls > 0 && this.#begunCalls < this.#sentCalls;
  }

  /**
   * Runs a call, and returns the reports by lease. If the process ends first, it returns a text that says
   * how.
   */
  async run(handler: Handler, jobs: RunningJob[], isStopping: boolean): Promise<Reports | string> {
    this.#jobs = jobs;
    this.recorded.clear();
    this.decided.clear();
    this.#sentCalls++;
    this.#send({ type: "run", handler: keyOf(handler), deliveries: jobs.map(({ delivery }) => delivery), isStopping });
    const result = await new Promise<CallEnd>((resolve) => (this.#onCallEnd = resolve));
    this.#jobs = [];
    if (typeof result === "string") return result;
    // The next attempt must not begin while subprocesses of this one are running.
    if (!result.isReusable) await this.kill();
    return result.reports;
  }

  /**
   * Waits for the work that the last call has left running. Kills the process if that takes too long, so that
   * the work cannot harm the next job.
   */
  async awaitLeftovers(): Promise<void> {
    if (!this.#idle) return;
    const limit = new Countdown(LEFTOVERS_WAIT_MS, () => void this.kill());
    await Promise.race([this.#idle, this.ended]);
    limit.cancel();
    this.#idle = undefined;
  }

  /** Tells the process to abort `job.signal` of this job. */
  stop({ lease }: RunningJob, reason: Error): void {
    const [, cause] = STOP_CAUSES.find(([type]) => reason instanceof type) ?? [];
    if (cause) this.#send({ type: "stop", lease, cause });
  }

  announceStop(): void {
    this.#send({ type: "stopping" });
  }

  /** Kills the process and its subprocesses, including those that have left its process group. */
  kill(): Promise<string> {
    if (this.isAlive && this.#child.pid !== undefined) killTrees([this.#child.pid]);
    this.isAlive = false;
    return this.ended;
  }

  /**
   * Sends a message. Errors are ignored, because they mean that the process has ended, which `ended` reports.
   */
  #send(message: ToProcess): void {
    if (this.#child.connected) this.#child.send({ windlass: message }, () => {});
  }

  #receive(message: FromProcess): void {
    const job = this.#jobs.find(({ lease }) => "lease" in message && lease === message.lease);
    switch (message.type) {
      case "ready":
        return this.#onReady();
      case "begun":
        return void this.#begunCalls++;
      case "decided":
        return void (this.decided = message.reports);
      case "done":
        if (message.hasLeftovers) this.#idle = new Promise((resolve) => (this.#onIdle = resolve));
        return this.#onCallEnd?.(message);
      case "idle":
        return this.#onIdle?.();
      case "subprocesses":
        return void (this.#remembered = [...this.#remembered.filter(isAlive), ...message.found]);
      case "uncaught":
        return job?.abort(Object.assign(new Error(message.error), { stack: message.error }));
      case "suspended":
        return job?.suspend();
      case "advanced":
        return job?.advance();
      case "cancelled":
        return job?.abort(new Cancelled());
      case "emit":
        return job?.sendEvent(message.event);
      case "recorded":
        return void this.recorded.add(message.lease);
      case "request":
        return job?.countRequest(message.hasBegun);
      case "call": {
        const { call, name, args } = message;
        (Reflect.apply(this.#call, undefined, [name, ...args]) as Promise<unknown>).then(
          (value) => this.#send({ type: "reply", call, value }),
          (error) => this.#send(errorReply(call, error)),
        );
      }
    }
  }
}

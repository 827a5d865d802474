// A job from its delivery until its outcome is known.

import { TIMER_MS_MAX } from "../duration.js";
import { TimeoutError, WindlassError } from "../errors.js";
import type { Job, Supervisor } from "../handler.js";
import type { Logger } from "../log.js";
import { Snooze } from "../outcomes.js";
import type { Producer } from "../producer.js";
import { AttemptLog } from "./attempt-log.js";
import type { Delivery, LeaseState } from "./protocol.js";
import type { StepBackend } from "./step-backend.js";
import { Steps } from "./steps.js";

/** The number of characters of a progress message that are sent. */
const PROGRESS_LENGTH_MAX = 500;
/** The server starts a job's timeout before the job arrives here, so it may announce the timeout this much earlier. */
const TIMEOUT_SKEW_MS = 1_000;

/** How a running job reaches the server. */
export interface JobLink {
  progress(lease: string, percent: number, message: string): Promise<LeaseState>;
  steps(delivery: Delivery): StepBackend;
}

export class RunningJob implements Job, Supervisor {
  readonly id: string;
  readonly queue: string;
  readonly kind: string;
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly enqueuedAt: Date;
  readonly group: string | undefined;
  readonly tags: string[];
  readonly headers: Record<string, string>;
  readonly token: Job["token"];
  /** Called when the job gets its first reason to stop. */
  onStop: ((reason: Error) => void) | undefined;
  readonly #delivery: Delivery;
  readonly #link: JobLink;
  readonly #timer: NodeJS.Timeout | undefined;
  readonly #arrivedAt = performance.now();
  /** Created on demand, because it costs more than the rest of an empty job. */
  #controller: AbortController | undefined;
  #log: AttemptLog | undefined;
  #stopReason: Error | undefined;
  #hasEnded = false;
  /** Set once a handler of single jobs runs. */
  #run: { producer: Producer; reject(error: Error): void } | undefined;
  #steps: Steps | undefined;
  #interruption: Error | undefined;

  constructor(delivery: Delivery, link: JobLink) {
    this.id = delivery.id;
    this.queue = delivery.queue;
    this.kind = delivery.kind;
    this.attempt = delivery.attempt;
    this.maxAttempts = delivery.max_attempts;
    this.enqueuedAt = new Date(delivery.enqueued_at);
    this.group = delivery.headers["windlass-group"];
    this.tags = delivery.tags;
    this.headers = delivery.headers;
    this.token = delivery.token;
    this.#delivery = delivery;
    this.#link = link;
    // The server announces a timeout too, but only at the next heartbeat, and in the same way as a cancellation.
    const timeoutMs = delivery.timeout_ms;
    if (timeoutMs !== null && timeoutMs <= TIMER_MS_MAX) {
      this.#timer = setTimeout(() => this.#timeOut(), timeoutMs);
    }
  }

  get lease(): string {
    return this.#delivery.lease;
  }

  get payload(): unknown {
    return this.#delivery.payload;
  }

  /** Why the handler should stop, if it should. */
  get stopReason(): Error | undefined {
    return this.#stopReason;
  }

  get hasEnded(): boolean {
    return this.#hasEnded;
  }

  /** Whether the run has ended at a suspension or a misuse of steps, although the handler has not returned. */
  get isInterrupted(): boolean {
    return this.#interruption !== undefined;
  }

  /** Whether the server has ended the lease at a wait, so that there is nothing to report. */
  get isSuspended(): boolean {
    return this.#stopReason instanceof Suspended;
  }

  /** The value of `performance.now()` at which half of the job's timeout has passed. */
  get halfTimeAt(): number {
    return this.#arrivedAt + (this.#delivery.timeout_ms ?? Infinity) / 2;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#stopReason) this.#controller.abort(this.#stopReason);
    return this.#controller.signal;
  }

  // This is a property, so that a handler can destructure it.
  readonly log = (message: string, level: keyof Logger = "info"): void => {
    if (typeof message !== "string" || !["info", "warn", "error"].includes(level)) {
      throw new TypeError('log() takes a text and optionally "info", "warn" or "error", as in log("slow", "warn")');
    }
    (this.#log ??= new AttemptLog()).add(level, message);
  };

  /** Returns an error text followed by the lines that the handler has logged, if there are any. */
  withLog(error: string): string {
    return this.#log?.appendTo(error) ?? error;
  }

  // This is a property, so that a handler can destructure it.
  readonly progress = (percent: number, message = ""): Promise<void> => {
    // Handlers often do not await the promise, and an unhandled rejection would end the process.
    if (typeof percent !== "number" || typeof message !== "string") {
      throw new TypeError('progress() takes a percentage and optionally a text, as in progress(50, "half")');
    }
    const sending = this.#reportProgress(percent, message);
    sending.catch(() => {});
    return sending;
  };

  async #reportProgress(percent: number, message: string): Promise<void> {
    const whole = Math.min(100, Math.max(0, Math.trunc(percent) || 0));
    const text = message.slice(0, PROGRESS_LENGTH_MAX).toWellFormed();
    if (!this.#hasEnded) this.applyState(await this.#link.progress(this.lease, whole, text));
    if (this.#stopReason instanceof LeaseLost) throw this.#stopReason;
  }

  // These are getters, so that a handler can destructure them, and a job that uses none does not pay for them.
  get step(): Job["step"] {
    return this.#method("step");
  }

  get save(): Job["save"] {
    return this.#method("save");
  }

  get saved(): Job["saved"] {
    return this.#method("saved");
  }

  get sleep(): Job["sleep"] {
    return this.#method("sleep");
  }

  get waitFor(): Job["waitFor"] {
    return this.#method("waitFor");
  }

  get runAll(): Job["runAll"] {
    return this.#method("runAll");
  }

  get addToBatch(): Job["addToBatch"] {
    return this.#method("addToBatch");
  }

  #method<Name extends keyof Job & keyof Steps>(name: Name): Job[Name] {
    const method = (...args: unknown[]): unknown => {
      if (!this.#run) throw new TypeError(`${name}() works only inside a function of handle(), not in handleMany() or before next() in a hook`);
      this.#steps ??= new Steps(this, this.#run.producer, this.#link.steps(this.#delivery));
      return Reflect.apply(this.#steps[name], undefined, args);
    };
    return method as Job[Name];
  }

  supervise(producer: Producer, run: () => Promise<unknown>): Promise<unknown> {
    // A hook may call `next()` again.
    if (this.#interruption) return Promise.reject(this.#interruption);
    this.#steps = undefined;
    return new Promise((resolve, reject) => {
      this.#run = { producer, reject };
      const onReturn = (result: unknown): void => {
        if (this.isSuspended) producer.log("warn", `the handler of job ${this.id} (${this.kind}) went on after the job was suspended; do not use a wait in Promise.race`);
        if (this.#steps) this.#steps.finish(true).then(() => resolve(result), reject);
        else resolve(result);
      };
      run().then(onReturn, (error) => (this.#steps ? this.#steps.finish(false).then(() => reject(error)) : reject(error)));
    });
  }

  /** Ends the run with this error, without waiting for the handler. */
  interrupt(error: Error): void {
    this.#interruption ??= error;
    this.#run?.reject(error);
  }

  /** Ends the run after the server has suspended the job. */
  suspend(): void {
    const reason = new Suspended();
    this.interrupt(reason);
    this.abort(reason);
  }

  /** Applies the state of the lease that the server has returned. */
  applyState(state: LeaseState): void {
    if (this.#hasEnded || this.isSuspended || state === "held") return;
    // The end of the lease can arrive before the response to the wait that has caused it.
    if (state === "lost" && this.#steps?.isWaitInFlight) return this.suspend();
    const leftMs = (this.#delivery.timeout_ms ?? Infinity) - (performance.now() - this.#arrivedAt);
    if (state === "lost") this.abort(new LeaseLost("the worker has lost the job's lease"));
    else if (leftMs < TIMEOUT_SKEW_MS) this.#timeOut();
    else this.abort(new WindlassError("cancelled", "the job was cancelled"));
  }

  #timeOut(): void {
    this.abort(new TimeoutError(`the job timed out after ${this.#delivery.timeout_ms} ms`));
  }

  abort(reason: Error): void {
    const isFirst = !this.#stopReason;
    if (isFirst || reason instanceof Suspended || (reason instanceof LeaseLost && !this.isSuspended)) this.#stopReason = reason;
    this.#controller?.abort(reason);
    if (isFirst) this.onStop?.(reason);
  }

  /** Marks the outcome as known. */
  end(): void {
    clearTimeout(this.#timer);
    this.#hasEnded = true;
  }
}

/** Hooks and spans treat a suspension as they treat a snooze: the job runs again later, and has not failed. */
class Suspended extends Snooze {
  override name = "Suspended";
  override message = "the job was suspended";

  constructor() {
    super(0);
  }
}

/** The job may already be running elsewhere, and the outcome of this attempt does not count. */
export class LeaseLost extends WindlassError {
  constructor(message: string) {
    super("stale_lease", message);
  }
}

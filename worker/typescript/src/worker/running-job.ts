// A job from its delivery until its outcome is known.

import { TIMER_MS_MAX } from "../duration.js";
import { TimeoutError, WindlassError } from "../errors.js";
import type { Job } from "../handler.js";
import type { Logger } from "../log.js";
import { AttemptLog } from "./attempt-log.js";
import type { Delivery, LeaseState } from "./protocol.js";

/** The number of characters of a progress message that are sent. */
const PROGRESS_LENGTH_MAX = 500;
/** The server starts a job's timeout before the job arrives here, so it may announce the timeout this much earlier. */
const TIMEOUT_SKEW_MS = 1_000;

export type SendProgress = (lease: string, percent: number, message: string) => Promise<LeaseState>;

export class RunningJob implements Job {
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
  readonly #sendProgress: SendProgress;
  readonly #timer: NodeJS.Timeout | undefined;
  readonly #arrivedAt = performance.now();
  /** Created on demand, because it costs more than the rest of an empty job. */
  #controller: AbortController | undefined;
  #log: AttemptLog | undefined;
  #stopReason: Error | undefined;
  #hasEnded = false;

  constructor(delivery: Delivery, sendProgress: SendProgress) {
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
    this.#sendProgress = sendProgress;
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
    if (!this.#hasEnded) this.applyState(await this.#sendProgress(this.lease, whole, text));
    if (this.#stopReason instanceof LeaseLost) throw this.#stopReason;
  }

  /** Applies the state of the lease that the server has returned. */
  applyState(state: LeaseState): void {
    if (this.#hasEnded || state === "held") return;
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
    if (isFirst || reason instanceof LeaseLost) this.#stopReason = reason;
    this.#controller?.abort(reason);
    if (isFirst) this.onStop?.(reason);
  }

  /** Marks the outcome as known. */
  end(): void {
    clearTimeout(this.#timer);
    this.#hasEnded = true;
  }
}

/** The job may already be running elsewhere, and the outcome of this attempt does not count. */
export class LeaseLost extends WindlassError {
  constructor(message: string) {
    super("stale_lease", message);
  }
}

// Counts the timeout of a job, without outages of the server and without the time for which other code blocks the event
// loop.

import { TIMER_MS_MAX } from "../common.js";
import { measureBlocking, totalBlockedMs } from "./blocking.js";
import { OutageClock } from "./outage-clock.js";

/** The shortest time between two checks of a timeout that is being postponed. */
const POSTPONED_CHECK_MS = 100;
/**
 * The most time by which blocking by other code extends a timeout. It is less than the 60 s after the timeout
 * at which the server takes a job back.
 */
export const EXCUSED_BLOCKING_MS_MAX = 45_000;

interface Timed {
  readonly context: { blockedMs: number } | undefined;
  timeOut(): void;
}

export class JobTimeout {
  readonly outages = new OutageClock();
  readonly #ms: number;
  readonly #job: Timed;
  readonly #arrivedAt = performance.now();
  #started: { at: number; blockedMs: number } | undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor(ms: number, job: Timed) {
    this.#ms = ms;
    this.#job = job;
  }

  /**
   * The value of `performance.now()` at which half of the timeout has passed since the job's arrival in this
   * worker.
   */
  get halfTimeAt(): number {
    return this.#arrivedAt + this.#ms / 2;
  }

  /** How long code that is not the job's own has blocked the event loop since the start. */
  get blockedByOthersMs(): number {
    return this.#started
      ? Math.max(0, totalBlockedMs() - this.#started.blockedMs - (this.#job.context?.blockedMs ?? 0))
      : 0;
  }

  get leftMs(): number {
    return this.#started ? this.#ms - (performance.now() - this.#started.at) + this.#excusedMs : this.#ms;
  }

  get #excusedMs(): number {
    return this.outages.totalMs + Math.min(this.blockedByOthersMs, EXCUSED_BLOCKING_MS_MAX);
  }

  start(): void {
    measureBlocking();
    this.#started = { at: performance.now(), blockedMs: totalBlockedMs() };
    if (this.#ms <= TIMER_MS_MAX) this.#timer = setTimeout(() => this.#check(), this.#ms);
  }

  cancel(): void {
    clearTimeout(this.#timer);
  }

  #check(): void {
    if (this.#excusedMs === 0 || this.leftMs <= 0) this.#job.timeOut();
    else this.#timer = setTimeout(() => this.#check(), Math.max(this.leftMs, POSTPONED_CHECK_MS));
  }
}

// A time limit that a blocked event loop does not use up.

import { TIMER_MS_MAX } from "./duration.js";

/** A request needs several turns of the event loop, and each slice contains at least one. */
const SLICES = 20;

/**
 * After the event loop was blocked, a plain timer fires before the response that has arrived meanwhile is read. This one
 * runs as a series of short timers, so a block of any length uses at most one of them.
 */
export class Countdown {
  readonly #sliceMs: number;
  #slicesLeft = SLICES;
  #sliceStart = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(ms: number, onEnd?: () => void) {
    this.#sliceMs = Math.min(ms / SLICES, TIMER_MS_MAX);
    this.#startSlice(onEnd);
  }

  get leftMs(): number {
    return Math.max(0, this.#slicesLeft * this.#sliceMs - Math.min(this.#sliceMs, performance.now() - this.#sliceStart));
  }

  cancel(): void {
    clearTimeout(this.#timer);
  }

  #startSlice(onEnd: (() => void) | undefined): void {
    this.#sliceStart = performance.now();
    this.#timer = setTimeout(() => (--this.#slicesLeft > 0 ? this.#startSlice(onEnd) : onEnd?.()), Math.ceil(this.#sliceMs));
  }
}

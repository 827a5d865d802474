// A time limit that a blocked event loop does not use up.

import { startTimer } from "./timer.js";

/** A request needs several turns of the event loop, and each slice contains at least one. */
const SLICES_MIN = 20;
const SLICE_MS_MAX = 250;

/**
 * After the event loop was blocked, a plain timer fires before the response that has arrived meanwhile is read. A
 * countdown runs as a series of short timers, so a block of any length uses at most one of them.
 */
export class Countdown {
  usedMs = 0;
  leftMs: number;
  #cancel: () => void;

  /** `onTick` is called after each slice except the last. */
  constructor(ms: number, onEnd?: () => void, onTick?: () => void) {
    const sliceMs = Math.ceil(Math.min(ms / SLICES_MIN, SLICE_MS_MAX));
    this.leftMs = ms;
    const tick = (): void => {
      this.usedMs += sliceMs;
      this.leftMs -= sliceMs;
      if (this.leftMs <= 0) return onEnd?.();
      this.#cancel = startTimer(tick, sliceMs);
      onTick?.();
    };
    this.#cancel = startTimer(tick, sliceMs);
  }

  cancel(): void {
    this.#cancel();
  }
}

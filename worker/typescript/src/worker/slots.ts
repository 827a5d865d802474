// Counts the calls of one `Lane` of handlers, and gives its free slots to the namespaces in turn.

import { setImmediate as nextTurn } from "node:timers/promises";

/**
 * How many abandoned calls for each slot give up their slots at once. Further ones keep their slots for some
 * time, because abandoned calls still use memory and connections.
 */
const ABANDONED_PER_SLOT_MAX = 10;

interface Waiter {
  most: number;
  resolve(slots: number): void;
}

export class Slots {
  readonly size: number;
  /** The number of calls that have not ended, including the abandoned ones. Call `wake` after a decrease. */
  calls = 0;
  abandoned = 0;
  #reserved = 0;
  /** In order of arrival. */
  readonly #waiters = new Set<Waiter>();
  #isWaking = false;
  #isClosed = false;

  constructor(size: number) {
    this.size = size;
  }

  get abandonedMax(): number {
    return this.size * ABANDONED_PER_SLOT_MAX;
  }

  get #free(): number {
    return this.size - this.calls - this.#reserved + Math.min(this.abandoned, this.abandonedMax);
  }

  /** Waits for a free slot, and reserves up to `most` until `unreserve`. Returns 0 after the timeout or `close`. */
  async reserve(most: number, timeoutMs?: number): Promise<number> {
    if (this.#isClosed) return 0;
    if (this.#waiters.size === 0 && this.#free > 0) return this.#take(most);
    let timer: NodeJS.Timeout | undefined;
    const reserved = await new Promise<number>((resolve) => {
      const waiter = { most, resolve };
      this.#waiters.add(waiter);
      if (timeoutMs !== undefined) timer = setTimeout(() => this.#waiters.delete(waiter) && resolve(0), timeoutMs);
    });
    clearTimeout(timer);
    return reserved;
  }

  unreserve(slots: number): void {
    this.#reserved -= slots;
    this.wake();
  }

  #take(most: number): number {
    const slots = Math.min(most, this.#free);
    this.#reserved += slots;
    return slots;
  }

  /**
   * Passes the free slots to the waiters in the next turn of the event loop, so that the slots of other
   * handlers that end in this turn go into the same fetch.
   */
  wake(): void {
    if (this.#isWaking || this.#waiters.size === 0) return;
    this.#isWaking = true;
    void nextTurn().then(() => {
      this.#isWaking = false;
      for (const waiter of this.#waiters) {
        if (this.#free <= 0) break;
        this.#waiters.delete(waiter);
        waiter.resolve(this.#take(waiter.most));
      }
    });
  }

  close(): void {
    this.#isClosed = true;
    for (const { resolve } of this.#waiters) resolve(0);
    this.#waiters.clear();
  }
}

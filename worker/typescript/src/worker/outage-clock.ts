// Measures how long a job has waited for an unavailable server. That time does not count towards its timeout.

/** A request may take this long before the wait counts as an outage. */
const ANSWER_MS_MAX = 1_000;

export class OutageClock {
  /** The length of the outages that are over. */
  #pastMs = 0;
  #requests = 0;
  /** The value of `performance.now()` since which requests have been pending and none has ended. */
  #silentSince = 0;

  get totalMs(): number {
    return this.#pastMs + (this.#requests > 0 ? Math.max(0, performance.now() - this.#silentSince - ANSWER_MS_MAX) : 0);
  }

  /** Records the beginning or the end of a request. */
  count(hasBegun: boolean): void {
    if (!hasBegun) this.#pastMs = this.totalMs;
    if (!hasBegun || this.#requests === 0) this.#silentSince = performance.now();
    this.#requests += hasBegun ? 1 : -1;
  }
}

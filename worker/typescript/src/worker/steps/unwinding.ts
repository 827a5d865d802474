// Ends a handler whose run is over by throwing into it, so that it releases its locks and connections.

import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { never, RunEnded } from "../../common.js";

/** How long the end of a run waits for the handler to clean up. */
export const UNWIND_MS = 5_000;
/**
 * After `UNWIND_MS`, new calls are rejected only after a delay, and only this many. Further ones never
 * settle.
 */
const LATE_CALLS_MAX = 100;
const LATE_CALL_DELAY_MS = 100;

/** The state of unwinding for one call of a handler. */
export class Unwinding {
  #begin = (): void => {};
  readonly #begun = new Promise<void>((resolve) => (this.#begin = resolve));
  #deadline = Infinity;
  #lateCalls = 0;

  /**
   * Returns the promise for a step or wait that will have no outcome in this run. It rejects with `RunEnded`
   * once `begin` was called. `isNew` means that the call was made after the run had ended.
   */
  async abandon(isNew: boolean): Promise<never> {
    await this.#begun;
    // A handler that catches every error and tries again must neither block the event loop nor go on for ever.
    await nextTurn();
    if (isNew && performance.now() > this.#deadline)
      await (++this.#lateCalls > LATE_CALLS_MAX ? never() : sleep(LATE_CALL_DELAY_MS, undefined, { ref: false }));
    throw new RunEnded();
  }

  /** Rejects the promises that `abandon` has returned, and starts the time for the cleanup. */
  begin(): void {
    this.#deadline = Math.min(this.#deadline, performance.now() + UNWIND_MS);
    this.#begin();
  }
}

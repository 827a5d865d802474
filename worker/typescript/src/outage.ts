// Decides how long a call that has waited in a line may still try to reach the server.

import { Unreachable } from "./errors.js";

/** With less time than this, a line of nearly expired calls would never notice that the server is back. */
const TRY_MS_MIN = 1_000;

/** The time in the line counts towards `giveUpAfter` only while the calls in front get no response, so a long line fails no call. */
export class Outage {
  /** The error of the last call, if it has given up. */
  error: Unreachable | undefined;
  #respondedAt = 0;

  /** Returns the time left for a call that has waited since `since`, or 0 if it must throw `error`. */
  leftMs(since: number, giveUpMs: number): number {
    if (!this.error) return giveUpMs;
    const leftMs = Math.ceil(giveUpMs - (performance.now() - Math.max(since, this.#respondedAt)));
    return leftMs <= 0 ? 0 : Math.min(giveUpMs, Math.max(leftMs, TRY_MS_MIN));
  }

  /** Notes how a call ends, and passes its outcome on. */
  async watch<Response>(call: Promise<Response>): Promise<Response> {
    let failure: Unreachable | undefined;
    try {
      return await call;
    } catch (error) {
      if (error instanceof Unreachable) failure = error;
      throw error;
    } finally {
      this.error = failure;
      if (!failure) this.#respondedAt = performance.now();
    }
  }
}

// Decides how long a call that has waited for a connection may still try to reach the server.

import { Unreachable } from "../common.js";
import { TRY_MS_MIN } from "./connection.js";

/**
 * Waiting for a connection counts towards `giveUpAfter` only while the server does not respond, so that load alone
 * fails no call.
 */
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

  /** Notes how a call has ended: with its error, or without one if it has succeeded. */
  note(error?: unknown): void {
    this.error = error instanceof Unreachable ? error : undefined;
    if (!this.error) this.#respondedAt = performance.now();
  }
}

// The retry loop of the client and the worker.

import { hasCode, messageOf, sleep, StoreFull, Unreachable } from "../common.js";
import { classify, isTransient } from "./classify.js";
import type { Request } from "./request.js";

/** The longest pause between two tries. A restarted server waits only one lease for its workers. */
const PAUSE_MS_MAX = 1_000;

interface Retries<Value> extends Pick<Request, "isOnceOnly" | "signal"> {
  /** The first try, if the caller has already made it. */
  first?: Promise<Value>;
  /** The time until the deadline. By default there is none. */
  leftMs?(): number;
  /** Whether an error is retried. Defaults to `isTransient`. */
  when?(error: unknown, failures: number): boolean;
  /** Returns the error to throw at the deadline. `doubt` is the error of the last try that may have taken effect. */
  giveUp?(error: unknown, doubt: unknown): unknown;
}

/** Calls `send` until it succeeds, with growing pauses. */
export async function retry<Value>(
  send: () => Promise<Value>,
  { first, isOnceOnly, signal, leftMs = () => Infinity, when = isTransient, giveUp }: Retries<Value>,
): Promise<Value> {
  let doubt: unknown;
  for (let failures = 1; ; failures++, first = undefined) {
    try {
      return await (first ?? send());
    } catch (error) {
      signal?.throwIfAborted();
      // `StoreFull` promises that nothing was stored, which must be true of all tries.
      if (!when(error, failures)) throw doubt && error instanceof StoreFull ? unconfirmed(doubt) : error;
      if (classify(error).effect === "unknown") doubt = error;
      if (isOnceOnly && doubt) throw unconfirmed(doubt);
      if (leftMs() <= 0) throw giveUp?.(error, doubt) ?? error;
      if (hasCode(error, "timeout")) failures = 0;
      await sleep(Math.min(pauseMs(failures), leftMs()), signal);
      signal?.throwIfAborted();
    }
  }
}

/** Returns the pause after this many consecutive failures. The first may be only an idle connection that was closed. */
export function pauseMs(failures: number): number {
  return failures <= 1 ? 0 : Math.min(25 * 2 ** failures, PAUSE_MS_MAX) * (0.5 + Math.random() / 2);
}

/** Returns the error for a try that may have taken effect. */
export function unconfirmed(doubt: unknown): Unreachable {
  return new Unreachable(
    `the request was not confirmed, and may or may not have taken effect (${messageOf(doubt)})`,
    doubt,
  );
}

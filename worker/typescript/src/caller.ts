// Lets a request that a handler makes outlast an outage, so that the job does not lose an attempt to it.

import { StoreFull, Unreachable } from "./errors.js";

/** The running call of a handler. */
export interface Caller {
  /** Whether the call's jobs come from the server at this URL. */
  isServedBy(url: string): boolean;
  /** Whether one of its jobs is still meant to run. */
  isRunning(): boolean;
  /** Postpones the timeouts of its jobs while the server does not answer. */
  waitForServer<Value>(request: Promise<Value>): Promise<Value>;
}

const PAUSE_MS = 100;

/** Each copy of the worker's code adds a function here, because the main entry must not import `node:async_hooks`. */
export const callerFinders = ((globalThis as Record<symbol, unknown>)[Symbol.for("windlass-queue.callers")] ??= []) as (() => Caller | undefined)[];

/**
 * Calls `send`, which must be safe to repeat. Inside a handler it does so again after `Unreachable` while the job runs.
 * This applies only to the job's own server, because a job must not wait for ever for another one.
 */
export function outlastOutage<Value>(urls: readonly string[], send: () => Promise<Value>): Promise<Value> {
  for (const find of callerFinders) {
    const caller = find();
    if (caller?.isRunning() && urls.some((url) => caller.isServedBy(url))) return caller.waitForServer(repeat(caller, send));
  }
  return send();
}

async function repeat<Value>(caller: Caller, send: () => Promise<Value>): Promise<Value> {
  let unconfirmed: Unreachable | undefined;
  for (;;) {
    try {
      return await send();
    } catch (error) {
      // A full store may need this job's slot to get room. After a lost response, "nothing was stored" may be untrue.
      if (error instanceof StoreFull) throw unconfirmed ?? error;
      if (!(error instanceof Unreachable) || !caller.isRunning()) throw error;
      unconfirmed = error;
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
  }
}

// Lets a request that a handler makes outlast an outage, so that the job does not lose an attempt to it.

import { type Connection, hadNoEffect, pauseMs } from "./connection.js";
import { sleep } from "./duration.js";
import { hasCode, isForeign, StoreFull, Unreachable, WindlassError } from "./errors.js";

interface CallingJob {
  kind: string;
  headers: Readonly<Record<string, string>>;
  hasEnqueued: boolean;
  /** The kinds for which this run has repeated an idempotency key. */
  repeatedKinds?: Set<string> | undefined;
}

/** The running call of a handler. */
export interface Caller {
  /** Empty once the call has ended. */
  readonly jobs: readonly CallingJob[];
  /** Whether the call's jobs come from the server at this URL. */
  isServedBy(url: string): boolean;
  /** Whether one of its jobs is still meant to run. */
  isRunning(): boolean;
  /** Postpones the timeouts of its jobs while the server does not answer. */
  waitForServer<Value>(request: Promise<Value>): Promise<Value>;
  /** Notes that the call awaits a job of this queue. A worker from an older copy of the package lacks the method. */
  waitForResult?<Value>(queue: string, wait: Promise<Value>): Promise<Value>;
}

const PAUSE_MS_MIN = 100;
/** A proxy that refuses a request for this long probably has a rule against it, and the job's timeout would never end the wait. */
const FOREIGN_MS_MAX = 300_000;

/** Each copy of the worker's code adds a function here, because the main entry must not import `node:async_hooks`. */
export const callerFinders = ((globalThis as Record<symbol, unknown>)[Symbol.for("windlass-queue.callers")] ??= []) as (() => Caller | undefined)[];

/** Returns the jobs whose handler has started the running code. */
export const callingJobs = (): Caller["jobs"] => callerFinders.flatMap((find) => find()?.jobs ?? []);

/**
 * Notes in the calling jobs whether another run would repeat this enqueue. An idempotency key may be random, so it counts as a
 * protection only after a duplicate of the same kind has shown that the handler repeats its keys.
 */
export function noteEnqueue(callers: Caller["jobs"], kind: string, { hasKey, isDuplicate }: { hasKey: boolean; isDuplicate: boolean }): void {
  for (const job of callers) {
    if (isDuplicate && hasKey) (job.repeatedKinds ??= new Set()).add(kind);
    else if (!isDuplicate && !(hasKey && job.repeatedKinds?.has(kind))) job.hasEnqueued = true;
  }
}

/** Returns `wait`. Inside a handler it lets the worker notice that its slots wait for jobs that need these slots. */
export function noteResultWait<Value>(queue: string, wait: Promise<Value>): Promise<Value> {
  return callerFinders.map((find) => find()).find((caller) => caller?.isRunning())?.waitForResult?.(queue, wait) ?? wait;
}

/** Returns the running call, if its jobs come from this server. A job must not wait for ever for another server. */
function callerAt(urls: readonly string[]): Caller | undefined {
  for (const find of callerFinders) {
    const caller = find();
    if (caller?.isRunning() && urls.some((url) => caller.isServedBy(url))) return caller;
  }
  return undefined;
}

/**
 * Calls `send`. Inside a handler it does so again while the job runs and the server, its database or a proxy is away.
 * `send` must be safe to repeat, unless `isOnceOnly` is set.
 */
export function outlastOutage<Value>(urls: readonly string[], send: () => Promise<Value>, isOnceOnly = false): Promise<Value> {
  const caller = callerAt(urls);
  return caller ? caller.waitForServer(repeat(caller, send, isOnceOnly)) : send();
}

/**
 * Returns a wrapper for waits, which their callers repeat after `Unreachable`. A proxy's response becomes that error inside a
 * handler. Elsewhere it does so for a limited time, and only if the URL has worked before.
 */
export function waitsThroughProxy(connection: Connection): <Value>(wait: Promise<Value>) => Promise<Value> {
  let foreignSince = Infinity;
  return async (wait) => {
    const isInHandler = callerAt(connection.endpoint.urls) !== undefined;
    try {
      const value = await wait;
      foreignSince = Infinity;
      return value;
    } catch (error) {
      if (hasCode(error, "timeout")) foreignSince = Infinity;
      if (!isForeign(error)) throw error;
      foreignSince = Math.min(foreignSince, performance.now());
      const mayPass = isInHandler || (connection.hasBeenServed && performance.now() - foreignSince <= FOREIGN_MS_MAX);
      throw mayPass ? new Unreachable(error.message, error) : error;
    }
  };
}

async function repeat<Value>(caller: Caller, send: () => Promise<Value>, isOnceOnly: boolean): Promise<Value> {
  let doubt: WindlassError | undefined;
  let foreignSince = Infinity;
  for (let failures = 1; ; failures++) {
    try {
      return await send();
    } catch (error) {
      if (!(error instanceof Unreachable) && !isForeign(error) && !hasCode(error, "store_failed")) throw error;
      // With `isOnceOnly`, `Unreachable` follows the first try that is in doubt, so its cause speaks for all tries.
      const isRefused = error instanceof StoreFull || (isOnceOnly && hadNoEffect(error.cause instanceof WindlassError ? error.cause : error));
      if (!isRefused && isOnceOnly) throw error;
      if (!isRefused) doubt = error;
      foreignSince = isForeign(error) ? Math.min(foreignSince, performance.now()) : Infinity;
      // A full store may need this job's slot to get room.
      const isFull = error instanceof StoreFull && !error.isOutage;
      if (isFull || !caller.isRunning() || performance.now() - foreignSince > FOREIGN_MS_MAX) throw error instanceof StoreFull && doubt ? unconfirmed(doubt) : error;
      await sleep(Math.max(PAUSE_MS_MIN, pauseMs(failures)));
    }
  }
}

/** Returns the error that replaces `StoreFull` after a try that may have taken effect. */
export function unconfirmed(doubt: WindlassError): Unreachable {
  return doubt instanceof Unreachable ? doubt : new Unreachable(`the request was not confirmed, and may or may not have taken effect (${doubt.message})`, doubt);
}

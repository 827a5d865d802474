// Lets a request that a handler makes outlast an outage, so that the job does not lose an attempt to it.

import { deadlineIn, messageOf, type Eager, sharedValue, Unreachable } from "../common.js";
import type { CallContext } from "../worker/call-context.js";
import { classify, isForeign, isTransient } from "./classify.js";
import type { Connection } from "./connection.js";
import { retry } from "./retry.js";

/** @internal The running call of a handler. */
type Caller = Pick<CallContext, "jobs" | "isServedBy" | "isRunning" | "waitForServer" | "waitForResult" | "track">;

/**
 * A proxy that refuses a request for this long probably has a rule against it, and the job's timeout would never end
 * the wait.
 */
const FOREIGN_MS_MAX = 300_000;

/**
 * @internal Each copy of the worker's code adds a function here, because the main entry must not import
 * `node:async_hooks`.
 */
export const callerFinders = sharedValue<(() => Caller | undefined)[]>("callers", []);

/** @internal Returns the jobs whose handler has started the running code. */
export const callingJobs = (): Caller["jobs"] => callerFinders.flatMap((find) => find()?.jobs ?? []);

const runningCall = (): Caller | undefined => callerFinders.map((find) => find()).find((caller) => caller?.isRunning());

/** Returns `wait`. Inside a handler it lets the worker notice that its slots wait for jobs that need these slots. */
export function noteResultWait<Value>(queue: string, wait: Promise<Value>): Promise<Value> {
  return runningCall()?.waitForResult(queue, wait) ?? wait;
}

/** Returns `call`. Inside a handler, the attempt does not end before it, even if the handler forgets to await it. */
export function awaitedByCaller<Value>(call: Eager<Value>): Eager<Value> {
  return call instanceof Promise ? (runningCall()?.track(call) ?? call) : call;
}

/** Returns the running call, if its jobs come from this server. A job must not wait for ever for another server. */
function callerAt(urls: readonly string[]): Caller | undefined {
  const caller = runningCall();
  return caller && urls.some((url) => caller.isServedBy(url)) ? caller : undefined;
}

/**
 * Calls `send`. Inside a handler it does so again while the job runs and the server, its database or a proxy is away.
 * `send` must be safe to repeat, unless `isOnceOnly` is set.
 */
export function outlastOutage<Value>(
  urls: readonly string[],
  send: () => Promise<Value>,
  isOnceOnly = false,
): Promise<Value> {
  const caller = callerAt(urls);
  if (!caller) return send();
  const mayPass = proxyTolerance();
  // A full store may need this job's slot to get room.
  const when = (error: unknown): boolean =>
    caller.isRunning() && (mayPass(error) || (isTransient(error) && classify(error).reason !== "store_full"));
  return caller.track(caller.waitForServer(retry(send, { isOnceOnly, when })));
}

/**
 * Returns a wrapper for waits, which their callers repeat after `Unreachable`. A proxy's response becomes that error
 * inside a handler. Elsewhere it does so for a limited time, and only if the URL has worked before.
 */
export function waitsThroughProxy(connection: Connection): <Value>(wait: Promise<Value>) => Promise<Value> {
  let mayPass = proxyTolerance();
  return async (wait) => {
    try {
      const value = await wait;
      mayPass = proxyTolerance();
      return value;
    } catch (error) {
      const isRepeated = callerAt(connection.endpoint.urls)
        ? isForeign(error)
        : connection.hasBeenServed && mayPass(error);
      throw isRepeated ? new Unreachable(messageOf(error), error) : error;
    }
  };
}

/** Returns a test that accepts the responses of a proxy until they have lasted for `FOREIGN_MS_MAX` in a row. */
function proxyTolerance(): (error: unknown) => boolean {
  let leftMs: (() => number) | undefined;
  return (error) => {
    leftMs = isForeign(error) ? (leftMs ?? deadlineIn(FOREIGN_MS_MAX)) : undefined;
    return !!leftMs?.();
  };
}

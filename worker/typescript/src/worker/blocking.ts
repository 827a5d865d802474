// Measures which calls block the event loop, so that the timeout of a job does not count the blocking of other code.

import { type AsyncHook, createHook } from "node:async_hooks";
import { watchRaces } from "../patches/races.js";
import { watchTransactions } from "../patches/transactions.js";
import { type CallContext, currentCall } from "./call-context.js";

/** A callback counts as blocking only if it runs at least this long. */
const BLOCK_MS_MIN = 50;

let hook: AsyncHook | undefined;
let totalMs = 0;
/** The call of each callback that is running, the innermost last. */
let owners: (CallContext | undefined)[] = [];
/** The value of `performance.now()` since which the innermost callback has been running. */
let since = 0;

/** The time for which any code has blocked the event loop. */
export function totalBlockedMs(): number {
  return totalMs;
}

/**
 * Installs the hook that times callbacks. It slows every callback of the process a little, so call this only
 * when a job with a timeout starts.
 */
export function measureBlocking(): void {
  hook ??= createHook({ before: () => enter(currentCall.getStore()), after: leave }).enable();
}

export function stopMeasuringBlocking(): void {
  hook?.disable();
  [hook, owners] = [undefined, []];
}

/**
 * Runs a handler in the context of its call. The handler's synchronous beginning is no callback that the hook
 * could see, so it is timed here.
 */
export function runAs<Value>(call: CallContext, run: () => Value): Value {
  watchTransactions();
  watchRaces(call.producer.log);
  if (!hook) return currentCall.run(call, run);
  enter(call);
  try {
    return currentCall.run(call, run);
  } finally {
    leave();
  }
}

function enter(call: CallContext | undefined): void {
  charge();
  owners.push(call);
}

function leave(): void {
  charge();
  owners.pop();
}

function charge(): void {
  const now = performance.now();
  const ms = now - since;
  since = now;
  if (ms < BLOCK_MS_MIN || owners.length === 0) return;
  totalMs += ms;
  const owner = owners.at(-1);
  if (owner) owner.blockedMs += ms;
}

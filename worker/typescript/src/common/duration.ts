// Parses durations and rates, and waits.

import { onAbort } from "./abort.js";
import { quote, shown } from "./check.js";

/** Milliseconds, or text such as `"250ms"`, `"30s"`, `"5m"`, `"1h 30m"` or `"3d"`. */
export type Duration = number | string;

/** The longest delay of `setTimeout`. It runs longer ones at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

const UNITS: [RegExp, number][] = [
  [/^(ms|msecs?|millis|milliseconds?)$/, 1],
  [/^(s|secs?|seconds?)$/, 1_000],
  [/^(m|mins?|minutes?)$/, 60_000],
  [/^(h|hrs?|hours?)$/, 3_600_000],
  [/^(d|days?)$/, 86_400_000],
  [/^(w|weeks?)$/, 604_800_000],
];

/** Converts a duration to whole milliseconds. `name` is the option's name for the error message. */
export function milliseconds(name: string, duration: Duration): number {
  const ms = typeof duration === "string" ? parseDuration(duration) : duration;
  if (typeof ms === "number" && ms >= 0 && ms <= Number.MAX_SAFE_INTEGER) return Math.round(ms);
  throw new TypeError(
    `${name} is ${shown(duration)}; give a number of milliseconds, or text with a unit such as "30s" or "1h 30m"`,
  );
}

/** Returns the milliseconds of a duration with units, or NaN. */
export function parseDuration(text: string): number {
  let total = 0;
  const rest = text.trim().replace(/(\d+(?:\.\d+)?)\s*([a-z]+)\s*/gy, (_, count: string, unit: string) => {
    total += Number(count) * (UNITS.find(([names]) => names.test(unit))?.[1] ?? NaN);
    return "";
  });
  return rest === "" && text.trim() !== "" ? total : NaN;
}

/** Converts a rate such as `"100/min"` or `"5/10s"` to the form of the HTTP API. */
export function parseRate(rate: string): { starts: number; per_ms: number } {
  const { amount, per_ms } = parseAmountRate(rate, /^(\d+)\s*\/\s*(.+)$/);
  return { starts: amount, per_ms };
}

/** Like `parseRate`, for the rate of a budget, whose amount may have a fraction. */
export function parseAmountRate(
  rate: string,
  form = /^(\d+(?:\.\d+)?)\s*\/\s*(.+)$/,
): { amount: number; per_ms: number } {
  const [, amount, window = ""] = form.exec(String(rate).trim()) ?? [];
  const perMs = Math.round(parseDuration(/^\d/.test(window) ? window : `1${window}`));
  if (!(perMs > 0)) throw new TypeError(`rate is ${quote(rate)}; write it as "100/min" or "5/10s"`);
  return { amount: Number(amount), per_ms: perMs };
}

/** Returns a function that gives the whole milliseconds that are left of `ms`. */
export function deadlineIn(ms: number): () => number {
  const deadline = performance.now() + ms;
  return () => Math.max(0, Math.ceil(deadline - performance.now()));
}

/** Calls `listener` after `ms`, which may be infinite, or at the abort. Call the returned function in any case. */
export function onTimeOrAbort(ms: number, signal: AbortSignal | undefined, listener: () => void): () => void {
  const timer = setTimeout(listener, Math.min(ms, TIMER_MS_MAX));
  const stopListening = onAbort(signal, listener);
  return () => {
    clearTimeout(timer);
    stopListening();
  };
}

/** Waits for a promise, but no longer than `ms` or until `signal` is aborted. Returns whether it has resolved. */
export function within(promise: Promise<unknown>, ms: number, signal?: AbortSignal): Promise<boolean> {
  let cancel: () => void;
  return new Promise<boolean>((resolve, reject) => {
    cancel = onTimeOrAbort(ms, signal, () => resolve(false));
    promise.then(() => resolve(true), reject);
    if (signal?.aborted) resolve(false);
  }).finally(() => cancel());
}

/** Each call returns a new promise, so that the code that awaits it can be garbage-collected. */
export const never = (): Promise<never> => new Promise(() => {});

/** Resolves after `ms`, or as soon as `signal` is aborted. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await within(never(), ms, signal);
}

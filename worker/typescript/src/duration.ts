// Parses durations and rates, and waits.

import { onAbort } from "./abort.js";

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
  const given = typeof duration === "string" ? JSON.stringify(duration) : String(duration);
  throw new TypeError(`${name} is ${given}; give a number of milliseconds, or text with a unit such as "30s" or "1h 30m"`);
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
  const [, starts, window = ""] = /^(\d+)\s*\/\s*(.+)$/.exec(String(rate).trim()) ?? [];
  const perMs = Math.round(parseDuration(/^\d/.test(window) ? window : `1${window}`));
  if (!(perMs > 0)) throw new TypeError(`rate is ${JSON.stringify(rate)}; write it as "100/min" or "5/10s"`);
  return { starts: Number(starts), per_ms: perMs };
}

/** Resolves after `ms`, or as soon as `signal` is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve();
    const done = (): void => {
      clearTimeout(timer);
      stopListening();
      resolve();
    };
    const timer = setTimeout(done, Math.min(ms, TIMER_MS_MAX));
    const stopListening = onAbort(signal, done);
  });
}

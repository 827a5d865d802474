// Reads from a job's stored loops, waits and signals how far each series has come.

import { isPosition, later, type SeriesPosition } from "./names.js";
import type { StepValues } from "./values.js";

interface Unread {
  /** The numbers of the stored signals that no wait has taken, highest first. */
  numbers: number[];
  /** The highest number that the series is known to have used. */
  highest: number;
}

/**
 * Finds signals by the stored entries, because a count of the replayed calls is wrong after a deployment or a reset.
 */
export class UnreadSignals {
  readonly #values: StepValues;
  readonly #bySeries = new Map<string, Unread>();

  constructor(values: StepValues) {
    this.#values = values;
  }

  /**
   * Returns the number of the oldest unread signal after `received`, or of the next one to come. The steps must have
   * been loaded.
   */
  next(series: string, received: number): number {
    const unread = this.#bySeries.get(series) ?? unreadIn(this.#values, series);
    this.#bySeries.set(series, unread);
    const { numbers, highest } = unread;
    while (numbers.length > 0 && numbers[numbers.length - 1] <= received) numbers.pop();
    return numbers.at(-1) ?? Math.max(highest, received) + 1;
  }
}

/** Returns the number that follows `prefix` in a name, or 0 if the name has another form. */
export function numberIn(name: string, prefix: string): number {
  const digits = name.startsWith(prefix) ? name.slice(prefix.length) : "";
  return /^[1-9]\d{0,14}$/.test(digits) ? Number(digits) : 0;
}

function unreadIn(values: StepValues, series: string): Unread {
  const [stored, taken] = [new Set<number>(), new Set<number>()];
  for (const [name, { state, json }] of values.entries("waits")) {
    if (state !== "signalled") continue;
    if (numberIn(name, `${series}@`) > 0) taken.add(numberIn(signalIn(json), `${series}#`));
    else stored.add(numberIn(name, `${series}#`));
  }
  const numbers = [...stored].filter((number) => number > 0 && !taken.has(number)).sort((a, b) => b - a);
  return { numbers, highest: Math.max(numbers[0] ?? 0, storedPositions(values).get(series)?.[1] ?? 0) };
}

/** Returns the name of the signal in the outcome of a wait, or an empty string. */
function signalIn(json: string): string {
  const { signal } = Object(JSON.parse(json));
  return typeof signal === "string" ? signal : "";
}

/** Returns the positions that the stored loops and waits show. */
export function storedPositions(values: StepValues): Map<string, SeriesPosition> {
  const positions = new Map<string, SeriesPosition>();
  const raise = (series: string, position: SeriesPosition): unknown =>
    positions.set(series, later(positions.get(series) ?? [0, 0], position));
  for (const [, { json }] of values.entries("steps")) {
    // Other steps may be large, and need not be parsed.
    if (!json.includes('"series"')) continue;
    const { turn, done, series } = Object(JSON.parse(json));
    if (!Number.isInteger(turn) || typeof done !== "boolean") continue;
    for (const [name, position] of Object.entries(Object(series))) if (isPosition(position)) raise(name, position);
  }
  for (const [name, { json }] of values.entries("waits")) {
    const wait = /^(.+)@(\d+)$/s.exec(name);
    if (wait) raise(wait[1], [Number(wait[2]), numberIn(signalIn(json), `${wait[1]}#`)]);
  }
  return positions;
}

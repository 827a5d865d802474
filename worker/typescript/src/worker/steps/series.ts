// Finds the place at which `receive` goes on in a series.

import { isPosition, type SeriesPosition } from "./names.js";
import type { Operation, StepRun } from "./run.js";
import { savedJson, store } from "./saving.js";
import type { StepValues } from "./values.js";

/** The step in which a compensation saves how far each series had come when the job was cancelled. */
const SERIES_STEP = "windlass:series";

/** A compensation does not replay the earlier calls of `receive`. It saves their end, because its own calls move that. */
export async function positionInCompensation(run: StepRun, operation: Operation, series: string): Promise<SeriesPosition> {
  const json = await run.exclusiveOfWaits(operation, async () => {
    const saved = await savedJson(run, SERIES_STEP);
    if (saved !== undefined) return saved;
    const found = JSON.stringify(Object.fromEntries(storedPositions(run.values)));
    await store(run, operation, SERIES_STEP, found);
    return found;
  });
  const [own, skipped] = [run.names.positionOf(series), Object(JSON.parse(json))[series]];
  return isPosition(skipped) ? later(own, skipped) : own;
}

const later = (one: SeriesPosition, other: SeriesPosition): SeriesPosition => [Math.max(one[0], other[0]), Math.max(one[1], other[1])];

/** Returns the positions that the stored loops and waits show. */
function storedPositions(values: StepValues): Map<string, SeriesPosition> {
  const positions = new Map<string, SeriesPosition>();
  const raise = (series: string, position: SeriesPosition): unknown => positions.set(series, later(positions.get(series) ?? [0, 0], position));
  for (const [, { json }] of values.entries("steps")) {
    const { turn, done, series } = Object(JSON.parse(json));
    if (!Number.isInteger(turn) || typeof done !== "boolean") continue;
    for (const [name, position] of Object.entries(Object(series))) if (isPosition(position)) raise(name, position);
  }
  for (const [name, { json }] of values.entries("waits")) {
    const wait = /^(.+)@(\d+)$/s.exec(name);
    if (!wait) continue;
    const { signal } = Object(JSON.parse(json));
    const taken = typeof signal === "string" ? /^(.+)#(\d+)$/s.exec(signal) : null;
    raise(wait[1], [Number(wait[2]), taken?.[1] === wait[1] ? Number(taken[2]) : 0]);
  }
  return positions;
}

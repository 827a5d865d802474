// Finds the place at which `receive` goes on in a series.

import { isPosition, later, type SeriesPosition } from "./names.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { savedJson, store } from "./saving.js";
import { storedPositions } from "./stored-series.js";

/** The step in which a compensation saves how far each series had come when the job was cancelled. */
const SERIES_STEP = "windlass:series";

/**
 * A compensation does not replay the earlier calls of `receive`. It saves the position after them, because its own
 * calls change the stored waits.
 */
export async function positionInCompensation(
  run: StepRun,
  operation: Operation,
  series: string,
): Promise<SeriesPosition> {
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

/**
 * Returns the number of the next wait after `calls`. It skips the waits that another loop has left before the current
 * turn.
 */
export async function nextCall(run: StepRun, { turn }: Operation, series: string, calls: number): Promise<number> {
  for (let call = calls + 1; ; call++) {
    const known = await run.values.get("waits", `${series}@${call}`);
    if (!known || !turn?.isNewerThan(known)) return call;
  }
}

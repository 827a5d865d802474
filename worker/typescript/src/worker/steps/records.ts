// The records that loops and failed steps save in place of a value. All Windlass libraries use these formats.

import { isPosition, type SeriesPosition } from "./names.js";
import type { StoredError } from "./stored-error.js";

/** The record of a loop, without its member `state`. */
export interface LoopPosition {
  /** The number of finished turns. */
  turn: number;
  done: boolean;
  series: Record<string, SeriesPosition>;
  /** Whether the names in its turns begin with the name of the loop. */
  own_names?: true;
}

export function loopIn(json: string | undefined): LoopPosition | undefined {
  // This cheap test avoids parsing the values of ordinary steps, which may be large.
  if (!json?.includes('"series":{')) return undefined;
  const { turn, done, series, own_names, ...others } = JSON.parse(json);
  const isRecord = Number.isInteger(turn) && typeof done === "boolean" && Object.keys(others).join() === "state";
  return isRecord && series && Object.values(series).every(isPosition) ? { turn, done, series, own_names } : undefined;
}

export interface Failure {
  failures: number;
  error: string;
  /** The name of the wait before the next attempt, or null after the last one. */
  wait: string | null;
  /** When the next attempt is due, in milliseconds since 1970 by the worker's clock. */
  due?: number;
  /** Whether the step's function has succeeded, and only its value could not be saved. */
  unsaved?: boolean;
  /** The error that the handler has caught from a `step`. The first `failures` calls of a run throw it. */
  caught?: StoredError;
}

export const encodeFailure = (failure: Failure): string => JSON.stringify({ windlass_failed: failure });

/** Returns the failure that the JSON of a step records, or undefined for an ordinary value. */
export function failureIn(json: string | undefined): Failure | undefined {
  if (!json?.startsWith('{"windlass_failed":')) return undefined;
  const { windlass_failed: record, ...others } = JSON.parse(json);
  const { failures, error, wait, due, unsaved, caught } = Object(record);
  const isRecord =
    Number.isInteger(failures) && typeof error === "string" && (wait === null || typeof wait === "string");
  return isRecord && Object.keys(others).length === 0
    ? { failures, error, wait, unsaved, caught, due: Number.isInteger(due) ? due : undefined }
    : undefined;
}

// The record that `tryStep` saves in place of a value. All Windlass libraries use this format.

export interface Failure {
  failures: number;
  error: string;
  /** The name of the wait before the next attempt, or null after the last one. */
  wait: string | null;
  /** When the next attempt is due, in milliseconds since 1970 by the worker's clock. */
  due?: number | undefined;
}

export const encodeFailure = (failure: Failure): string => JSON.stringify({ windlass_failed: failure });

/** Returns the failure that the JSON of a step records, or undefined for an ordinary value. */
export function failureIn(json: string | undefined): Failure | undefined {
  if (!json?.startsWith('{"windlass_failed":')) return undefined;
  const { windlass_failed: record, ...others } = JSON.parse(json);
  const { failures, error, wait, due } = Object(record);
  const isRecord =
    Number.isInteger(failures) && typeof error === "string" && (wait === null || typeof wait === "string");
  return isRecord && Object.keys(others).length === 0
    ? { failures, error, wait, due: Number.isInteger(due) ? due : undefined }
    : undefined;
}

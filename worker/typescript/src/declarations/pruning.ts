// Marks the schedules of an application, and finds those that it no longer declares. The Python package uses the same
// mark.

import { type MergedOptions, withHeader } from "../client/options.js";

const OWNER_HEADER = "windlass-declared-by";

type WithHeaders = { headers?: Record<string, string> | null };

/** The keys of a schedule in the HTTP API that this package reads. */
export interface ScheduleJson extends WithHeaders {
  name: string;
  workflow?: { nodes?: Record<string, WithHeaders> } | null;
}

/** Returns the options of a scheduled job with the application's name, or without one that a handler has passed on. */
export function markedBy(owner: string | undefined, options: MergedOptions): MergedOptions {
  return { ...options, headers: withHeader(options.headers, OWNER_HEADER, owner) };
}

/** A schedule of a workflow has no headers, so its jobs have the mark. */
export function ownersOf(schedule: ScheduleJson): string[] {
  return [schedule, ...Object.values(schedule.workflow?.nodes ?? {})].flatMap(
    ({ headers }) => headers?.[OWNER_HEADER] ?? [],
  );
}

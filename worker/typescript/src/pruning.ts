// Marks the schedules of an application, and finds those that it no longer declares. The Python package uses the same mark.

const OWNER_HEADER = "windlass-declared-by";

type WithHeaders = { headers?: Record<string, string> | null };

/** The keys of a schedule in the HTTP API that this package reads. */
export interface ScheduleJson extends WithHeaders {
  name: string;
  workflow?: { nodes?: Record<string, WithHeaders> } | null;
}

/** Returns the options of a scheduled job with the application's name, if it has one. */
export function markedBy<Options extends { headers: Record<string, string> }>(owner: string | undefined, options: Options): Options {
  return owner === undefined ? options : { ...options, headers: { ...options.headers, [OWNER_HEADER]: owner } };
}

/** A schedule of a workflow has no headers, so its jobs have the mark. */
export function ownersOf(schedule: ScheduleJson): string[] {
  return [schedule, ...Object.values(schedule.workflow?.nodes ?? {})].flatMap(({ headers }) => headers?.[OWNER_HEADER] ?? []);
}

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

/** Returns the options without the mark, which a handler may have passed on with the headers of its own scheduled job. */
export function unmarked<Options extends { headers: Record<string, string> }>(options: Options): Options {
  return { ...options, headers: Object.fromEntries(Object.entries(options.headers).filter(([name]) => name !== OWNER_HEADER)) };
}

/** A schedule of a workflow has no headers, so its jobs have the mark. */
export function ownersOf(schedule: ScheduleJson): string[] {
  return [schedule, ...Object.values(schedule.workflow?.nodes ?? {})].flatMap(({ headers }) => headers?.[OWNER_HEADER] ?? []);
}

// Lists, counts and changes the jobs that match a query.

import { checkKeys, type JsonOptions, optional, received, sum, text, trimmedName } from "../common.js";
import type { Backend, JobJson } from "./backend.js";
import { type JobState, type JobStatus, statusOf } from "./handle.js";
import type { Namespaces } from "./spread.js";

const STATES: readonly JobState[] = [
  "scheduled",
  "ready",
  "running",
  "retrying",
  "succeeded",
  "dead",
  "cancelled",
  "expired",
  "held",
];

/** The states for which each queue keeps a count of its jobs. */
const COUNTED_STATES: readonly JobState[] = ["scheduled", "ready", "running", "retrying", "dead"];

/** How many jobs a list remembers in order to yield each once. They take about 100 MB. */
const REMEMBERED_JOBS_MAX = 1_000_000;

/** The conditions of {@link Windlass.list} and of the methods like it. A job must match all that are given. */
export interface JobQuery {
  /** The exact name of a queue. By default all queues are searched. */
  queue?: string | undefined;
  /** The exact kind. For a pattern, use `filter: "kind:send_*"`. */
  kind?: string | undefined;
  /** One state, or several of which the job must have one. */
  state?: JobState | readonly JobState[] | undefined;
  /** Further terms in the manual's filter language, such as `'args.user.id:123 error:"timed out" age>10m'`. */
  filter?: string | undefined;
}

/** A job at the moment at which it was listed. To act on it, pass `id` and `queue` to `byId` of its type. */
export interface ListedJob extends JobStatus {
  /** The job's id, which is unique within its queue. */
  id: string;
  /** The queue that holds the job. */
  queue: string;
  /** The job's kind, or the routing key of a message. */
  kind: string;
  /** From -128 to 127; higher runs first. */
  priority: number;
  /** The number of attempts that the job may use, including the first. */
  maxAttempts: number;
  /** The job's group, or undefined if it has none. */
  group: string | undefined;
  /** The tags with which the job was enqueued. */
  tags: string[];
  /** When the job was enqueued, by the server's clock. */
  enqueuedAt: Date;
  /** No schema has checked this or the result. Reading them throws a `RangeError` if an integer would be rounded. */
  readonly payload: unknown;
  /** `null` unless the job has succeeded. */
  readonly result: unknown;
}

/** A `JobQuery` after validation. */
export interface Search {
  queue: string | undefined;
  kind: string | undefined;
  states: JobState[] | undefined;
  filter: string;
}

/** The keys of a listed job in the HTTP API that this package reads. */
export interface ListedJson extends JobJson, Pick<ListedJob, "id" | "queue" | "priority" | "tags"> {
  max_attempts: number;
  group: string | null;
  enqueued_at: number;
}

export function searchOf(method: string, query: JobQuery): Search {
  checkKeys(method, query, ["queue", "kind", "state", "filter"]);
  const [queue, kind] = [optional(trimmedName, "queue", query.queue), optional(trimmedName, "kind", query.kind)];
  const states = query.state === undefined ? undefined : [query.state].flat();
  if (states?.length === 0 || states?.some((state) => !STATES.includes(state)))
    throw new TypeError(`state must be one or more of ${STATES.join(", ")}`);
  return { queue, kind, states, filter: text("filter", query.filter ?? "") };
}

/** Whether the counts of one queue answer a search, so that the server need not scan its jobs. */
export function isCounted(search: Search): search is Search & { queue: string; states: JobState[] } {
  const { queue, kind, states, filter } = search;
  return Boolean(queue && !kind && !filter && states?.every((state) => COUNTED_STATES.includes(state)));
}

/** Returns a value for a filter, in which no character has a special meaning. */
export const quoted = (text: string): string => `"${text.replace(/["\\]/g, "\\$&")}"`;

/** Returns a search in the server's filter language. */
export function filterOf({ queue, kind, states, filter }: Search): string {
  return [
    queue && `queue:${quoted(queue)}`,
    kind && `kind:${quoted(kind)}`,
    states && `state:${states.join(",")}`,
    filter,
  ]
    .filter(Boolean)
    .join(" ");
}

export type BulkAct = "cancel" | "retry" | "delete";

/** Applies an action to the jobs that match, and returns the number of those that it has changed. */
export async function changeJobs(backends: Namespaces, act: BulkAct, query: JobQuery): Promise<number> {
  const search = searchOf(`${act}Many()`, query);
  if (filterOf(search).trim() === "")
    throw new TypeError(
      `${act}Many() needs a queue, kind, state or filter, because it would otherwise ${act} all jobs`,
    );
  return sum(await backends.whereQueueExists((member) => member.bulk(act, search)));
}

export async function* listJobs(
  members: readonly Backend[],
  search: Search,
  rules: JsonOptions,
): AsyncGenerator<ListedJob, void, undefined> {
  for (const member of members) {
    // A job that the caller retries or postpones moves to a later page, and the list would never end.
    const seen = new Set<string>();
    let cursor: string | null = null;
    do {
      const page = await member.list(search, cursor);
      for (const job of page.jobs) {
        const key = job.id + job.queue;
        if (seen.has(key)) continue;
        if (seen.size < REMEMBERED_JOBS_MAX) seen.add(key);
        yield listedOf(job, rules);
      }
      cursor = page.next;
    } while (cursor !== null);
  }
}

function listedOf(job: ListedJson, rules: JsonOptions): ListedJob {
  const { id, queue, kind, priority, tags } = job;
  return {
    ...{
      id,
      queue,
      kind,
      ...statusOf(job),
      priority,
      maxAttempts: job.max_attempts,
      group: job.group ?? undefined,
      tags,
      enqueuedAt: new Date(job.enqueued_at),
    },
    // One job with a large integer must not end the whole list.
    get payload() {
      return received(`${kind}: payload`, job.payload, rules);
    },
    get result() {
      return received(`${kind}: result`, job.result, rules);
    },
  };
}

// Defines the options of jobs and converts them to the keys of the HTTP API.

import { checkKeys, text, texts, trimmedName, wholeNumber } from "./check.js";
import { type Duration, milliseconds } from "./duration.js";

/** The options that a job type can set for all of its jobs. */
export interface JobDefaults<Payload = unknown> {
  /** Defaults to `"default"`. */
  queue?: string | undefined;
  /** From -128 to 127; higher runs first. Defaults to 0. */
  priority?: number | undefined;
  /** The number of attempts, including the first. Defaults to 20. */
  maxAttempts?: number | undefined;
  /** The wait between attempts: `"fixed:5s"`, `"exp:1s:2:1h~20"` or `"list:1s,5s,1m"`. Defaults to 2 s, doubling. */
  backoff?: string | undefined;
  /** The time limit of one attempt. By default there is none. */
  timeout?: Duration | undefined;
  /** The job does not start before this time has passed. */
  delay?: Duration | undefined;
  /** The job expires if it has not started within this time. */
  expiresIn?: Duration | undefined;
  /** How long the job and its result stay on disk after it has ended. By default only recent jobs are kept, in memory. */
  retention?: Duration | undefined;
  /** The job's group, such as a customer. The groups of a queue take turns and can have their own limits. */
  group?: string | undefined;
  /** Only workers with all of these labels get the job. */
  needs?: readonly string[] | undefined;
  /** Tags for searching. Those of a job are added to those of its type. */
  tags?: readonly string[] | undefined;
  /** Passed to the handler. Those of a job are added to those of its type. */
  headers?: Readonly<Record<string, string>> | undefined;
  /** Allows only one job at a time with the same unique key. With `true` the unique key is the whole payload. */
  unique?: Unique<Payload> | boolean | undefined;
}

/** The options of one job. */
export interface JobOptions<Payload = unknown> extends JobDefaults<Payload> {
  /** The job does not start before this time. */
  runAt?: Date | undefined;
  /** The job expires if it has not started by this time. */
  expiresAt?: Date | undefined;
  /** Any text. A second job with the same idempotency key in the same queue is not created. */
  idempotencyKey?: string | undefined;
}

/** The options of a message. Those of jobs apply to its copy in each queue. */
export interface MessageOptions extends Omit<JobOptions, "queue"> {
  /** Defaults to `"amq.topic"`, the exchange of subscriptions. */
  exchange?: string | undefined;
  /** Makes it an error if no queue receives the message. */
  mustRoute?: boolean | undefined;
}

/** Defines a job's unique key, and what happens if another job has it. */
export interface Unique<Payload = unknown> {
  /** The unique key as text. */
  key?: string;
  /** The paths in the payload whose values form the unique key, such as `"customer.id"`. */
  by?: readonly Path<Payload>[];
  /** Whether jobs of other kinds in the queue also conflict. Defaults to `"kind"`. */
  per?: "kind" | "queue";
  /** How long a job holds its unique key. Defaults to `"end"`. */
  until?: "start" | "end" | "success" | "time";
  /** The time for `until: "time"`, and otherwise an upper limit. */
  for?: Duration;
  /** Defaults to `"skip"`, which returns the handle of the existing job. */
  onConflict?: "skip" | "refuse" | "replace" | "reschedule" | "debounce";
}

type Path<Payload> = Payload extends readonly unknown[]
  ? string
  : Payload extends object
    ? (keyof Payload & string) | `${keyof Payload & string}.${string}`
    : string;

const COMMON = [
  "priority", "maxAttempts", "backoff", "timeout", "delay", "expiresIn", "retention", "group", "needs", "tags", "headers", "unique",
];
const PER_JOB = ["runAt", "expiresAt", "idempotencyKey"];
export const DEFAULT_KEYS = ["queue", ...COMMON];
export const JOB_KEYS = [...DEFAULT_KEYS, ...PER_JOB];
export const MESSAGE_KEYS = [...COMMON, ...PER_JOB, "exchange", "mustRoute"];

/** Options whose `tags` and `headers` are copies that may be changed. */
export type MergedOptions = JobOptions & MessageOptions & { tags: string[]; headers: Record<string, string> };

/** Applies the options of one job to the defaults of its type. An undefined option keeps the default. */
export function mergeOptions(defaults: JobDefaults, options: JobOptions & MessageOptions): MergedOptions {
  const merged: JobOptions = { ...defaults };
  if (options.runAt !== undefined) delete merged.delay;
  if (options.expiresAt !== undefined) delete merged.expiresIn;
  for (const [key, value] of Object.entries(options)) {
    if (value !== undefined) (merged as Record<string, unknown>)[key] = value;
  }
  if (typeof merged.unique === "object") merged.unique = structuredClone(merged.unique);
  if (merged.needs) merged.needs = texts("needs", merged.needs);
  const tags = [...new Set([...texts("tags", defaults.tags ?? []), ...texts("tags", options.tags ?? [])])];
  return Object.assign(merged, { tags, headers: { ...plainHeaders(defaults.headers), ...plainHeaders(options.headers) } });
}

function plainHeaders(headers: JobDefaults["headers"] = {}): Readonly<Record<string, string>> {
  // Spreading a `Map` or a `Headers` object would silently give no headers.
  if (Object.prototype.toString.call(headers) !== "[object Object]") throw new TypeError("headers must be a plain object");
  return headers;
}

/**
 * Converts options to keys of the HTTP API; absent ones are undefined. The server checks them again, but it can refuse
 * a row of the outbox only after the caller has committed.
 */
export function encodeOptions(options: JobOptions): Record<string, unknown> {
  const read = <Key extends keyof JobOptions>(key: Key, convert: (name: string, value: NonNullable<JobOptions[Key]>) => unknown) =>
    options[key] === undefined ? undefined : convert(key, options[key] as NonNullable<JobOptions[Key]>);
  if (options.delay !== undefined && options.runAt !== undefined) throw new TypeError("give delay or runAt, not both");
  if (options.expiresIn !== undefined && options.expiresAt !== undefined) throw new TypeError("give expiresIn or expiresAt, not both");
  return {
    queue: read("queue", trimmedName),
    priority: read("priority", (name, value) => wholeNumber(name, value, -128, 127)),
    max_attempts: read("maxAttempts", (name, value) => wholeNumber(name, value, 1, 10_000)),
    backoff: read("backoff", backoff),
    timeout_ms: read("timeout", milliseconds),
    delay_ms: read("delay", milliseconds),
    run_at: read("runAt", instant),
    expires_in_ms: read("expiresIn", milliseconds),
    expires_at: read("expiresAt", instant),
    retention_ms: read("retention", milliseconds),
    group: read("group", text),
    needs: read("needs", texts),
    tags: options.tags?.length ? read("tags", texts) : undefined,
    headers: read("headers", headers),
    unique: read("unique", unique),
  };
}

function backoff(name: string, value: string): string {
  if (typeof value === "string" && value.includes(":")) return value;
  throw new TypeError(`${name} must be text such as "fixed:5s", "exp:1s:2:1h~20" or "list:1s,5s,1m"`);
}

function instant(name: string, date: Date): string {
  if (typeof date?.getTime !== "function" || Number.isNaN(date.getTime())) throw new TypeError(`${name} must be a valid Date`);
  return date.toISOString();
}

function headers(name: string, value: Readonly<Record<string, string>>): object | undefined {
  const entries = Object.entries(plainHeaders(value));
  for (const [key, item] of entries) text(`${name}.${key}`, item);
  return entries.length > 0 ? { ...value } : undefined;
}

function unique(name: string, value: Unique | boolean): object | undefined {
  if (typeof value === "boolean") return value ? {} : undefined;
  checkKeys(name, value, ["key", "by", "per", "until", "for", "onConflict"]);
  const { for: time, onConflict, by, ...rest } = value;
  const forMs = time === undefined ? undefined : milliseconds("unique.for", time);
  return { ...rest, by: by && texts("unique.by", by), for_ms: forMs, on_conflict: onConflict };
}

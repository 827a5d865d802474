// Defines the options of jobs and converts them to the keys of the HTTP API.

import {
  backoff,
  boundedDuration,
  checkHeaders,
  checkKeys,
  copyOf,
  DELAY_MS_MAX,
  type Duration,
  flag,
  groupName,
  labelNames,
  milliseconds,
  optional,
  sizedText,
  tagNames,
  tagOf,
  texts,
  trimmedName,
  UNIQUE_KEY_BYTES_MAX,
  wholeNumber,
} from "../common.js";

/** The options that a job type can set for all of its jobs. */
export interface JobDefaults<Payload = unknown> {
  /**
   * Up to 128 ASCII letters, digits and `_.:/@-`, or a name in the client's `declaredQueues`. Defaults to `"default"`.
   */
  queue?: string | undefined;
  /** From -128 to 127; higher runs first, unlike in BullMQ. Defaults to 0. */
  priority?: number | undefined;
  /** The number of attempts, including the first, from 1 to 10,000. Defaults to 20. */
  maxAttempts?: number | undefined;
  /**
   * Whether a run uses no attempt if its worker is lost or is stopped. Even a job with one attempt can then start
   * twice. Three lost workers still make it dead. Defaults to whether the job has several attempts.
   */
  redeliver?: boolean | undefined;
  /** Whether the lines of `job.log` also go to the job's followers and the dashboard. Defaults to `false`. */
  liveLog?: boolean | undefined;
  /**
   * The wait between attempts: `"fixed:5s"`, `"list:1s,5s,1m"`, or `"exp:1s:2:1h~20"` with the first wait, the factor,
   * the longest wait and the jitter in percent. Defaults to 2 s, doubling up to 2 days, with up to 20 % of jitter.
   */
  backoff?: string | undefined;
  /**
   * The time limit of one attempt, counted from the start of the handler. It aborts `job.signal`. By default there is
   * none.
   */
  timeout?: Duration | undefined;
  /**
   * The job does not start before this time has passed. It may be up to ten years, and must be shorter than
   * `expiresIn`.
   */
  delay?: Duration | undefined;
  /** The job expires if it has not started within this time. By default it never expires. */
  expiresIn?: Duration | undefined;
  /** Whether the expiry also applies after a step or wait, which otherwise removes it. Defaults to `false`. */
  keepExpiry?: boolean | undefined;
  /**
   * How long the job and its result stay on disk after it has ended. Defaults to the retention of its queue, or
   * else to a day while the server has room.
   */
  retention?: Duration | undefined;
  /**
   * The job's group, such as a customer, of up to 128 bytes. The groups of a queue take turns and can have their own
   * limits. A child of `runAll` defaults to the group of its parent, unless its queue orders that group or has
   * `group_by`.
   */
  group?: string | undefined;
  /**
   * An id of the person whom the job's data is about, for `erase()`. Support staff can see it. Inside a handler it
   * defaults to the subject of the running job; `""` means none.
   */
  subject?: string | undefined;
  /** Up to 8 labels of 64 bytes each. Only workers with all of them get the job. */
  needs?: readonly string[] | undefined;
  /** Up to 32 tags of 128 bytes each, for searching. Those of a job are added to those of its type. */
  tags?: readonly string[] | undefined;
  /**
   * Up to 32 headers with 8 KiB in total, which the handler gets. Those of a job are added to those of its type. The
   * header `windlass-unique` is left out if the job has the option `unique`, or if a handler passes on that of its job
   * to another kind.
   */
  headers?: Readonly<Record<string, string>> | undefined;
  /**
   * Allows only one job at a time with the same unique key. With `true` the unique key is the whole payload. The option
   * of one job keeps the members of its type's that it does not mention.
   */
  unique?: Unique<Payload> | boolean | undefined;
}

/** The options of one job. They replace those of its type, and an undefined one keeps the value of the type. */
export interface JobOptions<Payload = unknown> extends JobDefaults<Payload> {
  /**
   * The job does not start before this time. It may be up to ten years ahead, must be before `expiresAt`, and excludes
   * `delay`.
   */
  runAt?: Date | undefined;
  /** The job expires if it has not started by this time. It excludes `expiresIn`. */
  expiresAt?: Date | undefined;
  /**
   * Any text. A second job with the same idempotency key in the same queue is not created, and its handle has
   * `duplicate`. If that job has another kind, or outside of a handler another payload, the error has the code
   * `idempotency_key_reused`, and the job's `handle`.
   */
  idempotencyKey?: string | undefined;
}

/** The options of {@link JobType.job}. */
export interface RequestOptions<Payload = unknown> extends Omit<JobOptions<Payload>, "group"> {
  /**
   * As in {@link JobDefaults.group}. A job for `runAll` or `addToBatch` may also have `null`, which gives it no group
   * instead of that of its parent.
   */
  group?: string | null | undefined;
}

/** The options of a message. Those of jobs apply to its copy in each queue. */
export interface MessageOptions extends Omit<JobOptions, "queue"> {
  /** Defaults to `"amq.topic"`, the exchange of subscriptions. */
  exchange?: string | undefined;
  /**
   * Makes it an error with the code `not_found` if no queue or stream receives the message. By default such a message
   * is dropped. It cannot be combined with `tx`.
   */
  mustRoute?: boolean | undefined;
}

/**
 * Defines a job's unique key, and what happens if another job has it. Without `key` and `by`, the key is the whole
 * payload.
 */
export interface Unique<Payload = unknown> {
  /** The unique key as text of 1 to 1,024 bytes. It excludes `by`. */
  key?: string;
  /**
   * The paths in the payload whose values form the unique key, such as `"customer.id"`. A payload with none of them is
   * a `TypeError`.
   */
  by?: readonly Path<Payload>[];
  /** With `"queue"`, jobs of other kinds in the queue also conflict. Defaults to `"kind"`. */
  per?: "kind" | "queue";
  /**
   * How long a job holds its unique key: until it starts, until it ends (the default), also while it is dead
   * (`"success"`), or for the time in `for`.
   */
  until?: "start" | "end" | "success" | "time";
  /** The time for `until: "time"`, and otherwise an upper limit. */
  for?: Duration;
  /**
   * The effect of an enqueue while another job holds the key. `"skip"`, the default, returns the handle of that job.
   * `"refuse"` throws an error with the code `conflict`. If that job is waiting, `"replace"` gives it the new payload,
   * `"reschedule"` the new start time, and `"debounce"` both.
   */
  onConflict?: "skip" | "refuse" | "replace" | "reschedule" | "debounce";
  /**
   * Whether a request during a run creates one waiting job, which starts when that run has ended. Defaults to `false`.
   */
  rerun?: boolean;
}

type Path<Payload> = Payload extends readonly unknown[]
  ? string
  : Payload extends object
    ? (keyof Payload & string) | `${keyof Payload & string}.${string}`
    : string;

export const SUBJECT_HEADER = "windlass-subject";

const COMMON = [
  "priority",
  "maxAttempts",
  "redeliver",
  "liveLog",
  "keepExpiry",
  "backoff",
  "timeout",
  "delay",
  "expiresIn",
  "retention",
  "group",
  "subject",
  "needs",
  "tags",
  "headers",
  "unique",
];
const PER_JOB = ["runAt", "expiresAt", "idempotencyKey"];
export const DEFAULT_KEYS = ["queue", ...COMMON];
export const JOB_KEYS = [...DEFAULT_KEYS, ...PER_JOB];
export const MESSAGE_KEYS = [...COMMON, ...PER_JOB, "exchange", "mustRoute"];

/** Options whose `tags` and `headers` are copies that may be changed. */
export type MergedOptions = MessageOptions &
  Pick<JobOptions, "queue"> & { tags: string[]; headers: Record<string, string> };

/**
 * Applies the options of one job to the defaults of its type. An undefined option keeps the default. Only `options` is
 * copied deeply.
 */
export function mergeOptions(defaults: JobDefaults, options: JobOptions & MessageOptions): MergedOptions {
  // V8 adds properties to the result of a spread much more slowly.
  const merged: JobOptions = Object.assign({}, defaults);
  if (options.runAt !== undefined) delete merged.delay;
  if (options.expiresAt !== undefined) delete merged.expiresIn;
  for (const [key, value] of Object.entries(options)) {
    if (value !== undefined) (merged as Record<string, unknown>)[key] = copyOf(value);
  }
  if (options.unique && typeof defaults.unique === "object")
    merged.unique = mergeUnique(defaults.unique, merged.unique as Unique | true);
  merged.tags = options.tags
    ? [...new Set([...(defaults.tags ?? []), ...texts("tags", options.tags)])]
    : (defaults.tags ?? []);
  merged.headers =
    options.headers === undefined
      ? (defaults.headers ?? {})
      : { ...defaults.headers, ...plainHeaders(options.headers) };
  return merged as MergedOptions;
}

/** Keeps the members of a type's option `unique` that a job's own option neither sets nor excludes. */
function mergeUnique(ofType: Unique, own: Unique | true): Unique {
  const { key, by, until, for: time, rerun, ...rest } = { ...ofType };
  if (own === true) return { ...rest, until, for: time, rerun };
  // `encodeOptions` refuses an option that is not an object.
  if (tagOf(own) !== "Object") return own;
  return {
    ...rest,
    ...(!("key" in own || "by" in own) && (key === undefined ? { by } : { key })),
    ...(!("until" in own || own.rerun) && { until, for: time, rerun: own.for === undefined ? rerun : undefined }),
    ...own,
  };
}

function plainHeaders(headers: JobDefaults["headers"] = {}): Readonly<Record<string, string>> {
  // Spreading a `Map` or a `Headers` object would silently give no headers.
  if (tagOf(headers) !== "Object") throw new TypeError("headers must be a plain object");
  return headers;
}

/** Checks options and converts them to keys of the HTTP API; absent ones are undefined. */
export function encodeOptions(options: JobOptions): Record<string, unknown> {
  if (options.delay !== undefined && options.runAt !== undefined) throw new TypeError("give delay or runAt, not both");
  if (options.expiresIn !== undefined && options.expiresAt !== undefined)
    throw new TypeError("give expiresIn or expiresAt, not both");
  const fields = {
    queue: optional(trimmedName, "queue", options.queue),
    priority: optional((name, value: number) => wholeNumber(name, value, -128, 127), "priority", options.priority),
    max_attempts: optional(
      (name, value: number) => wholeNumber(name, value, 1, 10_000),
      "maxAttempts",
      options.maxAttempts,
    ),
    backoff: optional(backoff, "backoff", options.backoff),
    timeout_ms: optional(
      (name, value: Duration) => wholeNumber(`${name} in milliseconds`, milliseconds(name, value), 1),
      "timeout",
      options.timeout,
    ),
    delay_ms: optional(boundedDuration, "delay", options.delay),
    run_at: optional(instant, "runAt", options.runAt),
    expires_in_ms: optional(milliseconds, "expiresIn", options.expiresIn),
    expires_at: optional(instant, "expiresAt", options.expiresAt),
    retention_ms: optional(milliseconds, "retention", options.retention),
    group: optional(groupName, "group", options.group),
    needs: optional(labelNames, "needs", options.needs),
    tags: options.tags?.length ? optional(tagNames, "tags", options.tags) : undefined,
    headers: optional(headers, "headers", withSubject(options)),
    unique: optional(unique, "unique", options.unique),
  };
  const { runAt, expiresAt } = options;
  if (runAt && runAt.getTime() - Date.now() > DELAY_MS_MAX)
    throw new TypeError("runAt must be at most ten years ahead");
  const now = Date.now();
  const [startMs, expiryMs] = [
    runAt ? runAt.getTime() - now : fields.delay_ms,
    expiresAt ? expiresAt.getTime() - now : fields.expires_in_ms,
  ];
  if ((startMs ?? -Infinity) >= (expiryMs ?? Infinity)) {
    const order = runAt || expiresAt ? "must be before" : "must be shorter than";
    throw new TypeError(
      `the job could never run; ${runAt ? "runAt" : "delay"} ${order} ${expiresAt ? "expiresAt" : "expiresIn"}`,
    );
  }
  const uniqueText = fields.unique && JSON.stringify({ key: fields.unique.key, by: fields.unique.by });
  if (fields.headers || uniqueText)
    checkHeaders(fields.headers ?? {}, { group: fields.group, needs: fields.needs?.join(","), unique: uniqueText });
  return fields;
}

/** Converts a date to the form of the HTTP API. `name` is the option's name for the error message. */
export function instant(name: string, date: Date): string {
  if (typeof date?.getTime !== "function" || Number.isNaN(date.getTime()))
    throw new TypeError(`${name} must be a valid Date`);
  return date.toISOString();
}

function withSubject({ headers, subject }: JobOptions): JobOptions["headers"] {
  if (subject === undefined || subject === null) return headers;
  if (typeof subject !== "string") throw new TypeError('subject must be a string, such as "user/42"');
  return { ...plainHeaders(headers), [SUBJECT_HEADER]: subject.trim() };
}

function headers(_: string, value: Readonly<Record<string, string>>): Record<string, string> | undefined {
  return Object.keys(plainHeaders(value)).length > 0 ? { ...value } : undefined;
}

const UNIQUE_CHOICES = {
  per: ["kind", "queue"],
  until: ["start", "end", "success", "time"],
  onConflict: ["skip", "refuse", "replace", "reschedule", "debounce"],
};

function unique(name: string, value: Unique | boolean): Record<string, unknown> | undefined {
  if (typeof value === "boolean") return value ? {} : undefined;
  checkKeys(name, value, ["key", "by", "for", "rerun", ...Object.keys(UNIQUE_CHOICES)]);
  for (const [option, choices] of Object.entries(UNIQUE_CHOICES)) {
    const given = value[option as keyof typeof UNIQUE_CHOICES];
    if (given !== undefined && !choices.includes(given))
      throw new TypeError(`unique.${option} must be one of ${choices.join(", ")}`);
  }
  const { key, per, until, for: time, onConflict } = value;
  const by = value.by === undefined ? [] : texts("unique.by", value.by);
  if (key !== undefined && key !== null) {
    sizedText("unique.key", key, 1, UNIQUE_KEY_BYTES_MAX);
    if (by.length > 0) throw new TypeError("give unique.key or unique.by, not both");
  }
  if (until === "time" && time === undefined) throw new TypeError('unique.until is "time", which needs unique.for');
  const forMs = time === undefined ? undefined : boundedDuration("unique.for", time, 1);
  const rerun = flag("unique.rerun", value.rerun ?? false) || undefined;
  return {
    key: key ?? undefined,
    by: by.length > 0 ? by : undefined,
    per,
    until,
    for_ms: forMs,
    on_conflict: onConflict,
    rerun,
  };
}

/** Returns a copy of the headers in which `name` has this value, or is absent. */
export function withHeader(headers: JobDefaults["headers"], name: string, value?: string): Record<string, string> {
  const copy = { ...headers };
  if (value === undefined) delete copy[name];
  else copy[name] = value;
  return copy;
}

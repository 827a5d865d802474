// Job types and subscriptions, which connect a name with the types of its payload and result.

import { brand } from "./brand.js";
import { checkKeys, noMoreOptions, text, trimmedName } from "./check.js";
import { type HandleType, JobHandle } from "./handle.js";
import { Handler, type JobContext, type ManyOptions, type SingleOptions, type Source } from "./handler.js";
import { byteLength, type JsonOptions, toJson } from "./json.js";
import { checkUniquePaths } from "./limits.js";
import { droppedUniqueMembers, encodeOptions, JOB_KEYS, type JobDefaults, type JobOptions, type MergedOptions, mergeOptions } from "./options.js";
import type { TransactionOption } from "./outbox.js";
import { checkPayload, type Producer } from "./producer.js";
import type { Schema } from "./schema.js";
import type { Delivered } from "./steps.js";
import { UNSENT } from "./unfinished.js";

/** The server's limit. It is checked here too, so that no larger payload reaches the outbox. */
const PAYLOAD_BYTES_MAX = 4 * 1024 * 1024;

/** A job that has not been sent yet, for `enqueueMany`, `schedule`, `row`, chains and batches. {@link JobType.job} returns it. */
export interface JobRequest<Result = unknown, Payload = unknown, Returned = unknown> {
  /** The kind of the job. */
  readonly kind: string;
  /** @hidden This and the next properties exist only as types. */
  readonly "~result"?: Result;
  /** @hidden */
  readonly "~payload"?: Payload;
  /** @hidden */
  readonly "~returned"?: Returned;
}

/** A message that has not been sent yet, for `publishMany`, `schedule` and `row`. {@link Windlass.message} returns it. */
export interface MessageRequest {
  /** The topic of the message. */
  readonly routingKey: string;
}

/** The contents of a `JobRequest` or `MessageRequest`. A message has no queue. */
export class Draft {
  static { brand(this, "Draft"); }
  readonly kind: string;
  readonly payload: unknown;
  /** The payload is encoded at once, so that later changes to the object do not affect the job. */
  readonly json: string;
  readonly payloadBytes: number;
  readonly options: MergedOptions;
  readonly type: HandleType;
  readonly rules: JsonOptions | undefined;
  /** The client on which the job was declared. */
  readonly origin: Producer | undefined;
  /** Whether the application has passed it to a method that takes requests. */
  isUsed = false;

  constructor(kind: string, payload: unknown, options: MergedOptions, type: HandleType = { kinds: [kind] }, rules?: JsonOptions, origin?: Producer) {
    this.origin = origin;
    this.type = type;
    this.rules = rules;
    this.kind = kind;
    this.payload = payload;
    this.json = toJson(`${kind}: payload`, payload, rules);
    this.payloadBytes = byteLength(this.json);
    this.options = options;
    if (this.payloadBytes > PAYLOAD_BYTES_MAX) {
      throw new TypeError(`${kind}: the payload has ${this.payloadBytes} bytes, but the limit is 4 MiB; store the data elsewhere`);
    }
  }

  get routingKey(): string {
    return this.kind;
  }

  /** @internal */
  get [UNSENT](): string | undefined {
    if (this.isUsed) return undefined;
    return this.options.queue === undefined
      ? "a message that was not sent; call publish(), or pass it to publishMany()"
      : "a job that was not sent; call enqueue() instead of job(), or pass it to enqueueMany()";
  }
}

/** Returns the contents of a request, and marks it as used. */
export function draftOf(request: JobRequest | MessageRequest): Draft {
  if (!(request instanceof Draft)) throw new TypeError("expected a job as the method job(payload) of a job type returns it");
  // An assignment would throw if the application has frozen the request.
  Reflect.set(request, "isUsed", true);
  return request;
}

/** @inline */
type Awaitable<Value> = Value | PromiseLike<Value>;
/** @inline */
type ManyOutcome<Returned> = Returned | Error | PromiseSettledResult<Returned | Error>;

/** The messages that a queue receives. {@link Windlass.subscribe} returns it. */
export class Subscription<Payload = unknown, Returned = unknown> {
  static { brand(this, "Subscription"); }
  /** @internal */
  readonly source: Source;

  /** @internal */
  constructor(source: Source) {
    this.source = source;
  }

  /** The queue in which a worker looks for the jobs by default. */
  get queue(): string {
    return this.source.queue;
  }

  /**
   * Creates a handler for `work`. The return value of `run` is the job's result. An error fails the attempt, also a returned one;
   * {@link Retry}, {@link Dead}, {@link Snooze} and {@link Throttle} choose another outcome.
   *
   * Returning unfinished work also fails the attempt. This is a promise, generator, open stream, running subprocess, pending
   * timer, function, workflow that was not started, or job or message that was not sent, also inside an array, plain object,
   * `Map`, `Set` or instance of a class without methods. A promise that is the whole return value is awaited.
   */
  handle(run: (payload: Payload, job: JobContext) => Awaitable<Returned | Error>, options?: SingleOptions): Handler;
  handle(run: (payload: never, job: never) => unknown, options: SingleOptions = {}, extra?: unknown): Handler {
    noMoreOptions("handle(run, options)", extra);
    return new Handler(this.source, run, "handle", options);
  }

  /**
   * Creates a handler that gets the payloads and the jobs as two arrays. It returns a result or an `Error` for each job, in
   * order, or nothing if all have succeeded. If it throws, that is the outcome of all jobs.
   *
   * - It may return an array with a promise for each job. A job whose promise settles in time keeps its outcome, even if another
   *   job delays the end of the call beyond a timeout.
   * - The last retry of a job gets a call of its own, so that one bad payload does not make the other jobs dead.
   * - It may return `Promise.allSettled(…)`. An entry of exactly the form `{ status: "rejected", reason }` is the job's error,
   *   and `{ status: "fulfilled", value }` its result.
   * - A handler that reorders its arrays, as with `sort`, and returns differing outcomes fails the attempt. Sort a copy, and
   *   return the outcomes in the original order.
   * - A call starts at `maxJobs`, at about 16 MiB of payloads, or `maxWait` after the first job. It starts earlier if a job would
   *   wait for more than half of its `timeout`.
   * - A job whose payload does not fit, or that is cancelled before the call, is left out. During the call each job has its own
   *   `signal`.
   * - The methods for steps and waits, and `addToBatch`, throw a `TypeError`.
   * - Each such handler appears as a worker of its own in `windlass worker list`.
   *
   * @example
   * ```ts
   * // search.ts
   * import { Dead } from "windlass-queue";
   * import { work } from "windlass-queue/worker";
   * import { jobs } from "./jobs.ts";
   *
   * const index = jobs.define<{ text: string }>("index", { queue: "search" });
   * await index.enqueue({ text: "one document" });
   *
   * const indexAll = index.handleMany(
   *   async (documents) => documents.map(({ text }) => (text === "" ? new Dead("no text") : "indexed")),
   *   { maxJobs: 500, maxWait: "1s" },
   * );
   * await work(jobs, [indexAll]);
   * ```
   */
  handleMany(run: (payloads: Payload[], jobs: JobContext[]) => Awaitable<readonly Awaitable<ManyOutcome<Returned>>[] | void>, options?: ManyOptions): Handler;
  handleMany(run: (payloads: never, jobs: never) => unknown, options: ManyOptions = {}, extra?: unknown): Handler {
    noMoreOptions("handleMany(run, options)", extra);
    return new Handler(this.source, run, "handleMany", options);
  }
}

/**
 * One kind of job. {@link Windlass.define} returns it.
 *
 * @typeParam Payload The argument of `enqueue`.
 * @typeParam Result The value of `result()`.
 * @typeParam Parsed The payload that the handler gets. It differs from `Payload` only if a schema transforms its input.
 * @typeParam Returned The value that the handler returns. It differs from `Result` only if a schema transforms its input.
 */
export class JobType<Payload = void, Result = unknown, Parsed = Payload, Returned = Result> extends Subscription<Parsed, Returned> {
  static { brand(this, "JobType"); }
  /** The name that was passed to `define`. */
  readonly kind: string;
  /** @internal */
  readonly type: HandleType;
  readonly #producer: Producer;
  readonly #defaults: JobDefaults;

  /** @internal */
  constructor(producer: Producer, source: Source, defaults: JobDefaults, resultSchema: Schema | undefined) {
    super({ ...source, resultSchema });
    this.kind = source.kinds[0];
    this.#producer = producer;
    this.#defaults = defaults;
    this.type = { kinds: source.kinds, payloadSchema: source.payloadSchema, resultSchema };
  }

  /**
   * Returns this job type with the types that arrive: a `Date` is a `string` for the handler and in `result()`. Use it
   * after `define<Payload, Result>`; with a schema, its output already is the right type.
   */
  asJson(): JobType<Payload, Delivered<Result>, Delivered<Parsed>, Returned> {
    return this as unknown as JobType<Payload, Delivered<Result>, Delivered<Parsed>, Returned>;
  }

  /**
   * Enqueues a job, and resolves once it is on the server's disk. With `tx`, it resolves once the row is inserted.
   *
   * @throws `TypeError` for an invalid name or option, or a payload that is not JSON or is over 4 MiB. This also holds with `tx`
   * and in the fake.
   * @throws {@link SchemaError} if the payload does not fit its schema.
   * @throws {@link QueueFull} at a length limit of the queue.
   * @throws {@link StoreFull} at a quota or on a low disk.
   * @throws {@link Unreachable} if no server accepts the job in time. The job may exist nevertheless.
   * @throws {@link WindlassError} if the server refuses the job. A single job over the queue's `maxBytes` has the code
   * `too_large`.
   */
  enqueue(payload: Payload, options?: JobOptions<Payload> & TransactionOption): Promise<JobHandle<Result, Payload>>;
  async enqueue(payload: Payload, options: JobOptions<Payload> & TransactionOption = {}, extra?: unknown): Promise<JobHandle<Result, Payload>> {
    noMoreOptions("enqueue(payload, options)", extra);
    checkKeys("enqueue()", options, [...JOB_KEYS, "tx"]);
    const { tx, ...rest } = options;
    return (await this.#producer.enqueue(this.#draft(payload, rest), tx)) as JobHandle<Result, Payload>;
  }

  /** Describes a job without sending it, for `enqueueMany`, `schedule`, `row`, chains and batches. */
  job(payload: Payload, options?: JobOptions<Payload>): JobRequest<Result, Payload, Returned>;
  job(payload: Payload, options: JobOptions<Payload> = {}, extra?: unknown): JobRequest<Result, Payload, Returned> {
    noMoreOptions("job(payload, options)", extra);
    checkKeys("job()", options, JOB_KEYS);
    return this.#draft(payload, options);
  }

  /**
   * Returns the handle of a job that was enqueued earlier, without sending a request. Without `queue`, the handle looks for the
   * job in the queue of this type, and then in all queues.
   */
  byId(id: string, options?: { queue?: string }): JobHandle<Result, Payload>;
  byId(id: string, options: { queue?: string } = {}, extra?: unknown): JobHandle<Result, Payload> {
    noMoreOptions("byId(id, options)", extra);
    checkKeys("byId()", options, ["queue"]);
    const source = { backend: this.#producer.backend, type: this.type, rules: this.#producer.options, isInOutbox: false, searchesAllQueues: options.queue === undefined };
    return new JobHandle(source, trimmedName("the id", id), options.queue ?? this.queue);
  }

  /**
   * Returns the handle of the job that now holds the unique key that this payload would have, or undefined. It uses the `queue`
   * and `unique` of this type unless you pass them, and throws a `TypeError` if there is no `unique`. The enqueue hooks do not
   * run, so if a hook changes the unique key, pass the final one.
   */
  async find(payload: Payload, options: Pick<JobOptions<Payload>, "queue" | "unique"> = {}): Promise<JobHandle<Result, Payload> | undefined> {
    checkKeys("find()", options, ["queue", "unique"]);
    const draft = this.#draft(payload, options);
    const { unique } = draft.options;
    if (!unique) throw new TypeError(`${this.kind} has no unique key; set the option unique, or use findByKey()`);
    await checkPayload(draft);
    if (unique !== true && unique.by) checkUniquePaths(unique.by, draft.json);
    return this.#find(options.queue, unique, draft.json);
  }

  /**
   * Returns the handle of the job that was enqueued with `unique: { key }` and still holds that key, or undefined. `queue` and
   * `per` default to those of this type; pass `per: "queue"` if only the job had that scope. The enqueue hooks do not run, so if
   * a hook changes the unique key, pass the final one.
   *
   * @example
   * ```ts
   * // postpone.ts
   * import { sendReceipt } from "./jobs.ts";
   *
   * await sendReceipt.enqueue({ order: 9 }, { delay: "1h", unique: { key: "cart-17" } });
   *
   * const job = await sendReceipt.findByKey("cart-17");
   * await job?.update({ payload: { order: 10 }, delay: "2h" }); // or job?.cancel()
   * ```
   */
  async findByKey(key: string, options: { queue?: string | undefined; per?: "kind" | "queue" | undefined } = {}): Promise<JobHandle<Result, Payload> | undefined> {
    checkKeys("findByKey()", options, ["queue", "per"]);
    const { unique } = this.#defaults;
    return this.#find(options.queue, { ...(typeof unique === "object" && unique), ...(options.per && { per: options.per }), by: [], key: text("the unique key", key) }, "null");
  }

  async #find(givenQueue: string | undefined, unique: JobOptions["unique"], payload: string): Promise<JobHandle<Result, Payload> | undefined> {
    const queue = trimmedName("queue", givenQueue ?? this.queue);
    const id = await this.#producer.backend.find({ fields: { kind: this.kind, ...encodeOptions({ queue, unique }) }, payload });
    return id === undefined ? undefined : this.byId(id, { queue });
  }

  #draft(payload: Payload, options: JobOptions<Payload>): Draft {
    const queue = trimmedName("queue", options.queue ?? this.queue);
    const dropped = droppedUniqueMembers(this.#defaults, options as JobOptions);
    if (dropped.length > 0) {
      this.#producer.warnOnce(`${this.kind}: the option unique of a job replaces that of its type; repeat ${dropped.join(", ")} in it, or set them to undefined`);
    }
    return new Draft(this.kind, payload, mergeOptions(this.#defaults, { ...(options as JobOptions), queue }), this.type, this.#producer.options, this.#producer);
  }
}

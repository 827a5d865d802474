// Job types and subscriptions, which connect a name with the types of its payload and result.

import { brand } from "./brand.js";
import { checkKeys, noMoreOptions, text, trimmedName } from "./check.js";
import { type HandleType, JobHandle } from "./handle.js";
import { Handler, type HandlerOptions, type JobContext, type ManyOptions, type Source } from "./handler.js";
import { byteLength, type JsonOptions, toJson } from "./json.js";
import { checkUniquePaths } from "./limits.js";
import { encodeOptions, JOB_KEYS, type JobDefaults, type JobOptions, type MergedOptions, mergeOptions } from "./options.js";
import type { TransactionOption } from "./outbox.js";
import { checkPayload, type Producer } from "./producer.js";
import type { Schema } from "./schema.js";
import type { Delivered } from "./steps.js";

/** The server's limit. It is checked here too, so that no larger payload reaches the outbox. */
const PAYLOAD_BYTES_MAX = 4 * 1024 * 1024;

/** A job that has not been sent yet, for `enqueueMany`, `schedule`, `row`, chains and batches. */
export interface JobRequest<Result = unknown, Payload = unknown, Returned = unknown> {
  readonly kind: string;
  /** This and the next properties exist only as types. */
  readonly "~result"?: Result;
  readonly "~payload"?: Payload;
  readonly "~returned"?: Returned;
}

/** A message that has not been sent yet, for `publishMany`, `schedule` and `row`. */
export interface MessageRequest {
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

  constructor(kind: string, payload: unknown, options: MergedOptions, type: HandleType = { kinds: [kind] }, rules?: JsonOptions) {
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
}

export function draftOf(request: JobRequest | MessageRequest): Draft {
  if (request instanceof Draft) return request;
  throw new TypeError("expected a job as the method job(payload) of a job type returns it");
}

type Awaitable<Value> = Value | PromiseLike<Value>;
type ManyOutcome<Returned> = Returned | Error | PromiseSettledResult<Returned | Error>;

/** The messages that a queue receives. Job types have the same methods. */
export class Subscription<Payload = unknown, Returned = unknown> {
  static { brand(this, "Subscription"); }
  /** @internal */
  readonly source: Source;

  /** @internal */
  constructor(source: Source) {
    this.source = source;
  }

  get queue(): string {
    return this.source.queue;
  }

  /** Creates a handler for `work`. Its return value is the job's result, and an error fails the attempt, also a returned one. */
  handle(run: (payload: Payload, job: JobContext) => Awaitable<Returned | Error>, options?: HandlerOptions): Handler;
  handle(run: (payload: never, job: never) => unknown, options: HandlerOptions = {}, extra?: unknown): Handler {
    noMoreOptions("handle(run, options)", extra);
    return new Handler(this.source, run, "handle", options);
  }

  /**
   * Creates a handler that gets many jobs in one call. It returns a result or an `Error` for each job, in order, or
   * what `Promise.allSettled` gives, or nothing if all have succeeded. If it throws, that is the outcome of all jobs.
   */
  handleMany(run: (payloads: Payload[], jobs: JobContext[]) => Awaitable<readonly ManyOutcome<Returned>[] | void>, options?: ManyOptions): Handler;
  handleMany(run: (payloads: never, jobs: never) => unknown, options: ManyOptions = {}, extra?: unknown): Handler {
    noMoreOptions("handleMany(run, options)", extra);
    return new Handler(this.source, run, "handleMany", options);
  }
}

/**
 * One kind of job. `enqueue` takes a `Payload`, and `result()` gives a `Result`. The handler gets a `Parsed` and returns
 * a `Returned`; these differ from the first two only if a schema transforms its input.
 */
export class JobType<Payload = void, Result = unknown, Parsed = Payload, Returned = Result> extends Subscription<Parsed, Returned> {
  static { brand(this, "JobType"); }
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
   * Enqueues a job, and resolves once it is on the server's disk. Throws `QueueFull` at a length limit,
   * `StoreFull` at a quota or on a low disk, and `Unreachable` if no server accepts the job in time.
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

  /** Returns the handle of a job that was enqueued earlier. Without `queue`, it looks in the queue of this type, then in all. */
  byId(id: string, options?: { queue?: string }): JobHandle<Result, Payload>;
  byId(id: string, options: { queue?: string } = {}, extra?: unknown): JobHandle<Result, Payload> {
    noMoreOptions("byId(id, options)", extra);
    checkKeys("byId()", options, ["queue"]);
    const source = { backend: this.#producer.backend, type: this.type, rules: this.#producer.options, isInOutbox: false, searchesAllQueues: options.queue === undefined };
    return new JobHandle(source, trimmedName("the id", id), options.queue ?? this.queue);
  }

  /** Returns the job that holds the unique key that this payload would have, if there is one. No hook runs. */
  async find(payload: Payload, options: Pick<JobOptions<Payload>, "queue" | "unique"> = {}): Promise<JobHandle<Result, Payload> | undefined> {
    checkKeys("find()", options, ["queue", "unique"]);
    const draft = this.#draft(payload, options);
    const { unique } = draft.options;
    if (!unique) throw new TypeError(`${this.kind} has no unique key; set the option unique, or use findByKey()`);
    await checkPayload(draft);
    if (unique !== true && unique.by) checkUniquePaths(unique.by, draft.json);
    return this.#find(options.queue, unique, draft.json);
  }

  /** Returns the job that was enqueued with `unique: { key }` and still holds that key, if there is one. */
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
    return new Draft(this.kind, payload, mergeOptions(this.#defaults, { ...(options as JobOptions), queue }), this.type, this.#producer.options);
  }
}

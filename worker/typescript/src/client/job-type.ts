// Job types and subscriptions, which connect a name with the types of its payload and result.

import { brand, checkKeys, checkUniquePaths, flag, optionsLast, text, trimmedName } from "../common.js";
import type { Declarations } from "../declarations/declarations.js";
import { Draft, type JobRequest } from "./draft.js";
import { hookKindOf } from "./failure-hooks.js";
import { ARRIVAL_MS_MAX, JobHandle } from "./handle.js";
import {
  Handler,
  type HookContext,
  type HookOptions,
  type JobContext,
  type ManyOptions,
  type SingleOptions,
  type Source,
} from "./handler.js";
import { KeyedJob } from "./keyed-job.js";
import {
  encodeOptions,
  JOB_KEYS,
  type JobDefaults,
  type JobOptions,
  mergeOptions,
  type RequestOptions,
} from "./options.js";
import type { TransactionOption } from "./outbox.js";
import { idFromKey } from "./producer.js";
import { encodeNext, encodeSignal } from "./signals.js";
import type { Delivered } from "./steps.js";
import { withCallersKey } from "./unique-key.js";

const ENQUEUE_KEYS = [...JOB_KEYS, "tx"];

/** @inline */
type Awaitable<Value> = Value | PromiseLike<Value>;
/** @inline */
type ManyOutcome<Returned> = Returned | Error | PromiseSettledResult<Returned | Error>;

/** The messages that a queue receives. {@link Windlass.subscribe} returns it. */
export class Subscription<Payload = unknown, Returned = unknown> {
  static {
    brand(this, "Subscription");
  }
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
   * Creates a handler for `work`. The return value of `run` is the job's result. An error fails the attempt, also a
   * returned one; {@link Retry}, {@link Dead}, {@link Snooze} and {@link Throttle} choose another outcome.
   *
   * Returning unfinished work also fails the attempt. This is a promise, generator, open stream, running subprocess,
   * pending timer, function, workflow that was not started, or job or message that was not sent, also inside an array,
   * plain object, `Map`, `Set` or instance of a class without methods. A promise that is the whole return value is
   * awaited, and so is an enqueue that the handler has not awaited.
   *
   * If the result is over 1 MiB, is not JSON or does not fit its schema, a job with a `result` schema or in a workflow
   * is dead. Any other job succeeds without a result, and the worker logs a warning.
   *
   * An absent payload arrives as `null`, or as the default value of the parameter if that has one.
   */
  @optionsLast(2)
  handle(
    run: (payload: Payload, job: JobContext) => Awaitable<Returned | Error>,
    options: SingleOptions = {},
  ): Handler {
    return new Handler(this.source, run, "handle", options);
  }

  /**
   * Creates a handler that gets the payloads and the jobs as two arrays. It returns a result or an `Error` for each
   * job, in order, or nothing if all have succeeded. If it throws, that is the outcome of all jobs.
   *
   * - It may return an array with a promise for each job. A job whose promise settles in time keeps its outcome, even
   *   if another job delays the end of the call beyond a timeout.
   * - The last retry of a job gets a call of its own, so that one bad payload does not make the other jobs dead.
   * - It may return `Promise.allSettled(…)`. An entry of exactly the form `{ status: "rejected", reason }` is the job's
   *   error, and `{ status: "fulfilled", value }` its result.
   * - A handler that reorders its arrays, as with `sort`, and returns differing outcomes fails the attempt. Sort a
   *   copy, and return the outcomes in the original order.
   * - A call starts at `maxJobs`, at about 16 MiB of payloads, or `maxWait` after the first job. It starts earlier if a
   *   job would wait for more than half of its `timeout`, and at once with a job that has only one attempt.
   * - A job whose payload does not fit, or that is cancelled before the call, is left out. During the call each job has
   *   its own `signal`. If the handler has used that of a stopped job, and returns nothing or throws its reason, the
   *   other jobs return to the queue without using an attempt.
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
  @optionsLast(2)
  handleMany(
    run: (payloads: Payload[], jobs: JobContext[]) => Awaitable<readonly Awaitable<ManyOutcome<Returned>>[] | void>,
    options: ManyOptions = {},
  ): Handler {
    return new Handler(this.source, run, "handleMany", options);
  }
}

/**
 * One kind of job. {@link Windlass.define} returns it.
 *
 * @typeParam Payload The argument of `enqueue`.
 * @typeParam Result The value of `result()`.
 * @typeParam Parsed The payload that the handler gets. It differs from `Payload` only if a schema transforms its input.
 * @typeParam Returned The value that the handler returns. It differs from `Result` only if a schema transforms its
 * input.
 */
export class JobType<Payload = void, Result = unknown, Parsed = Payload, Returned = Result> extends Subscription<
  Parsed,
  Returned
> {
  static {
    brand(this, "JobType");
  }
  /** The name that was passed to `define`. */
  readonly kind: string;
  readonly #defaults: JobDefaults;
  readonly #declarations: Declarations;

  /** @internal */
  constructor(source: Source, defaults: JobDefaults, declarations: Declarations) {
    super(source);
    this.kind = source.kinds[0];
    this.#defaults = defaults;
    this.#declarations = declarations;
  }

  /**
   * Declares a failure hook, and returns its handler for `work`. The server enqueues the hook once whenever a job of
   * this type becomes dead, cancelled or expired, even if it has never started, and after its compensation. No hook
   * follows a deletion, a purge, `terminate`, a replacement through a unique key, or the cancellation of a dead job.
   *
   * The hook is a job of the kind `KIND.failed` in the same queue, with retries and steps. It has the job's payload,
   * priority, tags, subject and headers, and no group. A starting worker stores the declaration in each of its queues,
   * and {@link Windlass.apply} in the queue of this type. A job that ends before that gets no hook.
   */
  onFailure(run: (payload: Parsed, job: HookContext) => unknown, options?: HookOptions & { validate?: true }): Handler;
  /** Without validation, the payload has no type. */
  onFailure(run: (payload: unknown, job: HookContext) => unknown, options: HookOptions): Handler;
  @optionsLast(2)
  onFailure(run: (payload: Parsed, job: HookContext) => unknown, options: HookOptions = {}): Handler {
    checkKeys("onFailure()", options, ["isolate", "validate"]);
    const { kinds } = this.source;
    const source = {
      ...this.source,
      kinds: kinds.map(hookKindOf),
      hookOf: kinds,
      payloadSchema: flag("validate", options.validate ?? true) ? this.source.payloadSchema : undefined,
      resultSchema: undefined,
    };
    const handler = new Handler(source, run, "handle", { isolate: options.isolate });
    this.#declarations.onFailure(this.queue, kinds);
    return handler;
  }

  /**
   * Returns this job type with the types that arrive: a `Date` is a `string` for the handler and in `result()`. Use it
   * after `define<Payload, Result>`; with a schema, its output already is the right type. It changes only the types:
   * `enqueue` takes a payload with a `Date` only if the client has `strictJson: false`.
   */
  asJson(): JobType<Payload, Delivered<Result>, Delivered<Parsed>, Returned> {
    return this as unknown as JobType<Payload, Delivered<Result>, Delivered<Parsed>, Returned>;
  }

  /**
   * Enqueues a job, and resolves once it is on the server's disk. With `tx`, it resolves once the row is inserted.
   *
   * @throws `TypeError` for an invalid name or option, or a payload that is not JSON or is over 4 MiB. This also holds
   * with `tx` and in the fake.
   * @throws {@link SchemaError} if the payload does not fit its schema.
   * @throws {@link QueueFull} at a length limit of the queue.
   * @throws {@link StoreFull} at a quota or on a low disk.
   * @throws {@link Unreachable} if no server accepts the job in time. The job may exist nevertheless.
   * @throws {@link WindlassError} if the server refuses the job. A single job over the queue's `maxBytes` has the code
   * `too_large`. The code is `own_unique_key` if the job whose handler makes the call holds the unique key.
   */
  @optionsLast(2)
  async enqueue(
    payload: Payload,
    options: JobOptions<Payload> & TransactionOption = {},
  ): Promise<JobHandle<Result, Payload>> {
    checkKeys("enqueue()", options, ENQUEUE_KEYS);
    const { tx, ...rest } = options;
    return (await this.source.producer.send(this.#draft(payload, rest), tx)) as JobHandle<Result, Payload>;
  }

  /** Describes a job without sending it, for `enqueueMany`, `schedule`, `row`, chains and batches. */
  @optionsLast(2)
  job(payload: Payload, options: RequestOptions<Payload> = {}): JobRequest<Result, Payload, Returned> {
    checkKeys("job()", options, JOB_KEYS);
    return this.#draft(payload, options);
  }

  /**
   * Returns the handle of a job that was enqueued earlier, without sending a request. Without `queue`, the handle looks
   * for the job in the queue of this type, and then in all queues.
   *
   * With `outbox`, its methods wait about 3 s for an unknown job, which may be a committed row that the server has not
   * read yet. It defaults to whether the id can be that of a row.
   */
  @optionsLast(2)
  byId(id: string, options: { queue?: string; outbox?: boolean } = {}): JobHandle<Result, Payload> {
    checkKeys("byId()", options, ["queue", "outbox"]);
    const { backends, options: rules } = this.source.producer;
    // A row never has an id of version 7.
    const mayBeRow = flag("outbox", options.outbox ?? id?.[14] !== "7");
    const source = {
      backends,
      type: this.source,
      rules,
      arrivalMs: mayBeRow ? ARRIVAL_MS_MAX : 0,
      searchesAllQueues: options.queue === undefined,
    };
    return new JobHandle(source, trimmedName("the id", id), options.queue ?? this.queue);
  }

  /**
   * Addresses signals to the job that was enqueued with `unique: { key }`, without sending a request. The server looks
   * for the holder of the unique key with each signal. `queue` and `per` are as in {@link findByKey}. Throws a
   * `TypeError` if this type computes its unique key from the payload; use {@link find} then.
   */
  @optionsLast(2)
  byKey(key: string, options: { queue?: string | undefined; per?: "kind" | "queue" | undefined } = {}): KeyedJob {
    checkKeys("byKey()", options, ["queue", "per"]);
    const own = this.#defaults.unique || {};
    if (own === true || own.by?.length)
      throw new TypeError(
        `${this.kind} computes its unique key from the payload; use find(payload), or enqueue it with unique: { key }`,
      );
    const unique = { key: text("the unique key", key), per: options.per ?? own.per };
    const fields = { kind: this.kind, ...encodeOptions({ queue: options.queue ?? this.queue, unique }) };
    const job = { fields, payload: undefined };
    const { producer } = this.source;
    return new KeyedJob(async (method, name, value, given) => {
      const signal = await (method === "send" ? encodeNext : encodeSignal)(name, value, given, producer.options);
      return producer.backends.searchByKey(job, (backend) => backend.signalHolder(job, signal, method === "send"));
    });
  }

  /**
   * Addresses signals to the job that was enqueued with this `idempotencyKey`, without sending a request. `queue`
   * defaults to that of this type. A signal waits about 3 s for an unknown job, which may still be in the outbox.
   */
  @optionsLast(2)
  byIdempotencyKey(idempotencyKey: string, options: { queue?: string | undefined } = {}): KeyedJob {
    checkKeys("byIdempotencyKey()", options, ["queue"]);
    const queue = trimmedName("queue", options.queue ?? this.queue);
    // An edge runtime can only hash asynchronously, so this cannot return a handle, which needs the id.
    const id = idFromKey({ kind: this.kind, queue, idempotencyKey: text("the idempotency key", idempotencyKey) });
    return new KeyedJob(async (method, name, value, given) =>
      this.byId((await id) as string, { queue })[method](name as string, value, given),
    );
  }

  /**
   * Returns the handle of the job that now holds the unique key that this payload would have, or undefined. It uses the
   * `queue` and `unique` of this type unless you pass them, and throws a `TypeError` if there is no `unique`. The
   * enqueue hooks do not run, so if a hook changes the unique key, pass the final one.
   */
  async find(
    payload: Payload,
    options: Pick<JobOptions<Payload>, "queue" | "unique"> = {},
  ): Promise<JobHandle<Result, Payload> | undefined> {
    checkKeys("find()", options, ["queue", "unique"]);
    const draft = await this.#draft(payload, options).checked();
    const { unique } = draft.options;
    if (!unique) throw new TypeError(`${this.kind} has no unique key; set the option unique, or use findByKey()`);
    if (unique !== true && unique.by) checkUniquePaths(unique.by, draft.callerJson);
    return this.#find(options.queue, unique, draft);
  }

  /**
   * Returns the handle of the job that was enqueued with `unique: { key }` and still holds that key, or undefined.
   * `queue` and `per` default to those of this type; pass `per: "queue"` if only the job had that scope. The enqueue
   * hooks do not run, so if a hook changes the unique key, pass the final one.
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
  async findByKey(
    key: string,
    options: { queue?: string | undefined; per?: "kind" | "queue" | undefined } = {},
  ): Promise<JobHandle<Result, Payload> | undefined> {
    checkKeys("findByKey()", options, ["queue", "per"]);
    const { unique } = this.#defaults;
    return this.#find(
      options.queue,
      {
        ...(typeof unique === "object" && unique),
        ...(options.per && { per: options.per }),
        by: [],
        key: text("the unique key", key),
      },
      { json: "null", callerJson: "null" },
    );
  }

  async #find(
    givenQueue: string | undefined,
    unique: JobOptions["unique"],
    payload: Pick<Draft, "json" | "callerJson">,
  ): Promise<JobHandle<Result, Payload> | undefined> {
    const queue = trimmedName("queue", givenQueue ?? this.queue);
    const id = await this.source.producer.backends.find({
      fields: await withCallersKey({ kind: this.kind, ...encodeOptions({ queue, unique }) }, payload),
      payload: payload.json,
    });
    return id === undefined ? undefined : this.byId(id, { queue });
  }

  #draft(payload: Payload, options: RequestOptions<Payload>): Draft {
    const queue = trimmedName("queue", options.queue ?? this.queue);
    return new Draft(
      this.kind,
      payload,
      mergeOptions(this.#defaults, Object.assign({}, options as JobOptions, { queue })),
      this.source,
      this.source.producer.options,
      this.source.producer,
    );
  }
}

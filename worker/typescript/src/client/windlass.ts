// The client, on which an application defines its jobs.

import {
  checkKeys,
  checkQueue,
  checkSchema,
  type Duration,
  flag,
  isPlain,
  type JsonOptions,
  kindName,
  type Logger,
  optionsLast,
  type Schema,
  sum,
  tagOf,
  text,
  texts,
  trimmedName,
  withoutOptions,
} from "../common.js";
import { applyDeclarations, noteSchedule } from "../declarations/apply.js";
import {
  type Declaration,
  Declarations,
  type LengthOptions,
  type LimitOptions,
  limitRequest,
  type RetentionOptions,
  type ScheduleOptions,
  scheduleRequest,
} from "../declarations/declarations.js";
import { store } from "../declarations/store.js";
import { listStreams, Stream, type StreamStatus } from "../streams/stream.js";
import type { Sentry } from "../telemetry/sentry.js";
import type { OpenTelemetry } from "../telemetry/spans.js";
import type { Fetch } from "../transport.js";
import { type AnyLinks, type LastNode, type Links, Workflow, type WorkflowOptions } from "../workflow/builder.js";
import { WorkflowHandle } from "../workflow/handle.js";
import { saveBackup } from "./backup.js";
import { type Budget, budgetNamed, type BudgetOptions, type Rates } from "./budget.js";
import { Draft, draftOf, type JobRequest, type MessageRequest } from "./draft.js";
import { type Erasure, getErasure, startErasure } from "./erasure.js";
import type { JobHandle } from "./handle.js";
import type { JobContext } from "./handler.js";
import { JobType, Subscription } from "./job-type.js";
import {
  DEFAULT_KEYS,
  encodeOptions,
  type JobDefaults,
  mergeOptions,
  MESSAGE_KEYS,
  type MessageOptions,
} from "./options.js";
import type { OutboxRow, TransactionOption } from "./outbox.js";
import { type EnqueueOutcome, type OutgoingJob, Producer, type Published, type PublishedMany } from "./producer.js";
import { listSchedules, type ScheduleStatus, steerSchedule, triggerSchedule } from "./schedules.js";
import { changeJobs, type JobQuery, type ListedJob, listJobs, quoted, searchOf } from "./search.js";

/** The options of `new Windlass(…)`. The client reads the environment variables at its first use. */
export interface WindlassOptions extends JsonOptions {
  /** @hidden It has no effect. */
  defaults?: 2027 | 2028 | undefined;
  /**
   * Throws {@link StoreFull} at once at a quota or on a low disk, instead of retrying for `giveUpAfter`. Defaults to
   * `true`.
   */
  failIfFull?: boolean | undefined;
  /**
   * The application's name. The jobs of its schedules get it in the header `windlass-declared-by`, so that
   * `apply({ prune: true })` can find them. By default there is none.
   */
  name?: string | undefined;
  /**
   * The URL of the server's HTTP port, or those of several nodes as an array or with commas between them.
   * `http://host:7420/n/shop` selects the namespace `shop`. Defaults to `WINDLASS_URL`, then to
   * `http://127.0.0.1:7420`.
   */
  url?: string | readonly string[] | undefined;
  /**
   * The namespaces over which the jobs are spread, by group, else unique key, else id. A worker serves all of them.
   * `token` is then a cluster token, or a token of each namespace with commas between them. For one namespace, end
   * `url` with `/n/NAME`.
   */
  spread?: string | readonly string[] | undefined;
  /**
   * The access token. Defaults to the contents of the file that `WINDLASS_ACCESS_TOKEN_FILE` names, then to
   * `WINDLASS_ACCESS_TOKEN`. After status 401, the file is read again, and the request is repeated once if it has
   * another token of the same namespace. A worker then continues, but loses the jobs that it fetched with the old
   * token.
   */
  token?: string | undefined;
  /**
   * How long a request is retried before it throws {@link Unreachable}. Defaults to 5 s. Time in which the event loop
   * is blocked does not count. A wait for a free connection counts only while the server does not respond.
   *
   * Inside a handler, a call to the job's own server waits beyond this time for the end of an outage of the server or
   * its database, and only its first second counts towards the job's timeout. It also waits for up to 5 minutes while a
   * proxy responds in place of the server, as with status 404, but not 413. The reader of a stream and `backup` do not
   * wait longer than elsewhere, and a request that is never resent throws after a try that may have taken effect.
   */
  giveUpAfter?: Duration | undefined;
  /**
   * Sends the client's requests, for example with a client certificate. The worker does not use it for its jobs.
   * Defaults to the package's own connections, and in edge runtimes to the global `fetch`. A client with this option
   * shares no connections with other clients.
   */
  fetch?: Fetch | undefined;
  /** Receives the log of the client and its worker. By default, the log goes to stderr. */
  logger?: Logger | undefined;
  /**
   * The module `@opentelemetry/api`. With it, enqueues and attempts get spans. By default there are none.
   */
  opentelemetry?: OpenTelemetry | undefined;
  /**
   * The module `@sentry/node`. With it, each attempt has its own scope, and a failed one is an event. By default there
   * are none.
   */
  sentry?: Sentry | undefined;
  /**
   * The queues that AMQP clients have declared with names that are not plain, such as `"send mail"`. The client refuses
   * other such names. By default there are none.
   */
  declaredQueues?: readonly string[] | undefined;
  /**
   * Runs once for each job and message, in the caller's context, and may be asynchronous. It may change all options
   * except `queue`, in place; changing the payload or returning another object is a `TypeError`.
   * An error aborts the enqueue.
   *
   * It also runs for `enqueueMany`, `publish`, `tx`, `row` and the fake, but not for the jobs of schedules. For the
   * jobs of a workflow it runs when the workflow is started or a batch is filled, and `job.payload` lacks the results
   * of other nodes.
   */
  beforeEnqueue?: ((job: OutgoingJob) => unknown) | undefined;
  /**
   * Runs once for each job and message that has passed `beforeEnqueue`, after the enqueue has succeeded or failed. It
   * may be asynchronous. An error in it is only logged.
   */
  afterEnqueue?: ((job: OutgoingJob, outcome: EnqueueOutcome) => unknown) | undefined;
  /**
   * Wraps each call of a `handle` function, and must call `next` to run it. The hook can replace the handler's outcome
   * only by throwing. `next()` rejects with a {@link Snooze} when the job is suspended, and resolves when the function
   * of `onCancel` has succeeded.
   */
  around?: ((job: JobContext, next: () => Promise<unknown>) => unknown) | undefined;
  /** Like `around`, for each call of a `handleMany` function. */
  aroundMany?: ((jobs: JobContext[], next: () => Promise<unknown>) => unknown) | undefined;
}

/** The schemas and aliases of a job type, and the default options of its jobs. */
export interface DefineOptions<Payload, Result, Parsed, Returned> extends JobDefaults<NoInfer<Payload>> {
  /**
   * The schema of the payload. `enqueue` throws a {@link SchemaError} if the payload does not fit. The worker checks it
   * again; there a mismatch is a failed attempt, because a newer worker may be able to read the payload. By default
   * nothing is checked.
   *
   * The keys that the schema removes are not stored, and the defaults that it adds are. Transforms are not stored: the
   * worker applies them. The client may call the schema several times to tell these apart.
   */
  payload?: Schema<Payload, Parsed>;
  /**
   * The schema of the result. If a result does not fit, the job is dead. The keys that the schema removes are not
   * stored. By default nothing is checked.
   */
  result?: Schema<Returned, Result>;
  /**
   * Earlier names of the kind, whose jobs the handler also runs. After a rename, keep the old name here until its jobs
   * have ended.
   */
  aliases?: readonly string[];
}

/** The options of {@link Windlass.subscribe}. */
export interface SubscribeOptions<Payload> {
  /** The queue that receives the messages. Each program that needs all messages has its own queue. */
  queue: string;
  /**
   * The schema of the payload. The worker checks it, and a mismatch is a failed attempt. By default nothing is checked.
   */
  payload?: Schema<unknown, Payload>;
  /**
   * A filter that messages must also match, such as `"args.total>100"`. All subscriptions of a queue must have the same
   * one.
   */
  filter?: string;
}

/** The handle of a request. */
type HandleOf<Request> = Request extends JobRequest<infer Result, infer Payload> ? JobHandle<Result, Payload> : never;

const FLAGS = ["strictJson", "bigint", "failIfFull"] as const;
const FUNCTIONS = ["fetch", "beforeEnqueue", "afterEnqueue", "around", "aroundMany"] as const;

/**
 * The client. It connects at first use, and does not need to be closed.
 *
 * In Node, a client has at most 56 requests in flight for each namespace, however many calls you make. Clients with the
 * same URL, token and `giveUpAfter` share these connections. Only a reader of a stream, a purge and a backup take one
 * of their own. In an edge runtime each call is a request.
 *
 * - **Concurrent enqueues are merged.** A single job is sent at once. While two requests for a queue are in flight,
 *   further jobs gather and are sent together, and a refused job fails only its own call. Their order is not defined;
 *   use {@link enqueueMany} if it matters.
 * - **Results are awaited together,** up to 1,000 with one request. If more than 24 calls wait for workflows, they take
 *   turns, and notice an end later.
 * - **Other calls wait for a free connection.**
 */
export class Windlass {
  /** @internal */
  readonly producer: Producer;
  /** @internal */
  readonly declarations = new Declarations();

  /** Creates a client without sending a request. Throws a `TypeError` for an unknown or invalid option. */
  constructor(options: WindlassOptions = {}) {
    checkKeys("Windlass", options, [
      "defaults",
      "name",
      "url",
      "spread",
      "token",
      "giveUpAfter",
      "logger",
      "opentelemetry",
      "sentry",
      "declaredQueues",
      ...FLAGS,
      ...FUNCTIONS,
    ]);
    if (![undefined, 2027, 2028].includes(options.defaults)) throw new TypeError("defaults has no effect; remove it");
    for (const name of FLAGS) flag(name, options[name] ?? false);
    texts("declaredQueues", options.declaredQueues ?? []);
    const wrong = FUNCTIONS.find((name) => options[name] !== undefined && typeof options[name] !== "function");
    if (wrong) throw new TypeError(`${wrong} must be a function`);
    this.producer = new Producer(options);
  }

  /**
   * Defines a kind of job. Its types come from the schemas `payload` and `result`. Without schemas, write
   * `define<Payload, Result>(kind)`; the types are then not checked at run time. Throws a `TypeError` for an invalid
   * name or option.
   *
   * @param kind The name that selects the handler. It has 1 to 255 bytes, and must not be a topic pattern.
   * @param options The schemas, and the default options of all jobs of this kind.
   */
  @optionsLast(2)
  define<Payload = void, Result = unknown, Parsed = Payload, Returned = Result>(
    kind: string,
    options: DefineOptions<Payload, Result, Parsed, Returned> = {},
  ): JobType<Payload, Result, Parsed, Returned> {
    checkKeys("define()", options, ["payload", "result", "aliases", ...DEFAULT_KEYS]);
    const { payload, result, aliases = [], ...rest } = options;
    checkSchema("payload", payload);
    checkSchema("result", result);
    const defaults = mergeOptions({}, rest as JobDefaults);
    // Invalid defaults fail here, and not only at the first enqueue.
    encodeOptions(defaults);
    const kinds = [...new Set([kind, ...texts("aliases", aliases)].map((name) => exactName("the kind", name)))];
    const queue = trimmedName("queue", defaults.queue ?? "default");
    checkQueue(queue, this.producer.options.declaredQueues);
    const source = {
      kinds,
      queue,
      isSubscription: false,
      payloadSchema: payload,
      resultSchema: result,
      producer: this.producer,
    };
    return new JobType(source, defaults, this.declarations);
  }

  /**
   * Enqueues jobs of any types, and returns their handles in order. It reads any iterable, also an asynchronous one,
   * and sends up to 1,000 jobs at a time. It uses the server and hooks of this client, also for a job type that another
   * client has defined.
   *
   * The call is not atomic. It throws the errors of {@link JobType.enqueue}, or {@link PartlyEnqueued} if some jobs
   * were already stored.
   *
   * A request is accepted or refused as a whole, so a queue with a length limit can refuse one before it is completely
   * full. A request is halved if a proxy refuses its size, or if it would not even fit into the empty queue, so that a
   * later call with the remaining jobs makes progress.
   *
   * @example
   * ```ts
   * // backfill.ts
   * import { jobs, sendReceipt } from "./jobs.ts";
   *
   * const handles = await jobs.enqueueMany([1, 2, 3].map((order) => sendReceipt.job({ order }, { priority: -1 })));
   * await handles[2].result();
   * ```
   */
  @optionsLast(2)
  async enqueueMany<Request extends JobRequest>(
    jobs: Iterable<Request> | AsyncIterable<Request>,
    options: TransactionOption = {},
  ): Promise<HandleOf<Request>[]> {
    checkKeys("enqueueMany()", options, ["tx"]);
    return (await this.producer.enqueueMany(jobs, options.tx)) as HandleOf<Request>[];
  }

  /**
   * Returns an empty workflow. Its name has up to 160 ASCII letters, digits and `_.:@-`, and defaults to a random one.
   * {@link Workflow} has an example.
   */
  workflow(name?: string, options: WorkflowOptions = {}): Workflow {
    return new Workflow(this.producer, name, options);
  }

  /**
   * Returns a workflow in which each job gets the result of the one before. Its `result()` needs no node, and returns
   * the result of the last job. To name the workflow, use `workflow(name).chain(…)`.
   *
   * @example
   * The example of {@link Workflow} has the file `shop.ts`.
   *
   * ```ts
   * // chain.ts
   * import { jobs } from "./jobs.ts";
   * import { notify, ship } from "./shop.ts";
   *
   * const run = await jobs.chain(ship.job({ payment: { receipt: "r-7" }, parcel: 7 }), notify).start();
   * await run.result();
   * ```
   */
  chain<Result, Returned, const Rest extends AnyLinks>(
    first: JobRequest<Result, unknown, Returned>,
    ...rest: Rest extends Readonly<Links<Returned, Rest>> ? Rest : Links<Returned, Rest>
  ): Workflow<LastNode<Result, Returned, Rest>["~result"]>;
  chain(first: JobRequest, ...rest: unknown[]): Workflow {
    const flow = this.workflow();
    flow.final = flow.chain(first, ...(rest as []));
    return flow;
  }

  /**
   * Returns the handle of a workflow that was started earlier. It sends no request, and so does not check that the
   * workflow exists.
   */
  @withoutOptions(1)
  getWorkflow(name: string): WorkflowHandle {
    const exact = trimmedName("the name of a workflow", name);
    return new WorkflowHandle(this.producer, this.producer.backends.memberForWorkflow(exact), exact);
  }

  /**
   * Returns a job or message as a row for your own `INSERT` into the outbox, for drivers that `tx` does not fit. It
   * checks the job and runs the enqueue hooks, as `enqueue` does.
   */
  @withoutOptions(1)
  async row(request: JobRequest | MessageRequest): Promise<OutboxRow> {
    return this.producer.row(draftOf(request));
  }

  /**
   * Publishes a message to every queue with a matching subscription and every stream with a matching topic, and
   * resolves once it is on the server's disk. It throws the errors of {@link JobType.enqueue}.
   */
  @optionsLast(3)
  async publish(
    routingKey: string,
    payload?: unknown,
    options: MessageOptions & TransactionOption = {},
  ): Promise<Published> {
    checkKeys("publish()", options, [...MESSAGE_KEYS, "tx"]);
    const { tx, ...rest } = options;
    return this.producer.send(draftOf(this.message(routingKey, payload, rest)), tx) as Promise<Published>;
  }

  /**
   * Publishes up to 10,000 messages and 16 MiB in one request, all or none. Create them with {@link message}. A stream
   * recognises a message by its `idempotencyKey`, also in another call.
   *
   * Throws a `TypeError` beyond these limits, if the messages differ in `exchange` or `mustRoute`, or if the client has
   * `spread`. There are no options, and so there is no `tx`.
   */
  async publishMany(
    messages: Iterable<MessageRequest> | AsyncIterable<MessageRequest>,
    options: Record<string, never> = {},
  ): Promise<PublishedMany> {
    // Ignoring an option such as `tx` would publish the messages of a transaction that is rolled back.
    if (Object.keys(options).length > 0)
      throw new TypeError("publishMany() has no options; pass them to message(), or use publish() for tx");
    return this.producer.publishMany(messages);
  }

  /**
   * Returns the handle of a stream, which need not exist yet. It sends no request. The type `Payload` is not checked at
   * run time.
   */
  @withoutOptions(1)
  stream<Payload = unknown>(name: string): Stream<Payload> {
    return new Stream(this.producer, name);
  }

  /** Lists the streams, sorted by name. */
  @withoutOptions(0)
  async streams(): Promise<StreamStatus[]> {
    return listStreams(this.producer);
  }

  /** Describes a message without sending it, for `publishMany`, `schedule` and `row`. */
  @optionsLast(3)
  message(routingKey: string, payload?: unknown, options: MessageOptions = {}): MessageRequest {
    checkKeys("message()", options, MESSAGE_KEYS);
    return new Draft(
      exactName("the routing key", routingKey),
      payload,
      mergeOptions({}, options),
      undefined,
      this.producer.options,
    );
  }

  /**
   * Declares that a queue receives the messages of these topics, in which `*` matches one word and `#` any number. A
   * starting worker adds the topics to those of the queue, so that a worker of an earlier deployment removes none.
   * {@link apply} replaces the topics of the queue with the declared ones.
   *
   * If a message matches several topics of a queue, only one handler runs: that with the exact name, or else that with
   * the longest topic. A starting worker warns about such handlers. Give each its own queue if all of them need the
   * message.
   *
   * @example
   * ```ts
   * // billing.ts
   * import { work } from "windlass-queue/worker";
   * import { z } from "zod";
   * import { jobs } from "./jobs.ts";
   *
   * const created = jobs.subscribe("orders.*.created", { queue: "billing", payload: z.object({ total: z.number() }) });
   * await jobs.apply(); // stores the subscription now; `work` would do it at its start
   *
   * await jobs.publish("orders.eu.created", { total: 250 }); // { id: "…", queues: 1 }
   * await work(jobs, [created.handle((order, job) => console.log(job.kind, order.total))]);
   * ```
   */
  subscribe<Payload = unknown>(
    topics: string | readonly string[],
    options: SubscribeOptions<Payload>,
  ): Subscription<Payload> {
    checkKeys("subscribe()", options, ["queue", "payload", "filter"]);
    checkSchema("payload", options.payload);
    const kinds = [...new Set([topics].flat().map((topic) => trimmedName("a topic", topic)))];
    if (kinds.length === 0) throw new TypeError("a subscription needs at least one topic");
    const queue = trimmedName("queue", options.queue);
    this.declarations.subscribe(queue, kinds, text("filter", options.filter ?? ""));
    return new Subscription({
      kinds,
      queue,
      isSubscription: true,
      payloadSchema: options.payload,
      producer: this.producer,
    });
  }

  /**
   * Declares a schedule, which enqueues the job, publishes the message or starts the workflow each time it fires. A
   * starting worker or {@link apply} stores the declaration. Both throw an error with the code `conflict` if an
   * application with another `name` has stored it. For a schedule that is created at run time, use {@link putSchedule}.
   *
   * Throws a `TypeError` if the workflow has a name, if the schedule is already declared differently, or if the job or
   * message has `delay`, `runAt`, `expiresIn`, `expiresAt`, `idempotencyKey` or `mustRoute`.
   *
   * @example
   * ```ts
   * // schedules.ts
   * import { jobs } from "./jobs.ts";
   *
   * const report = jobs.define<string>("report");
   * jobs.schedule("nightly", report.job("yesterday"), { cron: "30 3 * * *", zone: "Europe/Berlin", overlap: "skip", spread: "10m" });
   * jobs.schedule("tick", jobs.message("clock.tick"), { every: "5m", catchUp: "skip" });
   * jobs.limit("mail", { atOnce: 20 });
   * jobs.limit("mail", { group: "*", rate: "100/min" });
   *
   * await jobs.apply();
   * ```
   */
  @optionsLast(3)
  schedule(name: string, request: JobRequest | MessageRequest | Workflow, options: ScheduleOptions): void {
    const work = request instanceof Workflow ? request : draftOf(request);
    const exact = trimmedName("the name of a schedule", name);
    this.declarations.schedule(exact, work, options, this.producer.name);
    noteSchedule(this, exact);
  }

  /**
   * Creates or replaces one schedule at once, such as that of a customer. It needs an operator's token. The schedule is
   * not declared, so {@link apply} neither stores it again nor prunes it. It throws the errors of {@link schedule}, a
   * `TypeError` if this client declares the name, and a {@link WindlassError} if the server refuses it. The fake stores
   * no schedules.
   */
  @optionsLast(3)
  async putSchedule(
    name: string,
    request: JobRequest | MessageRequest | Workflow,
    options: ScheduleOptions,
  ): Promise<void> {
    const exact = trimmedName("the name of a schedule", name);
    if (this.declarations.hasSchedule(exact))
      throw new TypeError(
        `the schedule ${exact} is declared, so a starting worker would replace it again; use another name`,
      );
    const work = request instanceof Workflow ? request : draftOf(request);
    await store(this.producer, this.producer.members[0], scheduleRequest(exact, work, options), "operator");
  }

  /**
   * Deletes a schedule from the server, and returns whether it existed. It needs an operator's token. It also removes
   * this client's declaration of the name, even if the request fails, so that the schedule can be declared anew. A
   * worker or `apply()` of another client that still declares it stores it again.
   */
  @withoutOptions(1)
  async deleteSchedule(name: string): Promise<boolean> {
    const exact = trimmedName("the name of a schedule", name);
    this.declarations.removeSchedule(exact);
    return this.producer.members[0].deleteSchedule(exact);
  }

  /** Lists the schedules that the server has stored. It needs a viewer's token. */
  @withoutOptions(0)
  async schedules(): Promise<ScheduleStatus[]> {
    return listSchedules(this.producer.members[0]);
  }

  /**
   * Keeps a schedule from firing. It needs an operator's token, and throws an error with the code `not_found` for an
   * unknown schedule.
   */
  @withoutOptions(1)
  async pauseSchedule(name: string): Promise<void> {
    await steerSchedule(this.producer.members[0], name, "pause");
  }

  /** Ends the pause of a schedule, under the conditions of {@link pauseSchedule}. */
  @withoutOptions(1)
  async resumeSchedule(name: string): Promise<void> {
    await steerSchedule(this.producer.members[0], name, "resume");
  }

  /**
   * Fires a schedule now, under the conditions of {@link pauseSchedule}, and returns the id of the job, message or
   * workflow. After {@link Unreachable}, it may or may not have fired.
   */
  @withoutOptions(1)
  async triggerSchedule(name: string): Promise<string> {
    return triggerSchedule(this.producer.members[0], name);
  }

  /**
   * Declares the concurrency and rate limits of a queue, or of a kind or of groups in it. A starting worker or
   * {@link apply} stores the declaration. Throws a `TypeError` if the limits of the same queue, kind or group are
   * already declared differently.
   *
   * A starting worker keeps the limits that an operator has set, and ends no pause or order; it logs a warning, and
   * `apply()` stores them. It takes no jobs of the queue while a declared limit has no stored value at all, as when its
   * token may not store it.
   */
  limit(queue: string, options: LimitOptions): void {
    this.declarations.limit(trimmedName("the queue", queue), options);
  }

  /**
   * Replaces the limits of a queue, a kind or groups at once, as when a customer changes plans. It needs an operator's
   * token. An absent limit is removed, or for a group inherited. Throws a `TypeError` if this client
   * declares the same limits with {@link limit}. The fake stores no limits.
   *
   * For an exact group name it also ends that group's throttle, which `apply()` does only if the limits have changed.
   */
  @optionsLast(2)
  async putLimit(queue: string, options: LimitOptions): Promise<void> {
    await this.storeLimit(limitRequest(trimmedName("the queue", queue), options, "putLimit()"));
  }

  /**
   * Deletes the limits of a queue, or of a kind or of groups in it, under the conditions of {@link putLimit}. A group
   * then follows the wider patterns.
   */
  @optionsLast(2)
  async deleteLimit(queue: string, options: Pick<LimitOptions, "kind" | "group"> = {}): Promise<void> {
    checkKeys("deleteLimit()", options, ["kind", "group"]);
    await this.storeLimit(limitRequest(trimmedName("the queue", queue), options, "deleteLimit()"));
  }

  private async storeLimit(request: Declaration): Promise<void> {
    if (this.declarations.has(request))
      throw new TypeError(
        `${request.name} is declared, so a starting worker would replace it again; remove the call of limit()`,
      );
    for (const backend of this.producer.members) await store(this.producer, backend, request, "operator");
  }

  /**
   * Declares how many jobs, and how many bytes, may wait in a queue. A starting worker or {@link apply} stores the
   * declaration. It sets both limits, so a limit that you omit is removed. At a limit, an enqueue throws
   * {@link QueueFull}. Only `apply()` replaces a value that an operator has set; a starting worker logs a
   * warning instead.
   *
   * @example
   * ```ts
   * // queues.ts
   * import { QueueFull } from "windlass-queue";
   * import { jobs, sendReceipt } from "./jobs.ts";
   *
   * jobs.limitLength("mail", { maxLength: 100_000, maxBytes: "1GiB" });
   * jobs.retain("mail", { succeeded: "7d", dead: "90d", maxBytes: "10GiB" });
   * await jobs.apply();
   *
   * try {
   *   await sendReceipt.enqueue({ order: 11 });
   * } catch (error) {
   *   if (!(error instanceof QueueFull)) throw error;
   *   console.log(`${error.queue} has reached its ${error.limit} of ${error.max}`);
   * }
   * ```
   */
  limitLength(queue: string, options: LengthOptions): void {
    this.declarations.limitLength(trimmedName("the queue", queue), options);
  }

  /**
   * Declares rates that the steps of all queues share. A step draws from them through its option `cost`.
   *
   * A starting worker or {@link apply} stores the rates, and only `apply()` replaces an operator's change. While they
   * have no stored value, as with a token that may not store them, a worker takes no jobs. Without rates, the call
   * only names a budget that an operator or another application has created.
   *
   * @example
   * ```ts
   * import { jobs, sendReceipt } from "./jobs.ts";
   *
   * const mailer = jobs.budget("mailer", { mails: "600/min" }, { perGroup: { mails: "60/min" } });
   * sendReceipt.handle((_, job) => job.step("send", async () => ({ id: "r1" }), { cost: mailer.cost({ mails: 1 }) }));
   * ```
   */
  budget(name: string, rates: Rates = {}, options: BudgetOptions = {}): Budget {
    const budget = budgetNamed(trimmedName("the budget", name));
    this.declarations.budget(budget.name, rates, options);
    return budget;
  }

  /**
   * Declares how long a queue keeps the jobs that have ended, and how many bytes of them. A starting worker or
   * {@link apply} stores the declaration. Only `apply()` lowers a stored value, because that deletes jobs; a starting
   * worker logs a warning instead. That includes the first `dead` of a queue that has dead jobs, and the first
   * `maxBytes` of one that has stored jobs.
   */
  retain(queue: string, options: RetentionOptions): void {
    this.declarations.retain(trimmedName("the queue", queue), options);
  }

  /**
   * Stores the declared subscriptions, failure hooks, schedules, limits and retention on the server. A worker does
   * this when it starts. If the server has tokens, all except subscriptions and failure hooks need an operator's token;
   * call this with such a token when you deploy.
   *
   * It deletes nothing whose declaration was removed. Unlike a worker, it also
   * removes the other topics of a subscribed queue, lowers a stored retention, replaces an operator's values, and ends
   * the pause of a kind or group, the order of a group, and the drain of a queue.
   */
  apply(): Promise<void>;
  /**
   * Stores the declarations, as above. With `prune`, it then deletes and logs each schedule that an application of the
   * same `name` has stored and that no client of this process with that name declares, so call it in a program that has
   * loaded all declarations. A starting worker never prunes, because an old one would delete the schedules of a new
   * release.
   *
   * `prune` defaults to `false`, and throws a `TypeError` if the client has no {@link WindlassOptions.name | name}.
   */
  apply(options: { prune?: boolean | undefined }): Promise<void>;
  async apply(given?: unknown): Promise<void> {
    // As a callback, as in `.then(apply)`, the method may get any value.
    const options: { prune?: boolean } = tagOf(given) === "Object" && isPlain(given as object) ? (given as object) : {};
    checkKeys("apply()", options, ["prune"]);
    await applyDeclarations(this, flag("prune", options.prune ?? false));
  }

  /**
   * Yields the jobs that match, by default all that the server keeps. It requests them page by page while the loop
   * runs. It needs a viewer's token.
   *
   * @example
   * ```ts
   * // inspect.ts
   * import { jobs } from "./jobs.ts";
   *
   * console.log(`${await jobs.count({ queue: "mail", state: "scheduled" })} waiting`);
   * for await (const job of jobs.list({ state: ["scheduled", "retrying"], filter: "args.order:10" })) console.log(job.kind, job.payload);
   * ```
   */
  list(query: JobQuery = {}): AsyncGenerator<ListedJob, void, undefined> {
    return listJobs(this.producer.members, searchOf("list()", query), this.producer.options);
  }

  /**
   * Returns the number of jobs that match. The server scans its jobs for this, and reuses the result of a long scan for
   * a while. It needs no scan if only `queue` and `state` are given, and the states are among `scheduled`, `ready`,
   * `running`, `retrying` and `dead`. It needs a viewer's token.
   */
  async count(query: JobQuery = {}): Promise<number> {
    const search = searchOf("count()", query);
    return sum(await Promise.all(this.producer.members.map((member) => member.count(search))));
  }

  /**
   * Cancels the jobs that match, waits for the end of that bulk operation, and returns their number. A running job is
   * asked to stop. It needs an operator's token.
   *
   * @throws `TypeError` if the query has no condition.
   * @throws {@link WindlassError} with the code `not_found` for an unknown queue, or `bulk_failed` if the operation
   * fails or is cancelled. Its changes stay.
   * @throws {@link Unreachable} if the server cannot be reached. An operation that has begun continues.
   */
  @optionsLast(1)
  async cancelMany(query: JobQuery): Promise<number> {
    return changeJobs(this.producer.backends, "cancel", query);
  }

  /** Like {@link cancelMany}, but retries the jobs. It takes only dead jobs, unless the query names other states. */
  @optionsLast(1)
  async retryMany(query: JobQuery): Promise<number> {
    return changeJobs(this.producer.backends, "retry", query);
  }

  /** Like {@link cancelMany}, but deletes the jobs. It skips those that are running. */
  @optionsLast(1)
  async deleteMany(query: JobQuery): Promise<number> {
    return changeJobs(this.producer.backends, "delete", query);
  }

  /**
   * Lets no further job of a queue start. The queue still accepts new jobs. It needs an operator's token, and throws an
   * error with the code `not_found` for an unknown queue. With `spread`, it affects the namespaces in which the queue
   * exists.
   */
  @withoutOptions(1)
  async pause(queue: string): Promise<void> {
    await this.producer.backends.whereQueueExists((member) => member.setPaused(trimmedName("the queue", queue), true));
  }

  /** Ends the pause of a queue. It needs an operator's token. */
  @withoutOptions(1)
  async resume(queue: string): Promise<void> {
    await this.producer.backends.whereQueueExists((member) => member.setPaused(trimmedName("the queue", queue), false));
  }

  /**
   * Deletes the waiting jobs of a queue, and returns their number. With `all`, it also deletes the jobs that have
   * ended. It needs an operator's token.
   *
   * After five minutes it throws {@link Unreachable}, and the purge continues. The request is not resent once it may
   * have reached the server.
   */
  async purge(queue: string, options: { all?: boolean | undefined } = {}): Promise<number> {
    checkKeys("purge()", options, ["all"]);
    return sum(
      await this.producer.backends.whereQueueExists((member) =>
        member.purge(trimmedName("the queue", queue), flag("all", options.all ?? false)),
      ),
    );
  }

  /**
   * Begins to erase the jobs, messages, schedules and workflows that match a filter, such as `subject:user/42`. The
   * server finishes the erasure on its own, and {@link erasure} shows how far it is. It covers one namespace, and needs
   * the token of an operator of all queues. A filter that matches nearly everything is refused.
   */
  @withoutOptions(1)
  async erase(filter: string): Promise<Erasure> {
    return startErasure(this.producer.onlyMember("an erasure"), filter);
  }

  /** Like {@link erase}, for the data of exactly this subject, whichever characters it has. */
  @withoutOptions(1)
  async eraseSubject(subject: string): Promise<Erasure> {
    return this.erase(`subject:${quoted(subject)}`);
  }

  /** Returns an erasure with its counts, and the time by which its last copy is gone. */
  @withoutOptions(1)
  async erasure(id: number): Promise<Erasure> {
    return getErasure(this.producer.onlyMember("an erasure"), id);
  }

  /**
   * Saves a backup of the client's namespace as a file that only its owner can read, and returns its size in bytes. It
   * needs an admin's token and Node's file system, and throws a `TypeError` if the client has `spread`.
   *
   * The backup is written under a temporary name, so only a complete download replaces an existing file. An incomplete
   * one throws {@link Unreachable}. `windlass backup DIR --from FILE` verifies the file and turns it into a data
   * directory.
   */
  async backup(path: string, options: { signal?: AbortSignal | undefined } = {}): Promise<number> {
    checkKeys("backup()", options, ["signal"]);
    return saveBackup(this.producer.onlyMember("a backup"), trimmedName("the path", path), options.signal);
  }
}

function exactName(what: string, given: string): string {
  const name = kindName(what, trimmedName(what, given));
  if (/(^|\.)[*#](\.|$)/.test(name)) throw new TypeError(`${what} ${name} is a pattern, which only subscribe() takes`);
  return name;
}

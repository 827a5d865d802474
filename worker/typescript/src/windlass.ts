// The client, on which an application defines its jobs.

import type { Backend } from "./backend.js";
import { saveBackup } from "./backup.js";
import { checkKeys, flag, noMoreOptions, noOptions, text, texts, trimmedName } from "./check.js";
import { isTransient } from "./connection.js";
import { type Declaration, Declarations, type LengthOptions, type LimitOptions, type RetentionOptions, type ScheduleOptions } from "./declarations.js";
import type { Duration } from "./duration.js";
import { WindlassError } from "./errors.js";
import type { Fetch } from "./fetch-transport.js";
import type { JobHandle } from "./handle.js";
import type { JobContext } from "./handler.js";
import { Draft, draftOf, type JobRequest, JobType, type MessageRequest, Subscription } from "./job-type.js";
import { isPlain, type JsonOptions, tagOf } from "./json.js";
import { checkQueue, kindName } from "./limits.js";
import type { Logger } from "./log.js";
import { DEFAULT_KEYS, encodeOptions, type JobDefaults, MESSAGE_KEYS, mergeOptions, type MessageOptions } from "./options.js";
import type { OutboxRow, TransactionOption } from "./outbox.js";
import { type EnqueueOutcome, type OutgoingJob, Producer, type Published, type PublishedMany } from "./producer.js";
import { ownersOf } from "./pruning.js";
import { checkSchema, type Schema } from "./schema.js";
import { type JobQuery, type ListedJob, listJobs, searchOf } from "./search.js";
import type { Sentry } from "./sentry.js";
import type { OpenTelemetry } from "./spans.js";
import { listStreams, Stream, type StreamStatus } from "./stream.js";
import { lacksKey, tooOld } from "./versions.js";
import { type AnyLinks, type LastNode, type Links, Workflow, type WorkflowOptions } from "./workflow/builder.js";
import { WorkflowHandle } from "./workflow/handle.js";

export interface WindlassOptions extends JsonOptions {
  /** The application's name. Its schedules are marked with it, so that `apply({ prune: true })` can find them. By default there is none. */
  name?: string | undefined;
  /** The URL of the server, or those of several nodes. Defaults to `WINDLASS_URL`, then to `http://127.0.0.1:7420`. */
  url?: string | readonly string[] | undefined;
  /**
   * The namespaces over which the jobs are spread, by group, else unique key, else id. A worker serves all of them. `token`
   * is then a cluster token, or a token of each namespace with commas between them. For one namespace, end `url` with `/n/NAME`.
   */
  spread?: string | readonly string[] | undefined;
  /** The access token. Defaults to the contents of `WINDLASS_ACCESS_TOKEN_FILE`, then to `WINDLASS_ACCESS_TOKEN`. */
  token?: string | undefined;
  /** How long a request is retried before it throws `Unreachable`. Defaults to 5 s. */
  giveUpAfter?: Duration | undefined;
  /** Sends the client's requests, for example through a proxy. Defaults to `node:http`, and in edge runtimes to the global `fetch`. */
  fetch?: Fetch | undefined;
  /** By default, the log goes to stderr. */
  logger?: Logger | undefined;
  /** The module `@opentelemetry/api`. With it, enqueues and attempts get spans. By default there are none. */
  opentelemetry?: OpenTelemetry | undefined;
  /** The module `@sentry/node`. With it, each attempt has its own scope, and a failed one is an event. By default there are none. */
  sentry?: Sentry | undefined;
  /** The queues that AMQP clients have declared with names that are not plain, such as `"send mail"`. */
  declaredQueues?: readonly string[] | undefined;
  /** Runs once for each job and message, in the caller's context. It may change the options; an error aborts the enqueue. */
  beforeEnqueue?: ((job: OutgoingJob) => unknown) | undefined;
  /** Runs once for each job and message that has passed `beforeEnqueue`. An error in it is only logged. */
  afterEnqueue?: ((job: OutgoingJob, outcome: EnqueueOutcome) => unknown) | undefined;
  /** Wraps each call of a `handle` function, which `next` runs. */
  around?: ((job: JobContext, next: () => Promise<unknown>) => unknown) | undefined;
  /** Wraps each call of a `handleMany` function, which `next` runs. */
  aroundMany?: ((jobs: JobContext[], next: () => Promise<unknown>) => unknown) | undefined;
}

export interface DefineOptions<Payload, Result, Parsed, Returned> extends JobDefaults<NoInfer<Payload>> {
  /** Checked at `enqueue`, and again by the worker. */
  payload?: Schema<Payload, Parsed>;
  /** Checked by `result()`. */
  result?: Schema<Returned, Result>;
  /** Earlier names of the kind. The handler also runs jobs that have these names. */
  aliases?: readonly string[];
}

export interface SubscribeOptions<Payload> {
  /** The queue that receives the messages. Each program that needs all messages has its own queue. */
  queue: string;
  /** Checked by the worker. */
  payload?: Schema<unknown, Payload>;
  /** A filter that messages must also match, such as `"args.total>100"`. A queue has only one. */
  filter?: string;
}

/** The handle of a request. */
type HandleOf<Request> = Request extends JobRequest<infer Result, infer Payload> ? JobHandle<Result, Payload> : never;

const FLAGS = ["strictJson", "bigint"] as const;
const FUNCTIONS = ["fetch", "beforeEnqueue", "afterEnqueue", "around", "aroundMany"] as const;

/** The client. It connects at first use, and does not need to be closed. */
export class Windlass {
  /** @internal */
  readonly producer: Producer;
  /** @internal */
  readonly declarations = new Declarations();

  constructor(options: WindlassOptions = {}) {
    checkKeys("Windlass", options, ["name", "url", "spread", "token", "giveUpAfter", "logger", "opentelemetry", "sentry", "declaredQueues", ...FLAGS, ...FUNCTIONS]);
    for (const name of FLAGS) flag(name, options[name] ?? false);
    texts("declaredQueues", options.declaredQueues ?? []);
    const wrong = FUNCTIONS.find((name) => options[name] !== undefined && typeof options[name] !== "function");
    if (wrong) throw new TypeError(`${wrong} must be a function`);
    this.producer = new Producer({ ...options });
  }

  /** Defines a kind of job. Its types come from the schemas `payload` and `result`, or from `define<Payload, Result>`. */
  define<Payload = void, Result = unknown, Parsed = Payload, Returned = Result>(
    kind: string,
    options?: DefineOptions<Payload, Result, Parsed, Returned>,
  ): JobType<Payload, Result, Parsed, Returned>;
  define(kind: string, options: DefineOptions<unknown, unknown, unknown, unknown> = {}, extra?: unknown): JobType<unknown> {
    noMoreOptions("define(kind, options)", extra);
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
    const { options: hooks, spans } = this.producer;
    const source = { kinds, queue, isSubscription: false, payloadSchema: payload, hooks, spans, producer: this.producer };
    return new JobType(this.producer, source, defaults, result);
  }

  /**
   * Enqueues jobs of any types, and returns their handles in order. The jobs are read and sent in batches, so the call
   * is not atomic: it throws `PartlyEnqueued` if it fails after the first batch.
   */
  enqueueMany<Request extends JobRequest>(jobs: Iterable<Request> | AsyncIterable<Request>, options?: TransactionOption): Promise<HandleOf<Request>[]>;
  async enqueueMany<Request extends JobRequest>(
    jobs: Iterable<Request> | AsyncIterable<Request>,
    options: TransactionOption = {},
    extra?: unknown,
  ): Promise<HandleOf<Request>[]> {
    noMoreOptions("enqueueMany(jobs, options)", extra);
    checkKeys("enqueueMany()", options, ["tx"]);
    return (await this.producer.enqueueMany(jobs, options.tx)) as HandleOf<Request>[];
  }

  /** Returns an empty workflow. Its name has up to 160 ASCII letters, digits and `_.:@-`, and defaults to a random one. */
  workflow(name?: string, options: WorkflowOptions = {}): Workflow {
    return new Workflow(this.producer, name, options);
  }

  /** Returns a workflow in which each job gets the result of the one before. To name it, use `workflow(name).chain(…)`. */
  chain<Result, Returned, const Rest extends AnyLinks>(
    first: JobRequest<Result, unknown, Returned>,
    ...rest: Rest extends Readonly<Links<Returned, Rest>> ? Rest : Links<Returned, Rest>
  ): Workflow<LastNode<Result, Returned, Rest>["~result"]>;
  chain(first: JobRequest, ...rest: unknown[]): Workflow {
    const flow = this.workflow();
    flow.final = flow.chain(first, ...(rest as []));
    return flow;
  }

  /** Returns the handle of a workflow that was started earlier. */
  getWorkflow(name: string): WorkflowHandle;
  getWorkflow(name: string, extra?: unknown): WorkflowHandle {
    noOptions("getWorkflow()", extra);
    const exact = trimmedName("the name of a workflow", name);
    return new WorkflowHandle(this.producer, this.producer.backendOfWorkflow(exact), exact);
  }

  /** Returns a job or message as a row for your own `INSERT` into the outbox, for drivers that `tx` does not fit. */
  row(request: JobRequest | MessageRequest): Promise<OutboxRow>;
  async row(request: JobRequest | MessageRequest, extra?: unknown): Promise<OutboxRow> {
    noOptions("row()", extra);
    return this.producer.row(draftOf(request));
  }

  /** Publishes a message to every queue with a matching subscription. */
  publish(routingKey: string, payload?: unknown, options?: MessageOptions & TransactionOption): Promise<Published>;
  async publish(routingKey: string, payload?: unknown, options: MessageOptions & TransactionOption = {}, extra?: unknown): Promise<Published> {
    noMoreOptions("publish(routingKey, payload, options)", extra);
    checkKeys("publish()", options, [...MESSAGE_KEYS, "tx"]);
    const { tx, ...rest } = options;
    return this.producer.publish(draftOf(this.message(routingKey, payload, rest)), tx);
  }

  /** Publishes up to 10,000 messages and 16 MiB in one request, all or none. They must have the same `exchange` and `mustRoute`. */
  async publishMany(messages: Iterable<MessageRequest> | AsyncIterable<MessageRequest>, options: Record<string, never> = {}): Promise<PublishedMany> {
    // Ignoring an option such as `tx` would publish the messages of a transaction that is rolled back.
    if (Object.keys(options).length > 0) throw new TypeError("publishMany() has no options; pass them to message(), or use publish() for tx");
    return this.producer.publishMany(messages);
  }

  /** Returns the handle of a stream, which need not exist yet. The type `Payload` is not checked at run time. */
  stream<Payload = unknown>(name: string): Stream<Payload>;
  stream<Payload = unknown>(name: string, extra?: unknown): Stream<Payload> {
    noOptions("stream()", extra);
    return new Stream(this.producer, name);
  }

  /** Lists the streams, sorted by name. */
  streams(): Promise<StreamStatus[]>;
  async streams(extra?: unknown): Promise<StreamStatus[]> {
    noOptions("streams()", extra);
    return listStreams(this.producer);
  }

  /** Describes a message without sending it, for `publishMany`, `schedule` and `row`. */
  message(routingKey: string, payload?: unknown, options?: MessageOptions): MessageRequest;
  message(routingKey: string, payload?: unknown, options: MessageOptions = {}, extra?: unknown): MessageRequest {
    noMoreOptions("message(routingKey, payload, options)", extra);
    checkKeys("message()", options, MESSAGE_KEYS);
    return new Draft(exactName("the routing key", routingKey), payload, mergeOptions({}, options), undefined, this.producer.options);
  }

  /** Declares that a queue receives the messages of these topics, in which `*` matches one word and `#` any number. */
  subscribe<Payload = unknown>(topics: string | readonly string[], options: SubscribeOptions<Payload>): Subscription<Payload> {
    checkKeys("subscribe()", options, ["queue", "payload", "filter"]);
    checkSchema("payload", options.payload);
    const kinds = [...new Set([topics].flat().map((topic) => trimmedName("a topic", topic)))];
    if (kinds.length === 0) throw new TypeError("a subscription needs at least one topic");
    const queue = trimmedName("queue", options.queue);
    this.declarations.subscribe(queue, kinds, text("filter", options.filter ?? ""));
    const { options: hooks, spans } = this.producer;
    return new Subscription({ kinds, queue, isSubscription: true, payloadSchema: options.payload, hooks, spans, producer: this.producer });
  }

  /** Declares a schedule, which enqueues the job, publishes the message or starts the unnamed workflow each time it fires. */
  schedule(name: string, request: JobRequest | MessageRequest | Workflow, options: ScheduleOptions): void;
  schedule(name: string, request: JobRequest | MessageRequest | Workflow, options: ScheduleOptions, extra?: unknown): void {
    noMoreOptions("schedule(name, job, options)", extra);
    const work = request instanceof Workflow ? request : draftOf(request);
    this.declarations.schedule(trimmedName("the name of a schedule", name), work, options, this.producer.name);
  }

  /** Deletes a schedule from the server, and returns whether it existed. It needs an operator's token. A declared one returns at the next `apply()`. */
  deleteSchedule(name: string): Promise<boolean>;
  async deleteSchedule(name: string, extra?: unknown): Promise<boolean> {
    noOptions("deleteSchedule()", extra);
    return this.producer.members[0].deleteSchedule(trimmedName("the name of a schedule", name));
  }

  /** Declares the limits of a queue, or of a kind or of groups in it. */
  limit(queue: string, options: LimitOptions): void {
    this.declarations.limit(trimmedName("the queue", queue), options);
  }

  /** Declares how many jobs, and how many bytes, may wait in a queue. Beyond that an enqueue throws `QueueFull`. */
  limitLength(queue: string, options: LengthOptions): void {
    this.declarations.limitLength(trimmedName("the queue", queue), options);
  }

  /** Declares how long a queue keeps the jobs that have ended, and how many bytes of them. */
  retain(queue: string, options: RetentionOptions): void {
    this.declarations.retain(trimmedName("the queue", queue), options);
  }

  /**
   * Stores the declared subscriptions, schedules, limits and retention on the server. A worker does this when it starts,
   * but all except subscriptions need an operator's token; call this with one when you deploy. With `prune`, it then deletes
   * and logs the schedules that an application of the same `name` has stored and that this one does not declare.
   */
  apply(): Promise<void>;
  apply(options: { prune?: boolean | undefined }): Promise<void>;
  async apply(given?: unknown): Promise<void> {
    // As a callback, as in `.then(apply)`, the method may get any value.
    const options: { prune?: boolean } = tagOf(given) === "Object" && isPlain(given as object) ? (given as object) : {};
    checkKeys("apply()", options, ["prune"]);
    const { name, log, members } = this.producer;
    const prune = flag("prune", options.prune ?? false);
    if (prune && name === undefined) throw new TypeError('prune needs the name of the application, as in new Windlass({ name: "shop" })');
    // The token may not be allowed to read schedules, and the next request reports any other error.
    for (const schedule of name === undefined ? [] : await members[0].schedules().catch(() => [])) {
      const other = ownersOf(schedule).find((owner) => owner !== name);
      if (other && this.declarations.hasSchedule(schedule.name)) log("warn", `the schedule ${schedule.name} of the application ${other} is replaced by that of ${name}; rename one of them`);
    }
    for (const [index, member] of members.entries()) {
      for (const declaration of this.declarations.list(index === 0)) await this.store(declaration, member);
    }
    if (!prune || name === undefined) return;
    for (const schedule of await members[0].schedules()) {
      if (!ownersOf(schedule).includes(name) || this.declarations.hasSchedule(schedule.name)) continue;
      if (await members[0].deleteSchedule(schedule.name)) log("info", `deleted the schedule ${schedule.name}, which ${name} no longer declares`);
    }
  }

  /** Yields the jobs that match, by default all that the server keeps. It requests them page by page while the loop runs. */
  list(query: JobQuery = {}): AsyncGenerator<ListedJob, void, undefined> {
    return listJobs(this.producer.members, searchOf("list()", query), this.producer.options);
  }

  /** Returns the number of jobs that match. The server scans its jobs for this, and may reuse a recent result if that took long. */
  async count(query: JobQuery = {}): Promise<number> {
    const search = searchOf("count()", query);
    return (await Promise.all(this.producer.members.map((member) => member.count(search)))).reduce((sum, count) => sum + count, 0);
  }

  /** Lets no further job of a queue start, and still accepts new ones. It needs an operator's token. An unknown queue gives `not_found`. */
  pause(queue: string): Promise<void>;
  async pause(queue: string, extra?: unknown): Promise<void> {
    noOptions("pause()", extra);
    await this.producer.backend.setPaused(trimmedName("the queue", queue), true);
  }

  /** Ends the pause of a queue. It needs an operator's token. */
  resume(queue: string): Promise<void>;
  async resume(queue: string, extra?: unknown): Promise<void> {
    noOptions("resume()", extra);
    await this.producer.backend.setPaused(trimmedName("the queue", queue), false);
  }

  /** Deletes the waiting jobs of a queue, and returns their number. With `all`, it also deletes the jobs that have ended. */
  async purge(queue: string, options: { all?: boolean | undefined } = {}): Promise<number> {
    checkKeys("purge()", options, ["all"]);
    return this.producer.backend.purge(trimmedName("the queue", queue), flag("all", options.all ?? false));
  }

  /**
   * Saves a backup of the running server as a file, and returns its size. It needs an admin's token. An existing file is
   * replaced only by a complete backup. `windlass backup DIR --from FILE` verifies the file and turns it into a data directory.
   */
  async backup(path: string, options: { signal?: AbortSignal | undefined } = {}): Promise<number> {
    checkKeys("backup()", options, ["signal"]);
    return saveBackup(this.producer.onlyMember("a backup"), trimmedName("the path", path), options.signal);
  }

  /** @internal */
  async store({ name, path, body, checkPayloads }: Declaration, backend: Backend): Promise<void> {
    await checkPayloads?.();
    try {
      await backend.put(path, body);
    } catch (error) {
      if (lacksKey(error)) throw new WindlassError("unsupported", tooOld(`the deadline or onFailure() in ${name}`), { status: error.status, cause: error });
      if (!(error instanceof WindlassError) || isTransient(error as unknown)) throw error;
      throw new WindlassError(error.code, `cannot store ${name}: ${error.message}`, { status: error.status, cause: error });
    }
  }
}

function exactName(what: string, given: string): string {
  const name = kindName(what, trimmedName(what, given));
  if (/(^|\.)[*#](\.|$)/.test(name)) throw new TypeError(`${what} ${name} is a pattern, which only subscribe() takes`);
  return name;
}

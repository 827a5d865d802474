// The one path of every job and message: validation, the hook `beforeEnqueue`, sending, and the hook `afterEnqueue`.

import {
  andThen,
  byteLength,
  canonicalJson,
  checkQueue,
  checkUniquePaths,
  copyOf,
  derivedId,
  type Eager,
  hexOf,
  isObject,
  type Log,
  logTo,
  messageOf,
  milliseconds,
  optional,
  orElse,
  parseValue,
  PartlyEnqueued,
  PAYLOAD_DIGEST_HEADER,
  sha256,
  text,
  timeOrderedId,
  toJson,
  trimmedName,
  variable,
  warningsOnce,
  WindlassError,
} from "../common.js";
import { type Span, Spans } from "../telemetry/spans.js";
import {
  awaitedByCaller,
  callingJobs,
  type Endpoint,
  findEndpoint,
  inNamespace,
  isTooLarge,
  namespaceOf,
} from "../transport.js";
import type { RunningJob } from "../worker/running-job.js";
import type { NodeJob } from "../workflow/backend.js";
import { type Backend, type EncodedJob, messageBodyOf, redirects, serverBackend, type StoredJob } from "./backend.js";
import { Draft, draftOf, jobDraftOf, type JobRequest, type MessageRequest } from "./draft.js";
import { type HandleType, JobHandle } from "./handle.js";
import { JOB_KEYS, type MergedOptions, mergeOptions, MESSAGE_KEYS, withHeader } from "./options.js";
import { asEnqueuedByCaller } from "./inherited.js";
import { warnIfForeign } from "./origin.js";
import { headersOfRow, type OutboxRow, type Query, rowOf, type Transaction, warnIfUnread } from "./outbox.js";
import { namespaceNames, Namespaces } from "./spread.js";
import { inTransaction } from "./transaction.js";
import { withCallersKey } from "./unique-key.js";
import type { WindlassOptions } from "./windlass.js";

/**
 * The limits of the jobs that `enqueueMany` holds in memory. With one more payload of 4 MiB they fit into a request.
 */
export const BATCH_JOBS_MAX = 1_000;
export const BATCH_BYTES_MAX = 2 * 1024 * 1024;
/** The server's limits for one `POST /publish`. */
const MESSAGES_MAX = 10_000;
const MESSAGES_BYTES_MAX = 16 * 1024 * 1024;
const DEFAULT_EXCHANGE = "amq.topic";
const OUTGOING_KEYS = new Set(["kind", "payload", ...JOB_KEYS, ...MESSAGE_KEYS]);

/** A job or message as the enqueue hooks see it. `beforeEnqueue` may change its options. */
export interface OutgoingJob extends MergedOptions {
  /** The job's kind, or the routing key of a message. */
  readonly kind: string;
  /** The job's payload, which a hook cannot change. For a job of a workflow, it lacks the results of other nodes. */
  readonly payload: unknown;
  /** The job's queue, or undefined for a message. */
  readonly queue?: string | undefined;
}

/** A published message. */
export interface Published {
  /** The id of the message, which is also that of its job in each queue. */
  id: string;
  /**
   * The number of queues that received it. Undefined with `tx`, because the server routes it later, and in
   * `publishMany`.
   */
  queues: number | undefined;
}

/** The result of `publishMany`. */
export interface PublishedMany {
  /** The ids of the messages, in order. */
  ids: string[];
  /** The number of messages that reached a queue or stream. */
  routed: number;
  /** The number of messages that reached none. */
  unrouted: number;
}

/**
 * How an enqueue has ended: with the `handle` of the job or message, or with an `error`. For a job of a workflow,
 * `handle` has only the workflow's name or id as its `id`.
 */
export type EnqueueOutcome =
  { handle: JobHandle | Published; error?: undefined } | { handle?: undefined; error: unknown };

/** The texts that a template literal makes of a value that is missing or has no text. */
const MISSING_VALUE = /(?<![A-Za-z\d])(?:undefined|null|NaN|Invalid Date|\[object \w+\])(?![A-Za-z\d])/;

interface Prepared extends EncodedJob {
  type: HandleType;
  backend: Backend;
  /** The backends from which `backend` was chosen. */
  backends: Namespaces;
}

/** The confirmation of a job, or of a message. */
type Receipt = StoredJob & Partial<Published>;

export class Producer {
  /** Job types, requests and handlers share these options, and applications log those objects. */
  readonly options: Omit<WindlassOptions, "token">;
  /** The application's name, with which its schedules are marked. */
  readonly name: string | undefined;
  readonly log: Log;
  readonly warnOnce: ReturnType<typeof warningsOnce>;
  readonly spans: Spans | undefined;
  readonly #spanOf = new WeakMap<OutgoingJob, Span>();
  readonly #token: string | undefined;
  readonly #giveUpMs: number;
  readonly #spread: string[] | undefined;
  #server: Namespaces | undefined;
  #namespaces: string[] | undefined;

  constructor({ token, ...options }: WindlassOptions) {
    options.strictJson ??= true;
    options.failIfFull ??= true;
    this.options = options;
    this.#token = token;
    this.name = optional(trimmedName, "name", options.name);
    this.log = logTo(options.logger);
    this.warnOnce = warningsOnce(this.log);
    this.spans =
      options.opentelemetry === undefined ? undefined : new Spans(options.opentelemetry, () => this.#serverUrl);
    this.#giveUpMs = milliseconds("giveUpAfter", options.giveUpAfter ?? "5s");
    this.#spread = options.spread === undefined ? undefined : namespaceNames(options.spread);
  }

  /**
   * Is equal for clients that were given the same namespaces. Unlike `namespaces`, it does not read the environment.
   */
  get destination(): string {
    return JSON.stringify([this.options.url, this.#spread, this.#token]);
  }

  /** Reads the environment at first use, because applications often load their `.env` file after their imports. */
  get backends(): Namespaces {
    return redirects.length > 0 ? new Namespaces(redirects.slice(-1)) : (this.#server ??= this.#open());
  }

  #open(): Namespaces {
    const endpoint = this.#findEndpoint();
    const endpoints = this.#spread?.map((name) => inNamespace(endpoint, name)) ?? [endpoint];
    return new Namespaces(
      endpoints.map((own) => serverBackend(own, this.#giveUpMs, this.options)),
      this.#spread,
    );
  }

  #findEndpoint(): Endpoint {
    return findEndpoint({ url: this.options.url, token: this.#token });
  }

  /** The backend of each namespace. */
  get members(): readonly Backend[] {
    return this.backends.members;
  }

  /**
   * It is undefined with the fake, and with invalid settings, which a client that only writes to the outbox may have.
   */
  get #serverUrl(): string | undefined {
    return orElse(() => this.members[0].endpoint.urls[0], undefined);
  }

  /** The name of the client's only namespace, if its settings give one. */
  get #namespace(): string | undefined {
    return this.#serverUrl !== undefined && this.members.length === 1
      ? namespaceOf(this.members[0].endpoint)
      : undefined;
  }

  /**
   * The namespaces that the settings select, even if a test has replaced the server. It is empty if they are invalid.
   */
  get namespaces(): readonly string[] {
    const find = (): string[] => this.#spread?.toSorted() ?? [namespaceOf(this.#findEndpoint()) ?? "default"];
    return (this.#namespaces ??= orElse(find, []));
  }

  /** Returns the backend for an operation that cannot be spread. `what` names it in the error. */
  onlyMember(what: string): Backend {
    const [backend, ...others] = this.members;
    if (others.length === 0) return backend;
    throw new TypeError(
      `${what} concerns one namespace, but the jobs are spread over several; use url: "${backend.endpoint.urls[0]}" and so on`,
    );
  }

  /** Enqueues a job, or publishes a message. It may throw instead of rejecting. */
  send(draft: Draft, tx: Transaction | undefined): Eager<JobHandle | Published> {
    return this.#withQuery(tx, (query) =>
      andThen(this.#prepare(draft, query), (job: Prepared) => this.#sendOne(job, query)),
    );
  }

  /**
   * With `tx`, `run` must not await anything needlessly before its INSERT. Otherwise a ROLLBACK of the caller could
   * overtake the INSERT, which the guard cannot see for every driver.
   */
  #withQuery<Value>(tx: Transaction | undefined, run: (query: Query | undefined) => Eager<Value>): Eager<Value> {
    return awaitedByCaller(tx === undefined ? run(undefined) : inTransaction(tx, run));
  }

  #sendOne(job: Prepared, query: Query | undefined): Promise<JobHandle | Published> {
    const confirm = (outcome: EnqueueOutcome): Eager<JobHandle | Published> =>
      andThen(this.#confirm([job], [outcome]), () => outcome.handle as JobHandle | Published);
    return this.#deliver([job], query).then(
      (receipts) => confirm(this.#outcomesOf([job], receipts, query)[0]),
      (error) => confirm({ error }),
    );
  }

  /** Publishes messages in one request. Their ids make it safe to repeat. */
  async publishMany(requests: Iterable<MessageRequest> | AsyncIterable<MessageRequest>): Promise<PublishedMany> {
    const backend = this.onlyMember("publishMany()");
    const messages: Prepared[] = [];
    let bytes = '{"messages":[]}'.length;
    let routed: number;
    try {
      for await (const request of requests) {
        if (!(request instanceof Draft) || request.options.queue !== undefined) {
          throw new TypeError("publishMany takes messages as message(routingKey, payload) returns them");
        }
        const message = await this.#prepare(draftOf(request), undefined);
        messages.push(message);
        const [own, first] = [message.outgoing, messages[0].outgoing];
        if (
          (own.exchange ?? DEFAULT_EXCHANGE) !== (first.exchange ?? DEFAULT_EXCHANGE) ||
          !own.mustRoute !== !first.mustRoute
        ) {
          throw new TypeError("all messages of publishMany must have the same exchange and mustRoute");
        }
        bytes += byteLength(messageBodyOf(message)) + ",".length;
        if (messages.length > MESSAGES_MAX || bytes > MESSAGES_BYTES_MAX) {
          throw new TypeError("publishMany takes at most 10,000 messages and 16 MiB; publish them in several calls");
        }
      }
      routed = messages.length === 0 ? 0 : await backend.publishMany(messages);
    } catch (error) {
      for (const { outgoing } of messages) await this.#afterEnqueue(outgoing, { error });
      throw error;
    }
    await this.#confirm(
      messages,
      messages.map(({ id }) => ({ handle: { id, queues: undefined } })),
    );
    return { ids: messages.map(({ id }) => id), routed, unrouted: messages.length - routed };
  }

  async row(draft: Draft): Promise<OutboxRow> {
    // The caller runs the statement. Hooks and the fake see the job as they do with `tx`.
    const skip: Query = async () => {};
    const job = await this.#prepare(draft, skip);
    await this.#sendOne(job, skip);
    return rowOf(job);
  }

  enqueueMany(
    requests: Iterable<JobRequest> | AsyncIterable<JobRequest>,
    tx: Transaction | undefined,
  ): Eager<JobHandle[]> {
    return this.#withQuery(tx, (query) => this.#sendMany(requests, query));
  }

  async #sendMany(
    requests: Iterable<JobRequest> | AsyncIterable<JobRequest>,
    query: Query | undefined,
  ): Promise<JobHandle[]> {
    const handles: (JobHandle | undefined)[] = [];
    const batches = new Map<string, { jobs: Prepared[]; positions: number[] }>();
    let [count, bytes] = [0, 0];
    const flush = async (): Promise<void> => {
      for (const { jobs, positions } of batches.values()) {
        while (jobs.length > 0) {
          const stored = await this.#deliverFirst(jobs, query);
          positions
            .splice(0, stored.length)
            .forEach((position, index) => (handles[position] = stored[index].handle as JobHandle | undefined));
          await this.#confirm(jobs.splice(0, stored.length), stored);
        }
      }
      batches.clear();
      [count, bytes] = [0, 0];
    };
    const add = (request: JobRequest): Eager<void> => {
      const draft = jobDraftOf(request, "enqueueMany");
      return andThen(this.#prepare(draft, query), (job: Prepared) => {
        // One INSERT takes the rows of all queues.
        const destination = query ? "outbox" : `${this.members.indexOf(job.backend)} ${job.outgoing.queue}`;
        const batch = batches.get(destination) ?? { jobs: [], positions: [] };
        batches.set(destination, batch);
        batch.jobs.push(job);
        batch.positions.push(handles.push(undefined) - 1);
        bytes += draft.payloadBytes + JSON.stringify(job.fields).length;
        return ++count >= BATCH_JOBS_MAX || bytes >= BATCH_BYTES_MAX ? flush() : undefined;
      });
    };
    try {
      if (query && !(Symbol.asyncIterator in Object(requests))) {
        for (const request of requests as Iterable<JobRequest>) {
          const adding = andThen(request, add);
          if (adding) await adding;
        }
      } else {
        for await (const request of requests) await add(request);
      }
      await flush();
    } catch (error) {
      for (const { jobs } of batches.values())
        for (const job of jobs) await this.#afterEnqueue(job.outgoing, { error });
      throw handles.some(Boolean) ? new PartlyEnqueued(handles, error) : error;
    }
    return handles as JobHandle[];
  }

  /**
   * Runs the hooks and spans of jobs around the request `send`, which stores them in a workflow. The caller checks
   * their payloads.
   */
  async sendToWorkflow<Response>(
    workflow: string,
    drafts: Draft[],
    send: (jobs: NodeJob[]) => Promise<Response>,
  ): Promise<Response> {
    const started: OutgoingJob[] = [];
    let outcome: EnqueueOutcome = { handle: { id: workflow, queues: undefined } };
    try {
      const jobs: NodeJob[] = [];
      for (const draft of drafts) {
        const outgoing = await this.#beforeEnqueue(draft);
        started.push(outgoing);
        checkNodeOptions(draft.kind, outgoing);
        checkQueue(outgoing.queue as string, this.options.declaredQueues);
        jobs.push({
          fields: { ...draft.fieldsWith(outgoing), ...this.#trace(draft, outgoing) },
          payload: draft.json,
          outgoing,
        });
      }
      return await send(jobs);
    } catch (error) {
      outcome = { error };
      throw error;
    } finally {
      if (this.options.afterEnqueue || this.spans) for (const job of started) await this.#afterEnqueue(job, outcome);
    }
  }

  #beforeEnqueue(draft: Draft): Eager<OutgoingJob> {
    warnIfForeign(draft, this);
    if (!this.options.beforeEnqueue && !this.options.afterEnqueue) {
      return asEnqueuedByCaller({ kind: draft.kind, payload: draft.payload, queue: undefined, ...draft.options });
    }
    // Comparing a payload means encoding it again, so that waits until a hook reads it.
    let read: { payload: unknown } | undefined;
    const get = (): unknown => (read ??= { payload: sentPayload(draft) }).payload;
    const outgoing = outgoingOf(draft, { get, set: refuseNewPayload });
    return andThen(this.options.beforeEnqueue?.(outgoing), (returned) => {
      // A hook such as `(job) => (job.tags = [])` returns a part of the job, and has had its effect.
      const isReturned = (key: string): boolean =>
        (key === "payload" ? read?.payload : Reflect.get(outgoing, key)) === returned;
      if (isObject(returned) && (returned as object) !== outgoing && !Object.keys(outgoing).some(isReturned)) {
        throw new TypeError(
          "beforeEnqueue returned an object, which would be ignored; change the job that it gets, and return nothing",
        );
      }
      if (Reflect.get(outgoing, "tx") !== undefined)
        throw new TypeError("beforeEnqueue cannot set tx; pass it to enqueue()");
      if (read && this.options.beforeEnqueue && !isPayloadOf(draft, read.payload)) refuseNewPayload();
      for (const key of Object.keys(outgoing).filter((key) => !OUTGOING_KEYS.has(key)))
        this.warnOnce(`beforeEnqueue has set job.${key}, which is not an option and is not sent`);
      return asEnqueuedByCaller(outgoing);
    });
  }

  /** The application has already turned the value into text, and may mean that text, so it cannot be refused. */
  #warnOfMissingValues({ kind, idempotencyKey, unique, group }: OutgoingJob): void {
    const check = (name: string, given: string | undefined): void => {
      const missing = typeof given === "string" ? MISSING_VALUE.exec(given)?.[0] : undefined;
      if (missing)
        this.warnOnce(
          `${kind}: ${name} contains "${missing}"; if a value is missing there, unrelated jobs share this text`,
        );
    };
    check("idempotencyKey", idempotencyKey);
    check("unique.key", typeof unique === "object" ? unique?.key : undefined);
    check("group", group);
    if (isObject(unique) && "key" in unique && (unique.key ?? undefined) === undefined && !unique.by) {
      this.warnOnce(`${kind}: unique.key is ${unique.key}, so the whole payload is the unique key`);
    }
  }

  #prepare(request: Draft, query: Query | undefined): Eager<Prepared> {
    let draft: Draft;
    const hooked = andThen(request.checked(), (checked: Draft) => this.#beforeEnqueue((draft = checked)));
    return andThen(hooked, (outgoing: OutgoingJob) => {
      const fail = async (error: unknown): Promise<never> => {
        await this.#afterEnqueue(outgoing, { error });
        throw error;
      };
      try {
        const job = this.#encode(draft, outgoing, query);
        return job instanceof Promise ? job.catch(fail) : job;
      } catch (error) {
        return fail(error);
      }
    });
  }

  #encode(draft: Draft, outgoing: OutgoingJob, query: Query | undefined): Eager<Prepared> {
    if (query && outgoing.mustRoute)
      throw new TypeError("mustRoute cannot be used in the outbox, because the message is routed later");
    const fields = draft.fieldsWith(outgoing);
    this.#warnOfMissingValues(outgoing);
    if (outgoing.queue !== undefined) checkQueue(outgoing.queue, this.options.declaredQueues);
    if (typeof outgoing.unique === "object" && outgoing.unique.by)
      checkUniquePaths(outgoing.unique.by, draft.callerJson);
    // The server remembers random ids for long enough to recognise a row that it reads a second time.
    return andThen(idFromKey(outgoing) ?? (query ? crypto.randomUUID() : timeOrderedId()), (id: string) => {
      Object.assign(fields, this.#trace(draft, outgoing, id));
      return andThen(withCallersPayload(fields, draft, outgoing), (fields: Prepared["fields"]) => {
        const namespace = query && this.#namespace;
        if (namespace) fields.headers = headersOfRow(fields, namespace);
        const { json: payload, type } = draft;
        const { backends } = this;
        // The server decides which namespace a row reaches.
        const member = query ? backends.members[0] : backends.memberFor({ fields, payload }, id);
        return andThen(member, (backend: Backend) => ({ id, fields, payload, outgoing, type, backend, backends }));
      });
    });
  }

  /** Starts the span of a valid job that has no trace context. Returns the job's new fields if it has added headers. */
  #trace(draft: Draft, job: OutgoingJob, id?: string): object | undefined {
    const own = job.headers;
    if (!this.spans || own?.traceparent !== undefined || own?.tracestate !== undefined) return undefined;
    const [span, added] = this.spans.enqueue(job, id);
    this.#spanOf.set(job, span);
    job.headers = { ...own, ...added };
    try {
      return draft.fieldsWith(job);
    } catch {
      // The job has no room for more headers, and tracing must not fail an enqueue.
      job.headers = own;
      return undefined;
    }
  }

  /** Runs `afterEnqueue` for the jobs of a request, and then throws the error of the first that was not stored. */
  #confirm(jobs: Prepared[], outcomes: EnqueueOutcome[]): Eager<void> {
    const runHooks = async (): Promise<void> => {
      for (const [index, job] of jobs.entries()) await this.#afterEnqueue(job.outgoing, outcomes[index]);
    };
    return andThen(this.options.afterEnqueue || this.spans ? runHooks() : undefined, () => {
      for (const caller of callingJobs())
        outcomes.forEach(({ handle }, index) => handle && noteEnqueue(caller, jobs[index].outgoing, handle));
      const refused = outcomes.find(({ handle }) => !handle);
      if (refused) throw refused.error;
    });
  }

  /**
   * Delivers all jobs, or only the first ones if the batch is too large for a proxy or for its queue's length limit.
   */
  async #deliverFirst(jobs: Prepared[], query: Query | undefined): Promise<EnqueueOutcome[]> {
    try {
      return this.#outcomesOf(jobs, await this.#deliver(jobs, query), query);
    } catch (error) {
      if (jobs.length === 1 || !isTooLarge(error)) throw error;
      return this.#deliverFirst(jobs.slice(0, jobs.length >> 1), query);
    }
  }

  #deliver(jobs: Prepared[], query: Query | undefined): Promise<Receipt[]> {
    const { backend, id, outgoing } = jobs[0];
    if (query) return this.#insert(jobs, query);
    if (outgoing.queue === undefined) return backend.publish(jobs[0]).then((queues) => [{ id, queues }]);
    return backend.enqueue(jobs);
  }

  #outcomesOf(jobs: Prepared[], receipts: Receipt[], query: Query | undefined): EnqueueOutcome[] {
    const { backend, backends: all, id, outgoing } = jobs[0];
    if (outgoing.queue === undefined) return [{ handle: { id, queues: receipts[0].queues } }];
    const backends = query || all.members.length === 1 ? all : new Namespaces([backend]);
    return jobs.map((job, index) => {
      const { id, duplicate_of, other_kind, other_payload } = receipts[index];
      const { idempotencyKey, kind, queue } = job.outgoing;
      // If the server already knows an id that was generated for this call, only a response was lost.
      const duplicate = duplicate_of !== undefined && (id !== job.id || idempotencyKey !== undefined);
      const reused = (what: string): Error => keyReused(kind, handle, what);
      const otherKindError =
        query && idempotencyKey !== undefined ? (other: string) => reused(`the kind ${other}`) : undefined;
      const source = { backends, type: job.type, rules: this.options, arrivalMs: query ? Infinity : 0, otherKindError };
      const handle: JobHandle = new JobHandle(source, id, queue as string, duplicate);
      if (other_kind !== undefined && !job.type.kinds.includes(other_kind))
        return { error: reused(`the kind ${other_kind}`) };
      if (other_payload) return { error: reused("another payload") };
      const isOwn = id !== job.id && callingJobs().some((caller) => caller.id === id);
      return isOwn ? { error: ownKey(kind, handle) } : { handle };
    });
  }

  async #insert(jobs: Prepared[], query: Query): Promise<Receipt[]> {
    await jobs[0].backend.insert(jobs, query);
    // A program that only writes rows may have no server configured, and the one at the default URL would be another's.
    if (redirects.length > 0 || this.options.url !== undefined || variable("WINDLASS_URL"))
      void warnIfUnread(this.members, this.log);
    if (jobs.some(({ outgoing: { unique } }) => typeof unique === "object" && unique.onConflict === "refuse")) {
      this.warnOnce(
        'in the outbox, unique.onConflict "refuse" acts like "skip", because the key is compared after the commit',
      );
    }
    return jobs;
  }

  async #afterEnqueue(job: OutgoingJob, outcome: EnqueueOutcome): Promise<void> {
    const span = this.#spanOf.get(job);
    if (span) this.spans?.end(span, outcome.handle ? undefined : { error: outcome.error });
    try {
      await this.options.afterEnqueue?.(job, outcome);
    } catch (error) {
      // Throwing would make the caller enqueue a stored job again.
      this.log("error", `afterEnqueue failed for a job of the kind ${job.kind}: ${messageOf(error)}`);
    }
  }
}

function keyReused(kind: string, handle: JobHandle, what: string): WindlassError {
  const problem = `its idempotency key belongs to job ${handle.id} in the queue ${handle.queue}, which has ${what}`;
  const message = `${kind} was not enqueued, because ${problem}; give each job its own key`;
  return Object.assign(new WindlassError("idempotency_key_reused", message, { status: 422 }), { handle });
}

function ownKey(kind: string, handle: JobHandle): WindlassError {
  const message = `${kind} was not enqueued, because the running job ${handle.id} holds its unique key; set unique.rerun, or use another key`;
  return Object.assign(new WindlassError("own_unique_key", message), { handle });
}

/** Makes the server compare the job's unique key and idempotency key by the payload as the caller has passed it. */
function withCallersPayload(
  fields: Prepared["fields"],
  draft: Draft,
  { idempotencyKey }: OutgoingJob,
): Eager<Prepared["fields"]> {
  if (idempotencyKey === undefined) return withCallersKey(fields, draft);
  let digest: Eager<string> | undefined;
  // The next attempt of a handler may compute another payload, which must stay a duplicate.
  if (callingJobs().length > 0) digest = "*";
  else if (draft.type.payloadSchema)
    digest = andThen(sha256(`${idempotencyKey}\n${canonicalJson(draft.callerJson)}`), hexOf);
  return andThen(digest, (value?: string) => {
    if (value) fields.headers = withHeader(fields.headers as OutgoingJob["headers"], PAYLOAD_DIGEST_HEADER, value);
    return withCallersKey(fields, draft);
  });
}

/** Refuses the options with which a queue may not take a job. Its node would then never end. */
export function checkNodeOptions(kind: string, { unique, idempotencyKey }: MergedOptions): void {
  if (unique)
    throw new TypeError(`${kind}: a job of a workflow cannot have a unique key; give it the option unique: false`);
  if (idempotencyKey !== undefined)
    throw new TypeError(`${kind}: a job of a workflow cannot have an idempotencyKey; name the workflow instead`);
}

/** Returns whether `payload` still has the JSON that is sent. */
function isPayloadOf({ callerJson, rules }: Draft, payload: unknown): boolean {
  return typeof payload !== "object" || orElse(() => toJson("payload", payload, rules) === callerJson, false);
}

/** The caller may have reused the payload's object for its next job, or may do so while a hook waits. */
function sentPayload(draft: Draft): unknown {
  return isPayloadOf(draft, draft.payload)
    ? copyOf(draft.payload)
    : parseValue(`${draft.kind}: payload`, draft.callerJson, draft.rules);
}

function refuseNewPayload(): never {
  throw new TypeError("job.payload is read only; use job.headers, or change the payload before the call");
}

function outgoingOf({ kind, options }: Draft, payload: PropertyDescriptor): OutgoingJob {
  // A request may be sent twice, and must not keep the changes of a hook.
  const job = mergeOptions({}, options);
  const fixed = (value: unknown): PropertyDescriptor => ({ value, enumerable: true, writable: false });
  return Object.defineProperties(job, {
    kind: fixed(kind),
    payload: { ...payload, enumerable: true },
    queue: fixed(options.queue),
  }) as OutgoingJob;
}

export function idFromKey({
  idempotencyKey: key,
  queue,
  exchange = DEFAULT_EXCHANGE,
  kind,
}: Pick<OutgoingJob, "idempotencyKey" | "queue" | "exchange" | "kind">): Eager<string> | undefined {
  if (key === undefined) return undefined;
  if (text("idempotencyKey", key) === "") throw new TypeError("idempotencyKey must not be empty");
  return derivedId(queue === undefined ? `key of ${exchange} ${kind} ${key}` : `key ${queue} 0 ${key}`);
}

/**
 * Notes in the calling job whether another run would repeat this enqueue. An idempotency key may be random, so it
 * counts as a protection only after a duplicate of the same kind has shown that the handler repeats its keys.
 */
function noteEnqueue(
  caller: RunningJob,
  { kind, idempotencyKey, unique }: OutgoingJob,
  handle: JobHandle | Published,
): void {
  // With a unique key, a duplicate says nothing about the idempotency key.
  const hasKey = idempotencyKey !== undefined && !unique;
  if (!("duplicate" in handle && handle.duplicate)) caller.hasEnqueued ||= !(hasKey && caller.repeatedKinds?.has(kind));
  else if (hasKey) (caller.repeatedKinds ??= new Set()).add(kind);
}

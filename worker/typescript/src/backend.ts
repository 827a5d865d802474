// The operations that the client needs from a server. The fake of `windlass-queue/testing` also implements them.

import { outlastOutage, waitsThroughProxy } from "./caller.js";
import { Connection, foreignResponse, isUnknownRoute, type Request, type Transport } from "./connection.js";
import type { Endpoint } from "./endpoint.js";
import { hasCode, WindlassError } from "./errors.js";
import { type Fetch, fetchTransport } from "./fetch-transport.js";
import type { JobState } from "./handle.js";
import { httpTransport } from "./http-transport.js";
import { withPayload } from "./json.js";
import { MergedEnqueues } from "./merged-enqueues.js";
import { MergedWaits } from "./merged-waits.js";
import { segment } from "./names.js";
import { type Query, insertRows } from "./outbox.js";
import { Pool } from "./pool.js";
import type { OutgoingJob } from "./producer.js";
import type { ScheduleJson } from "./pruning.js";
import { canShareRequests } from "./runtime.js";
import { filterOf, type ListedJson, type Search } from "./search.js";
import { explainOldServer } from "./versions.js";
import { ServerWorkflows, type WorkflowBackend } from "./workflow/backend.js";

/** How long the server may take to purge a queue or to begin a backup. Node's `fetch` waits no longer than this. */
const SLOW_REQUEST_MS_MAX = 300_000;

/** The number of jobs in one page of a list. Each may have a payload of 4 MiB. */
const PAGE_JOBS = 50;
/** How long one request waits for the server to count jobs. */
const COUNT_WAIT_MS = 2_000;
/** A process that has only written to the outbox stays alive for at most this long to ask about it. */
const OUTBOX_QUESTION_MS = 2_000;
/** The number of backends that are kept for further clients with the same settings. */
const SHARED_BACKENDS_MAX = 256;

/** A job or message that has passed validation and the hook `beforeEnqueue`. */
export interface EncodedJob {
  id: string;
  /** The kind and the options, as keys of the HTTP API. */
  fields: Record<string, unknown>;
  /** The payload as JSON. */
  payload: string;
  outgoing: OutgoingJob;
}

/** The body of `POST /jobs/find`, or the changes to a job. */
export interface Fields {
  /** The keys of the HTTP API, except the payload. */
  fields: Record<string, unknown>;
  /** The payload as JSON. */
  payload: string | undefined;
}

/** The keys of a job in the HTTP API that this package reads. */
export interface JobJson {
  kind: string;
  state: JobState;
  attempt: number;
  reason: string;
  result: unknown;
  progress: [number, string] | null;
}

/** The server's entry for a job that was enqueued. */
export interface StoredJob {
  id: string;
  /** Present if a job already existed. */
  duplicate_of?: string;
  /** The kind of the existing job, if it has the same idempotency key and another kind. */
  other_kind?: string;
}

interface JobPage {
  jobs: ListedJson[];
  next: string | null;
}

interface Summary {
  counts: Record<string, number>;
  scan: { complete: boolean };
}

export interface Backend {
  readonly endpoint: Endpoint;
  readonly workflows: WorkflowBackend;
  /** Enqueues jobs of one queue atomically. */
  enqueue(jobs: EncodedJob[]): Promise<StoredJob[]>;
  /** Publishes a message, and returns the number of queues that received it. */
  publish(message: EncodedJob): Promise<number>;
  /** Publishes messages of one exchange, all or none. Returns how many reached a queue or stream. */
  publishMany(messages: EncodedJob[]): Promise<number>;
  /** Sends a request about streams, which only a real server has. */
  callStreams<Response>(request: Request): Promise<Response>;
  /** Inserts jobs or messages into the outbox. */
  insert(jobs: EncodedJob[], query: Query): Promise<void>;
  /** Without a queue, the methods from here to `reset` search all queues. */
  get(id: string, queue: string | undefined): Promise<JobJson>;
  /** Returns the job once it has ended. Throws an error with the code `timeout` after `waitMs`, which may be infinite, or earlier. */
  wait(id: string, queue: string | undefined, waitMs: number, signal?: AbortSignal): Promise<JobJson>;
  cancel(id: string, queue: string | undefined): Promise<void>;
  update(id: string, queue: string | undefined, changes: Fields): Promise<void>;
  retry(id: string, queue: string | undefined, resetAttempts: boolean): Promise<void>;
  signal(id: string, queue: string | undefined, name: string, json: string): Promise<{ duplicate: boolean }>;
  /** Appends a signal to a series, unless the job knows `key`. */
  send(id: string, queue: string | undefined, series: string, json: string, key: string): Promise<{ duplicate: boolean }>;
  terminate(id: string, queue: string | undefined): Promise<void>;
  /** Deletes a step, or a wait with its signal. */
  reset(id: string, queue: string | undefined, table: "steps" | "signals", name: string): Promise<void>;
  /** Returns the id of the job that holds a unique key. */
  find(job: Fields): Promise<string | undefined>;
  /** Returns the number of deleted jobs. */
  purge(queue: string, all: boolean): Promise<number>;
  /** For this and the next method, a queue that does not exist is empty. */
  list(search: Search, cursor: string | null): Promise<JobPage>;
  count(search: Search): Promise<number>;
  setPaused(queue: string, isPaused: boolean): Promise<void>;
  schedules(): Promise<ScheduleJson[]>;
  /** Returns whether the schedule existed. */
  deleteSchedule(name: string): Promise<boolean>;
  /** Returns whether the server reads any outbox. It asks only once, and briefly. */
  hasOutbox(): Promise<boolean>;
  backup(signal: AbortSignal | undefined): Promise<ReadableStream<Uint8Array>>;
  /** Returns the stored settings that a declaration would replace. */
  read(path: string): Promise<unknown>;
  /** Stores a declaration. */
  put(path: string, body: string, options?: Pick<Request, "failsIfFull">): Promise<void>;
  /** Stores the declaration of a subscription without removing topics, and returns the number of other topics that the queue keeps. */
  addTopics(path: string, body: string, options?: Pick<Request, "failsIfFull">): Promise<number>;
}

/** The backends that test helpers have installed. The last one replaces the server of every `Windlass`, in any copy of this package. */
export const redirects: Backend[] = ((globalThis as Record<symbol, Backend[] | undefined>)[Symbol.for("windlass-queue.redirects")] ??= []);

/** Redirects every `Windlass` of the process to `backend`, and returns a function that undoes this. */
export function redirect(backend: Backend): () => void {
  redirects.push(backend);
  return () => void (redirects.includes(backend) && redirects.splice(redirects.indexOf(backend), 1));
}

const bodyOf = ({ id, fields, payload }: EncodedJob): string => withPayload({ id, ...fields }, payload);

/** Encodes a message of `POST /publish`. */
export const messageBodyOf = ({ id, fields, payload, outgoing }: EncodedJob): string => withPayload({ topic: outgoing.kind, id, ...fields }, payload);

function routingQuery({ exchange, mustRoute }: OutgoingJob): URLSearchParams {
  return new URLSearchParams({ ...(exchange !== undefined && { exchange }), ...(mustRoute && { must_route: "true" }) });
}

const encode = ({ fields, payload }: Fields): string => (payload === undefined ? JSON.stringify(fields) : withPayload(fields, payload));

function jobPath(id: string, action: string, queue: string | undefined, query: Record<string, string> = {}): string {
  return `/jobs/${segment(id)}${action}?${new URLSearchParams({ ...(queue !== undefined && { queue }), ...query })}`;
}

/** Returns a handler of errors that gives `value` if the server has no such queue or schedule. */
function ifMissing<Value>(value: Value): (error: unknown) => Value {
  return (error) => {
    if (hasCode(error, "not_found") && !isUnknownRoute(error)) return value;
    throw error;
  };
}

function defaultTransport(): Transport {
  const web = fetchTransport();
  return (url, headers, request, timeoutMs) => (canShareRequests && !request.isDownload ? httpTransport : web)(url, headers, request, timeoutMs);
}

const sharedBackends = new Map<string, ServerBackend>();

/** Clients with the same settings get the same backend, so that a client for each web request still needs few connections. */
export function serverBackend(endpoint: Endpoint, giveUpMs: number, fetch: Fetch | undefined): ServerBackend {
  if (fetch) return new ServerBackend(endpoint, giveUpMs, fetchTransport(fetch));
  const key = JSON.stringify([endpoint, giveUpMs]);
  const backend = sharedBackends.get(key) ?? new ServerBackend(endpoint, giveUpMs);
  const [oldest] = sharedBackends.set(key, backend).keys();
  if (sharedBackends.size > SHARED_BACKENDS_MAX) sharedBackends.delete(oldest);
  return backend;
}

export class ServerBackend implements Backend {
  readonly endpoint: Endpoint;
  readonly workflows: WorkflowBackend;
  readonly #connection: Connection;
  readonly #giveUpMs: number;
  readonly #pool: Pool;
  readonly #enqueues: MergedEnqueues<{ id: string; body: string }, StoredJob>;
  readonly #waits: MergedWaits;
  readonly #throughProxy: ReturnType<typeof waitsThroughProxy>;

  constructor(endpoint: Endpoint, giveUpMs: number, transport = defaultTransport()) {
    this.endpoint = endpoint;
    this.#connection = new Connection(endpoint, transport);
    this.#throughProxy = waitsThroughProxy(this.#connection);
    this.#giveUpMs = giveUpMs;
    const pool = (this.#pool = new Pool(this.#connection, giveUpMs));
    this.#enqueues = new MergedEnqueues((jobs, leftMs) => this.#postJobs(jobs, leftMs), giveUpMs);
    this.#waits = new MergedWaits(pool, (id, queue, waitMs, signal) =>
      pool.wait((ms) => ({ method: "GET", path: jobPath(id, "/wait", queue, { timeout_ms: String(ms) }), expects: "state" }), waitMs, signal),
    );
    this.workflows = new ServerWorkflows((request) => this.#call(request), (request, waitMs, signal) => this.#throughProxy(pool.wait(request, waitMs, signal)));
  }

  call<Response>(method: string, path: string, body?: string, expects?: string): Promise<Response> {
    return this.#call({ method, path, body, expects });
  }

  #call<Response>(request: Request): Promise<Response> {
    // The reader of a stream decides for itself how long it tries.
    if (!request.isOnceOnly && (request.waitMs || request.signal)) return this.#pool.call(request);
    return outlastOutage(this.endpoint.urls, () => this.#pool.call(request), request.isOnceOnly);
  }

  #postOnce<Response>(path: string, expects: string, body?: string, waitMs = 0): Promise<Response> {
    return this.#call({ method: "POST", path, body, waitMs, expects, isOnceOnly: true });
  }

  async enqueue(jobs: EncodedJob[]): Promise<StoredJob[]> {
    const encoded = jobs.map((job) => ({ id: job.id, body: bodyOf(job) }));
    if (jobs.length > 1 || !canShareRequests) return outlastOutage(this.endpoint.urls, () => this.#postJobs(encoded, this.#giveUpMs));
    return [await outlastOutage(this.endpoint.urls, () => this.#enqueues.enqueue(jobs[0].fields.queue as string, encoded[0]))];
  }

  async #postJobs(jobs: { id: string; body: string }[], giveUpMs: number): Promise<StoredJob[]> {
    const [path, body] = jobs.length === 1 ? ["/jobs", jobs[0].body] : ["/jobs/batch", `[${jobs.map((job) => job.body).join(",")}]`];
    const response = await this.#pool.call<StoredJob & { jobs?: StoredJob[] }>({ method: "POST", path, body }, giveUpMs);
    const stored = jobs.length === 1 ? [response] : (response.jobs ?? []);
    // Taking just any JSON for a confirmation would lose the jobs.
    if (!jobs.every(({ id }, index) => stored[index]?.id === id || stored[index]?.duplicate_of !== undefined)) throw foreignResponse("POST", path);
    return stored;
  }

  async publish(message: EncodedJob): Promise<number> {
    const path = `/messages/${segment(message.outgoing.kind)}?${routingQuery(message.outgoing)}`;
    return (await this.call<{ queues: number }>("POST", path, bodyOf(message), "queues")).queues;
  }

  async publishMany(messages: EncodedJob[]): Promise<number> {
    const body = `{"messages":[${messages.map(messageBodyOf).join(",")}]}`;
    return (await this.call<{ routed: number }>("POST", `/publish?${routingQuery(messages[0].outgoing)}`, body, "routed")).routed;
  }

  callStreams<Response>(request: Request): Promise<Response> {
    return this.#call(request);
  }

  insert(jobs: EncodedJob[], query: Query): Promise<void> {
    return insertRows(jobs, query);
  }

  get(id: string, queue: string | undefined): Promise<JobJson> {
    return this.call("GET", jobPath(id, "", queue), undefined, "state");
  }

  wait(id: string, queue: string | undefined, waitMs: number, signal?: AbortSignal): Promise<JobJson> {
    return this.#throughProxy(this.#waits.wait(id, queue, waitMs, signal));
  }

  async cancel(id: string, queue: string | undefined): Promise<void> {
    await this.call("POST", jobPath(id, "/cancel", queue), undefined, "state");
  }

  async update(id: string, queue: string | undefined, changes: Fields): Promise<void> {
    await this.#postOnce(jobPath(id, "/update", queue), "state", encode(changes));
  }

  async retry(id: string, queue: string | undefined, resetAttempts: boolean): Promise<void> {
    await this.#postOnce(jobPath(id, "/retry", queue, resetAttempts ? { reset_attempts: "true" } : {}), "state");
  }

  signal(id: string, queue: string | undefined, name: string, json: string): Promise<{ duplicate: boolean }> {
    return this.call("POST", jobPath(id, `/signals/${segment(name)}`, queue), json, "duplicate");
  }

  send(id: string, queue: string | undefined, series: string, json: string, key: string): Promise<{ duplicate: boolean }> {
    const request = { method: "POST", path: jobPath(id, `/series/${segment(series)}`, queue), body: json, idempotencyKey: key, expects: "duplicate" };
    return this.#call<{ duplicate: boolean }>(request).catch(explainOldServer("send()"));
  }

  async terminate(id: string, queue: string | undefined): Promise<void> {
    await this.call("POST", jobPath(id, "/terminate", queue), undefined, "state").catch(explainOldServer("terminate()"));
  }

  async reset(id: string, queue: string | undefined, table: "steps" | "signals", name: string): Promise<void> {
    const request = { method: "DELETE", path: jobPath(id, `/${table}/${segment(name)}`, queue), expects: "count", isOnceOnly: true };
    await this.#call(request).catch(explainOldServer("resetting a step or wait"));
  }

  async find(job: Fields): Promise<string | undefined> {
    try {
      return (await this.call<{ id: string }>("POST", "/jobs/find", encode(job), "id")).id;
    } catch (error) {
      if (hasCode(error, "not_found")) return undefined;
      throw error;
    }
  }

  async purge(queue: string, all: boolean): Promise<number> {
    return (await this.#postOnce<{ count: number }>(`/queues/${segment(queue)}/purge`, "count", JSON.stringify({ all }), SLOW_REQUEST_MS_MAX)).count;
  }

  list(search: Search, cursor: string | null): Promise<JobPage> {
    const query = new URLSearchParams({ filter: filterOf(search), limit: String(PAGE_JOBS), ...(cursor !== null && { cursor }) });
    return this.call<JobPage>("GET", `/jobs?${query}`, undefined, "jobs").catch(ifMissing({ jobs: [], next: null }));
  }

  count(search: Search): Promise<number> {
    return this.#scan(search).catch(ifMissing(0));
  }

  async #scan(search: Search): Promise<number> {
    const path = `/jobs/summary?${new URLSearchParams({ filter: filterOf(search), within_ms: String(COUNT_WAIT_MS) })}`;
    const send = (): Promise<Summary> => this.#pool.call({ method: "GET", path, expects: "scan" }, this.#giveUpMs + COUNT_WAIT_MS * this.endpoint.urls.length);
    for (;;) {
      // Each request continues the scan of the one before.
      const { counts, scan } = await outlastOutage(this.endpoint.urls, send);
      if (scan.complete) return Object.values(counts).reduce((sum, count) => sum + count, 0);
    }
  }

  async setPaused(queue: string, isPaused: boolean): Promise<void> {
    await this.call("POST", `/queues/${segment(queue)}/${isPaused ? "pause" : "resume"}`, undefined, "count");
  }

  schedules(): Promise<ScheduleJson[]> {
    return this.#call({ method: "GET", path: "/schedules", isList: true });
  }

  deleteSchedule(name: string): Promise<boolean> {
    return this.call("DELETE", `/schedules/${segment(name)}`, undefined, "count").then(() => true, ifMissing(false));
  }

  async hasOutbox(): Promise<boolean> {
    const list = (path: string) => this.#connection.callOnce<unknown[]>({ method: "GET", path, isList: true }, OUTBOX_QUESTION_MS);
    // Older servers have only the second route, which producers may not use.
    return (await list("/outboxes/databases").catch(() => list("/outboxes"))).length > 0;
  }

  backup(signal: AbortSignal | undefined): Promise<ReadableStream<Uint8Array>> {
    return this.#connection.download({ method: "GET", path: "/backup", waitMs: SLOW_REQUEST_MS_MAX, signal }, this.#giveUpMs);
  }

  read(path: string): Promise<unknown> {
    return this.call("GET", path, undefined, memberOfSetting(path));
  }

  async put(path: string, body: string, options?: Pick<Request, "failsIfFull">): Promise<void> {
    await this.#call({ method: "PUT", path, body, expects: memberOfSetting(path), ...options });
  }

  async addTopics(path: string, body: string, options?: Pick<Request, "failsIfFull">): Promise<number> {
    try {
      return (await this.#call<{ count: number }>({ method: "POST", path: `${path}/topics`, body, expects: "count", ...options })).count;
    } catch (error) {
      if (!(error instanceof WindlassError) || ![404, 405].includes(error.status) || error.code === "unknown_namespace") throw error;
      // An older server can only replace the topics.
      await this.put(path, body, options);
      return 0;
    }
  }
}

/** Returns a member of the server's response about a setting, so that the JSON page of a proxy is not taken for it. */
function memberOfSetting(path: string): string | undefined {
  const [, collection, , route = collection] = path.split("/");
  return { schedules: "name", subscriptions: "count", queues: "queue", limits: "at_once", groups: "limits", kinds: "kinds", length: "max_length", retention: "dead_ms" }[route];
}

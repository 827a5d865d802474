// The operations that the client needs from a server. The fake of `windlass-queue/testing` also implements them.

import {
  canShareRequests,
  ifCode,
  sharedValue,
  sleep,
  sum,
  WindlassError,
  withMember,
  withPayload,
} from "../common.js";
import type { ScheduleJson } from "../declarations/pruning.js";
import {
  Connection,
  type Endpoint,
  fetchTransport,
  foreignResponse,
  outlastOutage,
  Pool,
  type Request,
  segment,
  type Transport,
  waitsThroughProxy,
} from "../transport.js";
import type { StepJson } from "../worker/steps/step-backend.js";
import {
  allPages,
  type Call,
  postSignal,
  ServerWorkflows,
  type Signal,
  type WorkflowBackend,
} from "../workflow/backend.js";
import type { EventPage, JobProgress, Position } from "./events.js";
import type { EndedJson } from "./failure-hooks.js";
import type { JobAttempt, JobState } from "./handle.js";
import { MergedEnqueues } from "./merged-enqueues.js";
import { MergedFollows } from "./merged-follows.js";
import { MergedWaits } from "./merged-waits.js";
import { insertRows, type Query } from "./outbox.js";
import type { OutgoingJob } from "./producer.js";
import { type BulkAct, filterOf, isCounted, type ListedJson, type Search } from "./search.js";
import type { WaitingJson } from "./waiting.js";
import type { WindlassOptions } from "./windlass.js";

/** How long the server may take to purge a queue or to begin a backup. Node's `fetch` waits no longer than this. */
const SLOW_REQUEST_MS_MAX = 300_000;

/** The number of jobs in one page of a list. Each may have a payload of 4 MiB. */
const PAGE_JOBS = 50;
/** How long one request waits for the server to count jobs. */
const COUNT_WAIT_MS = 2_000;
/** The longest pause between two requests for the state of a bulk operation. */
const BULK_POLL_MS_MAX = 500;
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
  last_progress?: JobProgress | null;
  payload?: unknown;
  group?: string | null;
  waiting_for?: WaitingJson[];
  hook?: string;
  ended?: EndedJson;
  attempts?: { worker: string; started_at: number; outcome: JobAttempt["outcome"] | null; error: string }[];
}

/** The server's entry for a job that was enqueued. */
export interface StoredJob {
  id: string;
  /** Present if a job already existed. */
  duplicate_of?: string;
  /** The kind of the existing job, if it has the same idempotency key and another kind. */
  other_kind?: string;
  /** Whether the existing job has the same idempotency key and another payload. */
  other_payload?: boolean;
}

interface JobPage {
  jobs: ListedJson[];
  next: string | null;
}

interface Bulk {
  id: number;
  state: "counting" | "running" | "done" | "cancelled" | "failed";
  done: number;
  error: string;
}

interface Summary {
  counts: Record<string, number>;
  scan: { complete: boolean };
}

/** The operations of one namespace. */
export type Backend = Omit<ServerBackend, "call">;

/**
 * The backends that test helpers have installed. The last one replaces the server of every `Windlass`, in any copy of
 * this package.
 */
export const redirects = sharedValue<Backend[]>("redirects", []);

/** Redirects every `Windlass` of the process to `backend`, and returns a function that undoes this. */
export function redirect(backend: Backend): () => void {
  redirects.push(backend);
  return () => void (redirects.includes(backend) && redirects.splice(redirects.indexOf(backend), 1));
}

export interface JobBody extends Pick<EncodedJob, "id" | "outgoing"> {
  body: string;
}

/** The id makes a late copy of a request harmless, unless the job changes the holder of its unique key instead. */
function mayRace({ outgoing: { unique } }: Pick<EncodedJob, "outgoing">): boolean {
  return typeof unique !== "object" || ["skip", "refuse"].includes(unique.onConflict ?? "skip");
}

/** A UUID needs no escaping, and copying the fields into an object with the id would take longer than encoding them. */
const bodyOf = ({ id, fields, payload }: EncodedJob): string =>
  `{"id":"${id}",${JSON.stringify(fields).slice(1, -1)},"payload":${payload}}`;

/** Encodes a message of `POST /publish`. */
export const messageBodyOf = ({ id, fields, payload, outgoing }: EncodedJob): string =>
  withPayload({ topic: outgoing.kind, id, ...fields }, payload);

function routingQuery({ exchange, mustRoute }: OutgoingJob): URLSearchParams {
  return new URLSearchParams({ ...(exchange !== undefined && { exchange }), ...(mustRoute && { must_route: "true" }) });
}

const encode = ({ fields, payload }: Fields): string =>
  payload === undefined ? JSON.stringify(fields) : withPayload(fields, payload);

function jobPath(id: string, action: string, queue: string | undefined, query: Record<string, string> = {}): string {
  return `/jobs/${segment(id)}${action}?${new URLSearchParams({ ...(queue !== undefined && { queue }), ...query })}`;
}

const sharedBackends = new Map<string, ServerBackend>();

/**
 * Clients with the same settings get the same backend, so that a client for each web request still needs few
 * connections.
 */
export function serverBackend(
  endpoint: Endpoint,
  giveUpMs: number,
  { fetch, failIfFull }: WindlassOptions,
): ServerBackend {
  if (fetch) return new ServerBackend(endpoint, giveUpMs, failIfFull, fetchTransport(fetch));
  const key = JSON.stringify([endpoint, giveUpMs, failIfFull]);
  const backend = sharedBackends.get(key) ?? new ServerBackend(endpoint, giveUpMs, failIfFull);
  const [oldest] = sharedBackends.set(key, backend).keys();
  if (sharedBackends.size > SHARED_BACKENDS_MAX) sharedBackends.delete(oldest);
  return backend;
}

export class ServerBackend implements Backend {
  readonly endpoint: Endpoint;
  readonly workflows: WorkflowBackend;
  readonly #connection: Connection;
  readonly #giveUpMs: number;
  readonly #failsIfFull: boolean;
  readonly #pool: Pool;
  readonly #enqueues: MergedEnqueues;
  readonly #waits: MergedWaits;
  readonly #follows: MergedFollows;
  readonly #throughProxy: ReturnType<typeof waitsThroughProxy>;

  constructor(endpoint: Endpoint, giveUpMs: number, failsIfFull = false, transport?: Transport) {
    this.#failsIfFull = failsIfFull;
    this.endpoint = endpoint;
    this.#connection = new Connection(endpoint, transport);
    this.#throughProxy = waitsThroughProxy(this.#connection);
    this.#giveUpMs = giveUpMs;
    const pool = (this.#pool = new Pool(this.#connection, giveUpMs));
    this.#enqueues = new MergedEnqueues((jobs, leftMs) => this.#postJobs(jobs, leftMs), giveUpMs);
    this.#waits = new MergedWaits(pool, (id, queue, waitMs, signal) =>
      pool.wait(
        (ms) => ({ method: "GET", path: jobPath(id, "/wait", queue, { timeout_ms: String(ms) }), expects: "state" }),
        waitMs,
        signal,
      ),
    );
    this.#follows = new MergedFollows(pool);
    this.workflows = new ServerWorkflows(this.#call, (request, waitMs, signal) =>
      this.#throughProxy(pool.wait(request, waitMs, signal)),
    );
  }

  call<Response>(method: string, path: string, expects?: string, more?: Partial<Request>): Promise<Response> {
    return this.#call({ method, path, expects, ...more });
  }

  readonly #call: Call = (request) => {
    request.failsIfFull ??= this.#failsIfFull;
    // The reader of a stream decides for itself how long it tries.
    if (!request.isOnceOnly && (request.waitMs || request.signal)) return this.#pool.call(request);
    return outlastOutage(this.endpoint.urls, () => this.#pool.call(request), request.isOnceOnly);
  };

  /** Enqueues jobs of one queue atomically. */
  enqueue(jobs: EncodedJob[]): Promise<StoredJob[]> {
    const encoded = jobs.map((job) => ({ id: job.id, outgoing: job.outgoing, body: bodyOf(job) }));
    return outlastOutage(this.endpoint.urls, () =>
      jobs.length > 1 || !canShareRequests
        ? this.#postJobs(encoded, this.#giveUpMs)
        : this.#enqueues.enqueue(jobs[0].fields.queue as string, encoded[0]),
    );
  }

  #postJobs(jobs: JobBody[], leftMs: number): Promise<StoredJob[]> {
    const [path, body] =
      jobs.length === 1 ? ["/jobs", jobs[0].body] : ["/jobs/batch", `[${jobs.map((job) => job.body).join(",")}]`];
    const reportsDuplicate = jobs.some(({ outgoing }) => outgoing.idempotencyKey);
    const request = {
      method: "POST",
      path,
      body,
      failsIfFull: this.#failsIfFull,
      mayRace: jobs.every(mayRace),
      mayUpgrade: true,
      reportsDuplicate,
    };
    return this.#pool.call<StoredJob & { jobs?: StoredJob[] }>(request, this.#giveUpMs, leftMs).then((response) => {
      const stored = jobs.length === 1 ? [response] : (response.jobs ?? []);
      // Taking just any JSON for a confirmation would lose the jobs.
      if (!jobs.every(({ id }, index) => stored[index]?.id === id || stored[index]?.duplicate_of !== undefined))
        throw foreignResponse(request);
      return stored;
    });
  }

  /** Publishes a message, and returns the number of queues that received it. */
  async publish(message: EncodedJob): Promise<number> {
    const path = `/messages/${segment(message.outgoing.kind)}?${routingQuery(message.outgoing)}`;
    return (
      await this.call<{ queues: number }>("POST", path, "queues", { body: bodyOf(message), mayRace: mayRace(message) })
    ).queues;
  }

  /** Publishes messages of one exchange, all or none. Returns how many reached a queue or stream. */
  async publishMany(messages: EncodedJob[]): Promise<number> {
    const body = `{"messages":[${messages.map(messageBodyOf).join(",")}]}`;
    return (
      await this.call<{ routed: number }>("POST", `/publish?${routingQuery(messages[0].outgoing)}`, "routed", {
        body,
        mayRace: messages.every(mayRace),
      })
    ).routed;
  }

  /** Sends a request about streams, which only a real server has. */
  callStreams<Response>(request: Request): Promise<Response> {
    return this.#call(request);
  }

  /** Sends a request about erasures, which only a real server has. */
  callErasures<Response>(request: Request): Promise<Response> {
    return this.#call(request);
  }

  /** Sends a request about stored schedules, which only a real server has. */
  callSchedules<Response>(request: Request): Promise<Response> {
    return this.#call(request);
  }

  /** Inserts jobs or messages into the outbox. */
  insert(jobs: EncodedJob[], query: Query): Promise<void> {
    return insertRows(jobs, query);
  }

  /** Without a queue, the methods from here to `reset` search all queues. */
  get(id: string, queue: string | undefined): Promise<JobJson> {
    return this.call("GET", jobPath(id, "", queue), "state");
  }

  /**
   * Returns the job once it has ended. Throws an error with the code `timeout` after `waitMs`, which may be infinite,
   * or earlier.
   */
  async wait(id: string, queue: string | undefined, waitMs: number, signal?: AbortSignal): Promise<JobJson> {
    const job = await this.#throughProxy(this.#waits.wait(id, queue, waitMs, signal)).catch(ifCode("result_gone"));
    // The job still shows its state and kind, and why it has no result.
    return job ?? this.get(id, queue);
  }

  /** Returns the next events without waiting for any. */
  events(position: Position): Promise<EventPage> {
    return outlastOutage(this.endpoint.urls, () => this.#follows.read(position));
  }

  /** With `seen`, it waits until the job has changed. The caller retries. */
  follow(position: Position, signal: AbortSignal | undefined): Promise<EventPage> {
    return this.#throughProxy(this.#follows.follow(position, signal));
  }

  async cancel(id: string, queue: string | undefined): Promise<void> {
    await this.call("POST", jobPath(id, "/cancel", queue), "state", { mayRace: true });
  }

  async delete(id: string, queue: string | undefined): Promise<void> {
    await this.call("DELETE", jobPath(id, "", queue), "count", { isOnceOnly: true });
  }

  async update(id: string, queue: string | undefined, changes: Fields): Promise<void> {
    await this.call("POST", jobPath(id, "/update", queue), "state", { body: encode(changes), isOnceOnly: true });
  }

  async retry(id: string, queue: string | undefined, resetAttempts: boolean): Promise<void> {
    await this.call("POST", jobPath(id, "/retry", queue, resetAttempts ? { reset_attempts: "true" } : {}), "state", {
      isOnceOnly: true,
    });
  }

  signal(id: string, queue: string | undefined, signal: Signal): Promise<{ duplicate: boolean }> {
    return postSignal(this.#call, `/jobs/${segment(id)}`, signal, queue);
  }

  steps(id: string, queue: string | undefined): Promise<StepJson[]> {
    return allPages(this.#call, `/jobs/${segment(id)}/steps`, "steps", queue ? { queue } : {});
  }

  /** Appends a signal to a series, unless the job knows `key`. */
  send(id: string, queue: string | undefined, { name, json, key }: Signal): Promise<{ duplicate: boolean }> {
    return this.call("POST", jobPath(id, `/series/${segment(name)}`, queue), "duplicate", {
      body: json,
      idempotencyKey: key,
      mayRace: true,
      reportsDuplicate: true,
    });
  }

  async terminate(id: string, queue: string | undefined): Promise<void> {
    await this.call("POST", jobPath(id, "/terminate", queue), "state");
  }

  /** Deletes a step, or a wait with its signal. */
  async reset(id: string, queue: string | undefined, table: "steps" | "signals", name: string): Promise<void> {
    await this.call("DELETE", jobPath(id, `/${table}/${segment(name)}`, queue), "count", {
      isOnceOnly: true,
    });
  }

  /** Returns the id of the job that holds a unique key. */
  find(job: Fields): Promise<string | undefined> {
    return this.call<StoredJob>("POST", "/jobs/find", "id", { body: encode(job), mayRace: true }).then(
      ({ id }) => id,
      ifCode("not_found"),
    );
  }

  /** Sends a signal to the job that holds a unique key, or with `append` the next value of a series. */
  signalHolder(
    { fields }: Fields,
    { name, json, key, turn }: Signal,
    append: boolean,
  ): Promise<{ duplicate: boolean }> {
    return this.call("POST", "/jobs/signal", "duplicate", {
      body: withMember({ ...fields, name, append, turn }, "value", json),
      idempotencyKey: key,
    });
  }

  /** Runs a bulk operation to its end, and returns the number of jobs that it has changed. */
  async bulk(act: BulkAct, search: Search): Promise<number> {
    // The operation would fail without a code, which `spread` needs to skip a namespace that lacks the queue.
    if (search.queue) await this.call("GET", `/queues/${segment(search.queue)}`, "queue");
    const body = JSON.stringify({ act, filter: filterOf(search) });
    let bulk = await this.call<Bulk>("POST", "/bulk", "state", { body, isOnceOnly: true });
    for (let ms = 10; bulk.state === "counting" || bulk.state === "running"; ms = Math.min(2 * ms, BULK_POLL_MS_MAX)) {
      await sleep(ms);
      bulk = await this.call<Bulk>("GET", `/bulk/${bulk.id}`, "state");
    }
    if (bulk.state === "done") return bulk.done;
    const outcome = bulk.state === "failed" ? `has failed (${bulk.error})` : "was cancelled";
    throw new WindlassError("bulk_failed", `the bulk operation ${bulk.id} ${outcome} after ${bulk.done} jobs`);
  }

  /** Returns the number of deleted jobs. */
  async purge(queue: string, all: boolean): Promise<number> {
    return (
      await this.call<{ count: number }>("POST", `/queues/${segment(queue)}/purge`, "count", {
        body: JSON.stringify({ all }),
        waitMs: SLOW_REQUEST_MS_MAX,
        isOnceOnly: true,
      })
    ).count;
  }

  /** For this and the next method, a queue that does not exist is empty. */
  list(search: Search, cursor: string | null): Promise<JobPage> {
    const query = new URLSearchParams({
      filter: filterOf(search),
      limit: String(PAGE_JOBS),
      ...(cursor !== null && { cursor }),
    });
    return this.call<JobPage>("GET", `/jobs?${query}`, "jobs").catch(ifCode("not_found", { jobs: [], next: null }));
  }

  count(search: Search): Promise<number> {
    const counting = isCounted(search) ? this.#readCounts(search.queue, search.states) : this.#scan(search);
    return counting.catch(ifCode("not_found", 0));
  }

  async #readCounts(name: string, states: JobState[]): Promise<number> {
    const { queue } = await this.call<{ queue: Pick<Summary, "counts"> }>("GET", `/queues/${segment(name)}`, "queue");
    return sum([...new Set(states)].map((state) => queue.counts[state]));
  }

  async #scan(search: Search): Promise<number> {
    const path = `/jobs/summary?${new URLSearchParams({ filter: filterOf(search), within_ms: String(COUNT_WAIT_MS) })}`;
    const send = (): Promise<Summary> =>
      this.#pool.call(
        { method: "GET", path, expects: "scan", mayRace: false },
        this.#giveUpMs + COUNT_WAIT_MS * this.endpoint.urls.length,
      );
    for (;;) {
      // Each request continues the scan of the one before.
      const { counts, scan } = await outlastOutage(this.endpoint.urls, send);
      if (scan.complete) return sum(Object.values(counts));
    }
  }

  async setPaused(queue: string, isPaused: boolean): Promise<void> {
    await this.call("POST", `/queues/${segment(queue)}/${isPaused ? "pause" : "resume"}`, "count");
  }

  schedules(): Promise<ScheduleJson[]> {
    return this.#call({ method: "GET", path: "/schedules", isList: true });
  }

  /** Returns whether the schedule existed. */
  deleteSchedule(name: string): Promise<boolean> {
    return this.call("DELETE", `/schedules/${segment(name)}`, "count").then(() => true, ifCode("not_found", false));
  }

  /** Returns whether the server reads any outbox. It asks only once, and briefly. */
  async hasOutbox(): Promise<boolean> {
    const request = { method: "GET", path: "/outboxes/databases", isList: true };
    return (await this.#connection.send<unknown[]>(request, OUTBOX_QUESTION_MS)).body.length > 0;
  }

  backup(signal: AbortSignal | undefined): Promise<ReadableStream<Uint8Array>> {
    return this.#connection.call(
      { method: "GET", isDownload: true, mayRace: false, path: "/backup", waitMs: SLOW_REQUEST_MS_MAX, signal },
      this.#giveUpMs,
    );
  }

  /** Stores a setting. The fake has none, and returns undefined. */
  setting<Response>(request: Request): Promise<Response | undefined> {
    return this.#call(request);
  }
}

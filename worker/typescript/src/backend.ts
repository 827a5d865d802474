// The operations that the client needs from a server. The fake of `windlass-queue/testing` also implements them.

import { Connection, fetchTransport, type Request, segment } from "./connection.js";
import type { Endpoint } from "./endpoint.js";
import { hasCode } from "./errors.js";
import type { JobState } from "./handle.js";
import { withPayload } from "./json.js";
import { type Query, insertRows } from "./outbox.js";
import type { OutgoingJob } from "./producer.js";
import { ServerWorkflows, type WorkflowBackend } from "./workflow/backend.js";

/** How long the server may take to purge a queue or to begin a backup. Node's `fetch` waits no longer than this. */
const SLOW_REQUEST_MS_MAX = 300_000;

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

export interface Backend {
  readonly endpoint: Endpoint;
  readonly workflows: WorkflowBackend;
  /** Enqueues jobs of one queue atomically. `duplicate_of` is present if a job already existed. */
  enqueue(jobs: EncodedJob[]): Promise<{ id: string; duplicate_of?: string }[]>;
  /** Publishes a message, and returns the number of queues that received it. */
  publish(message: EncodedJob): Promise<number>;
  /** Publishes messages of one exchange, all or none. Returns how many reached a queue or stream. */
  publishMany(messages: EncodedJob[]): Promise<number>;
  /** Sends a request about streams, which only a real server has. */
  callStreams<Response>(request: Request): Promise<Response>;
  /** Inserts jobs or messages into the outbox. */
  insert(jobs: EncodedJob[], query: Query): Promise<void>;
  /** Without a queue, this and the next five methods search all queues. */
  get(id: string, queue: string | undefined): Promise<JobJson>;
  /** Returns the job once it has ended. Throws an error with the code `timeout` after `waitMs`. */
  wait(id: string, queue: string | undefined, waitMs: number, signal?: AbortSignal): Promise<JobJson>;
  cancel(id: string, queue: string | undefined): Promise<void>;
  update(id: string, queue: string | undefined, changes: Fields): Promise<void>;
  retry(id: string, queue: string | undefined, resetAttempts: boolean): Promise<void>;
  signal(id: string, queue: string | undefined, name: string, json: string): Promise<{ duplicate: boolean }>;
  /** Returns the id of the job that holds a unique key. */
  find(job: Fields): Promise<string | undefined>;
  /** Returns the number of deleted jobs. */
  purge(queue: string, all: boolean): Promise<number>;
  backup(signal: AbortSignal | undefined): Promise<ReadableStream<Uint8Array>>;
  /** Stores a declaration. */
  put(path: string, body: string): Promise<void>;
}

/** The backends that test helpers have installed. The last one replaces the server of every `Windlass`. */
export const redirects: Backend[] = [];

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

export class ServerBackend implements Backend {
  readonly endpoint: Endpoint;
  readonly workflows: WorkflowBackend;
  readonly #connection: Connection;
  readonly #giveUpMs: number;

  constructor(endpoint: Endpoint, giveUpMs: number) {
    this.endpoint = endpoint;
    this.#connection = new Connection(endpoint, fetchTransport);
    this.#giveUpMs = giveUpMs;
    this.workflows = new ServerWorkflows(
      (request) => this.#connection.call(request, giveUpMs),
      (request) => this.#connection.send(request, giveUpMs).then(JSON.parse),
    );
  }

  call<Response>(method: string, path: string, body?: string): Promise<Response> {
    return this.#connection.call({ method, path, body }, this.#giveUpMs);
  }

  #postOnce<Response>(path: string, body?: string, waitMs = 0): Promise<Response> {
    return this.#connection.call({ method: "POST", path, body, waitMs, isOnceOnly: true }, this.#giveUpMs);
  }

  async enqueue(jobs: EncodedJob[]): Promise<{ id: string; duplicate_of?: string }[]> {
    if (jobs.length === 1) return [await this.call("POST", "/jobs", bodyOf(jobs[0]))];
    return (await this.call<{ jobs: { id: string }[] }>("POST", "/jobs/batch", `[${jobs.map(bodyOf).join(",")}]`)).jobs;
  }

  async publish(message: EncodedJob): Promise<number> {
    const path = `/messages/${encodeURIComponent(message.outgoing.kind)}?${routingQuery(message.outgoing)}`;
    return (await this.call<{ queues: number }>("POST", path, bodyOf(message))).queues;
  }

  async publishMany(messages: EncodedJob[]): Promise<number> {
    const body = `{"messages":[${messages.map(messageBodyOf).join(",")}]}`;
    return (await this.call<{ routed: number }>("POST", `/publish?${routingQuery(messages[0].outgoing)}`, body)).routed;
  }

  callStreams<Response>(request: Request): Promise<Response> {
    return this.#connection.call(request, this.#giveUpMs);
  }

  insert(jobs: EncodedJob[], query: Query): Promise<void> {
    return insertRows(jobs, query);
  }

  get(id: string, queue: string | undefined): Promise<JobJson> {
    return this.call("GET", jobPath(id, "", queue));
  }

  wait(id: string, queue: string | undefined, waitMs: number, signal?: AbortSignal): Promise<JobJson> {
    const path = jobPath(id, "/wait", queue, { timeout_ms: String(waitMs) });
    // The caller retries, because it knows how much of its timeout is left.
    return this.#connection.send({ method: "GET", path, waitMs, signal }, this.#giveUpMs).then(JSON.parse);
  }

  async cancel(id: string, queue: string | undefined): Promise<void> {
    await this.call("POST", jobPath(id, "/cancel", queue));
  }

  async update(id: string, queue: string | undefined, changes: Fields): Promise<void> {
    await this.#postOnce(jobPath(id, "/update", queue), encode(changes));
  }

  async retry(id: string, queue: string | undefined, resetAttempts: boolean): Promise<void> {
    await this.#postOnce(jobPath(id, "/retry", queue, resetAttempts ? { reset_attempts: "true" } : {}));
  }

  signal(id: string, queue: string | undefined, name: string, json: string): Promise<{ duplicate: boolean }> {
    return this.call("POST", jobPath(id, `/signals/${segment(name)}`, queue), json);
  }

  async find(job: Fields): Promise<string | undefined> {
    try {
      return (await this.call<{ id: string }>("POST", "/jobs/find", encode(job))).id;
    } catch (error) {
      if (hasCode(error, "not_found")) return undefined;
      throw error;
    }
  }

  async purge(queue: string, all: boolean): Promise<number> {
    return (await this.#postOnce<{ count: number }>(`/queues/${segment(queue)}/purge`, JSON.stringify({ all }), SLOW_REQUEST_MS_MAX)).count;
  }

  backup(signal: AbortSignal | undefined): Promise<ReadableStream<Uint8Array>> {
    return this.#connection.download({ method: "GET", path: "/backup", waitMs: SLOW_REQUEST_MS_MAX, signal }, this.#giveUpMs);
  }

  async put(path: string, body: string): Promise<void> {
    await this.call("PUT", path, body);
  }
}

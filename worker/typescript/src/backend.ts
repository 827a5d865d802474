// The operations that the client needs from a server. The fake of `windlass-queue/testing` also implements them.

import { Connection, fetchTransport, segment } from "./connection.js";
import type { Endpoint } from "./endpoint.js";
import type { JobState } from "./handle.js";
import { withPayload } from "./json.js";
import { type Query, insertRows } from "./outbox.js";
import type { OutgoingJob } from "./producer.js";

/** A job or message that has passed validation and the hook `beforeEnqueue`. */
export interface EncodedJob {
  id: string;
  /** The kind and the options, as keys of the HTTP API. */
  fields: Record<string, unknown>;
  /** The payload as JSON. */
  payload: string;
  outgoing: OutgoingJob;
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
  /** Enqueues jobs of one queue atomically. `duplicate_of` is present if a job already existed. */
  enqueue(jobs: EncodedJob[]): Promise<{ id: string; duplicate_of?: string }[]>;
  /** Publishes a message, and returns the number of queues that received it. */
  publish(message: EncodedJob): Promise<number>;
  /** Inserts jobs or messages into the outbox. */
  insert(jobs: EncodedJob[], query: Query): Promise<void>;
  /** Without a queue, this and the next two methods search all queues. */
  get(id: string, queue: string | undefined): Promise<JobJson>;
  /** Returns the job once it has ended. Throws an error with the code `timeout` after `waitMs`. */
  wait(id: string, queue: string | undefined, waitMs: number, signal?: AbortSignal): Promise<JobJson>;
  cancel(id: string, queue: string | undefined): Promise<void>;
  /** Stores a subscription, a schedule or a limit. */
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

function jobPath(id: string, action: string, queue: string | undefined, query: Record<string, string> = {}): string {
  return `/jobs/${segment(id)}${action}?${new URLSearchParams({ ...(queue !== undefined && { queue }), ...query })}`;
}

export class ServerBackend implements Backend {
  readonly endpoint: Endpoint;
  readonly #connection: Connection;
  readonly #giveUpMs: number;

  constructor(endpoint: Endpoint, giveUpMs: number) {
    this.endpoint = endpoint;
    this.#connection = new Connection(endpoint, fetchTransport);
    this.#giveUpMs = giveUpMs;
  }

  call<Response>(method: string, path: string, body?: string): Promise<Response> {
    return this.#connection.call({ method, path, body }, this.#giveUpMs);
  }

  async enqueue(jobs: EncodedJob[]): Promise<{ id: string; duplicate_of?: string }[]> {
    if (jobs.length === 1) return [await this.call("POST", "/jobs", bodyOf(jobs[0]))];
    return (await this.call<{ jobs: { id: string }[] }>("POST", "/jobs/batch", `[${jobs.map(bodyOf).join(",")}]`)).jobs;
  }

  async publish(message: EncodedJob): Promise<number> {
    const { kind, exchange, mustRoute } = message.outgoing;
    const query = new URLSearchParams({ ...(exchange !== undefined && { exchange }), ...(mustRoute && { must_route: "true" }) });
    return (await this.call<{ queues: number }>("POST", `/messages/${encodeURIComponent(kind)}?${query}`, bodyOf(message))).queues;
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

  async put(path: string, body: string): Promise<void> {
    await this.call("PUT", path, body);
  }
}

// The requests about workflows. The fake of `windlass-queue/testing` also implements them.

import type { EncodedJob } from "../client/backend.js";
import { withMember, withPayload } from "../common.js";
import { type Pool, type Request, segment } from "../transport.js";
import type { NodeStatus, WorkflowState } from "./handle.js";
import type { EdgeKind } from "./nodes.js";

/** A job of a workflow that has passed the hook `beforeEnqueue`. The server gives it an id. */
export type NodeJob = Omit<EncodedJob, "id">;

type Fields = Omit<NodeJob, "outgoing">;

export interface Edge {
  node: string;
  on: EdgeKind;
  /** The field of the payload that gets the node's result. */
  as?: string;
}

export type NodeSpec<Job = NodeJob> =
  | { name: string; job: Job; hasPayload: boolean; after: Edge[]; batch?: undefined }
  | { name: string; batch: { results: boolean } };

/** The running job that gets the result of `node` as the signal `step`. */
export interface Parent {
  job: string;
  lease: string;
  step: string;
  node: string;
  on: EdgeKind | "first_failure";
  /** A hash of the children. A repeated start with another one is a conflict. */
  digest?: string;
}

/** Identifies the jobs of a request, so that the batch skips those that it has. */
export interface Addition {
  /** An idempotency key. */
  key?: string;
  /**
   * The position of the first job among those with this key, or without a key in the whole batch. A gap is a conflict.
   */
  offset?: number;
}

export interface WorkflowSpec {
  name?: string;
  retention_ms?: number;
  deadline_ms?: number;
  /** The name of the node that starts when the workflow fails. */
  on_failure?: string;
  /** With a parent, the server chooses the name. */
  parent?: Parent;
  nodes: NodeSpec[];
}

/** The keys of a node in the HTTP API that this package reads. */
export interface NodeJson {
  name: string;
  state: NodeStatus["state"];
  reason: string;
  after: Edge[];
  queues: string[];
  job: string | null;
  batch: NonNullable<NodeStatus["batch"]> | null;
}

export interface WorkflowJson {
  state: WorkflowState;
  nodes: NodeJson[];
}

/** A workflow is given by its name or id, and a node by its name or number. */
export type WorkflowBackend = Pick<ServerWorkflows, keyof ServerWorkflows>;

/** Sends a request, repeats it after transient errors, and decodes the response. */
export type Call = <Response>(request: Request) => Promise<Response>;

/** Requests all pages of a list. `query` has the parameters other than the cursor and the limit. */
export async function allPages<Item>(
  call: Call,
  path: string,
  key: string,
  query: Record<string, string> = {},
): Promise<Item[]> {
  const items: Item[] = [];
  let cursor: string | null = null;
  do {
    const parameters: URLSearchParams = new URLSearchParams({
      ...query,
      limit: "1000",
      ...(cursor !== null && { cursor }),
    });
    const page: Record<string, unknown> = await call({ method: "GET", path: `${path}?${parameters}`, expects: key });
    items.push(...(page[key] as Item[]));
    cursor = page.next as string | null;
  } while (cursor !== null);
  return items;
}

/** A checked signal with its idempotency key. */
export interface Signal {
  name: string;
  json: string;
  key?: string;
  turn?: string;
}

/** Sends a signal to the job or node that has the path `owner`. */
export function postSignal(
  call: Call,
  owner: string,
  { name, json, key, turn }: Signal,
  queue?: string,
): Promise<{ duplicate: boolean }> {
  const query = new URLSearchParams({ ...(queue && { queue }), ...(turn && { turn }) });
  return call({
    method: "POST",
    path: `${owner}/signals/${segment(name)}?${query}`,
    body: json,
    idempotencyKey: key,
    expects: "duplicate",
  });
}

const pathOf = (workflow: string, node?: string): string =>
  `/workflows/${segment(workflow)}${node === undefined ? "" : `/nodes/${segment(node)}`}`;

function encodeNode(node: NodeSpec<Fields>): string {
  if (node.batch) return JSON.stringify({ batch: node.batch });
  const fields = { ...node.job.fields, after: node.after };
  return node.hasPayload ? withPayload(fields, node.job.payload) : JSON.stringify(fields);
}

/** Returns the body of `POST /workflows`. `rest` has its keys other than `nodes`. */
export function encodeWorkflow(nodes: NodeSpec<Fields>[], rest: object): string {
  return withMember(
    rest,
    "nodes",
    `{${nodes.map((node) => `${JSON.stringify(node.name)}:${encodeNode(node)}`).join(",")}}`,
  );
}

export class ServerWorkflows implements WorkflowBackend {
  readonly #call: Call;
  readonly #wait: Pool["wait"];

  /** A running job needs no `wait`, because it is suspended instead. */
  constructor(
    call: Call,
    wait: Pool["wait"] = () => Promise.reject(new Error("a running job cannot wait for a workflow here")),
  ) {
    this.#call = call;
    this.#wait = wait;
  }

  start({ nodes, ...rest }: WorkflowSpec): Promise<{ id: string; duplicate: boolean }> {
    return this.#call({
      method: "POST",
      path: "/workflows",
      body: encodeWorkflow(nodes, rest),
      expects: "id",
      mayRace: true,
      reportsDuplicate: true,
    });
  }

  get(workflow: string): Promise<WorkflowJson> {
    return this.#call({ method: "GET", path: pathOf(workflow), expects: "state" });
  }

  /**
   * Returns the workflow once it has stopped running. Throws an error with the code `timeout` after `waitMs`, which may
   * be infinite, or earlier.
   */
  wait(workflow: string, waitMs: number, signal: AbortSignal | undefined): Promise<WorkflowJson> {
    return this.#wait(
      (ms) => ({ method: "GET", path: `${pathOf(workflow)}/wait?timeout_ms=${ms}`, expects: "state" }),
      waitMs,
      signal,
    );
  }

  async cancel(workflow: string): Promise<void> {
    await this.#call({ method: "POST", path: `${pathOf(workflow)}/cancel`, expects: "state" });
  }

  async terminate(workflow: string): Promise<void> {
    await this.#call({ method: "POST", path: `${pathOf(workflow)}/terminate`, expects: "state" });
  }

  async delete(workflow: string): Promise<void> {
    await this.#call({ method: "DELETE", path: pathOf(workflow), expects: "count", isOnceOnly: true });
  }

  signal(workflow: string, node: string, signal: Signal): Promise<{ duplicate: boolean }> {
    return postSignal(this.#call, pathOf(workflow, node), signal);
  }

  /** Returns the number of retried jobs. */
  async retry(workflow: string): Promise<number> {
    return (
      await this.#call<{ count: number }>({
        method: "POST",
        path: `${pathOf(workflow)}/retry`,
        expects: "count",
        isOnceOnly: true,
      })
    ).count;
  }

  /** Returns the one result of a job, or those of a batch. Throws `conflict` for a batch that keeps none. */
  results(workflow: string, node: string): Promise<unknown[]> {
    return allPages(this.#call, `${pathOf(workflow, node)}/results`, "results");
  }

  /** Atomically adds the jobs that the batch does not have yet. */
  async add(workflow: string, node: string, jobs: NodeJob[], { key, offset }: Addition): Promise<void> {
    const body = `[${jobs.map(({ fields, payload }) => withPayload(fields, payload)).join(",")}]`;
    const [method, end] = offset === undefined ? ["POST", ""] : ["PUT", `/${offset}`];
    await this.#call({
      method,
      path: `${pathOf(workflow, node)}/jobs${end}`,
      body,
      idempotencyKey: key,
      expects: "total",
      mayRace: true,
    });
  }

  async close(workflow: string, node: string): Promise<void> {
    await this.#call({ method: "POST", path: `${pathOf(workflow, node)}/close`, expects: "count" });
  }
}

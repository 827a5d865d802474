// The fake's workflows. It derives the states of the nodes from those of their jobs whenever they are needed.

import type { EncodedJob, JobJson } from "../backend.js";
import { WindlassError } from "../errors.js";
import { timeOrderedId } from "../ids.js";
import { stringifyExactly } from "../json.js";
import { RESULT_NOT_KEPT } from "../worker/protocol.js";
import type { Edge, NodeJob, NodeJson, NodeSpec, WorkflowBackend, WorkflowJson, WorkflowSpec } from "../workflow/backend.js";
import type { BatchCounts, EdgeKind } from "../workflow/nodes.js";
import { conflict, decode } from "./steps.js";

type State = NodeJson["state"];

/** A job of the fake. */
export interface Member {
  recorded: { id: string; queue?: string | undefined };
  job: JobJson;
  isPurged?: boolean;
}

/** What workflows need from the rest of the fake. */
export interface Jobs {
  record(job: EncodedJob, membership: string): Member;
  member(id: string): Member;
  signal(id: string, queue: undefined, name: string, json: string): Promise<unknown>;
}

interface Node {
  spec: NodeSpec;
  state: State;
  members: Member[];
  isOpen: boolean;
  keys: Set<string>;
  /** Why the node is dead without a job. */
  error?: string;
}

interface Flow {
  id: string;
  nodes: Map<string, Node>;
  /** The nodes in an order in which each follows those that it waits for. */
  sorted: Node[];
  parent: WorkflowSpec["parent"];
  isCancelled: boolean;
  hasSignalled: boolean;
}

/** What an edge does in each state of its earlier node. In the other states it waits. */
const EDGE_RULES: Record<EdgeKind, Partial<Record<State, "go" | "skipped" | "cancelled">>> = {
  success: { succeeded: "go", cancelled: "cancelled", skipped: "skipped" },
  end: { succeeded: "go", dead: "go", cancelled: "go", skipped: "go" },
  death: { succeeded: "skipped", dead: "go", cancelled: "skipped", skipped: "skipped" },
};

const INPUT_BYTES_MAX = 4 * 1024 * 1024;

/** The results of earlier jobs cannot be passed on. */
class UnusableInput extends Error {}

const notFound = (message: string): WindlassError => new WindlassError("not_found", message, { status: 404 });

export class MemoryWorkflows implements WorkflowBackend {
  readonly #jobs: Jobs;
  /** By name and by id. */
  readonly #flows = new Map<string, Flow>();

  constructor(jobs: Jobs) {
    this.#jobs = jobs;
  }

  clear(): void {
    this.#flows.clear();
  }

  async start({ parent, nodes: specs, name = `${parent?.job}/${parent?.step}` }: WorkflowSpec): Promise<{ id: string; duplicate: boolean }> {
    const known = this.#flows.get(name);
    if (known) return { id: known.id, duplicate: true };
    const nodeOf = (spec: NodeSpec): Node => ({ spec, state: spec.batch ? "running" : "held", members: [], isOpen: !!spec.batch, keys: new Set() });
    const nodes = new Map(specs.map((spec) => [spec.name, nodeOf(spec)]));
    const flow = { id: timeOrderedId(), nodes, sorted: sortByEdges(nodes), parent, isCancelled: false, hasSignalled: false };
    this.#flows.set(name, flow).set(flow.id, flow);
    this.#update(flow);
    return { id: flow.id, duplicate: false };
  }

  async get(workflow: string): Promise<WorkflowJson> {
    const flow = this.#update(this.#flow(workflow));
    const nodes = [...flow.nodes.values()];
    const worst = (["running", "dead", "cancelled"] as const).find((state) => nodes.some((node) => node.state === state));
    return { state: flow.isCancelled ? "cancelled" : (worst ?? "succeeded"), nodes: nodes.map(view) };
  }

  async wait(name: string): Promise<WorkflowJson> {
    const workflow = await this.get(name);
    if (workflow.state !== "running") return workflow;
    const running = workflow.nodes.filter(({ state }) => state === "running").map((node) => node.name);
    throw new Error(`the workflow ${name} is still running (${running.join(", ")}); await runAll() of the fake first`);
  }

  async cancel(workflow: string): Promise<void> {
    if ((await this.get(workflow)).state === "succeeded") throw conflict(`the workflow ${workflow} has succeeded`);
    this.#flow(workflow).isCancelled = true;
    this.updateAll();
  }

  async retry(workflow: string): Promise<number> {
    const flow = this.#update(this.#flow(workflow));
    const { state } = await this.get(workflow);
    if (state === "cancelled") throw conflict(`the workflow ${workflow} was cancelled`);
    const dead = flow.sorted.flatMap(({ members }) => members).filter((member) => stateOf(member) === "dead");
    if (state === "dead" && dead.length === 0) throw conflict(`the workflow ${workflow} has no job to retry`);
    for (const { job } of dead) Object.assign(job, { state: "ready", reason: "", attempt: 0 });
    return dead.length;
  }

  async results(workflow: string, name: string): Promise<unknown[]> {
    const { spec, members } = this.#node(workflow, name);
    if (spec.batch?.results === false) throw conflict(`the batch ${name} keeps no results`);
    return structuredClone(members.map(resultOf));
  }

  async add(workflow: string, name: string, jobs: NodeJob[], key: string): Promise<void> {
    const [flow, node] = [this.#flow(workflow), this.#batch(workflow, name)];
    if (node.keys.has(key)) return;
    // A running member is the common case, and proves without counting that the batch has not ended.
    const hasEnded = !node.isOpen && !node.members.findLast((member) => stateOf(member) === "running");
    if (flow.isCancelled || hasEnded) throw conflict(`the batch ${node.spec.name} has ended`);
    node.keys.add(key);
    for (const job of jobs) this.#enqueue(flow, node, job);
  }

  async close(workflow: string, name: string): Promise<void> {
    this.#batch(workflow, name).isOpen = false;
    this.#update(this.#flow(workflow));
  }

  /** Starts the nodes that can start, and signals the parents whose batches have ended. */
  updateAll(): void {
    for (const flow of new Set(this.#flows.values())) this.#update(flow);
  }

  #flow(name: string): Flow {
    const flow = this.#flows.get(name);
    if (!flow) throw notFound(`there is no workflow ${name}`);
    return flow;
  }

  #node(workflow: string, name: string): Node {
    const { nodes } = this.#flow(workflow);
    const node = /^\d+$/.test(name) ? [...nodes.values()][Number(name)] : nodes.get(name);
    if (!node) throw notFound(`the workflow ${workflow} has no node ${name}`);
    return node;
  }

  #batch(workflow: string, name: string): Node {
    const node = this.#node(workflow, name);
    if (!node.spec.batch) throw new WindlassError("invalid", `the node ${node.spec.name} is not a batch`, { status: 422 });
    return node;
  }

  #enqueue(flow: Flow, node: Node, job: NodeJob): void {
    const membership = `${flow.id}/${[...flow.nodes.values()].indexOf(node)}/${node.members.length}`;
    node.members.push(this.#jobs.record({ ...job, id: timeOrderedId() }, membership));
  }

  #update(flow: Flow): Flow {
    const parentState = flow.parent && stateOf(this.#jobs.member(flow.parent.job));
    if (parentState === "cancelled" || parentState === "succeeded") flow.isCancelled ||= !flow.hasSignalled;
    for (const node of flow.sorted) {
      if (flow.isCancelled) cancel(node);
      try {
        if (node.state === "held") this.#startIfAllowed(flow, node);
      } catch (error) {
        if (!(error instanceof UnusableInput)) throw error;
        [node.state, node.error] = ["dead", error.message];
      }
      if (node.spec.batch || node.members.length > 0) {
        const { total, succeeded, dead, cancelled } = countsOf(node);
        const isRunning = node.isOpen || succeeded + dead + cancelled < total;
        if (node.state !== "cancelled") node.state = isRunning ? "running" : dead > 0 ? "dead" : cancelled > 0 ? "cancelled" : "succeeded";
      }
    }
    if (flow.parent && !flow.hasSignalled && (parentState === "running" || parentState === "dead")) this.#signalParent(flow, flow.parent);
    return flow;
  }

  #startIfAllowed(flow: Flow, node: Node): void {
    const { spec } = node;
    if (spec.batch) return;
    const before = (edge: Edge): Node => flow.nodes.get(edge.node) as Node;
    const verdicts = spec.after.map((edge) => (edge.on === "death" && countsOf(before(edge)).dead > 0 ? "go" : EDGE_RULES[edge.on][before(edge).state]));
    node.state = (["cancelled", "skipped"] as const).find((verdict) => verdicts.includes(verdict)) ?? "held";
    if (!verdicts.every((verdict) => verdict === "go")) return;
    const fields = spec.after.flatMap((edge) => (edge.as === undefined ? [] : [[edge.as, inputFrom(before(edge), edge.on)]]));
    const own = decode(spec.job.payload);
    const payload = !spec.hasPayload ? inputFrom(before(spec.after[0]), spec.after[0].on) : fields.length > 0 ? { ...(own as object), ...Object.fromEntries(fields) } : own;
    this.#enqueue(flow, node, { ...spec.job, payload: encodeInput(payload) });
  }

  #signalParent(flow: Flow, { job, step, node: name, on }: NonNullable<Flow["parent"]>): void {
    const node = flow.nodes.get(name) as Node;
    const verdict = flow.isCancelled ? "cancelled" : EDGE_RULES[on][node.state];
    if (verdict === undefined) return;
    flow.hasSignalled = true;
    let json = JSON.stringify({ error: `the batch was ${verdict}` });
    try {
      if (verdict === "go") json = encodeInput({ result: inputFrom(node, on) });
    } catch (error) {
      if (!(error instanceof UnusableInput)) throw error;
      json = JSON.stringify({ error: error.message });
    }
    void this.#jobs.signal(job, undefined, step, json);
  }
}

function stateOf({ job: { state }, isPurged }: Member): State {
  if (state === "succeeded") return state;
  return isPurged || state === "cancelled" ? "cancelled" : state === "dead" ? state : "running";
}

const resultOf = ({ job }: Member): unknown => (job.state === "succeeded" ? job.result : null);

function countsOf({ members }: Node): BatchCounts {
  const count = (state: State): number => members.filter((member) => stateOf(member) === state).length;
  return { total: members.length, succeeded: count("succeeded"), dead: count("dead"), cancelled: count("cancelled") };
}

function inputFrom(node: Node, on: EdgeKind): unknown {
  const { spec, members } = node;
  if (spec.batch && (!spec.batch.results || on === "death")) return countsOf(node);
  if (on === "death") return { id: members[0]?.recorded.id ?? null, error: node.error ?? members[0].job.reason };
  const lost = members.find(({ job }) => job.state === "succeeded" && job.reason.startsWith(RESULT_NOT_KEPT));
  if (lost) throw new UnusableInput(`the result of ${spec.name} cannot be passed on: ${lost.job.reason}`);
  return spec.batch ? members.map(resultOf) : members.length > 0 ? resultOf(members[0]) : null;
}

function encodeInput(input: unknown): string {
  const json = stringifyExactly(input);
  if (Buffer.byteLength(json) > INPUT_BYTES_MAX) throw new UnusableInput("the results of the earlier jobs exceed 4 MiB together");
  return json;
}

function cancel(node: Node): void {
  if (node.state === "held" || node.isOpen) node.state = "cancelled";
  node.isOpen = false;
  for (const { job } of node.members) if (job.state === "ready" || job.state === "scheduled") job.state = "cancelled";
}

function view(node: Node): NodeJson {
  const { spec, state, members, isOpen } = node;
  const reason = members.find((member) => stateOf(member) === "dead")?.job.reason ?? node.error ?? "";
  const common = { name: spec.name, state, reason, queues: [...new Set(members.map(({ recorded }) => recorded.queue as string))] };
  if (spec.batch) return { ...common, after: [], job: null, batch: { ...countsOf(node), open: isOpen } };
  return { ...common, after: spec.after, job: members[0]?.recorded.id ?? null, batch: null };
}

/** Refuses a cycle, as the server does. */
function sortByEdges(nodes: Map<string, Node>): Node[] {
  const sorted = new Set<Node>();
  const visit = (node: Node, path: string[]): void => {
    const { spec } = node;
    if (sorted.has(node)) return;
    if (path.includes(spec.name)) throw new WindlassError("invalid", `the nodes ${path.join(", ")} form a cycle`, { status: 422 });
    if (!spec.batch) for (const edge of spec.after) visit(nodes.get(edge.node) as Node, [...path, spec.name]);
    sorted.add(node);
  };
  for (const node of nodes.values()) visit(node, []);
  return [...sorted];
}

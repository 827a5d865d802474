// The fake's workflows. It derives the states of the nodes from those of their jobs whenever they are needed.

import type { WaitingJson } from "../client/waiting.js";
import { copyOf, stringifyExactly, timeOrderedId, WindlassError } from "../common.js";
import { RESULT_NOT_KEPT } from "../worker/protocol.js";
import type {
  Addition,
  Edge,
  NodeJob,
  NodeJson,
  NodeSpec,
  Signal,
  WorkflowBackend,
  WorkflowJson,
  WorkflowSpec,
} from "../workflow/backend.js";
import { digestsAgree } from "../workflow/digest.js";
import type { BatchCounts, EdgeKind, WorkflowFailure } from "../workflow/nodes.js";
import type { Entry, MemoryBackend } from "./backend.js";
import { cancelJob, conflict, decode, notFound } from "./steps.js";

type State = NodeJson["state"];

interface Node {
  spec: NodeSpec;
  state: State;
  members: Entry[];
  isOpen: boolean;
  /** The number of jobs that were added with each idempotency key. */
  keys: Map<string, number>;
  /** The JSON of the signals that came while the node was held. */
  signals: Map<string, Signal>;
  /** Why the node is dead without a job. */
  error?: string;
}

interface Flow {
  id: string;
  name: string;
  nodes: Map<string, Node>;
  /** The nodes other than `failureNode`, in an order in which each follows those that it waits for. */
  sorted: Node[];
  parent: WorkflowSpec["parent"];
  /** Whether the parent has started it during its compensation. */
  isOfCompensation: boolean;
  failureNode: Node | undefined;
  deadline: number;
  /** Set once the workflow has been cancelled. */
  failure?: WorkflowFailure;
  /** The child whose end has cancelled the workflow, if the parent waits for the first failure. */
  failedJob?: string;
  isTerminated?: boolean;
  /** Whether only dead jobs were left while the parent was waiting. They can be retried after its end. */
  isDetached?: boolean;
  hasSignalled: boolean;
  /** Whether the dead jobs of the workflow and of its descendants are cancelled, because something compensates. */
  endsDead?: boolean;
  /** Whether the woken parent is suspended until the workflow and its descendants have ended. */
  isEndAwaited?: boolean;
}

/** What an edge does in each state of its earlier node. In the other states it waits. */
const EDGE_RULES: Record<EdgeKind, Partial<Record<State, "go" | "skipped" | "cancelled">>> = {
  success: { succeeded: "go", cancelled: "cancelled", skipped: "skipped" },
  end: { succeeded: "go", dead: "go", cancelled: "go", skipped: "go" },
  death: { succeeded: "skipped", dead: "go", cancelled: "skipped", skipped: "skipped" },
};

const CANCELLED: WorkflowFailure = { cause: "cancelled", node: null, error: "the workflow was cancelled" };

const INPUT_BYTES_MAX = 4 * 1024 * 1024;

/** The results of earlier jobs cannot be passed on. */
class UnusableInput extends Error {}

export class MemoryWorkflows implements WorkflowBackend {
  readonly #jobs: MemoryBackend;
  /** By name and by id. */
  readonly #flows = new Map<string, Flow>();
  /** The workflows that each job has started with `runAll`, by its id. */
  readonly #children = new Map<string, Flow[]>();

  constructor(jobs: MemoryBackend) {
    this.#jobs = jobs;
  }

  clear(): void {
    this.#flows.clear();
    this.#children.clear();
  }

  async start({
    parent,
    nodes: specs,
    deadline_ms = Infinity,
    on_failure,
    name = `${parent?.job}/${parent?.step}`,
  }: WorkflowSpec): Promise<{ id: string; duplicate: boolean }> {
    const isOfCompensation = parent !== undefined && this.#jobs.member(parent.job).steps?.onCancel === "woken";
    const holder = this.#flows.get(name);
    // Children that were cancelled for a compensation give up their name.
    const known = isOfCompensation && holder?.failure && !holder.isOfCompensation ? undefined : holder;
    if (known && !digestsAgree(known.parent?.digest ?? "", parent?.digest ?? ""))
      throw conflict("the job has started other children");
    if (known) return { id: known.id, duplicate: true };
    const nodeOf = (spec: NodeSpec): Node => ({
      spec,
      state: spec.batch ? "running" : "held",
      members: [],
      isOpen: !!spec.batch,
      keys: new Map(),
      signals: new Map(),
    });
    const nodes = new Map(specs.map((spec) => [spec.name, nodeOf(spec)]));
    const failureNode = on_failure === undefined ? undefined : nodes.get(on_failure);
    const sorted = sortByEdges(nodes).filter((node) => node !== failureNode);
    const flow = {
      id: timeOrderedId(),
      name,
      nodes,
      sorted,
      parent,
      isOfCompensation,
      failureNode,
      deadline: this.#jobs.now + deadline_ms,
      hasSignalled: false,
    };
    this.#flows.set(name, flow).set(flow.id, flow);
    if (parent) this.#children.set(parent.job, [...this.#childrenOf(parent.job), flow]);
    this.#update(flow);
    return { id: flow.id, duplicate: false };
  }

  async get(workflow: string): Promise<WorkflowJson> {
    const flow = this.#current(workflow);
    return { state: stateOfFlow(flow), nodes: [...flow.nodes.values()].map((node) => view(node, flow.failure)) };
  }

  async wait(name: string): Promise<WorkflowJson> {
    const workflow = await this.get(name);
    if (workflow.state !== "running") return workflow;
    const running = workflow.nodes.filter(({ state }) => state === "running").map((node) => node.name);
    throw new Error(
      `the workflow ${this.#flow(name).name} is still running (${running.join(", ")}); await runAll() of the fake first`,
    );
  }

  async cancel(workflow: string): Promise<void> {
    const flow = this.#current(workflow);
    const state = stateOfFlow(flow);
    if (state === "succeeded") throw conflict(`the workflow ${flow.name} has succeeded`);
    // Its failure node is dead, so nothing is left to compensate.
    if (state === "dead" && flow.failure) flow.isTerminated = true;
    flow.failure ??= CANCELLED;
    this.updateAll();
  }

  async terminate(workflow: string): Promise<void> {
    const flow = this.#current(workflow);
    if (stateOfFlow(flow) !== "succeeded") flow.isTerminated = true;
    return this.cancel(workflow);
  }

  async delete(workflow: string): Promise<void> {
    const flow = this.#current(workflow);
    const state = stateOfFlow(flow);
    if (state === "running" || state === "dead")
      throw conflict(`the workflow ${flow.name} is ${state}; cancel it first`);
    if (flow.parent && ["running", "dead"].includes(stateOf(this.#jobs.member(flow.parent.job))))
      throw conflict(`the parent of ${workflow} can still run`);
    this.#remove(flow);
  }

  /** Cancels and removes the children that a job has started for this wait, if there are any. */
  discardChildren(job: string, wait: string): void {
    const flow = this.#flows.get(`${job}/${wait}`);
    if (!flow) return;
    for (const node of flow.sorted) cancel(node, {});
    this.#remove(flow);
  }

  /** Cancels the children that a running job has started for this wait, unless they have ended. */
  abandonChildren(job: string, wait: string): void {
    const flow = this.#flows.get(`${job}/${wait}`);
    if (!flow || flow.hasSignalled) return;
    flow.failure ??= CANCELLED;
    flow.endsDead = true;
    this.updateAll();
  }

  /** Describes the wait of a job, if it is for children. */
  waitOf(job: string, name: string): WaitingJson | undefined {
    const flow = this.#flows.get(`${job}/${name}`);
    if (!flow) return undefined;
    const [node] = flow.sorted;
    const { total, succeeded, dead, cancelled } = countsOf(node);
    return {
      type: "children",
      name,
      workflow: flow.id,
      pending: total - succeeded - dead - cancelled,
      dead,
      reason: view(node).reason,
      ...(flow.deadline < Infinity && { until: Date.now() + flow.deadline }),
    };
  }

  async signal(workflow: string, node: string, signal: Signal): Promise<{ duplicate: boolean }> {
    this.#current(workflow);
    const { spec, state, members, signals } = this.#node(workflow, node);
    if (!spec.batch && members.length > 0) return this.#jobs.signal(members[0].recorded.id, undefined, signal);
    if (state !== "held")
      throw conflict(
        `the node ${node} has no job that could get the signal, because it is ${spec.batch ? "a batch" : state}`,
      );
    if (signal.turn) throw conflict("the job is in no turn of a loop");
    if (signals.has(signal.name)) return { duplicate: true };
    signals.set(signal.name, signal);
    return { duplicate: false };
  }

  async retry(workflow: string): Promise<number> {
    const flow = this.#current(workflow);
    const state = stateOfFlow(flow);
    if (state === "cancelled") throw conflict(`the workflow ${flow.name} was cancelled`);
    const dead = [...flow.nodes.values()]
      .flatMap(({ members }) => members)
      .filter((member) => stateOf(member) === "dead");
    if (state === "dead" && dead.length === 0) throw conflict(`the workflow ${flow.name} has no job to retry`);
    for (const { job } of dead) Object.assign(job, { state: "ready", reason: "", attempt: 0 });
    return dead.length;
  }

  async results(workflow: string, name: string): Promise<unknown[]> {
    const { spec, members } = this.#node(workflow, name);
    if (spec.batch?.results === false) throw conflict(`the batch ${name} keeps no results`);
    return members.map(resultOf).map(copyOf);
  }

  async add(workflow: string, name: string, jobs: NodeJob[], { key, offset = 0 }: Addition): Promise<void> {
    const [flow, node] = [this.#flow(workflow), this.#batch(workflow, name)];
    const known = key === undefined ? node.members.length : (node.keys.get(key) ?? 0);
    if (offset > known) throw conflict(`the batch ${node.spec.name} has only ${known} of these jobs`);
    if (offset + jobs.length <= known) return;
    // A running member is the common case, and proves without counting that the batch has not ended.
    const hasEnded = !node.isOpen && !node.members.findLast((member) => stateOf(member) === "running");
    if (flow.failure || hasEnded) throw conflict(`the batch ${node.spec.name} has ended`);
    if (key !== undefined) node.keys.set(key, offset + jobs.length);
    for (const job of jobs.slice(known - offset)) this.#enqueue(flow, node, job);
  }

  async close(workflow: string, name: string): Promise<void> {
    this.#batch(workflow, name).isOpen = false;
    this.#current(workflow);
  }

  /** Starts the nodes that can start, and signals the parents whose batches have ended. */
  updateAll(): void {
    const flows = [...new Set(this.#flows.values())];
    for (const flow of flows) this.#update(flow);
    // Cancellations have now passed down to the descendants, and their ends pass up.
    for (const flow of flows.reverse()) if (flow.endsDead) this.#update(flow);
  }

  /**
   * Returns the signal that a woken job must wait for, unless its earlier children and their descendants have ended.
   */
  awaitEarlierChildren(job: string): string | undefined {
    this.updateAll();
    const flow = this.#childrenOf(job).find((child) => !child.isOfCompensation && this.#canRun(child));
    if (!flow) return undefined;
    flow.isEndAwaited = true;
    return endSignal(flow);
  }

  #childrenOf(job: string): Flow[] {
    return this.#children.get(job) ?? [];
  }

  /** Returns whether a job of the workflow or of its descendants can still run, if only by a retry. */
  #canRun({ sorted, isTerminated }: Flow): boolean {
    const canRun = (member: Entry): boolean =>
      stateOf(member) === "running" ||
      (stateOf(member) === "dead" && !isTerminated) ||
      this.#childrenOf(member.recorded.id).some((child) => this.#canRun(child));
    return sorted.some(({ members }) => members.some(canRun));
  }

  #flow(name: string): Flow {
    const flow = this.#flows.get(name);
    if (!flow) throw notFound(`there is no workflow ${name}`);
    return flow;
  }

  #current(name: string): Flow {
    return this.#update(this.#flow(name));
  }

  #remove({ id, name }: Flow): void {
    this.#flows.delete(id);
    this.#flows.delete(name);
  }

  #node(workflow: string, name: string): Node {
    const { nodes } = this.#flow(workflow);
    const node = /^\d+$/.test(name) ? [...nodes.values()][Number(name)] : nodes.get(name);
    if (!node) throw notFound(`the workflow ${workflow} has no node ${name}`);
    return node;
  }

  #batch(workflow: string, name: string): Node {
    const node = this.#node(workflow, name);
    if (!node.spec.batch)
      throw new WindlassError("invalid", `the node ${node.spec.name} is not a batch`, { status: 422 });
    return node;
  }

  #enqueue(flow: Flow, node: Node, job: NodeJob): void {
    const membership = `${flow.id}/${[...flow.nodes.values()].indexOf(node)}/${node.members.length}`;
    const id = timeOrderedId();
    const entry = this.#jobs.record({ ...job, id }, membership);
    const group = flow.parent && this.#jobs.member(flow.parent.job).recorded.group;
    if (group) entry.recorded.group ??= group;
    node.members.push(entry);
    for (const signal of node.signals.values()) void this.#jobs.signal(id, undefined, signal);
  }

  #update(flow: Flow): Flow {
    const parent = flow.parent && this.#jobs.member(flow.parent.job);
    const hasParentEnded = parent !== undefined && ["cancelled", "succeeded"].includes(stateOf(parent));
    const isParentWoken = (parent?.steps?.onCancel === "woken" || parent?.isClosed === true) && !flow.isOfCompensation;
    if (hasParentEnded || isParentWoken) this.#followParent(flow, parent as Entry, isParentWoken);
    this.#updateNodes(flow);
    if (!flow.failure && (flow.failure = this.#firstFailureOf(flow) ?? this.#failureOf(flow))) {
      // The parent goes on without its children, so none may be retried.
      if (flow.parent) flow.endsDead = true;
      this.#updateNodes(flow);
    }
    if (flow.failureNode) this.#updateFailureNode(flow, flow.failureNode);
    if (flow.parent && flow.isEndAwaited && !hasParentEnded && !this.#canRun(flow)) {
      flow.isEndAwaited = false;
      void this.#jobs.signal(flow.parent.job, undefined, { name: endSignal(flow), json: "null" });
    }
    if (!flow.parent || flow.hasSignalled || hasParentEnded || (isParentWoken && flow.failure)) return flow;
    flow.isDetached = stateOfFlow(flow) === "dead" && !hasDeadCompensator(flow);
    this.#signalParent(flow, flow.parent);
    return flow;
  }

  /** Applies the end or the cancellation of a job to the workflow that it has started. */
  #followParent(flow: Flow, { membership, isTerminated }: Entry, isWoken: boolean): void {
    if (isWoken || isTerminated || this.#flows.get(membership?.split("/")[0] ?? "")?.endsDead) flow.endsDead = true;
    flow.sorted.forEach(deriveState);
    if (worstOf(flow.sorted) === "succeeded") return;
    if (isTerminated) flow.isTerminated = true;
    if (flow.endsDead || !(flow.hasSignalled || flow.isDetached)) flow.failure ??= CANCELLED;
  }

  #updateNodes(flow: Flow): void {
    if (flow.failure && (flow.failureNode || (!flow.isTerminated && hasDeadCompensator(flow)))) flow.endsDead = true;
    for (const node of flow.sorted) {
      if (flow.failure) cancel(node, flow);
      try {
        if (node.state === "held") this.#startIfAllowed(flow, node);
      } catch (error) {
        if (!(error instanceof UnusableInput)) throw error;
        [node.state, node.error] = ["dead", error.message];
      }
      deriveState(node);
    }
  }

  /** Notes and returns the first failure of a child, if the parent waits for that. */
  #firstFailureOf(flow: Flow): WorkflowFailure | undefined {
    if (flow.parent?.on !== "first_failure") return undefined;
    const child = flow.sorted[0].members.find((member) => ["dead", "cancelled"].includes(stateOf(member)));
    if (!child) return undefined;
    flow.failedJob = child.recorded.id;
    if (stateOf(child) === "dead") return { cause: "dead", node: null, error: child.job.reason };
    return { cause: "cancelled", node: null, error: "the job was cancelled or deleted, or has expired" };
  }

  /** Returns the reason to cancel the workflow now, if there is one. */
  #failureOf(flow: Flow): WorkflowFailure | undefined {
    const cause = worstOf(flow.sorted);
    const failed = flow.failureNode && failedNodeOf(flow);
    if (failed)
      return {
        cause: failed.state === "dead" ? "dead" : "cancelled",
        node: failed.spec.name,
        error: view(failed).reason,
      };
    const isLate = this.#jobs.now >= flow.deadline && (cause === "running" || cause === "dead");
    return isLate ? { cause: "deadline", node: null, error: "the workflow has passed its deadline" } : undefined;
  }

  #updateFailureNode(flow: Flow, node: Node): void {
    const { spec } = node;
    if (flow.isTerminated) cancel(node, flow);
    if (node.state === "held" && !spec.batch && !(flow.failure && this.#canRun(flow))) {
      if (flow.failure)
        this.#enqueue(flow, node, spec.hasPayload ? spec.job : { ...spec.job, payload: JSON.stringify(flow.failure) });
      else if (worstOf(flow.sorted) === "succeeded") node.state = "skipped";
    }
    deriveState(node);
  }

  #startIfAllowed(flow: Flow, node: Node): void {
    const { spec } = node;
    if (spec.batch) return;
    const before = (edge: Edge): Node => flow.nodes.get(edge.node) as Node;
    const verdicts = spec.after.map((edge) =>
      edge.on === "death" && countsOf(before(edge)).dead > 0 ? "go" : EDGE_RULES[edge.on][before(edge).state],
    );
    node.state = (["cancelled", "skipped"] as const).find((verdict) => verdicts.includes(verdict)) ?? "held";
    if (!verdicts.every((verdict) => verdict === "go")) return;
    const fields = spec.after.flatMap((edge) =>
      edge.as === undefined ? [] : [[edge.as, inputFrom(before(edge), edge.on)]],
    );
    const own = decode(spec.job.payload);
    const payload = !spec.hasPayload
      ? inputFrom(before(spec.after[0]), spec.after[0].on)
      : fields.length > 0
        ? { ...(own as object), ...Object.fromEntries(fields) }
        : own;
    this.#enqueue(flow, node, { ...spec.job, payload: encodeInput(payload) });
  }

  #signalParent(flow: Flow, { job, step, node: name, on, digest }: NonNullable<Flow["parent"]>): void {
    const node = flow.nodes.get(name) as Node;
    const edge = on === "first_failure" ? "success" : on;
    const verdict = flow.failure ? "cancelled" : EDGE_RULES[edge][node.state];
    if (verdict === undefined || (flow.failure && flow.endsDead && this.#canRun(flow))) return;
    flow.hasSignalled = true;
    const { cause = "cancelled", error = `the batch was ${verdict}` } = flow.failure ?? {};
    let json = JSON.stringify({ cause, job: flow.failedJob ?? null, error });
    try {
      if (verdict === "go") json = encodeInput({ result: inputFrom(node, edge), digest });
    } catch (error) {
      if (!(error instanceof UnusableInput)) throw error;
      json = JSON.stringify({ error: error.message });
    }
    void this.#jobs.signal(job, undefined, { name: step, json });
  }
}

function stateOf({ job: { state }, isPurged }: Entry): State {
  if (state === "succeeded") return state;
  return isPurged || state === "cancelled" ? "cancelled" : state === "dead" ? state : "running";
}

const resultOf = ({ job }: Entry): unknown => (job.state === "succeeded" ? job.result : null);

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
  if (Buffer.byteLength(json) > INPUT_BYTES_MAX)
    throw new UnusableInput("the results of the earlier jobs exceed 4 MiB together");
  return json;
}

function deriveState(node: Node): void {
  if (node.state === "cancelled" || (!node.spec.batch && node.members.length === 0)) return;
  const { total, succeeded, dead, cancelled } = countsOf(node);
  const isRunning = node.isOpen || succeeded + dead + cancelled < total;
  node.state = isRunning ? "running" : dead > 0 ? "dead" : cancelled > 0 ? "cancelled" : "succeeded";
}

function worstOf(nodes: Node[]): WorkflowJson["state"] {
  return (
    (["running", "dead", "cancelled"] as const).find((state) => nodes.some((node) => node.state === state)) ??
    "succeeded"
  );
}

function stateOfFlow({ failure, failureNode, isTerminated, sorted }: Flow): WorkflowJson["state"] {
  if (!failure) return worstOf(sorted);
  if (!failureNode || isTerminated) return "cancelled";
  const { state } = failureNode;
  return state === "held" || state === "running" ? "running" : state === "dead" ? "dead" : "cancelled";
}

/** Returns the node that starts the failure node. While nodes run, an `end` or `death` edge postpones that. */
function failedNodeOf({ sorted }: Flow): Node | undefined {
  const edges = worstOf(sorted) === "running" ? sorted.flatMap(({ spec }) => (spec.batch ? [] : spec.after)) : [];
  const handled = new Set(edges.filter(({ on }) => on !== "success").map(({ node }) => node));
  const first = (wanted: State): Node | undefined =>
    sorted.find(
      ({ spec, state, members, error }) =>
        state === wanted && !handled.has(spec.name) && (members.length > 0 || error !== undefined),
    );
  return first("dead") ?? first("cancelled");
}

/** Returns whether a dead job of the workflow has asked to be woken by a cancellation. */
function hasDeadCompensator({ sorted }: Flow): boolean {
  return sorted.some(({ members }) =>
    members.some((member) => stateOf(member) === "dead" && member.steps?.onCancel === "wake"),
  );
}

const endSignal = ({ id }: Flow): string => `end of ${id}`;

/** With `endsDead`, dead jobs are cancelled too, so that a retry cannot run them after the compensation. */
function cancel(node: Node, { endsDead, isTerminated }: Partial<Flow>): void {
  if (node.state === "held" || node.isOpen) node.state = "cancelled";
  node.isOpen = false;
  for (const member of node.members) {
    const state = stateOf(member);
    if (state === "running" || (state === "dead" && endsDead)) cancelJob(member, !isTerminated);
  }
}

function view(node: Node, failure?: WorkflowFailure): NodeJson {
  const { spec, state, members, isOpen } = node;
  const own = members.find((member) => stateOf(member) === "dead")?.job.reason ?? node.error ?? "";
  const reason =
    state === "cancelled" && failure ? `${failure.node === null ? "" : `${failure.node}: `}${failure.error}` : own;
  const common = {
    name: spec.name,
    state,
    reason,
    queues: [...new Set(members.map(({ recorded }) => recorded.queue as string))],
  };
  if (spec.batch) return { ...common, after: [], job: null, batch: { ...countsOf(node), open: isOpen } };
  return { ...common, after: spec.after, job: members[0]?.recorded.id ?? null, batch: null };
}

/** Refuses a cycle, as the server does. */
function sortByEdges(nodes: Map<string, Node>): Node[] {
  const sorted = new Set<Node>();
  const visit = (node: Node, path: string[]): void => {
    const { spec } = node;
    if (sorted.has(node)) return;
    if (path.includes(spec.name))
      throw new WindlassError("invalid", `the nodes ${path.join(", ")} form a cycle`, { status: 422 });
    if (!spec.batch) for (const edge of spec.after) visit(nodes.get(edge.node) as Node, [...path, spec.name]);
    sorted.add(node);
  };
  for (const node of nodes.values()) visit(node, []);
  return [...sorted];
}

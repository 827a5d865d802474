// The nodes of a workflow that is being built, and the types that connect their results with payloads.

import { type Draft, UNSENT } from "../client/draft.js";
import { brand } from "../common.js";
import type { Edge } from "./backend.js";
import type { Workflow } from "./builder.js";

/** The outcome of an earlier node that lets a node start. */
export type EdgeKind = "success" | "end" | "death";

/** The result of a batch that keeps no results. */
export interface BatchCounts {
  /** The number of jobs that were added to the batch. */
  total: number;
  /** The number of its jobs that have succeeded. */
  succeeded: number;
  /** The number of its jobs that are dead. */
  dead: number;
  /** The number of its jobs that were cancelled or deleted. */
  cancelled: number;
}

/** The value that a node gets from a dead job through `on("death")`. */
export interface DeadJob {
  /** The id of the dead job. */
  id: string;
  /** The text of its last error. */
  error: string;
}

/** The payload of the node of `onFailure`, unless it has its own. */
export interface WorkflowFailure {
  /** Whether a node has died, a node or the workflow was cancelled, or the deadline has passed. */
  cause: "dead" | "cancelled" | "deadline";
  /** The dead or cancelled node, or null if the cause concerns the whole workflow. */
  node: string | null;
  /** The text that describes the failure. */
  error: string;
}

/** A payload, a node that gives it, or an object in which nodes give some of the fields. */
export type Inputs<Payload> =
  | Payload
  | Dependency<Payload>
  | (Payload extends readonly unknown[]
      ? never
      : Payload extends object
        ? { [Key in keyof Payload]: Payload[Key] | Dependency<Payload[Key]> }
        : never);

/** A node, or the return value of its method `on`. In a payload it stands for a `Value`. */
export class Dependency<Value = unknown> {
  static {
    brand(this, "Dependency");
  }
  /** @hidden This property exists only as a type. */
  declare readonly "~value": { value: Value };
  /** @internal */
  readonly node: WorkflowNode;
  /** @internal */
  readonly kind: EdgeKind;

  /** @internal A node passes no node, because it is its own. */
  constructor(node: WorkflowNode | undefined, kind: EdgeKind) {
    this.node = node ?? (this as unknown as WorkflowNode);
    this.kind = kind;
  }

  /** @hidden `toJson` recognises a misplaced node by this tag. */
  get [Symbol.toStringTag](): string {
    return "WorkflowNode";
  }

  /** @internal */
  get [UNSENT](): string | undefined {
    return this.node.workflow[UNSENT] && "a node of a workflow that was not started; await start() of the workflow";
  }
}

/**
 * A job or a batch in a workflow. Pass it in the payload of a later job, to `after`, or to the methods of a
 * {@link WorkflowHandle}.
 *
 * @typeParam Result The value of `result()`.
 * @typeParam Value The value that later nodes get. No schema has transformed it.
 * @typeParam Ended The value that later nodes get through `on("end")`.
 * @typeParam Died The value that later nodes get through `on("death")`.
 */
export class WorkflowNode<Result = unknown, Value = Result, Ended = unknown, Died = unknown> extends Dependency<Value> {
  static {
    brand(this, "WorkflowNode");
  }
  /** @hidden This property exists only as a type. */
  declare readonly "~result": Result;
  /** The node's name, which is unique within its workflow. */
  readonly name: string;
  /** @internal */
  readonly workflow: Workflow;

  /** @internal */
  constructor(workflow: Workflow, name: string) {
    super(undefined, "success");
    this.workflow = workflow;
    this.name = name;
  }

  /**
   * For a payload or `after`: the later node starts when this one has succeeded. This is the same as passing the node
   * itself.
   */
  on(outcome: "success"): Dependency<Value>;
  /** The later node starts however this one has ended. The value of a job is `null` unless it has succeeded. */
  on(outcome: "end"): Dependency<Ended>;
  /** The later node starts only if this one is dead. The value is a {@link DeadJob}, or the counts of a batch. */
  on(outcome: "death"): Dependency<Died>;
  on(outcome: EdgeKind): Dependency {
    if (!["success", "end", "death"].includes(outcome)) throw new TypeError('on() takes "success", "end" or "death"');
    return new Dependency(this, outcome);
  }
}

/** A node with one job. {@link Workflow.add} returns it. */
export class JobNode<Result = unknown, Value = Result> extends WorkflowNode<Result, Value, Value | null, DeadJob> {
  static {
    brand(this, "JobNode");
  }
  /** @internal Its payload lacks the fields that other nodes give. */
  readonly draft: Draft;
  /** @internal False if another node gives the whole payload. */
  readonly hasPayload: boolean;
  /** @internal */
  readonly edges: Edge[];

  /** @internal */
  constructor(workflow: Workflow, name: string, draft: Draft, hasPayload: boolean, edges: Edge[]) {
    super(workflow, name);
    this.draft = draft;
    this.hasPayload = hasPayload;
    this.edges = edges;
  }

  /**
   * Makes the job also wait for these nodes, without taking their results. Returns this node. Throws a `TypeError` if
   * another node gives the job's whole payload, or if this is the node of `onFailure`.
   */
  after(...nodes: Dependency[]): this {
    this.workflow.checkNotStarted();
    if (this === this.workflow.failureNode)
      throw new TypeError(`${this.name} starts when the workflow fails, so it cannot wait for a node`);
    for (const edge of nodes.map((node) => edgeTo(this.workflow, node))) {
      if (this.edges.some(({ node, on }) => node === edge.node && on === edge.on)) continue;
      // With a second edge, the server would pass an object with both results.
      if (!this.hasPayload) {
        throw new TypeError(
          `${this.name} gets its whole payload from ${this.edges[0].node}, so it cannot wait for another node; take that result as a field`,
        );
      }
      this.edges.push(edge);
    }
    return this;
  }
}

/** A node with any number of jobs, each with a result of the type `Member`. {@link Workflow.batch} returns it. */
export class BatchNode<Result = unknown, Value = Result, Ended = unknown, Member = unknown> extends WorkflowNode<
  Result,
  Value,
  Ended,
  BatchCounts
> {
  static {
    brand(this, "BatchNode");
  }
  /** @hidden This property exists only as a type. */
  declare readonly "~member": Member;
  /** @internal Undefined unless the batch keeps results. */
  readonly results: Pick<Draft["type"], "resultSchema"> | undefined;

  /** @internal */
  constructor(workflow: Workflow, name: string, results: BatchNode["results"]) {
    super(workflow, name);
    this.results = results;
  }
}

/** Returns the edge for a dependency of a node of `workflow`. */
export function edgeTo(workflow: Workflow, dependency: Dependency, field?: string): Edge {
  if (!(dependency instanceof Dependency))
    throw new TypeError('after() takes nodes, as in after(paid, sent.on("death"))');
  const { node, kind } = dependency;
  if (node.workflow !== workflow) {
    throw new TypeError(
      `the node ${node.name} belongs to another workflow (${node.workflow.name}); a node can depend only on nodes of its own`,
    );
  }
  if (node === workflow.failureNode)
    throw new TypeError(`${node.name} ends the workflow after a failure, so no node can wait for it`);
  return { node: node.name, on: kind, as: field };
}

// The handle of a started workflow.

import type { Backend } from "../client/backend.js";
import { awaitEnd, type ResultOptions } from "../client/handle.js";
import type { Producer } from "../client/producer.js";
import { encodeSignal, type SignalOptions, type SignalType } from "../client/signals.js";
import {
  checkKeys,
  hasCode,
  optionsLast,
  received,
  text,
  trimmedName,
  validate,
  WindlassError,
  withoutOptions,
  WorkflowFailed,
} from "../common.js";
import { addAll, type JobSource, keysByContent } from "./additions.js";
import type { NodeJson, WorkflowJson } from "./backend.js";
import { type BatchCounts, BatchNode, Dependency, JobNode, WorkflowNode } from "./nodes.js";

/**
 * The state of a workflow. It is `running` while one of its nodes runs. A `dead` workflow has a dead node and no
 * running one, and continues if it is retried.
 */
export type WorkflowState = "running" | "succeeded" | "dead" | "cancelled";

/** The state of one node of a workflow. */
export interface NodeStatus {
  /**
   * A `held` node waits for earlier nodes. A `skipped` one never starts, as after a `death` edge from a node that has
   * succeeded.
   */
  state: WorkflowState | "held" | "skipped";
  /** Why the node is in its state, for example its job's error or the nodes that it waits for. */
  reason: string;
  /** The id of the node's job, once the node has started. */
  job: string | undefined;
  /** The counts of a batch, and whether it is still `open`. Undefined for a job. */
  batch: (BatchCounts & { open: boolean }) | undefined;
}

/** The state of a workflow and its nodes at one moment. */
export interface WorkflowStatus {
  /** The state of the whole workflow. */
  state: WorkflowState;
  /** The nodes by name, in the order of adding. */
  nodes: Record<string, NodeStatus>;
}

/** @inline */
type BatchOf<Member> = BatchNode<unknown, unknown, unknown, Member> | string;

/**
 * Refers to a started workflow. Its methods take a node or the name of one. To keep it, store its `name` for
 * {@link Windlass.getWorkflow}. If the name is used again, the handle from `start` still refers to its own workflow,
 * and the one from `getWorkflow` to the new one.
 */
export class WorkflowHandle<Final = unknown> {
  /** The workflow's name. */
  readonly name: string;
  /** Whether a workflow with this name already existed, so that nothing was started. */
  readonly duplicate: boolean;
  readonly #producer: Producer;
  readonly #backend: Backend;
  readonly #final: JobNode | undefined;
  /** The id, if it is known, because a later workflow may get the same name. */
  readonly #address: string;

  /** @internal */
  constructor(producer: Producer, backend: Backend, name: string, duplicate = false, final?: JobNode, id?: string) {
    this.name = name;
    this.duplicate = duplicate;
    this.#producer = producer;
    this.#backend = backend;
    this.#final = final;
    this.#address = id ?? name;
  }

  /**
   * Waits until the workflow stops running, and returns the result of a node.
   *
   * @throws {@link WorkflowFailed} if that node has not succeeded. The error names the node that is the cause.
   * @throws {@link TimeoutError} if the workflow still runs after the option `timeout`.
   */
  result<Result>(node: WorkflowNode<Result, unknown>, options?: ResultOptions): Promise<Result>;
  /** With the name of a node, the result has no type, and no schema checks it. */
  result(node: string, options?: ResultOptions): Promise<unknown>;
  /**
   * Without a node, it returns the result of the last job of {@link Windlass.chain}. For any other workflow it throws a
   * `TypeError`.
   */
  result(options?: ResultOptions): Promise<Final>;
  async result(first?: WorkflowNode | string | ResultOptions, second?: ResultOptions): Promise<unknown> {
    const hasNode = typeof first === "string" || first instanceof Dependency;
    const [given, options = {}] = hasNode
      ? [first as WorkflowNode | string, second]
      : [this.#final, first as ResultOptions | undefined];
    if (!hasNode && second !== undefined)
      throw new TypeError("result() takes a node or its name, and then the options");
    if (given === undefined)
      throw new TypeError("result() needs the node whose result you want; wait() only waits for the end");
    const name = this.#nameOf(given);
    const workflow = await this.#stopped("result()", options);
    const node = workflow.nodes.find((other) => other.name === name);
    if (!node) throw new WindlassError("not_found", `the workflow ${this.name} has no node named ${name}`);
    if (node.state !== "succeeded") {
      const cause = causeOf(node, workflow);
      throw new WorkflowFailed(this.name, cause.name, cause.state, cause.reason);
    }
    const counts = node.batch && countsOf(node.batch);
    if (given instanceof BatchNode && !given.results) return counts;
    // Only the server knows whether a batch that is given by its name keeps results.
    const results = await this.#backend.workflows
      .results(this.#address, name)
      .catch((error) => (counts && hasCode(error, "conflict") ? undefined : Promise.reject(error)));
    if (!results) return counts;
    const schema =
      given instanceof JobNode
        ? given.draft.type.resultSchema
        : given instanceof BatchNode
          ? given.results?.resultSchema
          : undefined;
    for (const [index, result] of results.entries()) {
      const value = received(`${name}: result`, result, this.#producer.options);
      results[index] = schema ? await validate(schema, value, name, "result") : value;
    }
    return counts ? results : results[0];
  }

  /**
   * Waits until the workflow stops running, and returns its status, also if it has failed. Throws {@link TimeoutError}.
   */
  async wait(options: ResultOptions = {}): Promise<WorkflowStatus> {
    return statusOf(await this.#stopped("wait()", options));
  }

  /** Returns the current state. Throws an error with the code `not_found` if the server does not know the workflow. */
  @withoutOptions(0)
  async status(): Promise<WorkflowStatus> {
    return statusOf(await this.#backend.workflows.get(this.#address));
  }

  /**
   * Cancels the workflow, which cannot be undone. It needs an operator's token, and throws an error with the code
   * `conflict` if the workflow has succeeded.
   */
  @withoutOptions(0)
  async cancel(): Promise<void> {
    return this.#backend.workflows.cancel(this.#address);
  }

  /** Like `cancel`, but neither the node of `onFailure` nor any function of `onCancel` runs. */
  @withoutOptions(0)
  async terminate(): Promise<void> {
    return this.#backend.workflows.terminate(this.#address);
  }

  /**
   * Deletes a workflow that has succeeded or was cancelled, so that its name is free. In any other state the error has
   * the code `conflict`. It needs an operator's token. After {@link Unreachable}, the workflow may or may not have been
   * deleted.
   */
  @withoutOptions(0)
  async delete(): Promise<void> {
    return this.#backend.workflows.delete(this.#address);
  }

  /**
   * Retries the dead jobs, and returns their number. The nodes that wait for them then go on. It needs an operator's
   * token. After {@link Unreachable}, the retry may or may not have taken effect.
   */
  @withoutOptions(0)
  async retry(): Promise<number> {
    return this.#backend.workflows.retry(this.#address);
  }

  /**
   * Sends a signal to the job of a node. A held node keeps up to 8 KiB of signals for its job. The error has the code
   * `conflict` if the job cannot run.
   */
  signal<Value>(
    node: JobNode | string,
    signal: SignalType<Value, unknown>,
    value: NoInfer<Value>,
    options?: SignalOptions,
  ): Promise<{ duplicate: boolean }>;
  /** With a plain name, the value is not checked. */
  signal(
    node: JobNode | string,
    name: string | SignalType<void>,
    value?: unknown,
    options?: SignalOptions,
  ): Promise<{ duplicate: boolean }>;
  @optionsLast(4)
  async signal(
    node: JobNode | string,
    name: string | SignalType,
    value?: unknown,
    options?: SignalOptions,
  ): Promise<{ duplicate: boolean }> {
    const [own, signal] = [this.#nameOf(node), await encodeSignal(name, value, options, this.#producer.options)];
    return this.#backend.workflows.signal(this.#address, own, signal);
  }

  /**
   * Adds the jobs of any iterable to a batch, closes it, and returns their number. It holds up to 1,000 jobs in memory.
   *
   * After an error, such as {@link QueueFull}, the batch stays open. Call it again with the same jobs in the same
   * order, and it adds only those that are missing. Jobs are compared by queue, group, kind and payload, a whole
   * request at a time. The order of a payload's keys does not matter. If the list has changed, some jobs may be added
   * twice, but none is left out.
   */
  @withoutOptions(2)
  async fill<Member>(batch: BatchOf<Member>, jobs: JobSource<NoInfer<Member>>): Promise<number> {
    const count = await this.#add(batch, jobs, "fill");
    await this.close(batch);
    return count;
  }

  /**
   * Like {@link fill}, but does not close the batch. A repeated call adds its jobs again. With the same
   * `idempotencyKey`, it adds only those that are missing.
   */
  async add<Member>(
    batch: BatchOf<Member>,
    jobs: JobSource<NoInfer<Member>>,
    options: { idempotencyKey?: string | undefined } = {},
  ): Promise<number> {
    checkKeys("add()", options, ["idempotencyKey"]);
    return this.#add(
      batch,
      jobs,
      `add ${trimmedName("idempotencyKey", options.idempotencyKey ?? crypto.randomUUID())}`,
    );
  }

  /** Closes a batch, so that it ends when its jobs have ended. Closing it again has no effect. */
  @withoutOptions(1)
  async close(batch: BatchNode | string): Promise<void> {
    await this.#backend.workflows.close(this.#address, this.#nameOf(batch));
  }

  #add(batch: BatchNode | string, jobs: JobSource, scope: string): Promise<number> {
    return addAll(
      {
        producer: this.#producer,
        backend: this.#backend.workflows,
        workflow: this.#address,
        name: this.name,
        node: this.#nameOf(batch),
      },
      jobs,
      keysByContent(scope, this.duplicate || this.#address === this.name),
    );
  }

  #nameOf(node: WorkflowNode | string): string {
    if (!(node instanceof WorkflowNode)) return text("a node or its name", node);
    if (node.workflow.name !== this.name)
      throw new TypeError(
        `the node ${node.name} belongs to another workflow (${node.workflow.name}), not to ${this.name}`,
      );
    return node.name;
  }

  #stopped(method: string, options: ResultOptions): Promise<WorkflowJson> {
    return awaitEnd(
      method,
      options,
      (ms) => this.#backend.workflows.wait(this.#address, ms, options.signal),
      `the workflow ${this.name} has not stopped`,
    );
  }
}

const countsOf = ({ total, succeeded, dead, cancelled }: BatchCounts): BatchCounts => ({
  total,
  succeeded,
  dead,
  cancelled,
});

function statusOf({ state, nodes }: WorkflowJson): WorkflowStatus {
  const own = ({ state, reason, job, batch }: NodeJson): NodeStatus => ({
    state,
    reason,
    job: job ?? undefined,
    batch: batch ? { ...countsOf(batch), open: batch.open } : undefined,
  });
  return { state, nodes: Object.fromEntries(nodes.map((node) => [node.name, own(node)])) };
}

/** Follows the edges of a node that has not started back to the dead or cancelled node that is the cause. */
function causeOf(node: NodeJson, { nodes }: WorkflowJson): NodeJson {
  const byName = new Map(nodes.map((other) => [other.name, other]));
  // After a failure, the reason of each cancelled node begins with the name of the node at fault.
  const blamed =
    node.state === "cancelled" &&
    nodes.find(({ name, reason }) => reason === node.reason && reason.startsWith(`${name}: `));
  if (blamed) return blamed;
  for (let cause = node; ;) {
    if (cause.job !== null || !["held", "cancelled"].includes(cause.state)) return cause;
    const blocking = cause.state === "held" ? ["dead", "held"] : ["cancelled"];
    const stateOf = (name: string): string => byName.get(name)?.state ?? "";
    const edge = cause.after.find(
      ({ node: name, on }) => stateOf(name) === "held" || (on === "success" && blocking.includes(stateOf(name))),
    );
    if (!edge) return cause;
    cause = byName.get(edge.node) as NodeJson;
  }
}

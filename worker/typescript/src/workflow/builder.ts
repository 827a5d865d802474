// Builds a workflow in memory, and starts it with one request.

import { type Draft, jobDraftOf, type JobRequest, UNSENT } from "../client/draft.js";
import { JobType } from "../client/job-type.js";
import { JOB_KEYS, type JobOptions } from "../client/options.js";
import { checkNodeOptions, type Producer } from "../client/producer.js";
import {
  boundedDuration,
  brand,
  checkKeys,
  type Duration,
  flag,
  milliseconds,
  nodeName,
  optional,
  storedPart,
  tagOf,
  text,
  withoutOptions,
  workflowName,
} from "../common.js";
import { markedBy } from "../declarations/pruning.js";
import { type Edge, encodeWorkflow, type NodeSpec, type WorkflowSpec } from "./backend.js";
import { WorkflowHandle } from "./handle.js";
import {
  type BatchCounts,
  BatchNode,
  Dependency,
  edgeTo,
  type Inputs,
  JobNode,
  type WorkflowFailure,
} from "./nodes.js";

/** The server's limit. */
const NODES_MAX = 1_000;
const NODE_KEYS = ["name", ...JOB_KEYS.filter((key) => key !== "idempotencyKey")];

/** The options of {@link Windlass.workflow}. */
export interface WorkflowOptions {
  /** How long the workflow and its results are kept after it has succeeded or was cancelled. Defaults to a day. */
  retention?: Duration | undefined;
  /**
   * The time from the start after which the workflow is cancelled, or its node of `onFailure` starts. By default there
   * is none.
   */
  deadline?: Duration | undefined;
}

/** The options of a job in a workflow. `delay` and `expiresIn` count from the start of its node. */
export interface NodeOptions extends Omit<JobOptions, "unique" | "idempotencyKey"> {
  /** The node's name. Defaults to the kind, and for further jobs of that kind to `kind-2` and so on. */
  name?: string | undefined;
  /** A job of a workflow cannot have a unique key. This removes that of its type. */
  unique?: false | undefined;
}

/** The job type of a later link of a chain, whose payload must accept an `Input`. */
interface Link<Input = never, Result = unknown, Returned = unknown> {
  job: (payload: Input) => JobRequest<Result, unknown, Returned>;
}

/** The types that `Rest` must have, so that each link accepts the result of the one before. */
export type Links<Input, Rest> = Rest extends readonly [Link<never, unknown, infer Returned>, ...infer Later]
  ? [Link<Input>, ...Links<Returned, Later>]
  : Rest extends readonly []
    ? []
    : Link<Input, unknown, Input>[];

/** The last node of a chain. */
export type LastNode<Result, Returned, Rest> = Rest extends readonly []
  ? JobNode<Result, Returned>
  : Rest extends readonly [...unknown[], Link<never, infer Last, infer LastReturned>]
    ? JobNode<Last, LastReturned>
    : JobNode;

export type AnyLinks = readonly Link[];

/**
 * A graph of up to 1,000 nodes that has not been started yet. {@link Windlass.workflow} returns it. A node in a payload
 * is a dependency: the job starts when that node has succeeded, and gets its result in that place. tsc checks that the
 * result fits. Changing a workflow after `start` or `schedule` is a `TypeError`.
 *
 * @typeParam Final The result of the last job, if the workflow is from {@link Windlass.chain}.
 *
 * @example
 * ```ts
 * // shop.ts
 * import { jobs } from "./jobs.ts";
 *
 * export const charge = jobs.define<{ order: number }, { receipt: string }>("charge");
 * export const pack = jobs.define<{ order: number }, number>("pack");
 * export const ship = jobs.define<{ payment: { receipt: string }; parcel: number }, string>("ship");
 * export const refund = jobs.define<{ order: number }>("refund");
 * export const notify = jobs.define<string>("notify");
 * ```
 *
 * ```ts
 * // order.ts
 * import { jobs } from "./jobs.ts";
 * import { charge, pack, refund, ship } from "./shop.ts";
 *
 * const flow = jobs.workflow("order-42", { deadline: "2d" }); // the same name again starts nothing
 * const payment = flow.add(charge, { order: 42 });
 * const parcel = flow.add(pack, { order: 42 });
 * const label = flow.add(ship, { payment, parcel }, { maxAttempts: 3 });
 * flow.onFailure(refund, { order: 42 });
 *
 * const run = await flow.start(); // stores all of it or nothing
 * console.log(await run.result(label, { timeout: "1m" }));
 * ```
 */
export class Workflow<Final = unknown> {
  static {
    brand(this, "Workflow");
  }
  /**
   * The name that was given, or a random one. With `spread`, it decides the namespace of all jobs, whatever their
   * groups.
   */
  readonly name: string;
  /** @internal The node whose result `result()` returns by default. */
  final: JobNode | undefined;
  /** @internal */
  failureNode: JobNode | undefined;
  readonly #producer: Producer;
  readonly #deadlineMs: number | undefined;
  readonly #retentionMs: number | undefined;
  readonly #hasRandomName: boolean;
  readonly #nodes = new Map<string, JobNode | BatchNode>();
  #starts = 0;
  #isScheduled = false;

  /** @internal */
  constructor(producer: Producer, name: string | undefined, options: WorkflowOptions) {
    checkKeys("workflow()", options, ["retention", "deadline"]);
    // With a name, a repeated request starts no second workflow.
    this.name = name === undefined ? crypto.randomUUID() : workflowName(name);
    this.#hasRandomName = name === undefined;
    this.#producer = producer;
    this.#retentionMs = optional(milliseconds, "retention", options.retention);
    this.#deadlineMs = options.deadline === undefined ? undefined : boundedDuration("deadline", options.deadline, 1);
  }

  /**
   * Adds a job and returns its node. The job waits for the nodes in its payload, and gets their results in their
   * places.
   *
   * A node can be the whole payload or one of its top-level fields. Deeper in the payload it is a `TypeError`. `start`
   * checks the other fields against the schema, and the worker checks the complete payload.
   */
  add<Payload, Result, Parsed, Returned>(
    type: JobType<Payload, Result, Parsed, Returned>,
    ...rest: [undefined] extends [Payload]
      ? [payload?: NoInfer<Inputs<Payload>>, options?: NodeOptions]
      : [payload: NoInfer<Inputs<Payload>>, options?: NodeOptions]
  ): JobNode<Result, Returned>;
  add(type: JobType<unknown>, payload?: unknown, options: NodeOptions = {}): JobNode {
    if (!(type instanceof JobType))
      throw new TypeError("add() takes a job type and its payload, as in add(charge, { order: 7 })");
    checkKeys("add()", options, NODE_KEYS);
    const { name, ...own } = options;
    if (payload instanceof Dependency) return this.#addJob(type.job(null, own), name, false, [edgeTo(this, payload)]);
    const fields = tagOf(payload) === "Object" ? Object.entries(payload as object) : [];
    const edges = fields.flatMap(([field, value]) => (value instanceof Dependency ? [edgeTo(this, value, field)] : []));
    const known =
      edges.length === 0 ? payload : Object.fromEntries(fields.filter(([, value]) => !(value instanceof Dependency)));
    return this.#addJob(type.job(known, own), name, true, edges);
  }

  /**
   * Adds the one job that runs if the workflow fails, is cancelled or passes its deadline. The first dead or cancelled
   * node without an `end` or `death` edge fails it, even while other nodes run. The other jobs are cancelled first, and
   * the workflow ends as `cancelled`. Without a payload, the job gets a {@link WorkflowFailure}.
   */
  onFailure<Payload, Result, Parsed, Returned>(
    type: JobType<Payload, Result, Parsed, Returned>,
    ...rest: [WorkflowFailure] extends [Payload]
      ? [payload?: NoInfer<Payload>, options?: NodeOptions]
      : [Payload] extends [void]
        ? [payload?: undefined, options?: NodeOptions]
        : [payload: NoInfer<Payload>, options?: NodeOptions]
  ): JobNode<Result, Returned>;
  onFailure(type: JobType<unknown>, payload?: unknown, options: NodeOptions = {}): JobNode {
    if (!(type instanceof JobType))
      throw new TypeError("onFailure() takes a job type and its payload, as in onFailure(refund, { order: 7 })");
    checkKeys("onFailure()", options, NODE_KEYS);
    if (this.failureNode)
      throw new TypeError(
        `the workflow already has ${this.failureNode.name} for its failure; undo everything in that job`,
      );
    const { name, ...own } = options;
    return (this.failureNode = this.#addJob(type.job(payload ?? null, own), name, payload !== undefined, []));
  }

  /** Adds jobs of which each gets the result of the one before as its payload. Returns the node of the last. */
  chain<Result, Returned, const Rest extends AnyLinks>(
    first: JobRequest<Result, unknown, Returned>,
    ...rest: Rest extends Readonly<Links<Returned, Rest>> ? Rest : Links<Returned, Rest>
  ): LastNode<Result, Returned, Rest>;
  chain(first: JobRequest, ...rest: unknown[]): JobNode {
    if (first instanceof JobType || !rest.every((type) => type instanceof JobType)) {
      throw new TypeError("a chain is a job followed by job types, as in chain(resize.job(photo), upload, notify)");
    }
    return rest.reduce<JobNode>((before, type) => this.add(type, before), this.#addJob(first, undefined, true, []));
  }

  /**
   * Adds a batch, which is a node with any number of jobs. Add them after the start, with {@link WorkflowHandle.fill}.
   * The result of the batch is its counts.
   *
   * @example
   * The example of {@link Workflow} has the file `shop.ts`.
   *
   * ```ts
   * // newsletter.ts
   * import type { BatchCounts } from "windlass-queue";
   * import { jobs } from "./jobs.ts";
   * import { notify } from "./shop.ts";
   *
   * const report = jobs.define<{ counts: BatchCounts }>("report");
   *
   * const flow = jobs.workflow("newsletter-12");
   * const mails = flow.batch("mails");
   * flow.add(report, { counts: mails.on("end") });
   *
   * async function* readers() {
   *   for (let reader = 0; reader < 2_500; reader++) yield notify.job(`reader-${reader}@example.org`);
   * }
   * const run = await flow.start();
   * await run.fill(mails, readers());
   * ```
   */
  batch(name: string, options?: { results?: false | undefined }): BatchNode<BatchCounts, BatchCounts, BatchCounts>;
  /** With `results: true`, the result of the batch is the list of its jobs' results. */
  batch(name: string, options: { results: true }): BatchNode<unknown[], unknown[], unknown[]>;
  /** With a job type as `results`, the list has that type's results, and `result()` checks them against its schema. */
  batch<Payload, Result, Parsed, Returned>(
    name: string,
    options: { results: JobType<Payload, Result, Parsed, Returned> },
  ): BatchNode<Result[], Returned[], (Returned | null)[], Result>;
  batch(name: string, options: { results?: unknown } = {}): BatchNode {
    checkKeys("batch()", options, ["results"]);
    const { results = false } = options;
    const kept = results instanceof JobType ? results.source : flag("results", results as boolean) ? {} : undefined;
    return this.#insert(new BatchNode(this, nodeName(text("the name of a batch", name)), kept));
  }

  /**
   * Stores the whole workflow or nothing, and returns its handle. While the server keeps a workflow with this name,
   * nothing is started, and the handle has `duplicate`. It throws the errors of {@link JobType.enqueue}. It has no
   * option `tx`; in a transaction, enqueue a job that starts the workflow.
   */
  @withoutOptions(0)
  async start(): Promise<WorkflowHandle<Final>> {
    // An empty workflow is refused, and may still be changed.
    const isFirstStart = this.#nodes.size > 0 && ++this.#starts === 1;
    const drafts = await this.checkedDrafts();
    const backend = this.#producer.backends.memberForWorkflow(this.name);
    const { id, duplicate } = await this.#producer.sendToWorkflow(this.name, drafts, (jobs) =>
      backend.workflows.start({ name: this.name, ...this.#settings(), nodes: this.#specs(jobs) }),
    );
    // If the server already knows a name that was generated for this call, only a response was lost.
    return new WorkflowHandle(
      this.#producer,
      backend,
      this.name,
      duplicate && !(this.#hasRandomName && isFirstStart),
      this.final,
      id,
    );
  }

  /** @internal */
  get [UNSENT](): string | undefined {
    return this.#starts > 0 || this.#isScheduled ? undefined : "a workflow that was not started; await its start()";
  }

  /** @internal */
  get drafts(): Draft[] {
    return this.#jobNodes().map(({ draft }) => draft);
  }

  /**
   * @internal Returns the JSON for the key `workflow` of a schedule. Like a scheduled job, it passes through no hook.
   */
  encodeForSchedule(isDeclared: boolean, checked?: Draft[]): string {
    if (!this.#hasRandomName)
      throw new TypeError(`a schedule names the workflows that it starts; remove the name ${this.name}`);
    const jobs = (checked ?? this.drafts).map((draft) => {
      checkNodeOptions(draft.kind, draft.options);
      return {
        fields: draft.fieldsWith(markedBy(isDeclared ? this.#producer.name : undefined, draft.options)),
        payload: draft.json,
      };
    });
    this.#isScheduled = true;
    return encodeWorkflow(this.#specs(jobs), this.#settings());
  }

  /** @internal */
  async checkedDrafts(options?: { fixesDefaults: boolean }): Promise<Draft[]> {
    const drafts: Draft[] = [];
    for (const node of this.#jobNodes()) drafts.push(await checkKnownFields(node, options));
    return drafts;
  }

  /** @internal */
  checkNotStarted(): void {
    if (this.#isScheduled) throw new TypeError("a workflow cannot be changed after schedule(); add all nodes first");
    if (this.#starts > 0)
      throw new TypeError(
        `the workflow ${this.name} cannot be changed after start(); use a batch for jobs that are added later`,
      );
  }

  #settings(): Omit<WorkflowSpec, "nodes"> {
    return { retention_ms: this.#retentionMs, deadline_ms: this.#deadlineMs, on_failure: this.failureNode?.name };
  }

  #jobNodes(): JobNode[] {
    if (this.#nodes.size === 0) throw new TypeError("the workflow has no nodes; call add() or batch() first");
    return [...this.#nodes.values()].filter((node) => node instanceof JobNode);
  }

  /** `jobs` has an entry for each node that is not a batch. */
  #specs<Job>(jobs: Job[]): NodeSpec<Job>[] {
    let next = 0;
    return Array.from(this.#nodes.values(), (node) =>
      node instanceof JobNode
        ? { name: node.name, job: jobs[next++], hasPayload: node.hasPayload, after: node.edges }
        : { name: node.name, batch: { results: node.results !== undefined } },
    );
  }

  #addJob(request: JobRequest, name: string | undefined, hasPayload: boolean, edges: Edge[]): JobNode {
    const draft = jobDraftOf(request, "a workflow");
    return this.#insert(
      new JobNode(this, name === undefined ? this.#freeName(draft.kind) : nodeName(name), draft, hasPayload, edges),
    );
  }

  #freeName(kind: string): string {
    const base = kind.replaceAll("/", "-").replace(/^(\d+|\.\.?)$/, "job-$1");
    let name = base;
    for (let number = 2; this.#nodes.has(name); number++) name = `${base}-${number}`;
    return nodeName(name);
  }

  #insert<Node extends JobNode | BatchNode>(node: Node): Node {
    this.checkNotStarted();
    if (this.#nodes.has(node.name))
      throw new TypeError(`the workflow already has a node named ${node.name}; give each node its own name`);
    if (this.#nodes.size >= NODES_MAX)
      throw new TypeError(`a workflow may have ${NODES_MAX} nodes; put more jobs into a batch`);
    this.#nodes.set(node.name, node);
    return node;
  }
}

/** Validates the part of a payload that no other node gives. The worker validates all of it. */
async function checkKnownFields(
  { draft, hasPayload, edges }: JobNode,
  options?: { fixesDefaults: boolean },
): Promise<Draft> {
  const { type, kind, rules, json } = draft;
  if (!hasPayload || !type.payloadSchema) return draft;
  const later = edges.flatMap((edge) => edge.as ?? []);
  if (later.length === 0) return draft.checked(options);
  return draft.withJson(await storedPart(type.payloadSchema, json, { kind, part: "payload", rules }, later));
}

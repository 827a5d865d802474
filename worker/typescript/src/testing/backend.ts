// Replaces the server with a list in memory.

import type { Backend, EncodedJob, Fields, JobJson, StoredJob } from "../client/backend.js";
import type { Cost } from "../client/budget.js";
import type { EventPage, JobEvent, Position } from "../client/events.js";
import type { EndedJson } from "../client/failure-hooks.js";
import type { JobState } from "../client/handle.js";
import type { Unique } from "../client/options.js";
import type { Query } from "../client/outbox.js";
import type { OutgoingJob } from "../client/producer.js";
import type { BulkAct, ListedJson, Search } from "../client/search.js";
import { callsOf, type Messages } from "../client/transaction.js";
import { uniqueKey } from "../client/unique-key.js";
import { canonicalJson, copyOf, milliseconds, PAYLOAD_DIGEST_HEADER, sleep } from "../common.js";
import type { ScheduleJson } from "../declarations/pruning.js";
import type { StepBackend, StepJson } from "../worker/steps/step-backend.js";
import type { Signal } from "../workflow/backend.js";
import type { Recorded } from "./fake.js";
import { failJob } from "./hooks.js";
import { MemoryOutput } from "./output.js";
import { cancelJob, conflict, decode, MemorySteps, notFound, receiptOf, staleLease } from "./steps.js";
import { MemoryWorkflows } from "./workflows.js";

const WAITING: JobState[] = ["ready", "scheduled"];
const AT_REST: JobState[] = [...WAITING, "dead"];
const UNFINISHED: JobState[] = [...AT_REST, "running"];

/** The states of the jobs that each bulk operation changes. */
const BULK_STATES: Record<BulkAct, JobState[]> = {
  cancel: [...WAITING, "running"],
  retry: ["dead", "cancelled", "expired", "scheduled"],
  delete: [...AT_REST, "succeeded", "cancelled", "expired"],
};

const FOLLOW_POLL_MS = 5;

export interface Entry {
  recorded: Recorded;
  /** The request that has created the job. */
  sent: Fields;
  job: JobJson;
  enqueuedAt: number;
  /** The time on the fake's clock from which the job no longer starts for the first time. */
  expiry: number;
  /** A purged job is still recorded, but can no longer be found or run. */
  isPurged?: boolean;
  isTerminated?: boolean;
  /** Whether the job was terminated or already dead, so that its cancellation starts no failure hook. */
  skipsHook?: boolean;
  /** Whether a failure hook may have undone the steps of the job. */
  isClosed?: boolean;
  /** The ends for which no failure hook has been enqueued. */
  ends?: EndedJson[];
  steps?: MemorySteps;
  output: MemoryOutput;
  /** The header `windlass-workflow`. */
  membership: string | undefined;
}

function hasOtherPayload(known: Fields, next: Fields): boolean {
  const [old, own] = [known, next].map(({ fields }) => Object(fields.headers)[PAYLOAD_DIGEST_HEADER]);
  if (known.fields.unique) return false;
  if (own) return old !== undefined && old !== own && ![old, own].includes("*");
  return canonicalJson(known.payload ?? "") !== canonicalJson(next.payload ?? "");
}

export class MemoryBackend implements Backend {
  readonly entries = new Map<string, Entry>();
  readonly workflows: MemoryWorkflows = new MemoryWorkflows(this);
  readonly pausedQueues = new Set<string>();
  /** The signals that were sent by a unique key. */
  readonly receipts = new Set<string>();
  /** The id of a draw is its index. */
  readonly costs: Cost[] = [];
  /** The time of sleeps and waits, in milliseconds. */
  now = 0;

  get endpoint(): never {
    throw new Error("a worker cannot run while fake() is active; call runAll() of the fake instead");
  }

  async enqueue(jobs: EncodedJob[]): Promise<StoredJob[]> {
    return jobs.map((job) => {
      const known = this.entries.get(job.id);
      if (!known) return { id: this.record(job).recorded.id };
      const other_kind = known.job.kind === job.outgoing.kind ? undefined : known.job.kind;
      return { id: job.id, duplicate_of: job.id, other_kind, other_payload: hasOtherPayload(known.sent, job) };
    });
  }

  record({ id, fields, payload, outgoing }: EncodedJob, membership?: string): Entry {
    const job: JobJson = { kind: outgoing.kind, state: "ready", attempt: 0, reason: "", result: null, progress: null };
    const { expiresIn, expiresAt } = outgoing;
    // A date is fixed, and the fake's clock is ahead of the real one by `now`.
    const expiry =
      expiresIn === undefined
        ? (expiresAt?.getTime() ?? Infinity) - Date.now()
        : this.now + milliseconds("expiresIn", expiresIn);
    const entry = {
      recorded: { ...(copyOf({ ...outgoing, payload: null }) as OutgoingJob), id, payload: decode(payload) },
      sent: { fields, payload },
      job,
      membership,
      expiry,
      enqueuedAt: Date.now(),
      output: new MemoryOutput(),
    };
    this.entries.set(id, entry);
    return entry;
  }

  expireIfDue(entry: Entry): void {
    if (!WAITING.includes(entry.job.state) || entry.expiry > this.now) return;
    entry.expiry = Infinity;
    const isDead = entry.membership || (entry.steps && entry.recorded.keepExpiry);
    failJob(entry, isDead ? "dead" : "expired", "the job expired before it started");
  }

  member(id: string): Entry {
    return this.entries.get(id) as Entry;
  }

  stepsOf(entry: Entry): StepBackend {
    const steps = (entry.steps ??= new MemorySteps(entry.job, this));
    return {
      workflows: this.workflows,
      load: async () => steps.load(),
      save: async (name, json, options) => {
        const response = steps.save(name, json, options);
        entry.output.close(name);
        return response;
      },
      wait: async (...args) => steps.wait(...args),
      check: async (...args) => steps.check(...args),
      wake: async (name) => steps.wakeForLateCall(name),
      cancelChildren: async (step) => this.workflows.abandonChildren(entry.recorded.id, step),
      draw: async (_step, _number, cost) => ({ draw: String(this.costs.push(cost) - 1) }),
      correct: async (draw, used) => {
        const { budget, amounts } = this.costs[Number(draw)];
        this.costs[Number(draw)] = { budget, amounts: { ...amounts, ...used } };
      },
      isCancelRequested: async () => steps.isCancelRequested,
      now: async () => Date.now() + this.now,
      wakeOnCancel: async () => {
        if ((steps.onCancel ??= "wake") === "wake") return;
        const signal = this.workflows.awaitEarlierChildren(entry.recorded.id);
        if (signal !== undefined && steps.wait([{ name: signal }]).length === 0) throw staleLease();
      },
    };
  }

  async signal(id: string, _: unknown, signal: Signal): Promise<{ duplicate: boolean }> {
    return this.#deliver(id, signal, false);
  }

  async send(id: string, _: unknown, signal: Signal): Promise<{ duplicate: boolean }> {
    return this.#deliver(id, signal, true);
  }

  async signalHolder(job: Fields, signal: Signal, append: boolean): Promise<{ duplicate: boolean }> {
    const receipt = `${job.fields.queue} ${await uniqueKey(job)} ${receiptOf(signal, append)}`;
    const id = await this.find(job);
    if (this.receipts.has(receipt)) return { duplicate: true };
    if (id === undefined) throw notFound("no job holds this unique key");
    const sent = this.#deliver(id, signal, append);
    this.receipts.add(receipt);
    return sent;
  }

  #deliver(id: string, signal: Signal, isSeries: boolean): { duplicate: boolean } {
    const { job, steps } = this.#entry(id);
    // The signals of a job's children have no idempotency key, and are kept for its retry.
    const isCleanedUp = job.state === "dead" && job.hook !== undefined && signal.key !== undefined;
    if (UNFINISHED.includes(job.state) && !isCleanedUp)
      return this.#stepsIn(id, UNFINISHED)[isSeries ? "send" : "signal"](signal);
    if (steps?.hasTaken(signal, isSeries)) return { duplicate: true };
    throw conflict(`job ${id} is ${job.state}`, job.state === "cancelled" ? "cancelled" : "ended");
  }

  async steps(id: string): Promise<StepJson[]> {
    return this.#entry(id).steps?.load() ?? [];
  }

  async reset(id: string, _: unknown, table: "steps" | "signals", name: string): Promise<void> {
    this.#stepsIn(id, AT_REST).reset(table, name);
    if (table === "signals") this.workflows.discardChildren(id, name);
  }

  #stepsIn(id: string, states: JobState[]): MemorySteps {
    const entry = this.#entry(id, states);
    return (entry.steps ??= new MemorySteps(entry.job, this));
  }

  async publish(message: EncodedJob): Promise<number> {
    await this.enqueue([message]);
    return 0;
  }

  async publishMany(messages: EncodedJob[]): Promise<number> {
    return (await this.enqueue(messages)).length;
  }

  async callStreams(): Promise<never> {
    throw needsServer("streams need");
  }

  /** A rollback on a connection of `pg` removes the jobs. */
  async insert(jobs: EncodedJob[], { connection }: Query & { connection?: Messages }): Promise<void> {
    const added = jobs.filter(({ id }) => !this.entries.has(id));
    await this.enqueue(jobs);
    if (!connection) return;
    const call = {
      onEnd: (isCommitted: boolean): void => {
        callsOf(connection).delete(call);
        if (!isCommitted) for (const { id } of added) this.entries.delete(id);
      },
    };
    callsOf(connection).add(call);
  }

  async get(id: string): Promise<JobJson> {
    const { job, recorded, steps } = this.#entry(id);
    const waiting_for = steps
      ?.waitingFor()
      .map((wait) => (wait.type === "signal" && this.workflows.waitOf(id, wait.name)) || wait);
    return { ...job, payload: copyOf(recorded.payload), group: recorded.group || null, waiting_for };
  }

  async events({ id, queue, offset, seen }: Position): Promise<EventPage> {
    const { job, output } = this.#entry(id);
    const events: object[] = output.events
      .filter((event) => (event.type === "progress" ? seen !== output.progressReports : event.offset > offset))
      .map((event) => ({ ...event, offset: Math.max(offset, event.offset) }));
    if (job.state !== "running" && !WAITING.includes(job.state))
      events.push({ type: "end", offset: output.offset, state: job.state });
    return { events: copyOf(events) as JobEvent[], queue, offset: output.offset, seen: output.progressReports };
  }

  async follow(position: Position, signal: AbortSignal | undefined): Promise<EventPage> {
    for (;;) {
      signal?.throwIfAborted();
      const { state } = this.#entry(position.id).job;
      const page = await this.events(position);
      if (page.events.length > 0) return page;
      await sleep(FOLLOW_POLL_MS, signal);
      // Only the test can let a waiting job run, so a longer wait might never end.
      const isIdle = ![...this.entries.values()].some(({ job }) => job.state === "running");
      if (isIdle && this.#entry(position.id).job.state === state) await this.wait(position.id);
    }
  }

  /** With `states`, the job must be in one of them. */
  #entry(id: string, states?: JobState[]): Entry {
    const entry = this.entries.get(id);
    if (!entry || entry.isPurged) throw notFound(`there is no job ${id}`);
    if (states && !states.includes(entry.job.state)) throw conflict(`job ${id} is ${entry.job.state}`);
    return entry;
  }

  async wait(id: string): Promise<JobJson> {
    const job = await this.get(id);
    if (job.state === "ready" || job.state === "running")
      throw new Error(`job ${id} has not run; await runAll() of the fake first`);
    if (job.state === "scheduled")
      throw new Error(
        `job ${id} ${job.reason}; send the signal or call advance(), and await runAll() of the fake again`,
      );
    return job;
  }

  async cancel(id: string): Promise<void> {
    const states = { wake: UNFINISHED, woken: UNFINISHED.filter((state) => state !== "dead"), none: WAITING };
    cancelJob(this.#entry(id, states[this.#entry(id).steps?.onCancel ?? "none"]), true);
    this.workflows.updateAll();
  }

  async terminate(id: string): Promise<void> {
    cancelJob(this.#entry(id, WAITING), false);
    this.workflows.updateAll();
  }

  async delete(id: string): Promise<void> {
    this.#entry(id, BULK_STATES.delete).isPurged = true;
    this.workflows.updateAll();
  }

  async bulk(act: BulkAct, search: Search): Promise<number> {
    const wanted = search.states ?? (act === "retry" ? ["dead"] : BULK_STATES[act]);
    const { jobs } = await this.list({ ...search, states: BULK_STATES[act].filter((state) => wanted.includes(state)) });
    let count = 0;
    for (const { id, state } of jobs) {
      if (act === "cancel" && search.kind === undefined && this.member(id).job.ended) continue;
      // The change of a parent may already have changed its children.
      if (this.member(id).job.state !== state) continue;
      await (act === "retry" ? this.retry(id, undefined, false) : this[act](id));
      count++;
    }
    return count;
  }

  async update(id: string, _: unknown, { fields, payload }: Fields): Promise<void> {
    const { priority, max_attempts: maxAttempts, delay_ms: delay, run_at: runAt } = fields;
    Object.assign(
      this.#entry(id, AT_REST).recorded,
      payload !== undefined && { payload: decode(payload) },
      priority !== undefined && { priority },
      maxAttempts !== undefined && { maxAttempts },
      (delay ?? runAt) !== undefined && { delay, runAt: runAt && new Date(runAt as string) },
    );
  }

  async retry(id: string, _: unknown, resetAttempts: boolean): Promise<void> {
    const entry = this.#entry(id, [...AT_REST, "cancelled", "expired"]);
    const { job, steps, membership } = entry;
    if (job.state === "cancelled" && (steps || membership))
      throw conflict(`job ${id} was cancelled, and has steps or is part of a workflow`);
    if (job.state === "dead" && entry.isClosed)
      throw conflict(`the failure hook of job ${id} may have undone its saved steps`);
    if (job.state === "cancelled") entry.skipsHook = false;
    Object.assign(job, { state: "ready", reason: "", attempt: resetAttempts ? 0 : job.attempt });
  }

  /** Several jobs can have the key, because the fake refuses none. The newest one is returned. */
  async find(wanted: Fields): Promise<string | undefined> {
    const key = await uniqueKey(wanted);
    for (const {
      recorded: { id, queue, unique },
      sent,
      job,
      steps,
      isPurged,
    } of [...this.entries.values()].reverse()) {
      if (isPurged || steps?.onCancel === "woken" || !unique || queue !== wanted.fields.queue) continue;
      if (holdsKey(unique, job.state) && (await uniqueKey(sent)) === key) return id;
    }
    return undefined;
  }

  async purge(queue: string, all: boolean): Promise<number> {
    const purged = [...this.entries.values()].filter(
      ({ recorded, job, isPurged }) =>
        !isPurged && recorded.queue === queue && (all ? job.state !== "running" : WAITING.includes(job.state)),
    );
    for (const entry of purged) entry.isPurged = true;
    return purged.length;
  }

  async list({ queue, kind, states, filter }: Search): Promise<{ jobs: ListedJson[]; next: null }> {
    if (filter.trim() !== "") throw needsServer("a filter needs");
    const jobs = [...this.entries.values()].flatMap(({ recorded, job, isPurged, enqueuedAt }) => {
      if (isPurged || recorded.queue === undefined || recorded.queue !== (queue ?? recorded.queue)) return [];
      if (job.kind !== (kind ?? job.kind) || states?.includes(job.state) === false) return [];
      const { id, payload, tags, priority = 0, maxAttempts = 20, group } = recorded;
      return [
        {
          ...job,
          id,
          queue: recorded.queue,
          payload,
          tags,
          priority,
          max_attempts: maxAttempts,
          group: group || null,
          enqueued_at: enqueuedAt,
        },
      ];
    });
    return { jobs, next: null };
  }

  async count(search: Search): Promise<number> {
    return (await this.list(search)).jobs.length;
  }

  async setPaused(queue: string, isPaused: boolean): Promise<void> {
    this.pausedQueues[isPaused ? "add" : "delete"](queue);
  }

  async schedules(): Promise<ScheduleJson[]> {
    return [];
  }

  async deleteSchedule(): Promise<boolean> {
    return false;
  }

  async hasOutbox(): Promise<boolean> {
    return true;
  }

  async callErasures(): Promise<never> {
    throw needsServer("an erasure needs");
  }

  async callSchedules(): Promise<never> {
    throw needsServer("stored schedules need");
  }

  async backup(): Promise<never> {
    throw needsServer("a backup needs");
  }

  async setting(): Promise<undefined> {
    // The fake has no routing, schedules or limits.
  }
}

/** The states in which a job holds its key, for each value of `until`. With `time` it does so in every state. */
const HOLDING_STATES = {
  start: ["ready"],
  end: [...WAITING, "running"],
  success: UNFINISHED,
};

function holdsKey(unique: Unique | true, state: JobState): boolean {
  // With `rerun`, the server also finds the running job.
  const { until = "end" } = unique === true || unique.rerun ? {} : unique;
  return until === "time" || HOLDING_STATES[until].includes(state);
}

const needsServer = (subject: string): Error =>
  new Error(`${subject} a real server, but fake() is active; use startServer()`);

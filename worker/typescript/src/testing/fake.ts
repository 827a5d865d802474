// Replaces the server with a list in memory.

/// <reference lib="esnext.disposable" preserve="true" />

import { type Backend, type EncodedJob, type Fields, type JobJson, redirect, type StoredJob } from "../backend.js";
import { noOptions } from "../check.js";
import { type Duration, milliseconds } from "../duration.js";
import { messageOf, WindlassError } from "../errors.js";
import type { JobState } from "../handle.js";
import { type Handler, runsAlone } from "../handler.js";
import type { JobType } from "../job-type.js";
import { copyOf } from "../json.js";
import { logTo } from "../log.js";
import type { OutgoingJob } from "../producer.js";
import type { ScheduleJson } from "../pruning.js";
import type { ListedJson, Search } from "../search.js";
import { attempt } from "../worker/attempt.js";
import { NoRoom } from "../worker/no-room.js";
import { encodeResult } from "../worker/results.js";
import { Router, topicMatches } from "../worker/router.js";
import { RunningJob } from "../worker/running-job.js";
import { checkHandlers } from "../worker/settings.js";
import { ON_CANCEL_HEADER, type StepBackend } from "../worker/step-backend.js";
import { cancelJob, conflict, decode, MemorySteps, staleLease } from "./steps.js";
import { holdsKey } from "./unique.js";
import { MemoryWorkflows } from "./workflows.js";

/** `runAll` gives up after this many jobs, because a job that enqueues itself would never let it end. */
const RUN_JOBS_MAX = 100_000;

const WAITING: JobState[] = ["ready", "scheduled"];
const UNFINISHED: JobState[] = [...WAITING, "running", "dead"];

/** A job or message with its options, after the hook `beforeEnqueue`. Its payload has passed through JSON. */
export interface Recorded extends OutgoingJob {
  /** The id of the job or message. */
  readonly id: string;
}

interface Entry {
  recorded: Recorded;
  job: JobJson;
  enqueuedAt: number;
  /** The time on the fake's clock from which the job no longer starts for the first time. */
  expiry: number;
  /** A purged job is still recorded, but can no longer be found or run. */
  isPurged?: boolean;
  steps?: MemorySteps;
  /** The header `windlass-workflow`. */
  membership: string | undefined;
}

class MemoryBackend implements Backend {
  readonly entries = new Map<string, Entry>();
  readonly workflows: MemoryWorkflows = new MemoryWorkflows(this);
  readonly pausedQueues = new Set<string>();
  /** The time of sleeps and waits, in milliseconds. */
  now = 0;

  get endpoint(): never {
    throw new Error("a worker cannot run while fake() is active; call runAll() of the fake instead");
  }

  async enqueue(jobs: EncodedJob[]): Promise<StoredJob[]> {
    return jobs.map((job) => {
      const kind = this.entries.get(job.id)?.job.kind;
      if (kind === undefined) return { id: this.record(job).recorded.id };
      return { id: job.id, duplicate_of: job.id, ...(kind !== job.outgoing.kind && { other_kind: kind }) };
    });
  }

  record({ id, payload, outgoing }: EncodedJob, membership?: string): Entry {
    const job: JobJson = { kind: outgoing.kind, state: "ready", attempt: 0, reason: "", result: null, progress: null };
    const { expiresIn, expiresAt } = outgoing;
    // A date is fixed, and the fake's clock is ahead of the real one by `now`.
    const expiry = expiresIn === undefined ? (expiresAt?.getTime() ?? Infinity) - Date.now() : this.now + milliseconds("expiresIn", expiresIn);
    const entry = { recorded: { ...outgoing, id, payload: decode(payload) }, job, membership, expiry, enqueuedAt: Date.now() };
    this.entries.set(id, entry);
    return entry;
  }

  expireIfDue(entry: Entry): void {
    if (entry.job.state !== "ready" || entry.expiry > this.now) return;
    entry.expiry = Infinity;
    Object.assign(entry.job, { state: entry.membership ? "dead" : "expired", reason: "the job expired before it started" });
  }

  member(id: string): Entry {
    return this.entries.get(id) as Entry;
  }

  stepsOf(entry: Entry): StepBackend {
    const steps = (entry.steps ??= new MemorySteps(entry.job));
    return {
      workflows: this.workflows,
      load: async () => steps.load(),
      save: async (name, json, forget) => steps.save(name, json, forget),
      wait: async (name, timeoutMs, signals) => steps.wait(name, timeoutMs, signals, this.now),
      wakeOnCancel: async () => {
        if ((steps.onCancel ??= "wake") === "wake") return;
        const signal = this.workflows.awaitEarlierChildren(entry.recorded.id);
        if (signal !== undefined && steps.wait(signal, undefined, undefined, this.now).state === "suspended") throw staleLease();
      },
    };
  }

  async signal(id: string, _: unknown, name: string, json: string): Promise<{ duplicate: boolean }> {
    return this.#stepsIn(id, UNFINISHED).signal(name, json, this.now);
  }

  async send(id: string, _: unknown, series: string, json: string, key: string): Promise<{ duplicate: boolean }> {
    return this.#stepsIn(id, UNFINISHED).send(series, json, key, this.now);
  }

  async reset(id: string, _: unknown, table: "steps" | "signals", name: string): Promise<void> {
    this.#stepsIn(id, ["ready", "scheduled", "dead"]).reset(table, name);
    if (table === "signals") this.workflows.discardChildren(id, name);
  }

  #stepsIn(id: string, states: JobState[]): MemorySteps {
    const entry = this.#entry(id, states);
    return (entry.steps ??= new MemorySteps(entry.job));
  }

  async publish(message: EncodedJob): Promise<number> {
    await this.enqueue([message]);
    return 0;
  }

  async publishMany(messages: EncodedJob[]): Promise<number> {
    return (await this.enqueue(messages)).length;
  }

  async callStreams(): Promise<never> {
    throw new Error("streams need a real server, but fake() is active; use startServer()");
  }

  async insert(jobs: EncodedJob[]): Promise<void> {
    await this.enqueue(jobs);
  }

  async get(id: string): Promise<JobJson> {
    return this.#entry(id).job;
  }

  /** With `states`, the job must be in one of them. */
  #entry(id: string, states?: JobState[]): Entry {
    const entry = this.entries.get(id);
    if (!entry || entry.isPurged) throw new WindlassError("not_found", `there is no job ${id}`, { status: 404 });
    if (states && !states.includes(entry.job.state)) throw conflict(`job ${id} is ${entry.job.state}`);
    return entry;
  }

  async wait(id: string): Promise<JobJson> {
    const job = await this.get(id);
    if (job.state === "ready" || job.state === "running") throw new Error(`job ${id} has not run; await runAll() of the fake first`);
    if (job.state === "scheduled") throw new Error(`job ${id} ${job.reason}; send the signal or call advance(), and await runAll() of the fake again`);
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

  async update(id: string, _: unknown, { fields, payload }: Fields): Promise<void> {
    const { priority, max_attempts: maxAttempts, delay_ms: delay, run_at: runAt } = fields;
    Object.assign(
      this.#entry(id, ["ready", "scheduled", "dead"]).recorded,
      payload !== undefined && { payload: decode(payload) },
      priority !== undefined && { priority },
      maxAttempts !== undefined && { maxAttempts },
      (delay ?? runAt) !== undefined && { delay, runAt: runAt && new Date(runAt as string) },
    );
  }

  async retry(id: string, _: unknown, resetAttempts: boolean): Promise<void> {
    const { job, steps, membership } = this.#entry(id, ["ready", "scheduled", "dead", "cancelled", "expired"]);
    if (job.state === "cancelled" && (steps || membership)) throw conflict(`job ${id} was cancelled, and has steps or is part of a workflow`);
    Object.assign(job, { state: "ready", reason: "", attempt: resetAttempts ? 0 : job.attempt });
  }

  /** Several jobs can have the key, because the fake refuses none. The newest one is returned. */
  async find({ fields, payload = "null" }: Fields): Promise<string | undefined> {
    const wanted = { ...(fields as Pick<OutgoingJob, "kind" | "queue" | "unique">), payload: decode(payload) };
    return [...this.entries.values()].findLast(({ recorded, job, isPurged }) => !isPurged && holdsKey(recorded, job.state, wanted))?.recorded.id;
  }

  async purge(queue: string, all: boolean): Promise<number> {
    const purged = [...this.entries.values()].filter(
      ({ recorded, job, isPurged }) => !isPurged && recorded.queue === queue && (all ? job.state !== "running" : ["ready", "scheduled"].includes(job.state)),
    );
    for (const entry of purged) entry.isPurged = true;
    return purged.length;
  }

  async list({ queue, kind, states, filter }: Search): Promise<{ jobs: ListedJson[]; next: null }> {
    if (filter.trim() !== "") throw new Error("a filter needs a real server, but fake() is active; use startServer()");
    const jobs = [...this.entries.values()].flatMap(({ recorded, job, isPurged, enqueuedAt }) => {
      if (isPurged || recorded.queue === undefined || recorded.queue !== (queue ?? recorded.queue)) return [];
      if (job.kind !== (kind ?? job.kind) || states?.includes(job.state) === false) return [];
      const { id, payload, tags, priority = 0, maxAttempts = 20, group = null } = recorded;
      return [{ ...job, id, queue: recorded.queue, payload, tags, priority, max_attempts: maxAttempts, group, enqueued_at: enqueuedAt }];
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

  async backup(): Promise<never> {
    throw new Error("a backup needs a real server, but fake() is active; use startServer()");
  }

  async read(): Promise<undefined> {
    return undefined;
  }

  async put(): Promise<void> {
    // The fake has no routing, schedules or limits.
  }

  async addTopics(): Promise<number> {
    return 0;
  }
}

/**
 * Records jobs and messages instead of sending them. {@link fake} returns it.
 *
 * - It passes payloads and results through JSON, and records a job at the call, also with `tx`. A repeated `idempotencyKey`
 *   records no second job.
 * - It runs workflows, batches and steps. The job of a node is recorded when the node starts.
 * - It supports `find`, `update`, `retry`, `purge`, `pause`, and `list` and `count` without a filter.
 * - It imitates no delays, automatic retries, limits or routing. `publishMany` counts every message as routed.
 * - It applies no `timeout` of a job, and cannot stop a running job: `terminate` throws for one, and so does `cancel` unless the
 *   handler has called `onCancel`. Test these with `startServer`.
 * - It also records a job whose unique key is held. `find` returns the newest such job, and ignores `for`.
 * - Streams, backups, filters and `work` throw an error. `result()` throws if its job is still waiting.
 */
export class Fake {
  readonly #backend = new MemoryBackend();
  /** Ends the redirection. Call it after each test unless the fake is declared with `using`. */
  readonly restore: () => void = redirect(this.#backend);

  /** All jobs and messages with their options, in order. */
  get recorded(): Recorded[] {
    return [...this.#backend.entries.values()].map(({ recorded }) => recorded);
  }

  /** Returns the payloads of all jobs of this type, including those that have run. */
  enqueued<Payload, Result, Parsed, Returned>(type: JobType<Payload, Result, Parsed, Returned>): Payload[] {
    return this.recorded.filter(({ kind, queue }) => queue !== undefined && kind === type.kind).map(({ payload }) => payload as Payload);
  }

  /** Returns the payloads of the messages that match a topic, by default of all. */
  published(topic = "#"): unknown[] {
    return this.recorded.filter(({ kind, queue }) => queue === undefined && topicMatches(topic, kind)).map(({ payload }) => payload);
  }

  /**
   * Runs the waiting jobs of these handlers in order, and the jobs that they enqueue or let start. Messages, jobs of other kinds
   * and suspended jobs keep waiting. It ignores `isolate`, and throws after 100,000 jobs.
   *
   * Rejects with the first error of a handler, even a `Snooze`, and that job is then dead. Call it again to run the nodes behind
   * `end` and `death` edges.
   */
  runAll(handlers: readonly Handler[]): Promise<void>;
  async runAll(handlers: readonly Handler[], extra?: unknown): Promise<void> {
    noOptions("runAll()", extra);
    checkHandlers(handlers);
    const router = new Router(handlers);
    const handlerOf = ({ recorded: { queue, kind }, job, isPurged }: Entry): Handler | undefined =>
      queue !== undefined && !isPurged && job.state === "ready" && !this.#backend.pausedQueues.has(queue) ? router.find(queue, kind) : undefined;
    // A pass can start nodes of workflows, and wake jobs that it has already visited.
    for (let count = 0, before = -1; count > before; ) {
      before = count;
      this.#backend.workflows.updateAll();
      // The iterator of a map also visits the entries that are added meanwhile.
      for (const entry of this.#backend.entries.values()) {
        const handler = handlerOf(entry);
        if (!handler) continue;
        if (++count > RUN_JOBS_MAX) throw new Error(`runAll() has run ${RUN_JOBS_MAX} jobs; does ${entry.job.kind} enqueue itself?`);
        const entries = handler.many && sharesCall(entry) ? [...this.#backend.entries.values()].filter((other) => handlerOf(other) === handler && sharesCall(other)) : [entry];
        await run(this.#backend, handler, entries.slice(0, handler.many?.maxJobs));
      }
    }
  }

  /**
   * Moves the clock of sleeps, waits, deadlines, expiries and the backoff of `tryStep` forward. The jobs whose time has come run at the
   * next {@link runAll}.
   *
   * @example
   * This tests the example of `StepMethods`, and works in the same way with a real server.
   *
   * ```ts
   * // onboarding.test.ts
   * import assert from "node:assert/strict";
   * import { test } from "node:test";
   * import { fake } from "windlass-queue/testing";
   * import { onboard, onboarding } from "./onboarding.ts";
   *
   * test("a week without a confirmation", async () => {
   *   using queue = fake();
   *   const job = await onboard.enqueue({ email: "ada@example.org" });
   *   await queue.runAll([onboarding]); // until the job is suspended
   *   for (const time of ["3d", "4d"]) {
   *     await queue.advance(time);
   *     await queue.runAll([onboarding]);
   *   }
   *   assert.equal(await job.result(), "never confirmed");
   * });
   * ```
   */
  async advance(duration: Duration): Promise<void> {
    this.#backend.now += milliseconds("the duration", duration);
    for (const entry of this.#backend.entries.values()) {
      entry.steps?.wakeIfDue(this.#backend.now);
      this.#backend.expireIfDue(entry);
    }
    this.#backend.workflows.updateAll();
  }

  /** Removes all recorded jobs, messages, workflows and pauses. */
  clear(): void {
    this.#backend.entries.clear();
    this.#backend.workflows.clear();
    this.#backend.pausedQueues.clear();
  }

  /** Calls {@link restore} at the end of a `using` block. */
  [Symbol.dispose](): void {
    this.restore();
  }
}

function sharesCall({ job, recorded: { maxAttempts = 20 } }: Entry): boolean {
  return !runsAlone({ attempt: job.attempt + 1, maxAttempts });
}

async function run(backend: MemoryBackend, handler: Handler, entries: Entry[]): Promise<void> {
  const jobs = new Map(entries.map((entry) => [start(backend, entry), entry]));
  const errors: unknown[] = [];
  await attempt(handler, [...jobs.keys()], (running, outcome) => {
    const { job, steps } = jobs.get(running) as Entry;
    if (running.isSuspended) return;
    if (!outcome.ok && steps?.wakeIfCancelled()) return;
    if (outcome.ok && steps?.onCancel === "woken") {
      Object.assign(job, { state: "cancelled", reason: "" });
    } else if (outcome.ok) {
      const { json, note } = encodeResult(running, outcome.result, logTo(handler.source.hooks.logger));
      Object.assign(job, { state: "succeeded", result: decode(json), reason: note });
    } else {
      // The fake imitates no snoozes, so a test gets the handler's own error.
      const error = outcome.error instanceof NoRoom ? outcome.error.cause : outcome.error;
      errors.push(error);
      Object.assign(job, { state: "dead", reason: messageOf(error) });
    }
  });
  if (errors.length === 0) return;
  backend.workflows.updateAll();
  throw errors[0];
}

function start(backend: MemoryBackend, entry: Entry): RunningJob {
  const { recorded, job, steps, membership } = entry;
  const { id, kind, queue = "", tags, group, maxAttempts = 20 } = recorded;
  entry.expiry = Infinity;
  job.state = "running";
  job.attempt += 1;
  const own = Object.entries(recorded.headers).filter(([name]) => !["windlass-workflow", "windlass-steps", ON_CANCEL_HEADER].includes(name));
  const added = { ...(group && { "windlass-group": group }), ...(membership && { "windlass-workflow": membership }), ...(steps && { "windlass-steps": "" }) };
  const headers = { ...Object.fromEntries(own), ...added, ...(steps?.onCancel && { [ON_CANCEL_HEADER]: steps.onCancel }) };
  const fixed = { lease: "", token: { epoch: 1, delivery: 1 }, attempt: job.attempt, enqueued_at: Date.now(), timeout_ms: null };
  const delivery = { ...fixed, id, kind, queue, tags, headers, max_attempts: maxAttempts, payload: copyOf(recorded.payload) };
  return new RunningJob(delivery, {
    async progress(_, percent, message) {
      job.progress = [percent, message];
      return "held";
    },
    steps: () => backend.stepsOf(entry),
  });
}

/** Redirects every `Windlass` of the process to a new fake, until its `restore()` or the end of a `using` block. */
export function fake(): Fake;
export function fake(extra?: unknown): Fake {
  noOptions("fake()", extra);
  return new Fake();
}

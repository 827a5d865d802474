// The test helper that records jobs in memory, and runs them on request.

/// <reference lib="esnext.disposable" preserve="true" />

import type { Cost } from "../client/budget.js";
import { redirect } from "../client/backend.js";
import { ENDED_HEADER } from "../client/failure-hooks.js";
import { type Handler, runsAlone } from "../client/handler.js";
import type { JobType } from "../client/job-type.js";
import type { OutgoingJob } from "../client/producer.js";
import {
  copyOf,
  type Duration,
  LIVE_LOG_HEADER,
  messageOf,
  milliseconds,
  noOptions,
  withoutOptions,
  wellFormedJson,
} from "../common.js";
import { attempt } from "../worker/attempt.js";
import { NoRoom } from "../worker/no-room.js";
import { Router, topicMatches } from "../worker/router.js";
import { RunningJob } from "../worker/running-job.js";
import { checkHandlers } from "../worker/settings.js";
import { LATE_CALLS_HEADER, ON_CANCEL_HEADER, ORDER_HEADER } from "../worker/steps/step-backend.js";
import { type Entry, MemoryBackend } from "./backend.js";
import { failJob, startHooks } from "./hooks.js";
import { decode } from "./steps.js";

/** `runAll` gives up after this many jobs, because a job that enqueues itself would never let it end. */
const RUN_JOBS_MAX = 100_000;

/** A job or message with its options, after the hook `beforeEnqueue`. Its payload is the one that would be stored. */
export interface Recorded extends OutgoingJob {
  /** The id of the job or message. */
  readonly id: string;
}

/**
 * Records jobs and messages instead of sending them. {@link fake} returns it.
 *
 * - It passes payloads and results through JSON, and records a job at the call, also with `tx`. A repeated
 *   `idempotencyKey` records no second job. A rollback through `pg` removes the job again.
 * - It runs workflows, batches and steps. The job of a node is recorded when the node starts.
 * - It keeps output and progress. `follow()` throws after the last event of a waiting job, unless a job is running.
 * - It supports `find`, `byKey`, `update`, `retry`, `delete`, `purge` and `pause`. It supports `list`, `count`,
 *   `cancelMany`, `retryMany` and `deleteMany` without a filter.
 * - It enqueues a failure hook when `runAll` gets its handler, also for a job that has ended earlier.
 * - It imitates no delays, automatic retries, limits or routing. `publishMany` counts every message as routed.
 * - Every budget has room. `costs` lists what the steps have drawn.
 * - It applies no `timeout` of a job, and cannot stop a running job: `terminate` throws for one, and so does `cancel`
 *   unless the handler has called `onCancel`. Test these with `startServer`.
 * - It also records a job whose unique key is held. `find` returns the newest such job, and ignores `for`.
 * - Streams, backups, filters, stored schedules and `work` throw an error. So does `result()` of a waiting job.
 */
export class Fake {
  readonly #backend = new MemoryBackend();
  /** Ends the redirection. Call it after each test unless the fake is declared with `using`. */
  readonly restore: () => void = redirect(this.#backend);

  /** All jobs and messages with their options, in order. */
  get recorded(): Recorded[] {
    return [...this.#backend.entries.values()].map(({ recorded }) => recorded);
  }

  /** The cost of each call of a step's function so far, with the amounts that `job.used()` has reported. */
  get costs(): Cost[] {
    return [...this.#backend.costs];
  }

  /** Returns the payloads of all jobs of this type, including those that have run. */
  enqueued<Payload, Result, Parsed, Returned>(type: JobType<Payload, Result, Parsed, Returned>): Payload[] {
    return this.recorded
      .filter(({ kind, queue }) => queue !== undefined && kind === type.kind)
      .map(({ payload }) => payload as Payload);
  }

  /** Returns the payloads of the messages that match a topic, by default of all. */
  published(topic = "#"): unknown[] {
    return this.recorded
      .filter(({ kind, queue }) => queue === undefined && topicMatches(topic, kind))
      .map(({ payload }) => payload);
  }

  /**
   * Runs the waiting jobs of these handlers in order, and the jobs that they enqueue or let start. Messages, jobs of
   * other kinds and suspended jobs keep waiting. It ignores `isolate`, and throws after 100,000 jobs.
   *
   * Rejects with the first error of a handler, even a `Snooze`, and that job is then dead. Call it again to run the
   * failure hooks, and the nodes behind `end` and `death` edges.
   */
  @withoutOptions(1)
  async runAll(handlers: readonly Handler[]): Promise<void> {
    checkHandlers(handlers);
    const router = new Router(handlers);
    const hooked = new Set(handlers.flatMap(({ source }) => source.hookOf ?? []));
    const handlerOf = ({ recorded: { queue, kind }, job, isPurged }: Entry): Handler | undefined =>
      queue !== undefined && !isPurged && job.state === "ready" && !this.#backend.pausedQueues.has(queue)
        ? router.find(queue, kind)
        : undefined;
    // A pass can start nodes of workflows, and wake jobs that it has already visited.
    for (let count = 0, before = -1; count > before;) {
      before = count;
      this.#backend.workflows.updateAll();
      // A hook cancels the children of its job.
      if (hooked.size > 0 && startHooks(this.#backend, hooked)) this.#backend.workflows.updateAll();
      // The iterator of a map also visits the entries that are added meanwhile.
      for (const entry of this.#backend.entries.values()) {
        const handler = handlerOf(entry);
        if (!handler) continue;
        if (++count > RUN_JOBS_MAX)
          throw new Error(`runAll() has run ${RUN_JOBS_MAX} jobs; does ${entry.job.kind} enqueue itself?`);
        const entries =
          handler.many && sharesCall(entry)
            ? [...this.#backend.entries.values()].filter((other) => handlerOf(other) === handler && sharesCall(other))
            : [entry];
        await run(this.#backend, handler, entries.slice(0, handler.many?.maxJobs));
      }
    }
  }

  /**
   * Moves the clock of sleeps, waits, deadlines, expiries and the backoff of `tryStep` forward. The jobs whose time has
   * come run at the next {@link runAll}.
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
      entry.steps?.wakeIfDue();
      this.#backend.expireIfDue(entry);
    }
    this.#backend.workflows.updateAll();
  }

  /** Removes all recorded jobs, messages, workflows and pauses. */
  clear(): void {
    this.#backend.entries.clear();
    this.#backend.workflows.clear();
    this.#backend.pausedQueues.clear();
    this.#backend.receipts.clear();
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
    const entry = jobs.get(running) as Entry;
    const { job, steps, output } = entry;
    if (running.isSuspended) return;
    if (!outcome.ok && steps?.wakeIfCancelled()) return;
    if (outcome.ok) output.close();
    if (outcome.ok && steps?.onCancel === "woken") {
      failJob(entry, "cancelled", "");
    } else if (outcome.ok) {
      const { json = "null", note = "" } = outcome.stored ?? {};
      Object.assign(job, { state: "succeeded", result: decode(wellFormedJson(json)), reason: note });
    } else {
      // The fake imitates no snoozes, so a test gets the handler's own error.
      const error = outcome.error instanceof NoRoom ? outcome.error.cause : outcome.error;
      errors.push(error);
      failJob(entry, "dead", messageOf(error));
    }
  });
  if (errors.length === 0) return;
  backend.workflows.updateAll();
  throw errors[0];
}

function start(backend: MemoryBackend, entry: Entry): RunningJob {
  const { recorded, job, steps, membership } = entry;
  const { id, kind, queue = "", tags, group, maxAttempts = 20 } = recorded;
  if (!recorded.keepExpiry) entry.expiry = Infinity;
  job.state = "running";
  job.attempt += 1;
  entry.output.startRun(!!steps, steps?.onCancel === "woken");
  const own = Object.entries(recorded.headers).filter(
    ([name]) =>
      !["windlass-workflow", "windlass-steps", ON_CANCEL_HEADER, LIVE_LOG_HEADER, ENDED_HEADER].includes(name),
  );
  const headers = {
    ...Object.fromEntries(own),
    ...(group && { "windlass-group": group }),
    ...(recorded.liveLog && { [LIVE_LOG_HEADER]: "1" }),
    ...(job.ended && { [ENDED_HEADER]: JSON.stringify(job.ended) }),
    ...(membership && { "windlass-workflow": membership }),
    ...(steps && { "windlass-steps": "" }),
    ...(steps && job.last_progress && { "windlass-progress": "" }),
    ...(steps?.hasOrder && { [ORDER_HEADER]: "1" }),
    ...(steps?.lateCalls.length && { [LATE_CALLS_HEADER]: JSON.stringify(steps.lateCalls) }),
    ...(steps?.wokenBy && { "windlass-woken-by": steps.wokenBy }),
    ...(steps?.cancelledAt && { "windlass-cancelled-at": String(steps.cancelledAt) }),
    ...(steps?.onCancel && { [ON_CANCEL_HEADER]: steps.onCancel }),
  };
  const delivery = {
    lease: "",
    token: { epoch: 1, delivery: 1 },
    attempt: job.attempt,
    enqueued_at: Date.now(),
    timeout_ms: null,
    id,
    kind,
    queue,
    tags,
    headers,
    max_attempts: maxAttempts,
    payload: copyOf(recorded.payload),
  };
  return new RunningJob(delivery, {
    releaseOnStop: false,
    emit: (_, event) => entry.output.add(event),
    async progress(_, percent, message, data) {
      job.last_progress = { percent, message, ...(data && { data: decode(data) }) };
      entry.output.setProgress(job.last_progress);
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

// Runs a handler, and determines the outcome of each job.

import type { Handler } from "../client/handler.js";
import { Dead, errorIn, isFatal, isObject, received, Retry, SchemaError, Snooze, validate } from "../common.js";
import { runAs } from "./blocking.js";
import { CallContext } from "./call-context.js";
import { causesOf } from "./causes.js";
import { addAdvice } from "./describe.js";
import type { Dispatcher } from "./dispatcher.js";
import { NoRoom, waitsForRoom } from "./no-room.js";
import { outcomeWith, type StoredResult } from "./results.js";
import type { RunningJob } from "./running-job.js";
import { Cancelled, EndedByStop, Interrupted, LeaseLost, Released, TimedOut } from "./stop-reasons.js";
import { Telemetry } from "./telemetry.js";
import { rejectionsReported } from "./turns.js";
import { isWatchingUncaught } from "./uncaught.js";

export type Outcome = { ok: true; result: unknown; stored?: StoredResult } | { ok: false; error: unknown };

/**
 * Calls a handler once, and passes the outcome of each job to `report`. A job is left out of the call if its
 * payload does not fit the schema or if it should already stop. `owner` identifies the worker in the context
 * of the call.
 */
export async function attempt(
  handler: Handler,
  all: RunningJob[],
  report: (job: RunningJob, outcome: Outcome) => void,
  owner?: Dispatcher,
): Promise<void> {
  const { payloadSchema, resultSchema, producer, hookOf } = handler.source;
  if (all.length === 0) return;
  const telemetry = Telemetry.of(handler, all);
  const end = (job: RunningJob, own: Outcome): void => {
    const outcome: Outcome =
      !own.ok && waitsForRoom(job, own.error) ? { ok: false, error: new NoRoom(job, own.error) } : own;
    telemetry?.end(job, outcome);
    report(job, outcome);
  };
  const jobs: RunningJob[] = [];
  const payloads: unknown[] = [];
  for (const job of all) {
    try {
      const json = received("payload", job.payload, producer.options);
      const payload = payloadSchema ? await validate(payloadSchema, json, job.kind, "payload") : json;
      if (job.stopReason) throw job.stopReason;
      jobs.push(job);
      payloads.push(payload);
    } catch (error) {
      if (hookOf && error instanceof SchemaError)
        addAdvice(error, "to run the hook with such a payload, give onFailure() the option { validate: false }");
      end(job, afterStop(job, { ok: false, error }));
    }
  }
  if (jobs.length === 0) return;
  let outcomes: Outcome[];
  const context = new CallContext(jobs, producer, owner);
  try {
    const call = (): unknown => runAs(context, () => handler.call(payloads, jobs, (run) => asReported(jobs[0], run)));
    const returned = await (telemetry ? telemetry.inside(jobs, call) : call());
    outcomes = handler.many ? outcomesOfMany(returned, jobs) : [{ ok: true, result: returned }];
    // The handler may have left its loop at the job that was stopped.
    if (handler.many && returned === undefined && jobs.some((job) => job.canNoticeStop && job.stopReason))
      outcomes = releaseOthers(jobs);
  } catch (error) {
    const isStop = handler.many && jobs.some(({ stopReason }) => stopReason && causesOf(error).includes(stopReason));
    outcomes = isStop ? releaseOthers(jobs) : jobs.map(() => ({ ok: false, error }));
  }
  for (const job of jobs) job.markReturned();
  if (outcomes.some(isFailure))
    await Promise.all(
      outcomes.map((outcome, index) => isFailure(outcome) && jobs[index].awaitStopSignal(outcome.error)),
    );
  for (const [index, job] of jobs.entries())
    if (!job.stopReason && endsAtWorkerStop(outcomes[index], jobs)) job.abort(new EndedByStop());
  // Node reports a promise that the handler has left rejected only after the pending microtasks.
  if (isWatchingUncaught() && outcomes.some(({ ok }) => ok)) await rejectionsReported();
  while (context.pending?.size && context.isRunning() && outcomes.some(({ ok }) => ok))
    await Promise.allSettled(context.pending).then(rejectionsReported);
  context.end();
  outcomes = jobs.map((job, index) => afterStop(job, outcomes[index]));
  for (const [index, outcome] of outcomes.entries()) {
    // A compensation has no result.
    if (outcome.ok && (resultSchema || outcome.result !== undefined) && !jobs[index].isInterrupted)
      outcomes[index] = await outcomeWith(jobs[index], outcome.result, handler.source);
  }
  for (const [index, { lateError }] of jobs.entries())
    if (lateError && outcomes[index].ok) outcomes[index] = { ok: false, error: lateError };
  // Leftover work is aborted only while uncaught errors are caught. Under the fake server for tests they are
  // not, and an error that the abort causes would end the process.
  const failed = isWatchingUncaught() ? jobs.filter((_, index) => isFailure(outcomes[index])) : [];
  if (failed.length > 0) context.subprocesses?.rememberDescendants();
  for (const job of failed) job.abortLeftovers();
  // Wait for the subprocesses before the report, because the retry may begin as soon as the server has it.
  if (context.subprocesses && (context.wasStopped || failed.length > 0)) await context.subprocesses.end(failed);
  jobs.forEach((job, index) => end(job, outcomes[index]));
}

/**
 * Returns whether the handler has failed only because the worker is stopping. All jobs of the call are
 * checked, because a handler of many jobs may use the signal `stopping` of any of them.
 */
function endsAtWorkerStop(outcome: Outcome, jobs: RunningJob[]): boolean {
  if (!isFailure(outcome) || isFatal(outcome.error) || outcome.error instanceof Retry) return false;
  return jobs.some((job) => job.isCausedByStopping(outcome.error));
}

/**
 * Makes the hook `around` see the attempt end in the way in which it will be reported. An error that a stop
 * has caused becomes the reason for the stop, and a result that does not count becomes an error.
 */
async function asReported(job: RunningJob, run: Promise<unknown>): Promise<unknown> {
  const own = await run.then<Outcome, Outcome>(
    (result) => ({ ok: true, result }),
    (error) => ({ ok: false, error }),
  );
  const outcome = afterStop(job, own);
  if (outcome.ok) return outcome.result;
  throw isFailure(outcome) && !job.countsAsFailure(outcome.error) ? job.firstStopReason : outcome.error;
}

/** Returns the outcome to report, which can differ from the handler's own if the job's signal was aborted. */
function afterStop(job: RunningJob, outcome: Outcome): Outcome {
  const reason = job.firstStopReason;
  if (!reason || job.isSuspended) return outcome;
  // The job's own work had settled before the stop, and it was only waiting for the other jobs of its call.
  if (
    job.hasSettled &&
    (reason instanceof TimedOut || (outcome.ok && (reason instanceof Cancelled || reason instanceof LeaseLost)))
  )
    return outcome;
  const stopped: Outcome = { ok: false, error: reason };
  // A timeout or an uncaught error is a failure, whatever the handler did afterwards.
  if (!(reason instanceof Cancelled || reason instanceof LeaseLost)) return stopped;
  // A handler that can notice the stop may have returned with only a part of its work done.
  if (outcome.ok) return job.canNoticeStop ? stopped : outcome;
  const isChosen = outcome.error instanceof Snooze || isFatal(outcome.error);
  return reason instanceof Interrupted && !isChosen ? stopped : outcome;
}

function isFailure(outcome: Outcome): outcome is Outcome & { ok: false } {
  return !outcome.ok && !(outcome.error instanceof Snooze);
}

function outcomesOfMany(returned: unknown, jobs: RunningJob[]): Outcome[] {
  if (returned === undefined) return jobs.map(() => ({ ok: true, result: undefined }));
  if (!Array.isArray(returned) || returned.length !== jobs.length) {
    const what = Array.isArray(returned) ? `${returned.length} outcomes` : "a value that is not an array";
    throw new TypeError(
      `the handler returned ${what} for ${jobs.length} jobs; return one outcome for each job, or nothing`,
    );
  }
  return Array.from(returned, outcomeOfEntry);
}

/** Ends a call that a stop has cut short. The jobs that were not stopped may be unprocessed, and have not failed. */
function releaseOthers(jobs: RunningJob[]): Outcome[] {
  const errorOf = ({ startsOnlyOnce }: RunningJob): Error =>
    startsOnlyOnce ? new Dead("another job has stopped the call, and this job has only one attempt") : new Released();
  return jobs.map((job) => ({ ok: false, error: job.firstStopReason ?? errorOf(job) }));
}

function outcomeOfEntry(entry: unknown): Outcome {
  if (isSettled(entry) && entry.status === "rejected") return { ok: false, error: entry.reason };
  const result = isSettled(entry) && entry.status === "fulfilled" ? entry.value : entry;
  const error = errorIn(result);
  return error ? { ok: false, error } : { ok: true, result };
}

/** Returns whether a value has exactly the form of an entry of `Promise.allSettled`. */
function isSettled(value: unknown): value is PromiseSettledResult<unknown> {
  if (!isObject(value) || !("status" in value) || Object.keys(value).length !== 2) return false;
  return value.status === "fulfilled" ? "value" in value : value.status === "rejected" && "reason" in value;
}

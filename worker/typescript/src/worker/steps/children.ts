// Implements `runAll`, which starts jobs as a workflow with one batch and reads their results, and
// `addToBatch`, which adds jobs to the batch that the running job belongs to.

import { createHash } from "node:crypto";
import { type Draft, draftOf, type JobRequest } from "../../client/draft.js";
import { checkNodeOptions } from "../../client/producer.js";
import type { RunAllOptions } from "../../client/steps.js";
import {
  byteLength,
  checkKeys,
  ChildFailed,
  flag,
  hasCode,
  optional,
  shellWord,
  STEP_NAME_BYTES_MAX,
  stepName,
  tagOf,
  validate,
  WindlassError,
} from "../../common.js";
import { addAll, checkedJob, type JobSource, keysByContent, keysByPosition } from "../../workflow/additions.js";
import type { WorkflowSpec } from "../../workflow/backend.js";
import { digestOf, digestsAgree } from "../../workflow/digest.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { outcomeOf, timeLeft } from "./waits.js";

const NODE = "jobs";
const OTHER_CHILDREN =
  "has other jobs than in an earlier run, or has them in another order; compute their data in a step, " +
  "or if a deployment has changed the values that they get, keep the old values for the jobs that have already started them";
/** Matches the server's errors for a batch that has finished, but whose results do not fit into a signal. */
const UNUSABLE_RESULTS = /^the result of \S+ cannot be passed on|^the results of the earlier jobs exceed/;

/** The server already has a batch for this wait, and that batch has different jobs. */
class OtherChildren extends Error {}

export async function runAll(
  run: StepRun,
  operation: Operation,
  jobs: readonly JobRequest[],
  options: RunAllOptions & { results?: boolean } = {},
): Promise<unknown[] | undefined> {
  const step = run.checked(() => waitNameOf(stepName(operation.name), operation));
  run.claim(operation, "waits", step);
  const drafts = run.checked(() => {
    checkKeys("runAll()", options, ["on", "results", "timeout", "signal"]);
    flag("the option results of runAll()", options.results ?? true);
    if (![undefined, "success", "end", "first_failure"].includes(options.on))
      throw new TypeError('the option on of runAll() must be "success", "end" or "first_failure"');
    if (options.signal !== undefined && tagOf(options.signal) !== "AbortSignal")
      throw new TypeError("the option signal of runAll() must be an AbortSignal");
    if (!Array.isArray(jobs))
      throw new TypeError('runAll() takes a name and an array of jobs, as in runAll("thumbs", [shrink.job(photo)])');
    return jobs.map((job) => draftOf(job).asChild());
  });
  const [on, results] = [options.on ?? "success", options.results ?? true];
  const timeoutMs = run.checked(() => optional(timeLeft, "the option timeout of runAll()", options.timeout));
  const digest = digestOf(drafts);
  const failAsChanged = (cause?: unknown): Promise<never> =>
    run.fail(new Error(`${operation.label} ${OTHER_CHILDREN}`, { cause }));
  const parent = { job: run.job.id, lease: run.job.lease, step, node: NODE, on, digest };
  const nodes = [{ name: NODE, batch: { results } }];
  const spec = { parent, nodes, deadline_ms: timeoutMs === undefined ? undefined : Math.max(timeoutMs, 1) };
  const signal = await run.aborted
    .outcomeOf({
      operation,
      step,
      signal: options.signal,
      start: () => startChildren(run, spec, drafts),
      wait: (prepare) => outcomeOf(run, operation, { name: step }, prepare),
    })
    .catch((error) => (error instanceof OtherChildren ? failAsChanged(error.cause) : Promise.reject(error)));
  const {
    result,
    digest: earlier,
    cause,
    job: child,
    error = "the signal with this name was not sent by a batch that keeps its results",
  } = Object(signal);
  const hasSucceeded = result === undefined && UNUSABLE_RESULTS.test(error);
  // The batch was started before a deployment added `results: false`, and its results are no longer needed.
  if (hasSucceeded && !results) return undefined;
  const count = Array.isArray(result) ? result.length : results ? undefined : result?.total;
  if (count === undefined) {
    const reset = `to run all its jobs again, use \`windlass job reset ${run.job.id} --wait ${shellWord(step)}\``;
    if (cause !== undefined) {
      const problem = child ? `its child ${child} is ${cause}: ${error}` : error;
      const message = `${operation.label} has no results: ${problem}; ${reset} and retry the job`;
      throw new ChildFailed(message, { cause, jobId: child ?? undefined, error });
    }
    const advice = hasSucceeded ? `if the handler needs no results, pass { results: false }; ${reset}` : reset;
    throw new WindlassError("batch_failed", `${operation.label} has no results: ${error}; ${advice}`);
  }
  if (count !== drafts.length) {
    run.refuse(
      `${operation.label} has ${drafts.length} jobs, but an earlier run started ${count}; compute their data in a step`,
    );
  }
  // A stored batch may have no digest.
  if (typeof earlier === "string" && !digestsAgree(earlier, digest)) return failAsChanged();
  return results ? checkedResults(result, drafts, on === "end") : undefined;
}

export async function addToBatch(run: StepRun, operation: Operation, jobs: JobSource): Promise<number> {
  const { job, producer, backend } = run;
  const [workflow, node] =
    job.headers["windlass-workflow"]?.split("/") ?? run.refuse("addToBatch() needs a job that is a member of a batch");
  const scope = `job ${job.id} ${operation.inside?.label ?? ""}${operation.turn?.suffix ?? ""}`;
  const { batchKeys } = operation.turn ?? run.names;
  const keys = batchKeys.get(scope) ?? keysByContent(scope, true);
  batchKeys.set(scope, keys);
  return run.work(operation, async () => {
    await run.goOn(operation);
    return addAll({ producer, backend: backend.workflows, workflow, node }, jobs, keys, (job) =>
      checkedChild(run, job),
    );
  });
}

/** Makes the parent dead if the child has options that no batch accepts. */
function checkedChild(run: StepRun, request: JobRequest): Promise<Draft> {
  const draft = draftOf(request).asChild();
  const { options, kind } = draft;
  run.checked(() => {
    draft.fieldsWith(options);
    checkNodeOptions(kind, options);
  });
  return checkedJob(draft);
}

/** The server names the children after the wait, so each turn of each loop needs another name. */
function waitNameOf(name: string, { turn }: Operation): string {
  const whole = name + (turn?.suffix ?? "");
  return byteLength(whole) <= STEP_NAME_BYTES_MAX
    ? whole
    : `runAll@${createHash("sha256").update(whole).digest("hex")}`;
}

/**
 * Creates, fills and closes the batch. Each request is idempotent, so after a crash the next run can repeat
 * them all.
 */
async function startChildren(run: StepRun, spec: WorkflowSpec, drafts: Draft[]): Promise<void> {
  const [{ producer }, backend] = [run, run.backend.workflows];
  const checked: Draft[] = [];
  for (const draft of drafts) checked.push(await checkedChild(run, draft));
  const { id } = await backend.start(spec).catch((error) => {
    throw hasCode(error, "conflict") ? new OtherChildren(error.message, { cause: error }) : error;
  });
  try {
    await addAll({ producer, backend, workflow: id, node: NODE }, checked, keysByPosition(), draftOf);
    await backend.close(id, NODE);
  } catch (error) {
    if (hasCode(error, "invalid")) run.refuse(error.message);
    // A conflict means that the batch has already ended or was cancelled. The wait's signal reports which.
    if (!hasCode(error, "conflict")) throw error;
  }
}

/** Passes each result through the schema of its job. With `mayFail`, null stands for a job that has not succeeded. */
async function checkedResults(results: unknown[], drafts: Draft[], mayFail: boolean): Promise<unknown[]> {
  const checked: unknown[] = [];
  for (const [index, { kind, type }] of drafts.entries()) {
    const result = results[index];
    checked.push(
      type.resultSchema && !(mayFail && result === null)
        ? await validate(type.resultSchema, result, kind, "result")
        : result,
    );
  }
  return checked;
}

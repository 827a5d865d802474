// Runs steps, and saves and reads their values.

import { byteLength, hasCode, quote, stepName, stepValue } from "../../common.js";
import { checks } from "../../development.js";
import { lacksKey, tooOld } from "../../transport.js";
import { failureIn } from "./failure.js";
import type { Turn } from "./names.js";
import type { Operation } from "./place.js";
import { RUN_HAS_ENDED, type StepRun } from "./run.js";
import type { Forget } from "./step-backend.js";
import type { Known } from "./values.js";

export function step(run: StepRun, name: string, work: () => unknown): Promise<unknown> {
  return run.begin("step", name, async (operation) => {
    claimStep(run, operation, name, work);
    try {
      const json = await run.exclusiveOfWaits(
        operation,
        async () =>
          checkedNotLoop(run, operation, await savedValue(run, name, operation.turn)) ??
          runStep(run, operation, name, work),
      );
      run.failedSteps.delete(name);
      return run.decode(name, json);
    } catch (error) {
      // The handler may catch the error and try the step again.
      run.names.free("steps", [name]);
      if (operation.inside) throw error;
      run.failedSteps.add(name);
      run.setWaitAside();
      throw error;
    }
  });
}

export function save(run: StepRun, name: string, value: unknown): Promise<void> {
  return run.begin("save", name, async (operation) => {
    run.claim(operation, "steps", name);
    const json = encode(run, name, value);
    checks?.warnIfInTransaction(run, operation, "whose rollback would not undo it; save after the commit");
    await run.exclusiveOfWaits(operation, async () => {
      await savedJson(run, name);
      await store(run, operation, name, json);
    });
  });
}

export function saved(run: StepRun, name: string): Promise<unknown> {
  return run.begin("saved", name, async () => {
    run.checked(() => stepName(name));
    const json = await savedValue(run, name);
    return json === undefined ? undefined : run.decode(name, json);
  });
}

export function claimStep(run: StepRun, operation: Operation, name: string, work: unknown): void {
  run.claim(operation, "steps", name);
  if (typeof work !== "function")
    run.refuse(`${operation.label} needs a function, as in ${operation.method}("charge", () => charge(order))`);
}

/** A deployment may have replaced a loop with a step of the same name. */
export function checkedNotLoop(run: StepRun, { label }: Operation, json: string | undefined): string | undefined {
  const record = json?.includes('"series":{') ? Object(JSON.parse(json)) : {};
  if (Object.keys(record).sort().join() === "done,series,state,turn")
    run.refuse(`${label} has the name of a loop that the job has saved; give the step another name`);
  return json;
}

/** With `turn`, a step from before that turn counts as absent. */
export async function savedStep(run: StepRun, name: string, turn?: Turn): Promise<Known | undefined> {
  const known = await run.values.get("steps", name);
  return known && turn?.isNewerThan(known) ? undefined : known;
}

export async function savedJson(run: StepRun, name: string, turn?: Turn): Promise<string | undefined> {
  return (await savedStep(run, name, turn))?.json;
}

/** Like `savedJson`, but a failure of `tryStep` counts as absent. */
async function savedValue(run: StepRun, name: string, turn?: Turn): Promise<string | undefined> {
  const json = await savedJson(run, name, turn);
  return failureIn(json) ? undefined : json;
}

/**
 * Calls the function of a step, and saves and returns the JSON of its value. `onError` may return JSON to save instead
 * of throwing.
 */
export async function runStep(
  run: StepRun,
  operation: Operation,
  name: string,
  work: () => unknown,
  onError?: (error: unknown) => string,
): Promise<string> {
  const { job } = run;
  const retryWait = failureIn(await savedJson(run, name))?.wait;
  run.checked(() => run.values.checkRoom("steps", name, ""));
  run.checkMayWork(operation);
  let [value, json]: [unknown, string | undefined] = [undefined, undefined];
  const checkTransactions = checks?.watchStep(run, operation);
  try {
    // A query builder, as of Knex, runs only when it is awaited, which must also happen inside the step.
    value = await run.within(operation, { inside: operation }, async () => work());
  } catch (error) {
    if (!onError || operation.wasAbandoned) throw error;
    await job.awaitStopSignal(error);
    json = onError(error);
  }
  if (operation.wasAbandoned) throw RUN_HAS_ENDED;
  if (json === undefined) checkTransactions?.();
  // The function may have returned early because of the stop, and later attempts would take its value as complete.
  if (job.mayBeCutShort || operation.wasStopped) job.throwIfStopped();
  json ??= encode(run, name, value);
  // A later run skips the steps inside a finished one, so the turn could not find them, and the next turn would reuse
  // their values.
  const inner = operation.turn && !failureIn(json)?.wait ? [...(operation.inner ?? [])] : [];
  await store(run, operation, name, json, { steps: inner, waits: retryWait ? [retryWait] : [] });
  return json;
}

export function encode(run: StepRun, name: string, value: unknown): string {
  const unfinished = checks?.unfinishedIn(`${name}: value`, value);
  if (unfinished) run.refuse(unfinished.message);
  const json = run.checked(() => stepValue(name, value, run.producer.options));
  return failureIn(json)
    ? run.refuse(`${name}: the value would be taken for a failure of tryStep(); rename its key windlass_failed`)
    : json;
}

/** Saves a value, and deletes the names in `obsolete` in the same commit. The steps must have been loaded. */
export async function store(
  run: StepRun,
  operation: Operation,
  name: string,
  json: string,
  obsolete?: Forget,
): Promise<void> {
  run.checked(() => run.values.checkRoom("steps", name, json));
  const steps = obsolete?.steps.filter((step) => run.values.hasStep(step)) ?? [];
  // The server counts a save with `forget` as progress, so a turn of a loop also sends empty lists.
  const forget =
    obsolete && (operation.method === "loop" || steps.length + obsolete.waits.length > 0)
      ? { steps, waits: obsolete.waits }
      : undefined;
  const isProgress = forget || !run.values.hasStep(name);
  // This is set before the request, so that `isLastAttempt()` in another branch already knows of the restored attempts.
  if (isProgress && !run.job.keepsAttempts) run.job.hasAdvanced = true;
  // Only these values are never replaced or deleted later in the run.
  const mayRace = operation.method === "step" && !operation.turn;
  try {
    if ((await run.backend.save(name, json, { forget, keepsAttempts: run.job.keepsAttempts, mayRace })).cancelled)
      run.yieldToCancellation();
  } catch (error) {
    if (forget && lacksKey(error)) {
      // Outside of loops no name is used again, so an old server may keep them all.
      return operation.method === "loop" ? run.refuse(tooOld(operation.label)) : store(run, operation, name, json);
    }
    // Each further attempt would repeat the step, and be refused again.
    if (!hasCode(error, "http", "too_large")) throw error;
    run.refuse(
      `${quote(name)} cannot be saved with ${byteLength(json)} bytes: ${error.message}; change the proxy's limit or the value, and retry the job`,
    );
  }
  if (isProgress) run.job.hasEnqueued = false;
  if (forget) run.values.forget(forget);
  run.values.set(name, "saved", json);
}

// Suspends the job until a time or a signal comes.

import type { WaitOptions } from "../../client/steps.js";
import {
  boundedDuration,
  checkKeys,
  checkSchema,
  type Duration,
  hasCode,
  optional,
  quote,
  SchemaError,
  seriesName,
  shellWord,
  stepName,
  stringifyExactly,
  texts,
  validate,
} from "../../common.js";
import { lacksKey, tooOld } from "../../transport.js";
import type { Operation } from "./place.js";
import { RUN_HAS_ENDED, type StepRun } from "./run.js";
import { store } from "./saving.js";
import { nextCall, positionInCompensation } from "./series.js";
import { numberIn } from "./stored-series.js";
import type { Known } from "./values.js";

/** The server's limit for one wait. */
const SIGNALS_MAX = 16;
/** The step that a turn saves in order to delete a wait that an earlier turn has left. */
const CLEANUP_STEP = "windlass:cleanup";

interface Wait {
  timeoutMs?: number | undefined;
  signals?: string[];
  /** Runs first, unless the wait is already over. */
  prepare?: () => Promise<void>;
}

export function sleep(run: StepRun, name: string, duration: Duration): Promise<void> {
  return run.beginWait("sleep", name, async (operation) => {
    run.claim(operation, "waits", name);
    if (duration === undefined) run.refuse('sleep() takes a name and a duration, as in sleep("grace", "4d")');
    await outcomeOf(run, operation, name, { timeoutMs: run.checked(() => timeLeft("the duration", duration)) });
  });
}

export function waitFor(run: StepRun, name: string, options: WaitOptions = {}): Promise<unknown> {
  return run.beginWait("waitFor", name, async (operation) => {
    run.claim(operation, "waits", name);
    const value = await outcomeOf(run, operation, name, { timeoutMs: timeoutOf(run, operation, options) });
    return value === undefined ? undefined : checkedValue(run, name, value, options);
  });
}

export function waitForFirst(
  run: StepRun,
  name: string,
  given: readonly string[],
  options: WaitOptions = {},
): Promise<unknown> {
  return run.beginWait("waitForFirst", name, async (operation) => {
    run.claim(operation, "waits", name);
    const signals = run.checked(() => [...new Set(texts("the signals of waitForFirst()", given).map(stepName))]);
    if (signals.length < 1 || signals.length > SIGNALS_MAX)
      run.refuse(`${operation.label} takes 1 to ${SIGNALS_MAX} signals, not ${signals.length}`);
    if (signals.includes(name))
      run.refuse(`${operation.label} has the name of one of its signals; give the wait a name of its own`);
    const first = await firstOf(run, operation, name, signals, timeoutOf(run, operation, options));
    if (first) run.names.markIfKept(first.signal, operation.turn);
    if (first && !run.names.take(first.signal)) {
      run.warnOnce(
        "shared signal",
        `the signal ${quote(first.signal)} has ended an earlier wait and now also ends ${operation.label}; give each wait signals of its own`,
      );
    }
    return first && { name: first.signal, value: await checkedValue(run, first.signal, first.value, options) };
  });
}

export function receive(run: StepRun, series: string, options: WaitOptions = {}): Promise<unknown> {
  return run.beginWait("receive", series, async (operation) => {
    run.checked(() => seriesName(series));
    const [calls, received] = operation.isCompensation
      ? await positionInCompensation(run, operation, series)
      : run.names.positionOf(series);
    const call = await nextCall(run, operation, series, calls);
    const name = `${series}@${call}`;
    run.claim(operation, "waits", name);
    run.names.advance(series, [call, received], operation.turn);
    // A wait that has an outcome replays it, whichever signal that is.
    const [following, next] = [received + 1, run.unread.next(series, received)].map((number) => `${series}#${number}`);
    // The steps are loaded in pages, which can miss a signal and include a later one.
    const mayBeMissed = following !== next && !(await run.values.get("waits", following));
    const first = await firstOf(
      run,
      operation,
      name,
      mayBeMissed ? [next, following] : [next],
      timeoutOf(run, operation, options),
    );
    if (first) run.names.advance(series, [call, numberIn(first.signal, `${series}#`)], operation.turn);
    return first && checkedValue(run, first.signal, first.value, options);
  });
}

/** Returns the value of the signal, or undefined after the timeout. */
export async function outcomeOf(run: StepRun, operation: Operation, name: string, wait: Wait): Promise<unknown> {
  const known = await run.values.get("waits", name);
  if (known?.state === "signalled") return run.decode(name, known.json);
  // The server would return the old timeout, or keep the old deadline.
  if (known && operation.turn?.isNewerThan(known)) await deleteLeftOver(run, operation, name, known);
  else if (known?.state === "timed_out") return undefined;
  run.checked(() => run.values.checkRoom("waits", name, ""));
  run.checkMayWait(operation);
  if (wait.prepare) await run.track(operation, wait.prepare());
  return run.exclusiveOfSteps(operation, () => send(run, operation, name, wait));
}

/** Deletes a wait that an earlier turn has left, unless that could lose a signal that is just arriving. */
async function deleteLeftOver(run: StepRun, operation: Operation, name: string, { state }: Known): Promise<void> {
  if (state !== "timed_out" && operation.method !== "sleep" && operation.method !== "waitForFirst") {
    const advice = `reach it in every run of a turn, give it another name, or use \`windlass job reset ${run.job.id} --wait ${shellWord(name)}\`, and retry the job`;
    run.refuse(`${operation.label} has the name of a wait from before this turn of the loop; ${advice}`);
  }
  run.checkMayWait(operation);
  run.checked(() => operation.turn?.add("steps", CLEANUP_STEP));
  // The server deletes only together with the save of a new value.
  await run.exclusiveOfWaits(operation, () =>
    store(run, operation, CLEANUP_STEP, JSON.stringify(crypto.randomUUID()), { steps: [], waits: [name] }),
  );
}

async function firstOf(
  run: StepRun,
  operation: Operation,
  name: string,
  signals: string[],
  timeoutMs: number | undefined,
): Promise<{ signal: string; value: unknown } | undefined> {
  const outcome = await outcomeOf(run, operation, name, { timeoutMs, signals });
  if (outcome === undefined) return undefined;
  const { signal, value } = Object(outcome);
  if (typeof signal !== "string" || value === undefined) {
    const advice = `delete it with \`windlass job reset ${run.job.id} --wait\` and that name, and retry the job`;
    run.refuse(
      `${operation.label} waits for ${signals.join(" or ")}, but a signal was sent to the wait's own name ${quote(name)}; ${advice}`,
    );
  }
  run.checked(() => run.names.consume(signal, operation.turn));
  return { signal, value };
}

async function send(run: StepRun, { label }: Operation, name: string, { timeoutMs, signals }: Wait): Promise<unknown> {
  run.isWaitInFlight = true;
  try {
    const { state, value } = await run.backend.wait(name, timeoutMs, signals);
    const json = stringifyExactly(value ?? null);
    run.values.set(name, state, json);
    if (state !== "suspended") return state === "signalled" ? run.decode(name, json) : undefined;
  } catch (error) {
    if (lacksKey(error)) run.refuse(tooOld(label));
    if (hasCode(error, "conflict") && run.values.hasStep(name))
      run.refuse(`${tooOld(`${label} with the name of a saved step`)}; give the wait another name`);
    // The job was cancelled and woken, or the first of several tries has suspended it and its response was lost.
    if (!hasCode(error, "stale_lease")) throw error;
  } finally {
    run.isWaitInFlight = false;
  }
  warnOfCaughtError(run);
  run.job.suspend();
  throw RUN_HAS_ENDED;
}

function warnOfCaughtError(run: StepRun): void {
  const [name] = run.failedSteps;
  if (name === undefined) return;
  run.warnOnce(
    "caught error",
    `the handler has caught an error of step(${quote(name)}), so that step runs again after the wait; use tryStep(), which saves the error`,
  );
}

function timeoutOf(run: StepRun, { method }: Operation, options: WaitOptions): number | undefined {
  return run.checked(() => {
    checkKeys(`${method}()`, options, ["timeout", "schema"]);
    checkSchema("schema", options.schema);
    return optional(timeLeft, "timeout", options.timeout);
  });
}

/** A duration such as `due - Date.now()` is negative in the runs after the wait. */
function timeLeft(name: string, duration: Duration): number {
  return boundedDuration(
    name,
    typeof duration === "number" && Number.isFinite(duration) ? Math.max(duration, 0) : duration,
  );
}

async function checkedValue({ job }: StepRun, name: string, value: unknown, { schema }: WaitOptions): Promise<unknown> {
  try {
    return schema ? await validate(schema, value, name, "signal") : value;
  } catch (error) {
    if (error instanceof SchemaError)
      addAdvice(
        error,
        `to correct the signal, use \`windlass job signal ${job.id} ${shellWord(name)} --replace --payload JSON\``,
      );
    throw error;
  }
}

/** The job's history shows the stack, which has its own copy of the message. */
function addAdvice(error: Error, advice: string): void {
  const { message, stack = "" } = error;
  error.message = `${message}; ${advice}`;
  error.stack = stack.replace(message, () => error.message);
}

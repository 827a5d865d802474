// Suspends the job until a time or a signal comes.

import { partsOf, type SignalType } from "../../client/signals.js";
import type { WaitOptions } from "../../client/steps.js";
import {
  boundedDuration,
  checkKeys,
  checkSchema,
  type Duration,
  optional,
  quote,
  type Schema,
  SchemaError,
  shellWord,
  stepName,
  tagOf,
  texts,
  validate,
} from "../../common.js";
import { addAdvice } from "../describe.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { store } from "./saving.js";
import type { WaitJson } from "./step-backend.js";
import type { Known } from "./values.js";
import { awaitEnd } from "./wait-end.js";

/** The server's limit for the number of signals in one wait. */
const SIGNALS_MAX = 16;
/** The step that a turn saves in order to delete a wait that an earlier turn has left. */
const CLEANUP_STEP = "windlass:cleanup";

export async function sleep(run: StepRun, operation: Operation, duration: Duration): Promise<void> {
  run.claim(operation, "waits");
  if (duration === undefined) run.refuse('sleep() takes a name and a duration, as in sleep("grace", "4d")');
  await outcomeOf(run, operation, {
    name: operation.name,
    type: "sleep",
    timeout_ms: run.checked(() => timeLeft("the duration", duration)),
  });
}

export async function sleepUntil(run: StepRun, operation: Operation, date: Date): Promise<void> {
  run.claim(operation, "waits");
  if (tagOf(date) !== "Date" || Number.isNaN(+date)) run.refuse(`${operation.label} needs a valid Date`);
  await outcomeOf(run, operation, { name: operation.name, type: "sleep", until_ms: Math.max(+date, 0) });
}

export async function now(run: StepRun, operation: Operation): Promise<Date> {
  return new Date(await run.work(operation, run.backend.now));
}

export async function waitFor(run: StepRun, operation: Operation, options: WaitOptions = {}): Promise<unknown> {
  const { name } = operation;
  run.claim(operation, "waits");
  const value = await outcomeOf(run, operation, { name, timeout_ms: timeoutOf(run, operation, options) });
  return value === undefined ? undefined : checkedValue(run, name, value, operation.schema, options.schema);
}

export async function waitForFirst(
  run: StepRun,
  operation: Operation,
  given: readonly (string | SignalType)[],
  options: WaitOptions = {},
): Promise<unknown> {
  const { name, givenName, label } = operation;
  run.claim(operation, "waits");
  if (!Array.isArray(given)) run.refuse("the signals of waitForFirst() must be an array of names or typed signals");
  const parts = given.map(partsOf);
  const names = parts.map((part) => part.name);
  const signals = run.checked(() => [...new Set(texts("the signals of waitForFirst()", names).map(stepName))]);
  if (signals.length < 1 || signals.length > SIGNALS_MAX)
    run.refuse(`${label} takes 1 to ${SIGNALS_MAX} signals, not ${signals.length}`);
  if (signals.includes(givenName))
    run.refuse(`${label} has the name of one of its signals; give the wait a name of its own`);
  const first = await firstOf(run, operation, name, signals, options);
  if (!first) return undefined;
  for (let { turn } = operation; turn && !turn.used.waits.has(first.signal); turn = turn.outer)
    turn.keptSignal ??= first.signal;
  const { schema } = parts[names.indexOf(first.signal)] ?? {};
  return { name: first.signal, value: await checkedValue(run, first.signal, first.value, schema, options.schema) };
}

/**
 * Waits, and returns the value of the signal, or undefined after the timeout. `prepare` runs before the wait,
 * unless the wait has already ended.
 */
export async function outcomeOf(
  run: StepRun,
  operation: Operation,
  wait: WaitJson,
  prepare?: () => Promise<void>,
): Promise<unknown> {
  const { name } = wait;
  const known = await run.values.reach("waits", name);
  // A wait that is left from an earlier turn must be deleted, or the server would return its timeout or keep
  // its deadline.
  const isLeftOver = known && known.state !== "signalled" && operation.turn?.isNewerThan(known);
  if (isLeftOver) await deleteLeftOver(run, operation, name, known);
  const end = isLeftOver || known?.state === "suspended" ? undefined : known;
  return awaitEnd(run, operation, wait, end, prepare);
}

/** Deletes a wait that an earlier turn has left, unless that could lose a signal that is just arriving. */
async function deleteLeftOver(run: StepRun, operation: Operation, name: string, { state }: Known): Promise<void> {
  if (state !== "timed_out" && !["sleep", "sleepUntil", "waitForFirst"].includes(operation.method)) {
    const advice = `reach it in every run of a turn, give it another name, or use \`windlass job reset ${run.job.id} --wait ${shellWord(name)}\`, and retry the job`;
    run.refuse(`${operation.label} has the name of a wait from before this turn of the loop; ${advice}`);
  }
  run.checkMayWait(operation);
  run.checked(() => operation.turn?.add("steps", CLEANUP_STEP));
  // The server deletes records only as part of a save, so this saves a random value.
  await store(run, operation, CLEANUP_STEP, quote(crypto.randomUUID()), { forget: { steps: [], waits: [name] } });
}

export async function firstOf(
  run: StepRun,
  operation: Operation,
  name: string,
  signals: string[],
  options: WaitOptions,
): Promise<{ signal: string; value: unknown } | undefined> {
  const outcome = await outcomeOf(run, operation, { name, signals, timeout_ms: timeoutOf(run, operation, options) });
  if (outcome === undefined) return undefined;
  const { signal, value } = Object(outcome);
  if (typeof signal !== "string" || value === undefined) {
    const advice = `delete it with \`windlass job reset ${run.job.id} --wait\` and that name, and retry the job`;
    run.refuse(
      `${operation.label} waits for ${signals.join(" or ")}, but a signal was sent to the wait's own name ${quote(name)}; ${advice}`,
    );
  }
  // The turn deletes the signal, unless a wait outside of the turn needs it in later runs.
  if (!run.names.has("waits", signal)) run.checked(() => operation.turn?.add("waits", signal));
  return { signal, value };
}

function timeoutOf(run: StepRun, { method }: Operation, options: WaitOptions): number | undefined {
  return run.checked(() => {
    checkKeys(`${method}()`, options, ["timeout", "schema"]);
    checkSchema("schema", options.schema);
    return optional(timeLeft, "timeout", options.timeout);
  });
}

/**
 * Converts a duration to milliseconds, and a negative one to 0. A duration such as `due - Date.now()` is
 * negative in the runs after the wait.
 */
export function timeLeft(name: string, duration: Duration): number {
  return boundedDuration(
    name,
    typeof duration === "number" && Number.isFinite(duration) ? Math.max(duration, 0) : duration,
  );
}

/** Passes the value of a signal through the schema of its type, and then through that of the wait. */
export async function checkedValue(
  { job }: StepRun,
  name: string,
  value: unknown,
  ...schemas: (Schema | undefined)[]
): Promise<unknown> {
  try {
    for (const schema of schemas) if (schema) value = await validate(schema, value, name, "signal");
    return value;
  } catch (error) {
    const command = `windlass job signal ${job.id} ${shellWord(name)} --replace --payload JSON`;
    if (error instanceof SchemaError) addAdvice(error, `to correct the signal, use \`${command}\``);
    throw error;
  }
}

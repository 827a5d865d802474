// Runs steps, and saves and reads their values.

import type { StepOptions } from "../../client/steps.js";
import {
  boundedDuration,
  byteLength,
  encodeLeniently,
  hasCode,
  messageOf,
  onAbort,
  optional,
  quote,
  seriesName,
  stepName,
  stepValue,
  TimeoutError,
  ValueNotSaved,
  within,
  withNulls,
  wellFormedJson,
} from "../../common.js";
import { checks } from "../../development.js";
import type { Operation } from "./place.js";
import { encodeFailure, failureIn, loopIn } from "./records.js";
import { RUN_HAS_ENDED, type StepRun } from "./run.js";
import type { SaveOptions } from "./step-backend.js";
import { type Known, PATCH_PREFIX } from "./values.js";

export type Work = (signal?: AbortSignal) => unknown;

/**
 * A value exceeds the limits of the job or of a proxy, or cannot be encoded. A retry would fail in the same
 * way.
 */
class Refused extends Error {}

export async function step(run: StepRun, operation: Operation, given: Work, options?: StepOptions): Promise<unknown> {
  const { name } = operation;
  const work = claimStep(run, operation, given, options);
  try {
    const json = await run.work(operation, async () => {
      const saved = await savedStep(run, operation);
      const failure = failureIn(saved);
      return saved && (!failure || failure.unsaved) ? saved : runStep(run, operation, work);
    });
    run.names.failed.delete(name);
    return valueOf(run, name, json);
  } catch (error) {
    // The handler may catch the error and try the step again.
    run.names.free("steps", [name]);
    if (!operation.inside && !(error instanceof ValueNotSaved)) run.names.failed.add(name);
    throw error;
  }
}

export async function save(run: StepRun, operation: Operation, value: unknown): Promise<void> {
  run.claim(operation, "steps");
  const json = encode(run, operation.name, value);
  checks?.warnIfInTransaction(run, operation, "whose rollback would not undo it; save after the commit");
  await store(run, operation, operation.name, json);
}

export async function saved(run: StepRun, { name }: Operation): Promise<unknown> {
  run.checked(() => stepName(name));
  await run.values.load();
  run.values.isReplayOver = true;
  const json = run.values.steps.get(name)?.json;
  if (!json || failureIn(json)) return undefined;
  const value = run.decode(name, json);
  return loopIn(json) ? Object(value).state : value;
}

export async function patched(run: StepRun, operation: Operation): Promise<boolean> {
  const name = PATCH_PREFIX + run.checked(() => stepName(operation.name));
  const isRepeated = run.names.has("steps", name);
  if (!isRepeated) run.claim(operation, "steps", name);
  const known = await replayed(run, { name, turn: isRepeated ? undefined : operation.turn });
  if (known) return known.json === "true";
  const isNew = !run.values.unreached("steps") && !run.values.unreached("waits");
  await store(run, operation, name, String(isNew));
  return isNew;
}

export async function closeSeries(run: StepRun, operation: Operation): Promise<void> {
  const close = run.checked(() => seriesName(operation.name));
  const name = `windlass:close:${close}`;
  if (!(await replayed(run, { name }))) await store(run, operation, name, "null", { close });
}

/** Checks the arguments of a step, and returns its function with the timeout applied. */
export function claimStep(run: StepRun, operation: Operation, work: Work, options?: StepOptions): Work {
  const { label, method } = operation;
  run.claim(operation, "steps");
  if (typeof work !== "function")
    run.refuse(`${label} needs a function, as in ${method}("charge", () => charge(order))`);
  const timeoutMs = run.checked(() => optional(boundedDuration, "timeout", options?.timeout));
  if (timeoutMs === undefined) return work;
  return async () => {
    const controller = new AbortController();
    const result = Promise.resolve(work(controller.signal));
    const stopListening = onAbort(run.job.signal, () => controller.abort(run.job.signal.reason));
    if (await within(result, timeoutMs).finally(stopListening)) return result;
    controller.abort(new TimeoutError(`${label} has exceeded its timeout of ${timeoutMs} ms`));
    result.then(
      () =>
        run.warn(`${label} has succeeded after its timeout, and its value is not saved; pass its signal to the work`),
      () => {},
    );
    throw controller.signal.reason;
  };
}

/**
 * Marks a step as reached, and returns its record if it has one. A record from before `turn` counts as
 * absent.
 */
export async function replayed(
  run: StepRun,
  { name, turn }: Pick<Operation, "name" | "turn">,
): Promise<Known | undefined> {
  const known = await run.values.reach("steps", name);
  return known && turn?.isNewerThan(known) ? undefined : known;
}

/**
 * Returns the JSON of the operation's own record, like `replayed`, but waits until that record is the next
 * outcome in the stored order.
 */
export async function savedOutcome(run: StepRun, operation: Operation): Promise<string | undefined> {
  const known = await replayed(run, operation);
  await run.order.pass(operation, known?.at);
  return known?.json;
}

export async function savedStep(run: StepRun, operation: Operation): Promise<string | undefined> {
  const json = await savedOutcome(run, operation);
  // A deployment may have replaced a loop with a step of the same name.
  if (loopIn(json))
    run.refuse(`${operation.label} has the name of a loop that the job has saved; give the step another name`);
  return json;
}

/** Decodes the record of a step whose function has returned. */
export function valueOf(run: StepRun, name: string, json: string): unknown {
  const failure = failureIn(json);
  if (failure) throw new ValueNotSaved(name, failure.error);
  return run.decode(name, json);
}

/** Calls the function of a step, and saves and returns its record. `onError` may return a record instead of throwing. */
export async function runStep(
  run: StepRun,
  operation: Operation,
  work: Work,
  onError?: (error: unknown) => string,
): Promise<string> {
  const { job, values } = run;
  const { name } = operation;
  const retryWait = failureIn(values.steps.get(name)?.json)?.wait;
  run.checked(() => values.checkRoom("steps", name));
  run.checkMayWork(operation);
  values.isReplayOver = true;
  let value: unknown;
  let failure: string | undefined;
  const stepTry = { hasEnded: false, hasEmitted: false };
  const checkTransactions = checks?.watchStep(run, operation);
  try {
    // The function is async so that its result is awaited inside the step. A query builder such as that of
    // Knex runs only when it is awaited.
    value = await run.calls.within(operation, { inside: operation, stepTry }, async () => work());
  } catch (error) {
    stepTry.hasEnded = true;
    // Discard the output of the failed try. A job that is being stopped keeps its partial output.
    if (stepTry.hasEmitted && !job.stopReason) job.sendEvent(JSON.stringify({ discard: name }));
    if (!onError || operation.wasAbandoned) throw error;
    await job.awaitStopSignal(error);
    failure = onError(error);
  }
  stepTry.hasEnded = true;
  if (operation.wasAbandoned) throw RUN_HAS_ENDED;
  if (!failure) checkTransactions?.();
  // The function may have returned early because of the stop, and later attempts would take its value as complete.
  if (job.mayBeCutShort || operation.wasStopped) job.throwIfStopped();
  checkFinished(run, name, value);

  // Delete the inner steps with this save. A later run skips them and never learns their names, so the turn
  // could not delete them, and the next turn would reuse their values.
  const steps = operation.turn && !failureIn(failure)?.wait ? [...(operation.inner ?? [])] : [];
  const forget = retryWait || steps.length > 0 ? { steps, waits: retryWait ? [retryWait] : [] } : undefined;
  try {
    return await write(run, operation, name, failure ?? encodeResult(run, name, value), { forget });
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    if (failure) run.refuse(error.message);
    const loss = encodeFailure({ failures: 1, error: error.message, wait: null, unsaved: true });
    return write(run, operation, name, loss, { forget }).catch(refuseFor(run));
  }
}

function checkFinished(run: StepRun, name: string, value: unknown): void {
  const unfinished = checks?.unfinishedIn(`${name}: value`, value);
  if (unfinished) run.refuse(unfinished.message);
}

function toRecord(...args: Parameters<typeof stepValue>): string {
  const json = stepValue(...args);
  if (failureIn(json))
    throw new TypeError(
      `${args[0]}: the value would be taken for a failure of tryStep(); rename its key windlass_failed`,
    );
  // The first run must get the same value as later ones.
  return wellFormedJson(json);
}

function encode(run: StepRun, name: string, value: unknown): string {
  checkFinished(run, name, value);
  return run.checked(() => toRecord(name, value, run.producer.options));
}

export function encodeState(run: StepRun, name: string, state: unknown): string {
  checkFinished(run, name, state);
  return run.checked(() => convert(run, name, state));
}

function encodeResult(run: StepRun, name: string, value: unknown): string {
  try {
    return convert(run, name, withNulls(value));
  } catch (error) {
    throw new Refused(messageOf(error));
  }
}

function convert(run: StepRun, name: string, value: unknown): string {
  return encodeLeniently(
    (rules) => toRecord(name, value, rules),
    run.producer.options,
    (refusal) => run.warnOnce("conversion", `the value of a step was converted: ${messageOf(refusal)}`),
  );
}

const refuseFor = (run: StepRun) => (error: unknown) =>
  error instanceof Refused ? run.refuse(error.message) : Promise.reject(error);

/** Saves a record that is not the result of a step's function. */
export function store(
  run: StepRun,
  operation: Operation,
  name: string,
  json: string,
  options: SaveOptions = {},
): Promise<string> {
  return run.work(operation, async () => {
    await run.values.reach("steps", name);
    return write(run, operation, name, json, options).catch(refuseFor(run));
  });
}

async function write(
  run: StepRun,
  operation: Operation,
  name: string,
  json: string,
  options: SaveOptions,
): Promise<string> {
  const { job, values } = run;
  const { forget, abandon = [] } = options;
  if (!failureIn(json)?.unsaved && !values.hasBytesFor(name, json))
    throw new Refused(`${quote(name)} exceeds the limit of 64 MiB for the steps of a job; store the data elsewhere`);
  run.checked(() => values.checkRoom("steps", name));
  values.isReplayOver = true;
  const isProgress = forget || !values.steps.has(name);
  // The save resets the job's attempts. This is noted before the request, so that `isLastAttempt()` in
  // another branch already takes it into account.
  if (isProgress && !job.keepsAttempts) job.advance();
  // A save may be sent on a second connection if the first is slow. That is safe only for a plain step
  // outside of loops, whose record is never replaced or deleted later in the run.
  const mayRace = operation.method === "step" && !operation.turn;
  let at: number | undefined;
  try {
    // A check of the open waits that is in flight could register a wait again after this save has deleted it.
    if (forget) await run.waits.checking;
    const saved = await run.order.save(operation, (notBefore) =>
      run.backend.save(name, json, { ...options, keepsAttempts: job.keepsAttempts, mayRace, notBefore }),
    );
    if (saved.cancelled || saved.expired) void run.enter(saved.cancelled ? "cancelled" : "expired");
    at = saved.at;
  } catch (error) {
    throw hasCode(error, "http", "too_large")
      ? new Refused(
          `${quote(name)} cannot be saved with ${byteLength(json)} bytes: ${error.message}; change the proxy's limit or the value`,
        )
      : error;
  }
  if (isProgress) job.hasEnqueued = false;
  if (forget) values.forget({ steps: forget.steps, waits: [...forget.waits, ...abandon] });
  values.set(name, { state: "saved", json });
  if (name === operation.name && run.calls.hasOthers(operation)) await run.order.pass(operation, at);
  return json;
}

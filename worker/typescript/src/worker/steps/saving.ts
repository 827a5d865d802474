// Runs steps, and saves and reads their values.

import { getEventListeners } from "node:events";
import { checkedCost } from "../../client/budget.js";
import type { StepOptions } from "../../client/steps.js";
import {
  boundedDuration,
  byteLength,
  Dead,
  Retry,
  Snooze,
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
import { warnIfInTransaction, watchStep } from "../../patches/transactions.js";
import { EndedByStop } from "../stop-reasons.js";
import { unfinishedIn } from "../unfinished.js";
import { draw, whenPaid } from "./costs.js";
import { shortened } from "./names.js";
import type { Operation, Place } from "./place.js";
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
  let isNew = false;
  try {
    const json = await whenPaid(run, operation, async () => {
      if (!isNew) {
        const saved = await savedStep(run, operation);
        const failure = failureIn(saved);
        if (saved && (!failure || failure.unsaved)) return saved;
        run.caught.replay(operation, failure);
        isNew = true;
      }
      return runStep(run, operation, work, (error) => run.caught.fail(operation, error));
    });
    return valueOf(run, operation, json);
  } catch (error) {
    // The handler may catch the error and try the step again.
    run.names.free("steps", [name]);
    throw error;
  }
}

export async function save(run: StepRun, operation: Operation, value: unknown): Promise<void> {
  run.claim(operation, "steps");
  const json = run.checked(() => toRecord(operation.name, value, run.producer.options));
  warnIfInTransaction(run, operation, "whose rollback would not undo it; save after the commit");
  await store(run, operation, operation.name, json);
}

export async function saved(run: StepRun, operation: Operation): Promise<unknown> {
  const names = [run.checked(() => stepName(operation.name))];
  for (let { turn } = operation; turn; turn = turn.outer) names.splice(-1, 0, turn.storedName(operation.name));
  await run.values.load();
  const name = names.find((name) => run.values.steps.has(name)) ?? operation.name;
  run.values.isReplayOver = true;
  const json = run.values.steps.get(name)?.json;
  if (!json || failureIn(json)) return undefined;
  const value = run.decode(name, json);
  return loopIn(json) ? Object(value).state : value;
}

export async function patched(run: StepRun, operation: Operation): Promise<boolean> {
  const name = shortened(
    PATCH_PREFIX,
    run.checked(() => stepName(operation.name)),
  );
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
  const cost = options?.cost;
  if (cost !== undefined) {
    operation.cost = run.checked(() => checkedCost(cost));
    run.checkNotInStep(operation);
  }
  return timeoutMs === undefined ? work : () => callWithTimeout(run, label, work, timeoutMs);
}

/** After the timeout it waits for the function's end, so that the handler cannot undo work that then succeeds. */
async function callWithTimeout(run: StepRun, label: string, work: Work, timeoutMs: number): Promise<unknown> {
  const controller = new AbortController();
  const { signal } = controller;
  let mayBeCutShort = false;
  Object.defineProperty(signal, "aborted", {
    get: () => ((mayBeCutShort = true), Reflect.get(AbortSignal.prototype, "aborted", signal)),
  });
  const result = Promise.resolve(work(signal));
  const stopListening = onAbort(run.job.signal, () => controller.abort(run.job.signal.reason));
  if (await within(result, timeoutMs).finally(stopListening)) return result;
  const hasUsedSignal = mayBeCutShort || getEventListeners(signal, "abort").length > 0;
  controller.abort(new TimeoutError(`${label} has exceeded its timeout of ${timeoutMs} ms`));
  mayBeCutShort = hasUsedSignal;
  // The value of a function that has seen the signal may be incomplete.
  if ((await within(result, run.job.stuckTimeoutMs).catch(() => false)) && !mayBeCutShort) return result;
  result.then(
    () =>
      run.warn(`${label} has returned after its timeout, and its value is not saved; throw if its signal is aborted`),
    () => {},
  );
  throw signal.reason;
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
export function valueOf(run: StepRun, { name, givenName }: Operation, json: string): unknown {
  const failure = failureIn(json);
  if (failure) throw Object.assign(new ValueNotSaved(name, failure.error), { step: givenName });
  return run.decode(name, json);
}

/** Calls the function of a step, and saves and returns its record. `onError` throws, or returns a record. */
export async function runStep(
  run: StepRun,
  operation: Operation,
  work: Work,
  onError: (error: unknown) => string | Promise<never>,
): Promise<string> {
  const { job, values } = run;
  const { name } = operation;
  await run.goOn(operation);
  const earlier = failureIn(values.steps.get(name)?.json);
  run.checked(() => values.checkRoom("steps", name));
  run.checkMayWork(operation);
  const drawId = operation.cost && (await draw(run, operation, operation.cost));
  values.isReplayOver = true;
  let value: unknown;
  let failure: string | undefined;
  const stepTry: NonNullable<Place["stepTry"]> = { hasEnded: false, hasEmitted: false };
  const correct = (): Promise<unknown> | undefined => {
    const { used } = stepTry;
    return drawId && used ? run.backend.correct(drawId, Object.fromEntries(used)) : undefined;
  };
  const checkTransactions = watchStep(run, operation);
  try {
    // The function is async so that its result is awaited inside the step. A query builder such as that of
    // Knex runs only when it is awaited.
    value = await run.calls.within(operation, { inside: operation, stepTry }, async () => work());
  } catch (error) {
    stepTry.hasEnded = true;
    // Discard the output of the failed try. A job that is being stopped keeps its partial output.
    if (stepTry.hasEmitted && !job.stopReason) job.sendEvent(JSON.stringify({ discard: name }));
    if (operation.wasAbandoned) throw error;
    await job.awaitStopSignal(error);
    // If the worker's stop has caused the error, abort the job, so that a handler that catches the error
    // cannot continue as if the step had failed.
    const isChosen = error instanceof Dead || error instanceof Retry || error instanceof Snooze;
    if (!job.stopReason && !isChosen && job.isCausedByStopping(error)) job.abort(new EndedByStop());
    // A stop or a lost lease ends the run, and does not count as a failure of the step.
    if (job.stopReason || hasCode(error, "stale_lease")) throw error;
    if (drawId) await correct();
    await run.caught.withdraw(error, operation);
    if (run.isMisused) throw RUN_HAS_ENDED;
    failure = await onError(error);
  }
  stepTry.hasEnded = true;
  if (operation.wasAbandoned) throw RUN_HAS_ENDED;
  if (!failure) checkTransactions();
  if (drawId && !failure && !job.stopReason) await correct();
  run.caught.forget(operation);
  // The function may have returned early because of the stop, and later attempts would take its value as complete.
  if (job.mayBeCutShort || operation.wasStopped) job.throwIfStopped();

  // Delete the inner steps with this save. A later run skips them and never learns their names, so the turn
  // could not delete them, and the next turn would reuse their values.
  const steps = operation.turn && !failureIn(failure)?.wait ? [...(operation.inner ?? [])] : [];
  // With `forget`, a value that replaces a failure counts as progress.
  const waits = earlier?.wait ? [earlier.wait] : [];
  const forget = earlier?.caught || waits.length + steps.length > 0 ? { steps, waits } : undefined;
  try {
    return await write(run, operation, name, failure ?? encodeResult(run, name, withNulls(value)), { forget });
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    if (failure) run.refuse(error.message);
    const loss = encodeFailure({ failures: 1, error: error.message, wait: null, unsaved: true });
    return write(run, operation, name, loss, { forget }).catch(refuseFor(run));
  }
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

export function encodeState(run: StepRun, name: string, state: unknown): string {
  try {
    return encodeResult(run, name, state);
  } catch (error) {
    if (error instanceof Refused) run.refuse(error.message);
    throw error;
  }
}

/** The work is done, so a conversion is better than the loss of the value. A driver's result has functions. */
function encodeResult(run: StepRun, name: string, value: unknown): string {
  const { options } = run.producer;
  try {
    return toRecord(name, value, { ...options, strictJson: true });
  } catch (refusal) {
    const unfinished = unfinishedIn(`${name}: value`, value, 0);
    if (unfinished) run.refuse(unfinished.message);
    try {
      const json = toRecord(name, value, { ...options, strictJson: false, omitsFunctions: true });
      if (options.strictJson) run.warnOnce("conversion", `the value of a step was converted: ${messageOf(refusal)}`);
      return json;
    } catch (error) {
      throw new Refused(messageOf(error));
    }
  }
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
    await run.goOn(operation);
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
  const hasRivals = (): boolean => run.calls.hasOthers(operation) || run.races.isOpen;
  // If the lease is lost during the save, the other calls fail first, although one of them may have an earlier outcome.
  const hadRivals = hasRivals();
  let at: number | undefined;
  try {
    // A check of the open waits that is in flight could register a wait again after this save has deleted it.
    if (forget) await run.waits.checking;
    while (!run.deferred.isEmpty) await run.deferred.flush();
    at = await run.order.save(operation, name, json, { ...options, keepsAttempts: job.keepsAttempts, mayRace });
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
  if (name === operation.name && (hadRivals || hasRivals())) await run.order.pass(operation, at);
  return json;
}

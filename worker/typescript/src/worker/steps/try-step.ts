// Runs a step that has its own retries, and whose last error is saved and replayed.

import type { TryStepOptions } from "../../client/steps.js";
import {
  boundedDuration,
  checkKeys,
  Dead,
  deadlineIn,
  DELAY_MS_MAX,
  Retry,
  Snooze,
  StepFailed,
  wholeNumber,
  within,
} from "../../common.js";
import { describe, summarise } from "../describe.js";
import { waitsForRoom } from "../no-room.js";
import { whenPaid } from "./costs.js";
import { isWithin, type Operation } from "./place.js";
import { encodeFailure, failureIn } from "./records.js";
import { SIBLINGS_WAIT_MS, type StepRun } from "./run.js";
import { claimStep, runStep, savedStep, valueOf, type Work } from "./saving.js";
import { outcomeOf } from "./waits.js";

const ATTEMPTS_MAX = 1_000_000;
/** The backoff stops doubling at this delay. A longer delay that the handler has asked for is kept. */
const BACKOFF_MS_MAX = 3_600_000;

export async function tryStep(
  run: StepRun,
  operation: Operation,
  given: Work,
  options: TryStepOptions = {},
): Promise<unknown> {
  const work = claimStep(run, operation, given, options);
  const [attempts, backoffMs] = run.checked(() => {
    checkKeys("tryStep()", options, ["attempts", "backoff", "timeout", "cost"]);
    return [
      wholeNumber("attempts", options.attempts ?? 1, 1, ATTEMPTS_MAX),
      boundedDuration("backoff", options.backoff ?? "1s"),
    ];
  });
  if (attempts > 1) run.checkNotInStep(operation);
  const backoffAfter = (failures: number): number =>
    Math.max(backoffMs, Math.min(backoffMs * 2 ** Math.min(failures - 1, 32), BACKOFF_MS_MAX));
  /** The delay after the last failure, if that was in this run. */
  let delayMs: number | undefined;
  const record = (failures: number, error: unknown): string => {
    if (error instanceof Snooze || waitsForRoom(run.job, error)) {
      run.keepSnooze(operation, error);
      throw error;
    }
    run.warn(`${operation.label} failed in attempt ${failures} of ${attempts}: ${describe(error)}`);
    delayMs = Math.min((error instanceof Retry ? error.afterMs : undefined) ?? backoffAfter(failures), DELAY_MS_MAX);
    const isLast = failures >= attempts || error instanceof Dead;
    const next = isLast
      ? { wait: null }
      : { wait: `retry-${crypto.randomUUID().slice(0, 8)}`, due: Date.now() + delayMs };
    return encodeFailure({ failures, error: summarise(error), ...next });
  };
  let json = await run.work(operation, () => savedStep(run, operation));
  for (;;) {
    const failure = failureIn(json);
    if (json && (!failure || failure.unsaved)) return valueOf(run, operation, json);
    // A record without failures is that of a `step` whose failure was withdrawn.
    if (failure?.wait === null && failure.failures > 0) {
      if (!operation.inside) await awaitSiblings(run, operation);
      throw Object.assign(new StepFailed(operation.name, failure.error, run.job.id), { step: operation.givenName });
    }
    // A step inside another one cannot wait, so it is retried at once. Its record has a backoff only if a
    // deployment has moved it there.
    if (failure?.wait && !operation.inside) {
      const dueMs = failure.due === undefined ? backoffAfter(failure.failures) : failure.due - Date.now();
      const leftMs = deadlineIn(delayMs ?? Math.min(dueMs, DELAY_MS_MAX));
      // The job cannot be suspended while other steps run, and they may be waiting for this one. The backoff
      // then passes in the worker.
      if (run.isIdle() || (await within(run.until(run.isIdle), leftMs())))
        await outcomeOf(run, operation, {
          name: failure.wait,
          type: "step_retry",
          step: operation.name,
          timeout_ms: leftMs(),
        });
      run.names.free("steps", operation.inner ?? []);
    }
    json = await whenPaid(run, operation, () =>
      runStep(run, operation, work, (error) => record((failure?.failures ?? 0) + 1, error)),
    );
  }
}

/**
 * Holds back a step's last failure until the concurrent steps have ended, so that the handler knows what to
 * undo.
 */
async function awaitSiblings(run: StepRun, operation: Operation): Promise<void> {
  await run.until(() => true);
  operation.hasFailed = true;
  const { pending } = run.calls;
  // In an ordered run, ignore the steps of other loops. Those loops delete their steps after each turn, so a
  // later run could not wait for the same steps, and would get a different order.
  const isReplayed = ({ turn }: Operation): boolean => !run.order.isOn || !turn || isWithin(operation, turn.loop);
  const steps = [...pending].filter((call) => ["step", "tryStep"].includes(call.method) && isReplayed(call));
  const own = steps.indexOf(operation);
  let next = 0;
  const haveEnded = (): boolean => {
    // Concurrent failures are thrown in the order of their calls, so that every run catches the same one.
    while (next < steps.length && (!pending.has(steps[next]) || (next >= own && steps[next].hasFailed))) next++;
    return next === steps.length;
  };
  run.waits.otherWork.stop();
  await within(run.until(haveEnded), SIBLINGS_WAIT_MS);
}

// Runs a step that has its own retries, and whose last error is saved and replayed.

import type { TryStepOptions } from "../../client/steps.js";
import {
  boundedDuration,
  checkKeys,
  Dead,
  DELAY_MS_MAX,
  hasCode,
  Retry,
  Snooze,
  StepFailed,
  wholeNumber,
} from "../../common.js";
import { describe, summarise } from "../describe.js";
import { waitsForRoom } from "../no-room.js";
import { EndedByStop } from "../stop-reasons.js";
import { encodeFailure, failureIn } from "./failure.js";
import type { StepRun } from "./run.js";
import { checkedNotLoop, claimStep, runStep, savedJson } from "./saving.js";
import { outcomeOf } from "./waits.js";

const ATTEMPTS_MAX = 1_000_000;
/** Doubling stops here. A longer delay that the handler has asked for is kept. */
const BACKOFF_MS_MAX = 3_600_000;

export function tryStep(
  run: StepRun,
  name: string,
  work: () => unknown,
  options: TryStepOptions = {},
): Promise<unknown> {
  return run.begin("tryStep", name, async (operation) => {
    claimStep(run, operation, name, work);
    const [attempts, backoffMs] = run.checked(() => {
      checkKeys("tryStep()", options, ["attempts", "backoff"]);
      return [
        wholeNumber("attempts", options.attempts ?? 1, 1, ATTEMPTS_MAX),
        boundedDuration("backoff", options.backoff ?? "1s"),
      ];
    });
    if (attempts > 1 && operation.inside) {
      run.refuse(
        `${operation.label} is inside ${operation.inside.label}, but waits between its attempts, and a step cannot be suspended; move it out of the step`,
      );
    }
    const backoffAfter = (failures: number): number =>
      Math.max(backoffMs, Math.min(backoffMs * 2 ** Math.min(failures - 1, 32), BACKOFF_MS_MAX));
    /** The delay after the last failure, if that was in this run. */
    let delayMs: number | undefined;
    const record = (failures: number, error: unknown): string => {
      // The job is interrupted here, so that a handler that catches the error cannot go on as if the step had failed.
      const isChosen = error instanceof Dead || error instanceof Retry || error instanceof Snooze;
      if (!run.job.stopReason && !isChosen && run.job.isCausedByStopping(error)) run.job.abort(new EndedByStop());
      // These end the run, and say nothing about the step.
      if (run.job.stopReason || hasCode(error, "stale_lease")) throw error;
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
    for (
      let json = checkedNotLoop(
        run,
        operation,
        await run.exclusiveOfWaits(operation, () => savedJson(run, name, operation.turn)),
      );
      ;
    ) {
      const failure = failureIn(json);
      if (json !== undefined && !failure) return run.decode(name, json);
      if (failure?.wait === null) {
        await run.awaitSiblings(operation);
        throw new StepFailed(name, failure.error, run.job.id);
      }
      // The failure has a wait although the step is inside another one only if the code has changed.
      if (failure && !operation.inside) {
        operation.retryAt = failure.due;
        // Another step may have suspended the job first, and that time counts for this step too.
        const leftMs =
          failure.due === undefined ? backoffAfter(failure.failures) : Math.max(failure.due - Date.now(), 0);
        // The job cannot be suspended while steps run, and they may be waiting for this one.
        const timeoutMs = await run.restAfterSteps(delayMs ?? Math.min(leftMs, DELAY_MS_MAX));
        if (timeoutMs !== undefined) await outcomeOf(run, operation, failure.wait, { timeoutMs });
        operation.retryAt = undefined;
        run.names.free("steps", operation.inner ?? []);
      }
      json = await run.exclusiveOfWaits(operation, () =>
        runStep(run, operation, name, work, (error) => record((failure?.failures ?? 0) + 1, error)),
      );
    }
  });
}

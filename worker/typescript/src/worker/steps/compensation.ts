// Asks the server to wake the job after a cancellation, and runs the compensation when it has.

import { errorIn, hasCode } from "../../common.js";
import { lacksRoute, tooOld } from "../../transport.js";
import type { Operation } from "./place.js";
import { RUN_HAS_ENDED, type StepRun } from "./run.js";

export function onCancel(run: StepRun, undo: () => unknown): Promise<void> {
  return run.begin("onCancel", undefined, async (operation) => {
    if (typeof undo !== "function")
      run.refuse('onCancel() needs a function, as in onCancel(() => job.step("refund", refund))');
    if (operation.inside || operation.turn)
      run.refuse(`onCancel() is inside ${operation.inside?.label ?? "a loop"}, which later runs skip; call it before`);
    if (run.hasCalledOnCancel) run.refuse("onCancel() is called twice in one run; undo everything in one function");
    run.hasCalledOnCancel = true;
    if (run.onCancelState === "woken") return compensate(run, operation, undo);
    // No step may have an effect before the server knows that it must be undone.
    await run.withGateClosed(run.track(operation, register(run, operation)));
  });
}

async function register(run: StepRun, operation: Operation): Promise<void> {
  await run.checkAwaited(operation);
  if (run.onCancelState !== undefined) return;
  run.job.throwIfStopped();
  await run.backend
    .wakeOnCancel()
    .catch((error) => (lacksRoute(error) ? run.refuse(tooOld(operation.label)) : Promise.reject(error)));
  run.onCancelState = "wake";
}

/** Ends the run. The handler sees neither the end nor an error, because it would go on with its ordinary work. */
async function compensate(run: StepRun, operation: Operation, undo: () => unknown): Promise<never> {
  run.beginCompensation();
  await run.checkAwaited(operation);
  try {
    await run.withGateClosed(run.track(operation, waitForChildren(run)));
    const hasSteps = await run.values.hasAnyStep();
    const { calls } = run;
    const error = errorIn(await run.within(operation, { isCompensation: true }, undo));
    if (error) throw error;
    if (hasSteps && run.calls === calls) {
      run.warnOnce(
        "empty compensation",
        "the compensation has used no step; the code after onCancel() does not run again and sets no variable, so read its steps with saved()",
      );
    }
    await run.finish(true, true);
  } catch (error) {
    if (error === RUN_HAS_ENDED) throw error;
    return run.fail(error);
  }
  run.job.complete();
  throw RUN_HAS_ENDED;
}

/** The server suspends a woken job until its earlier children have ended. */
async function waitForChildren(run: StepRun): Promise<void> {
  run.isWaitInFlight = true;
  try {
    await run.backend.wakeOnCancel();
  } catch (error) {
    if (!hasCode(error, "stale_lease")) throw error;
    run.job.suspend();
  } finally {
    run.isWaitInFlight = false;
  }
  if (run.job.isInterrupted) throw RUN_HAS_ENDED;
}

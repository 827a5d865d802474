// Asks the server to wake the job after a cancellation, and runs the compensation when it has.

import { errorIn, flag } from "../../common.js";
import { lacksRoute, tooOld } from "../../transport.js";
import type { Operation } from "./place.js";
import { RUN_HAS_ENDED, type StepRun } from "./run.js";

export async function onCancel(
  run: StepRun,
  operation: Operation,
  undo: () => unknown,
  options?: { ownNames?: boolean },
): Promise<void> {
  if (typeof undo !== "function")
    run.refuse('onCancel() needs a function, as in onCancel(() => job.step("refund", refund))');
  if (operation.inside || operation.turn)
    run.refuse(`onCancel() is inside ${operation.inside?.label ?? "a loop"}, which later runs skip; call it before`);
  if (run.names.undoPrefix !== undefined)
    run.refuse("onCancel() is called twice in one run; undo everything in one function");
  run.names.undoPrefix = run.checked(() => flag("ownNames", options?.ownNames ?? false)) ? "undo:" : "";
  if (run.onCancelState === "woken") return compensate(run, operation, undo);
  // No step may have an effect before the server knows that it must be undone.
  await run.holdSteps(run.track(operation, () => register(run, operation)));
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
  run.onCancelState = "compensating";
  await run.checkAwaited(operation);
  try {
    // The server suspends a woken job until its earlier children have ended.
    await run.maySuspend(operation, () => run.backend.wakeOnCancel().then(() => false));
    await run.values.passHandler(Number(run.job.headers["windlass-cancelled-at"] ?? 0));
    const error = errorIn(await run.calls.within(operation, { isCompensation: true }, undo));
    if (error) throw error;
    await run.finish(true, true);
  } catch (error) {
    if (error === RUN_HAS_ENDED) throw error;
    return run.fail(error);
  }
  run.job.complete();
  throw RUN_HAS_ENDED;
}

// Asks the server to wake the job after a cancellation, and runs the compensation when it has.

import { errorIn, flag, setRealTimeout } from "../../common.js";
import { currentCall } from "../call-context.js";
import { Cancelled } from "../stop-reasons.js";
import type { Operation } from "./place.js";
import { RUN_HAS_ENDED, type StepRun } from "./run.js";

/** How often a handler that is in no step asks whether its job was cancelled. */
const CANCELLATION_POLL_MS = 1_000;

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
  // The polling runs outside of the handler's context. Its requests would otherwise count as work of the
  // handler, and delay a suspension.
  currentCall.exit(() => stopWhenCancelled(run));
}

/**
 * Polls for a cancellation, and then stops the handler if it is in no step. The server does not interrupt a
 * job with a compensation, because it cannot know whether a step is running.
 */
function stopWhenCancelled(run: StepRun): void {
  const { job, backend } = run;
  const isOver = (): boolean => job.hasReturned || job.isInterrupted || job.stopReason !== undefined;
  const check = async (): Promise<void> => {
    if (isOver()) return;
    const isCancelled = run.isIdle() && (await backend.isCancelRequested().catch(() => false));
    if (isCancelled && run.isIdle() && !isOver()) job.abort(new Cancelled());
    else stopWhenCancelled(run);
  };
  setRealTimeout(() => void check(), CANCELLATION_POLL_MS).unref();
}

async function register(run: StepRun, operation: Operation): Promise<void> {
  await run.checkAwaited(operation);
  if (run.onCancelState !== undefined) return;
  run.job.throwIfStopped();
  await run.backend.wakeOnCancel();
  run.onCancelState = "wake";
}

/**
 * Runs the compensation, and then ends the run. The handler's call of `onCancel` does not return or throw the
 * compensation's error, because the handler would then continue with its ordinary work.
 */
async function compensate(run: StepRun, operation: Operation, undo: () => unknown): Promise<never> {
  run.onCancelState = "compensating";
  await run.checkAwaited(operation);
  try {
    // The server suspends a woken job until its earlier children have ended.
    await run.maySuspend(operation, () => run.backend.wakeOnCancel().then(() => false));
    await run.values.passHandler(Number(run.job.headers["windlass-cancelled-at"] ?? 0));
    const error = errorIn(await run.calls.within(operation, { isCompensation: true }, undo));
    if (error) throw error;
    await run.finish(undefined, true);
  } catch (error) {
    if (error === RUN_HAS_ENDED) throw error;
    return run.fail(error);
  }
  run.job.complete();
  throw RUN_HAS_ENDED;
}

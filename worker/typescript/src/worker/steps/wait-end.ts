// Awaits the end of one wait.

import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import type { WaitJson } from "./step-backend.js";
import type { Known } from "./values.js";

/** Returns the value of the signal, or `undefined` at the timeout. `end` is the end that is already known. */
export async function awaitEnd(
  run: StepRun,
  operation: Operation,
  wait: WaitJson,
  end?: Known,
  prepare?: () => Promise<void>,
): Promise<unknown> {
  const { name } = wait;
  run.checked(() => run.values.checkRoom("waits", name));
  // The copy is no wait, so that other outcomes can show the handler to be on its branch. None may return during
  // the saves, because this wait may already have an earlier end.
  if (!end && !run.caught.isEmpty)
    await run.track({ ...operation, isWait: false }, async () => run.caught.goOn(operation));
  if (!end && !run.deferred.isEmpty && !run.job.stopReason) await run.track(operation, () => run.deferred.flush());
  if (prepare && !end) {
    run.checkMayWait(operation);
    await run.work(operation, prepare);
  }
  const { state, json } = await run.waits.add(operation, wait, end);
  run.values.passWait(end);
  return state === "signalled" ? run.decode(name, json) : undefined;
}

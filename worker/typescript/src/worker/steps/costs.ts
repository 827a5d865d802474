// Draws the cost of a step before its function is called, and corrects it afterwards.

import { type Amounts, checkedAmounts, type Cost, type UsedAmounts } from "../../client/budget.js";
import { hasCode } from "../../common.js";
import type { Operation, Place } from "./place.js";
import { RUN_HAS_ENDED, type StepRun } from "./run.js";
import type { WaitJson } from "./step-backend.js";
import { awaitEnd } from "./wait-end.js";

/** Leaves `StepRun.work`, inside which the job cannot be suspended. */
class NoRoom extends Error {
  readonly wait: WaitJson;

  constructor(wait: WaitJson) {
    super("the budget has no room");
    this.wait = wait;
  }
}

/** Runs the work of a step. While its budget has no room, this waits and then repeats the work. */
export async function whenPaid<Value>(run: StepRun, operation: Operation, work: () => Promise<Value>): Promise<Value> {
  for (;;) {
    try {
      return await run.work(operation, work);
    } catch (error) {
      if (!(error instanceof NoRoom)) throw error;
      await awaitEnd(run, operation, error.wait);
      // The next draw deletes the wait on the server, so that it can begin again.
      run.values.forget({ steps: [], waits: [error.wait.name] });
    }
  }
}

/** Draws a cost, and returns the id of the draw. The caller must be inside `whenPaid`. */
export async function draw(run: StepRun, { name }: Operation, cost: Cost): Promise<string> {
  const drawn = await run.backend.draw(name, ++run.drawCount, cost).catch((error) => {
    // The handler must not take these errors for a failure of the step's function.
    if (hasCode(error, "too_large")) run.refuse(error.message);
    if (!hasCode(error, "not_found", "invalid")) throw error;
    run.endWith(error);
    throw RUN_HAS_ENDED;
  });
  if (drawn.draw === null) throw new NoRoom({ name: drawn.wait.name, timeout_ms: drawn.wait.timeout_ms });
  return drawn.draw;
}

/** Implements `JobContext.used`. */
export function addUsed(place: Place | undefined, amounts: UsedAmounts): void {
  // Only the outermost step can have a cost.
  while (place?.inside?.inside) place = place.inside;
  const [cost, stepTry] = [place?.inside?.cost, place?.stepTry];
  if (!cost || !stepTry) throw new TypeError("call used() inside the function of a step that has the option cost");
  // A provider may omit the figure, which must not fail a call that has been paid for.
  const known = Object.entries(amounts).filter(([, amount]) => amount !== undefined && amount !== null);
  if (known.length === 0 && Object.keys(amounts).length > 0) return;
  const entries = Object.entries(checkedAmounts(Object.fromEntries(known) as Amounts));
  const [unknown] = entries.find(([unit]) => !Object.hasOwn(cost.amounts, unit)) ?? [];
  if (unknown !== undefined)
    throw new TypeError(`the cost of the step has no unit ${unknown}; give it an estimate, which may be 0`);
  const used = (stepTry.used ??= new Map());
  for (const [unit, amount] of entries) used.set(unit, (used.get(unit) ?? 0) + amount);
}

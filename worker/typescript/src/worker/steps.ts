// The methods of a running job that use steps.
//
// A run is one call of the handler, and a turn is one call of a loop's function. The server stores an entry,
// or record, for each step, wait and signal of a job. A wait is open until a signal or its timeout ends it.
// In a job with a stored order, steps and waits return in the order of the times of their entries.

import { partsOf } from "../client/signals.js";
import { noOptions } from "../common.js";
import { addToBatch, runAll } from "./steps/children.js";
import { onCancel } from "./steps/compensation.js";
import { loop } from "./steps/loop.js";
import type { Operation } from "./steps/place.js";
import type { StepRun } from "./steps/run.js";
import { closeSeries, patched, save, saved, step } from "./steps/saving.js";
import { receive } from "./steps/series.js";
import { tryStep } from "./steps/try-step.js";
import { now, sleep, sleepUntil, waitFor, waitForFirst } from "./steps/waits.js";

/**
 * A method's implementation and its number of parameters. `options` lists the keys that are allowed in an
 * object that is passed after these parameters.
 */
type Method = [
  perform: (run: StepRun, operation: Operation, ...args: never[]) => Promise<unknown>,
  parameters: number,
  options?: string[],
];

export const STEP_METHODS = {
  addToBatch: [addToBatch, 1],
  closeSeries: [closeSeries, 1],
  loop: [loop, 3],
  now: [now, 0],
  onCancel: [onCancel, 1, ["ownNames"]],
  patched: [patched, 1],
  receive: [receive, 2],
  runAll: [runAll, 3],
  save: [save, 2],
  saved: [saved, 1],
  sleep: [sleep, 2],
  sleepUntil: [sleepUntil, 2],
  step: [step, 2, ["timeout", "cost"]],
  tryStep: [tryStep, 3],
  waitFor: [waitFor, 2],
  waitForFirst: [waitForFirst, 3],
} satisfies Record<string, Method>;

/** These methods take a signal from `defineSignal` in place of a name. */
const SIGNAL_METHODS = ["waitFor", "receive", "closeSeries"];

export type StepMethod = keyof typeof STEP_METHODS;

export function callMethod(run: StepRun, method: StepMethod, args: never[]): Promise<unknown> {
  const [perform, parameters, options]: Method = STEP_METHODS[method];
  noOptions(`${method}()`, args[parameters], options);
  const rest = method === "addToBatch" || method === "onCancel" ? args : args.slice(1);
  if (!SIGNAL_METHODS.includes(method)) return run.begin(method, args[0], (call) => perform(run, call, ...rest));
  const { name, schema } = partsOf(args[0]);
  return run.begin(method, name, (call) => perform(run, Object.assign(call, { schema }), ...rest));
}

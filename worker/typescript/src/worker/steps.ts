// The methods of a running job that use steps. Each takes the `StepRun` as its first argument.

export { addToBatch, runAll } from "./steps/children.js";
export { onCancel } from "./steps/compensation.js";
export { loop } from "./steps/loop.js";
export { save, saved, step } from "./steps/saving.js";
export { tryStep } from "./steps/try-step.js";
export { receive, sleep, waitFor, waitForFirst } from "./steps/waits.js";

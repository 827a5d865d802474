// Schedules callbacks so that a handler that has ended is reported before the next one starts, without
// spending a whole turn of the event loop on each handler.

import { setImmediate } from "node:timers";
import { IS_BUN } from "../common.js";

const waiting: (() => void)[] = [];

function resumeWaiting(): void {
  for (const resume of waiting.splice(0)) resume();
}

/** Resolves in a later callback of the event loop. Node has reported the pending unhandled rejections by then. */
function laterCallback(): Promise<void> {
  return new Promise((resolve) => waiting.push(resolve) === 1 && setImmediate(resumeWaiting));
}

/**
 * Resolves once the runtime has reported the pending unhandled rejections. Bun does so only after all callbacks of a
 * turn.
 */
export function rejectionsReported(): Promise<void> {
  return IS_BUN ? new Promise((resolve) => setImmediate(resolve)) : laterCallback();
}

/**
 * Runs each task in a callback of its own. Code that awaits `laterCallback` continues between two tasks, so a
 * task that blocks cannot delay it.
 */
export function runOneByOne(tasks: (() => void)[]): Promise<void> {
  for (const task of tasks) {
    setImmediate(task);
    setImmediate(resumeWaiting);
  }
  return new Promise((resolve) => setImmediate(resolve));
}

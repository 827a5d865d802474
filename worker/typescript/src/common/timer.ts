// A timer for code that starts and cancels one for every request. Node's timers are cheaper to restart than to create.

import { builtin } from "./runtime.js";

const AsyncResource = builtin?.("node:async_hooks").AsyncResource;
const nodeTimeout = builtin?.("node:timers").setTimeout;

interface Timer {
  handle: NodeJS.Timeout;
  task?: () => void;
}

/** The cancelled timers by duration. Each stays here until it would have fired, without keeping the process alive. */
const spareTimers = new Map<number, Timer[]>();

/** Calls `task` after `ms`, and returns a function that cancels it. `ms` must be one of a few values. */
export function startTimer(task: () => void, ms: number): () => void {
  // Fake timers, and those of other runtimes, cannot be shared between callers.
  if (!AsyncResource || setTimeout !== nodeTimeout) {
    const handle = setTimeout(task, ms);
    return () => clearTimeout(handle);
  }
  const spares = spareTimers.get(ms) ?? [];
  spareTimers.set(ms, spares);
  const timer = spares.pop() ?? createTimer(ms, spares);
  timer.handle.refresh().ref();
  // Without this, `task` would see the `AsyncLocalStorage` of the caller that created the handle.
  const context = new AsyncResource("WindlassTimer");
  const run = (): void => {
    timer.task = undefined;
    context.runInAsyncScope(task);
    context.emitDestroy();
  };
  timer.task = run;
  return () => {
    if (timer.task !== run) return;
    timer.task = undefined;
    context.emitDestroy();
    timer.handle.unref();
    spares.push(timer);
  };
}

function createTimer(ms: number, spares: Timer[]): Timer {
  const timer: Timer = {
    handle: setTimeout(() => (timer.task ? timer.task() : spares.splice(spares.indexOf(timer), 1)), ms),
  };
  return timer;
}

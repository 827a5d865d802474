// Turns an unhandled rejection or uncaught exception into the error of the job that has caused it.
//
// A permanent listener for either event would also keep the process alive after errors that belong to no job. This file
// therefore observes `uncaughtExceptionMonitor`, which has no such effect, and which unhandled rejections reach too.

import { isError } from "../errors.js";
import { currentCall } from "./call-context.js";
import { describe } from "./describe.js";

let watchers = 0;

export function isWatchingUncaught(): boolean {
  return watchers > 0;
}

/** Starts to watch, and returns the function that ends it. */
export function watchUncaught(): () => void {
  if (++watchers === 1) setListeners("on");
  return () => void (--watchers === 0 && setListeners("off"));
}

function setListeners(method: "on" | "off"): void {
  const events: NodeJS.EventEmitter = process;
  events[method]("uncaughtExceptionMonitor", onFatalError);
  events[method]("newListener", onListenerChange);
  events[method]("removeListener", onListenerChange);
  followApplication();
}

function onFatalError(error: unknown, origin: string): void {
  // Node emits this event next, and ends the process only if it has no listener.
  if (blame(error, origin === "unhandledRejection")) process.once("uncaughtException", () => {});
}

function onRejection(reason: unknown): void {
  blame(reason, true);
}

function onListenerChange(event: string, listener: unknown): void {
  if (event === "unhandledRejection" && listener !== onRejection) queueMicrotask(followApplication);
}

/** Rejections do not reach the monitor while the application listens for them, so this file listens for just as long. */
function followApplication(): void {
  process.off("unhandledRejection", onRejection);
  if (watchers > 0 && process.listenerCount("unhandledRejection") > 0) process.prependListener("unhandledRejection", onRejection);
}

/** Returns false if no handler has caused the error. */
function blame(thrown: unknown, isRejection: boolean): boolean {
  const call = currentCall.getStore();
  if (!call) return false;
  const what = isRejection ? "an unhandled rejection, probably from a missing await" : "an uncaught exception";
  const running = call.jobs.filter(({ stopReason, hasEnded }) => !stopReason && !hasEnded);
  if (running.length === 0) call.log("error", `${call.subject} has already ended or stopped, but has caused ${what}: ${describe(thrown)}`);
  for (const job of running) {
    job.log(`the error is ${what}`, "error");
    job.abort(isError(thrown) ? thrown : new Error(describe(thrown)));
  }
  return true;
}

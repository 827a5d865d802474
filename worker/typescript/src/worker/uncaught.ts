// Turns an unhandled rejection or uncaught exception into the error of the job that has caused it.
//
// A permanent listener for either event would also keep the process alive after errors that belong to no job. This file
// therefore observes `uncaughtExceptionMonitor`, which has no such effect, and which unhandled rejections reach too.

import { executionAsyncResource } from "node:async_hooks";
import { IS_BUN, isError, type Log, RunEnded, sharedValue } from "../common.js";
import { traceMicrotasks } from "../patches/microtasks.js";
import { callerFinders } from "../transport.js";
import { currentCall, runningCalls } from "./call-context.js";
import { describe } from "./describe.js";

/** The listeners for rejections of all copies of this file. A bundler or a hot reload can load it more than once. */
const ownListeners = sharedValue("rejections", new WeakSet());
ownListeners.add(onRejection);

let watchers = 0;
let isJobProcess = false;
let hasLostOutput = false;

export function isWatchingUncaught(): boolean {
  return watchers > 0;
}

/** Starts to watch, and returns the function that ends it. `isAlone` means that the process runs one call at a time. */
export function watchUncaught(log: Log, { isAlone = false } = {}): () => void {
  isJobProcess = isAlone;
  traceMicrotasks(log);
  if (++watchers === 1) setListeners("on");
  return () => void (--watchers === 0 && setListeners("off"));
}

function setListeners(method: "on" | "off"): void {
  const events: NodeJS.EventEmitter = process;
  events[method]("uncaughtExceptionMonitor", onFatalError);
  events[method]("newListener", onListenerChange);
  events[method]("removeListener", onListenerChange);
  for (const stream of [process.stdout, process.stderr] as NodeJS.EventEmitter[])
    stream[method]("error", onOutputError);
  followApplication();
}

/** Without a listener, each write to a closed pipe would be an uncaught exception of the job that logs. */
function onOutputError(error: Error): void {
  if (hasLostOutput) return;
  hasLostOutput = true;
  console.error(
    `windlass: cannot write the output of this process (${error.message}); the jobs continue, and their output is lost`,
  );
}

function onFatalError(error: unknown, origin: string): void {
  // Node emits this event next, and ends the process only if it has no listener.
  if (blame(error, origin === "unhandledRejection")) process.once("uncaughtException", () => {});
}

function onRejection(reason: unknown): void {
  if (blame(reason, true) || !IS_BUN || isApplicationListening()) return;
  // This listener must not hide an error that belongs to no job of any copy.
  if (!callerFinders.some((find) => find())) throw reason;
}

function onListenerChange(event: string, listener: unknown): void {
  if (event === "unhandledRejection" && listener !== onRejection) queueMicrotask(followApplication);
}

/**
 * Rejections do not reach the monitor while the application listens for them, so this file listens for just as long.
 */
function followApplication(): void {
  // In Bun they never reach it.
  const isNeeded = watchers > 0 && (IS_BUN || isApplicationListening());
  // Each change calls this function in the other copies, so a needless one would start an endless exchange.
  if (isNeeded === process.listeners("unhandledRejection").includes(onRejection)) return;
  if (isNeeded) process.prependListener("unhandledRejection", onRejection);
  else process.off("unhandledRejection", onRejection);
}

function isApplicationListening(): boolean {
  return process.listeners("unhandledRejection").some((listener) => !ownListeners.has(listener));
}

/** Returns false if no handler has caused the error. */
function blame(thrown: unknown, isRejection: boolean): boolean {
  const call = currentCall.getStore();
  if (isRejection && thrown instanceof RunEnded) return true;
  if (!call) return false;
  const { log } = call.producer;
  const what = isRejection ? "an unhandled rejection, probably from a missing await" : "an uncaught exception";
  let culprits = call.activeJobs;
  if (!isRejection && !call.isLatest && isSharedCallback()) {
    const suspects = [...runningCalls].flatMap(({ activeJobs }) => activeJobs);
    if (!isJobProcess) {
      const problem = `a connection or timer that several jobs may use has had ${what}, whose job is unknown unless you set the option isolate`;
      log("error", `${problem}: ${describe(thrown)}`);
      for (const job of suspects) job.log(`${problem}: ${describe(thrown).split("\n")[0]}`, "error");
      return true;
    }
    culprits = suspects;
  }
  if (culprits.length === 0)
    log("error", `${call.subject} has already ended or stopped, but has caused ${what}: ${describe(thrown)}`);
  for (const job of culprits) {
    job.log(`the error is ${what}`, "error");
    job.abort(isError(thrown) ? thrown : new Error(describe(thrown)));
  }
  return true;
}

/**
 * The callbacks of a connection or interval run in the context of the call that has started it, whichever call they
 * serve.
 */
function isSharedCallback(): boolean {
  // Bun does not reveal the resource. A job process is meant to keep only the connections of earlier calls.
  if (IS_BUN) return isJobProcess;
  const resource = executionAsyncResource();
  // Node has no public property that tells an interval from a timer.
  return ["TCP", "TLSWrap"].includes(resource.constructor?.name) || !!Reflect.get(resource, "_repeat");
}

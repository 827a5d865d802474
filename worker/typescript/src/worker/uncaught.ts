// Turns an unhandled rejection or uncaught exception into the error of the job that has caused it.
//
// A permanent listener for either event would also keep the process alive after errors that belong to no job.
// This file therefore listens for `uncaughtExceptionMonitor`, which does not prevent the exit, and is emitted
// for unhandled rejections too.

import { executionAsyncResource } from "node:async_hooks";
import { IS_BUN, isError, type Log, RunEnded, sharedValue } from "../common.js";
import { traceMicrotasks } from "../patches/microtasks.js";
import { callerFinders } from "../transport.js";
import { currentCall, runningCalls } from "./call-context.js";
import { describe } from "./describe.js";

/**
 * The `unhandledRejection` listeners of all copies of this file, which a bundler or a hot reload can load
 * more than once.
 */
const ownListeners = sharedValue("rejections", new WeakSet());
ownListeners.add(onRejection);

let watchers = 0;
let isJobProcess = false;
let hasLostOutput = false;

export function isWatchingUncaught(): boolean {
  return watchers > 0;
}

/**
 * Starts to watch for uncaught errors, and returns a function that stops it. `isAlone` means that the process
 * runs one call at a time.
 */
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

/**
 * Logs the first error of stdout or stderr. Without a listener, each write to a closed pipe would be an
 * uncaught exception of the job that logs.
 */
function onOutputError(error: Error): void {
  if (hasLostOutput) return;
  hasLostOutput = true;
  console.error(
    `windlass: cannot write the output of this process (${error.message}); the jobs continue, and their output is lost`,
  );
}

function onFatalError(error: unknown, origin: string): void {
  // Node emits `uncaughtException` next, and ends the process only if that has no listener.
  if (blame(error, origin === "unhandledRejection")) process.once("uncaughtException", () => {});
}

function onRejection(reason: unknown): void {
  if (blame(reason, true) || !IS_BUN || isApplicationListening()) return;
  // In Bun, throw the error again unless it belongs to a job of some copy of this package. This listener
  // would otherwise hide it.
  if (!callerFinders.some((find) => find())) throw reason;
}

function onListenerChange(event: string, listener: unknown): void {
  if (event === "unhandledRejection" && listener !== onRejection) queueMicrotask(followApplication);
}

/**
 * Listens for `unhandledRejection` for as long as the application does, because Node then does not pass
 * rejections to `uncaughtExceptionMonitor`.
 */
function followApplication(): void {
  // Bun never passes rejections to `uncaughtExceptionMonitor`, so it always needs the listener.
  const isNeeded = watchers > 0 && (IS_BUN || isApplicationListening());
  // Change nothing unless it is needed. Each change of the listeners calls this function in the other copies
  // of this file, which could go on for ever.
  if (isNeeded === process.listeners("unhandledRejection").includes(onRejection)) return;
  if (isNeeded) process.prependListener("unhandledRejection", onRejection);
  else process.off("unhandledRejection", onRejection);
}

function isApplicationListening(): boolean {
  return process.listeners("unhandledRejection").some((listener) => !ownListeners.has(listener));
}

/**
 * Fails the jobs whose handler has caused an error, or logs it if they are unknown or have ended. Returns
 * false if no handler has caused it.
 */
function blame(thrown: unknown, isRejection: boolean): boolean {
  const call = currentCall.getStore();
  if (isRejection && thrown instanceof RunEnded) return true;
  if (!call) return false;
  const { log } = call.producer;
  const what = isRejection ? "an unhandled rejection, probably from a missing await" : "an uncaught exception";
  let culprits = call.activeJobs;
  if (!isRejection && !call.isLatest && isSharedCallback()) {
    const suspects = runningCalls.values().flatMap(({ activeJobs }) => activeJobs);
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
 * Returns whether the running callback belongs to a connection or an interval. Such a callback runs in the
 * context of the call that has started it, even if it now serves another call.
 */
function isSharedCallback(): boolean {
  // Bun does not reveal the resource. In a job process, connections are the only resources that earlier calls
  // may leave, so assume that it is one.
  if (IS_BUN) return isJobProcess;
  const resource = executionAsyncResource();
  // Node has no public property that tells an interval from a timer.
  return ["TCP", "TLSWrap"].includes(resource.constructor?.name) || !!Reflect.get(resource, "_repeat");
}

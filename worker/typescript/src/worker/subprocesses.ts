// Ends the subprocesses that stopped handlers leave behind in the worker's own process.

import type { ChildProcess } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { readdirSync, readFileSync } from "node:fs";
import { type CallContext, currentCall } from "./call-context.js";

/**
 * Records the subprocesses that the handlers of `owner` start. The returned function kills those of the calls that were
 * told to stop. The others may be in use by the application, such as a browser that the first job has started for all.
 */
export function watchSubprocesses(owner: object): () => void {
  const running = new Map<ChildProcess, CallContext>();
  const onSpawn = (message: unknown): void => {
    const child = (message as { process: ChildProcess }).process;
    const call = currentCall.getStore();
    if (call?.owner !== owner) return;
    running.set(child, call);
    child.once("close", () => running.delete(child));
  };
  subscribe("child_process", onSpawn);
  return () => {
    unsubscribe("child_process", onSpawn);
    for (const [{ pid, exitCode, signalCode }, call] of running) {
      // The id of a process that has exited may belong to another one by now.
      if (call.wasStopped && pid !== undefined && exitCode === null && signalCode === null) killTree(pid);
    }
  };
}

/** Kills a process and, on Linux, its descendants. The command of `exec`, for example, is a child of its shell. */
export function killTree(root: number): void {
  const parents = readParents();
  const tree = new Set([root]);
  for (const member of tree) for (const [pid, parent] of parents) if (parent === member) tree.add(pid);
  tree.forEach(kill);
}

/** Kills a process, or with a negative id a process group. */
export function kill(id: number): void {
  try {
    process.kill(id, "SIGKILL");
  } catch {
    // It has already ended.
  }
}

/** Returns the id of each process with that of its parent, or nothing on a system without /proc. */
function readParents(): [number, number][] {
  const pids = orElse(() => readdirSync("/proc"), []).map(Number).filter(Number.isInteger);
  return pids.map((pid) => [pid, Number(/^PPid:\s*(\d+)/m.exec(orElse(() => readFileSync(`/proc/${pid}/status`, "utf8"), ""))?.[1])]);
}

function orElse<Value>(read: () => Value, fallback: Value): Value {
  try {
    return read();
  } catch {
    return fallback;
  }
}

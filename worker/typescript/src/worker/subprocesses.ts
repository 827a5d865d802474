// Ends the subprocesses that stopped handlers leave behind in the worker's own process.

import type { ChildProcess } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { sleep } from "../duration.js";
import { type CallContext, currentCall } from "./call-context.js";
import { descendantsOf, isAlive, killTrees, leadsGroup, type ProcessInfo } from "./process-tree.js";

/** How long the subprocesses of a failed or stopped call may take to react to `job.signal`. */
const END_WAIT_MS = 1_000;
const END_CHECK_MS = 20;

/** The subprocesses of one call. */
export class Subprocesses {
  readonly children = new Set<ChildProcess>();
  readonly #call: CallContext;
  #descendants: ProcessInfo[] = [];

  constructor(call: CallContext) {
    this.#call = call;
  }

  /** The id of a child that has exited may belong to another process by now. */
  get #childIds(): number[] {
    return [...this.children].flatMap(({ pid, exitCode, signalCode }) => (pid !== undefined && exitCode === null && signalCode === null ? pid : []));
  }

  get #livingIds(): number[] {
    return [...this.#childIds, ...this.#descendants.filter(isAlive).map(({ pid }) => pid)];
  }

  /** The children that may serve other jobs too, such as a browser or a compiler that the first job has started for all. */
  get #serviceIds(): number[] {
    return this.#childIds.filter((pid) => this.#call.lendsSocket || leadsGroup(pid));
  }

  /** Call this before `job.signal` is aborted. That may end a shell, after which nothing leads to its commands. */
  rememberDescendants(): void {
    const services = this.#serviceIds;
    this.#descendants = [...this.#descendants.filter(isAlive), ...descendantsOf(this.#childIds.filter((pid) => !services.includes(pid)))];
  }

  /** Waits a short time for the subprocesses to end, and then does the same as `endNow`. */
  async end(jobs: CallContext["jobs"]): Promise<void> {
    for (let waitedMs = 0; waitedMs < END_WAIT_MS && this.#livingIds.length > 0; waitedMs += END_CHECK_MS) await sleep(END_CHECK_MS);
    this.endNow(jobs);
  }

  /** Kills the subprocesses if the handler was told to stop. The errors of `jobs` name those that stay. */
  endNow(jobs: CallContext["jobs"]): void {
    // After an ordinary error nothing suggests that a subprocess is stuck, and the application may still need it.
    const spared = this.#call.wasStopped ? this.#serviceIds : this.#livingIds;
    killTrees(this.#livingIds.filter((pid) => !spared.includes(pid)));
    if (spared.length === 0) return;
    const line = `subprocess ${spared.join(", ")} was left running, because other jobs may use it; the option isolate ends all subprocesses before a retry`;
    for (const job of jobs) job.log(line, "warn");
  }

  killAll(): void {
    killTrees(this.#livingIds);
  }
}

/** Records the subprocesses that the handlers of `owner` start. The returned function kills those of the calls that were told to stop. */
export function watchSubprocesses(owner: object): () => void {
  const calls = new Set<CallContext>();
  const onSpawn = (message: unknown): void => {
    const child = (message as { process: ChildProcess }).process;
    const call = currentCall.getStore();
    if (call?.owner !== owner) return;
    const { children } = (call.subprocesses ??= new Subprocesses(call));
    children.add(child);
    calls.add(call);
    child.once("close", () => children.delete(child) && children.size === 0 && calls.delete(call));
  };
  subscribe("child_process", onSpawn);
  return () => {
    unsubscribe("child_process", onSpawn);
    for (const call of calls) if (call.wasStopped) call.subprocesses?.killAll();
  };
}

// Tracks the subprocesses that handlers leave behind in the worker's own process.
//
// A converter that one job has started cannot be told from a compiler or browser that a library has started
// for all jobs. A running worker therefore kills only the subprocesses that the handler has itself tried to
// end. For the others, it delays the retry.

import type { ChildProcess } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { sleep } from "../../common.js";
import { type CallContext, currentCall } from "../call-context.js";
import type { RunningJob } from "../running-job.js";
import { guard } from "./exit-guard.js";
import { countIfFailed } from "./group-signals.js";
import { descendantsOf, isAlive, killTrees, leadsGroup, type ProcessInfo } from "./process-tree.js";

/** How long subprocesses may take to react to `job.signal`. */
const REACT_MS = 1_000;
/**
 * How long running subprocesses delay the retry of a stopped job, unless `stuckTimeout` is shorter. It is
 * less than the 60 s after the timeout at which the server takes a job back.
 */
const HOLD_MS_MAX = 30_000;
const CHECK_EVERY_MS = 50;

/** The calls of all workers whose subprocesses may be running. */
const known = new Set<Subprocesses>();

/** The subprocesses of one call. */
export class Subprocesses {
  readonly #call: CallContext;
  /** Each child, with the descendants that it had when `job.signal` was aborted. */
  readonly #children = new Map<ChildProcess, ProcessInfo[]>();
  #mayHold = true;

  constructor(call: CallContext) {
    this.#call = call;
  }

  add(child: ChildProcess): void {
    this.#children.set(child, []);
    known.add(this);
    countIfFailed(child);
    // The child has no process id until the next tick. A detached one is not guarded, because it is meant to
    // outlive the process.
    process.nextTick(() => idOf(child).some(leadsGroup) || guard(child));
    child.once("close", () => {
      if (!this.#children.get(child)?.some(isAlive)) this.#children.delete(child);
      if (this.#children.size === 0) known.delete(this);
    });
  }

  #livingIds(isWanted: (child: ChildProcess) => boolean = () => true): number[] {
    return [...this.#children].flatMap(([child, descendants]) =>
      isWanted(child) ? [...idOf(child), ...descendants.filter(isAlive).map(({ pid }) => pid)] : [],
    );
  }

  /**
   * Records the descendants of the subprocesses. Call this before `job.signal` is aborted, because the abort
   * may end a shell, whose commands can then no longer be found.
   */
  rememberDescendants(): void {
    for (const [child, earlier] of this.#children)
      if (earlier.length === 0) this.#children.set(child, descendantsOf(idOf(child)));
  }

  /** Waits for the subprocesses after the handler has ended, and then does the same as `endNow`. */
  async end(jobs: RunningJob[]): Promise<void> {
    const isStopped = jobs.length > 0 && jobs.every(({ stopReason }) => stopReason);
    await this.#wait(REACT_MS);
    if (isStopped && this.#mayHold) {
      this.#killSignalled(jobs);
      await this.#wait(HOLD_MS_MAX - REACT_MS);
    }
    this.endNow(jobs);
  }

  /** Makes `end` return without further waiting. */
  stopHolding(): void {
    this.#mayHold = false;
  }

  async #wait(ms: number): Promise<void> {
    const deadline = performance.now() + ms;
    while (this.#mayHold && performance.now() < deadline && this.#livingIds().length > 0) await sleep(CHECK_EVERY_MS);
  }

  /**
   * Kills the subprocesses that the handler has tried to end. The logs of `jobs` name the killed subprocesses
   * and those that are left running.
   */
  endNow(jobs: RunningJob[]): void {
    this.stopHolding();
    const killed = this.#killSignalled(jobs);
    const left = this.#livingIds().filter((pid) => !killed.includes(pid));
    if (left.length === 0) return;
    this.#warn(
      jobs,
      `subprocess ${left.join(", ")} was left running, because other jobs may use it; pass job.signal to it, or set the option isolate`,
    );
  }

  #killSignalled(jobs: RunningJob[]): number[] {
    return this.#kill(
      this.#livingIds(({ killed }) => killed),
      jobs,
      "it had outlived the signal that the handler sent",
    );
  }

  /**
   * Kills all subprocesses of a call that a stopping worker has interrupted, because its jobs are about to
   * run elsewhere. Returns whether any was running.
   */
  killAll(jobs: RunningJob[]): boolean {
    this.stopHolding();
    return this.#kill(this.#livingIds(), jobs, "the worker is stopping").length > 0;
  }

  /** Kills the subprocesses, except for detached ones, which are meant to outlive the process. */
  killAtExit(): void {
    this.#kill(
      this.#livingIds((child) => !idOf(child).some(leadsGroup)),
      [],
      "the worker's process is ending",
    );
  }

  #kill(ids: number[], jobs: RunningJob[], why: string): number[] {
    if (ids.length === 0) return ids;
    for (const job of jobs) job.mayHaveLostSubprocess = true;
    killTrees(ids);
    this.#warn(jobs, `subprocess ${ids.join(", ")} was killed, because ${why}`);
    return ids;
  }

  #warn(jobs: RunningJob[], line: string): void {
    const open = jobs.filter(({ hasEnded }) => !hasEnded);
    if (jobs.length > 0 && open.length === 0) return;
    this.#call.producer.log("warn", `${this.#call.subject}: ${line}`);
    for (const job of open) job.log(line, "warn");
  }
}

/**
 * Returns the child's process id in a list, or an empty list if it has exited, because the id may then belong
 * to another process.
 */
function idOf({ pid, exitCode, signalCode }: ChildProcess): number[] {
  return pid !== undefined && exitCode === null && signalCode === null ? [pid] : [];
}

/**
 * Kills the remaining subprocesses of all calls. Call this only when the process is about to end, because
 * until then the application may use a subprocess that a job has started.
 */
export function killLeftSubprocesses(): void {
  for (const subprocesses of known) subprocesses.killAtExit();
}

/** Records the subprocesses that the handlers of `owner` start, until the returned function is called. */
export function watchSubprocesses(owner: object): () => void {
  const onSpawn = (message: unknown): void => {
    const call = currentCall.getStore();
    if (call?.owner === owner)
      (call.subprocesses ??= new Subprocesses(call)).add((message as { process: ChildProcess }).process);
  };
  subscribe("child_process", onSpawn);
  if (!process.listeners("exit").includes(killLeftSubprocesses)) process.on("exit", killLeftSubprocesses);
  return () => void unsubscribe("child_process", onSpawn);
}

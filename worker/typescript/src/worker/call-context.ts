// Identifies the handler call to which the running code belongs, including code in timers and callbacks.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Producer } from "../client/producer.js";
import { RenewedMap } from "../common.js";
import { callerFinders } from "../transport.js";
import type { Dispatcher } from "./dispatcher.js";
import type { Subprocesses } from "./process/subprocesses.js";
import type { RunningJob } from "./running-job.js";

export const currentCall = new AsyncLocalStorage<CallContext>();
callerFinders.push(() => currentCall.getStore());

/** Each call is its own key. */
export const runningCalls = new RenewedMap<CallContext, CallContext>();

/** The worker is notified of a wait for another job's result after this time. */
const LONG_WAIT_MS = 5_000;

let begunCalls = 0;

export class CallContext {
  /**
   * The jobs of the call. The list is emptied when the call ends, because a connection that the handler has
   * opened keeps this context, and would keep the jobs in memory.
   */
  jobs: RunningJob[];
  /** Names the jobs in the log. */
  readonly subject: string;
  readonly producer: Producer;
  /** Tells the calls of several workers in one process apart. */
  readonly owner: Dispatcher | undefined;
  /** Whether the handler was told to stop, so that it may have left work unfinished. */
  wasStopped = false;
  /** How long the code of this call has blocked the event loop. */
  blockedMs = 0;
  subprocesses: Subprocesses | undefined;
  /** The pending waits for results of other jobs that have lasted `LONG_WAIT_MS`. */
  readonly longWaits = new Set<{ queue: string }>();
  /** The calls of the client that the handler has begun and that have not ended. */
  pending: Set<Promise<unknown>> | undefined;
  readonly #number = ++begunCalls;

  constructor(jobs: RunningJob[], producer: Producer, owner: Dispatcher | undefined) {
    this.jobs = jobs;
    this.subject = subjectOf(jobs);
    this.producer = producer;
    this.owner = owner;
    runningCalls.set(this, this);
    for (const job of jobs) job.context = this;
  }

  /** The jobs that have neither ended nor been told to stop. */
  get activeJobs(): RunningJob[] {
    return this.jobs.filter(({ stopReason, hasEnded }) => !stopReason && !hasEnded);
  }

  /** Whether no other call has begun since this one. */
  get isLatest(): boolean {
    return this.#number === begunCalls;
  }

  isRunning(): boolean {
    return this.activeJobs.length > 0;
  }

  isServedBy(url: string): boolean {
    return this.producer.members.some(({ endpoint }) => endpoint.urls.includes(url));
  }

  waitForServer<Value>(request: Promise<Value>): Promise<Value> {
    return this.jobs.reduce((waiting, job) => job.waitForServer(waiting), request);
  }

  track<Value>(call: Promise<Value>): Promise<Value> {
    const pending = (this.pending ??= new Set()).add(call);
    // The new promise is an unhandled rejection if the handler does not await it.
    return call.finally(() => pending.delete(call));
  }

  waitForResult<Value>(queue: string, wait: Promise<Value>): Promise<Value> {
    const entry = { queue };
    const onTime = (): void => {
      this.longWaits.add(entry);
      this.owner?.onLongWait();
    };
    const timer = setTimeout(onTime, LONG_WAIT_MS);
    return wait.finally(() => {
      clearTimeout(timer);
      this.longWaits.delete(entry);
    });
  }

  end(): void {
    this.jobs = [];
    runningCalls.delete(this);
  }
}

export function subjectOf(jobs: readonly RunningJob[]): string {
  return `job ${jobs[0].id} (${jobs[0].kind})${jobs.length > 1 ? ` and ${jobs.length - 1} more` : ""}`;
}

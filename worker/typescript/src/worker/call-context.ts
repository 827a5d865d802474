// Identifies the call of a handler that has started the code that is running, also in timers and callbacks.

import { AsyncLocalStorage } from "node:async_hooks";
import { type Caller, callerFinders } from "../caller.js";
import type { Producer } from "../producer.js";
import type { RunningJob } from "./running-job.js";
import type { Subprocesses } from "./subprocesses.js";

export const currentCall = new AsyncLocalStorage<CallContext>();
callerFinders.push(() => currentCall.getStore());

/** The running calls that have written to a socket that another call has opened. */
export const socketBorrowers = new Set<CallContext>();

let begunCalls = 0;

export class CallContext implements Caller {
  /** Empty once the call has ended, because a connection that the handler has opened keeps its context for ever. */
  jobs: RunningJob[];
  /** Names the jobs in the log. */
  readonly subject: string;
  readonly producer: Producer;
  /** Tells the calls of several workers in one process apart. */
  readonly owner: object | undefined;
  /** Whether the handler was told to stop, so that it may have left work unfinished. */
  wasStopped = false;
  /** Whether another call has written to a socket that this one has opened. */
  lendsSocket = false;
  /** How long its own code has blocked the event loop. */
  blockedMs = 0;
  subprocesses: Subprocesses | undefined;
  readonly #number = ++begunCalls;

  constructor(jobs: RunningJob[], producer: Producer, owner: object | undefined) {
    this.jobs = jobs;
    this.subject = subjectOf(jobs);
    this.producer = producer;
    this.owner = owner;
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

  end(): void {
    this.jobs = [];
    socketBorrowers.delete(this);
  }
}

export function subjectOf(jobs: readonly RunningJob[]): string {
  return `job ${jobs[0].id} (${jobs[0].kind})${jobs.length > 1 ? ` and ${jobs.length - 1} more` : ""}`;
}

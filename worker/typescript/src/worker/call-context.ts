// Identifies the call of a handler that has started the code that is running, also in timers and callbacks.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Log } from "../log.js";
import type { RunningJob } from "./running-job.js";

export interface CallContext {
  /** Empty once the call has ended, because a connection that the handler has opened keeps its context for ever. */
  jobs: RunningJob[];
  /** Names the jobs in the log. */
  subject: string;
  log: Log;
  /** Tells the calls of several workers in one process apart. */
  owner: object | undefined;
  /** Whether the handler was told to stop, so that it may have left work unfinished. */
  wasStopped: boolean;
}

export const currentCall = new AsyncLocalStorage<CallContext>();

export function subjectOf(jobs: readonly RunningJob[]): string {
  return `job ${jobs[0].id} (${jobs[0].kind})${jobs.length > 1 ? ` and ${jobs.length - 1} more` : ""}`;
}

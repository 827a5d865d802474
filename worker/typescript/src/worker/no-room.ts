// Snoozes a job whose handler could not enqueue because of a quota or a length limit, so that these limits do
// not make accepted jobs dead.

import { Dead, PartlyEnqueued, QueueFull, Retry, Snooze, StoreFull, WindlassError } from "../common.js";
import { causesOf } from "./causes.js";
import type { RunningJob } from "./running-job.js";

const DELAY_MS_MIN = 5_000;
const DELAY_MS_MAX = 600_000;

/** Replaces the handler's error, which is its `cause`. */
export class NoRoom extends Snooze {
  constructor(job: RunningJob, cause: unknown) {
    // Snoozes are not counted, so the delay grows with the job's age instead of with a number of tries.
    const quarterMs = (Date.now() - job.enqueuedAt.getTime()) / 4;
    super(Math.min(Math.max(quarterMs, DELAY_MS_MIN), DELAY_MS_MAX), { cause });
  }
}

/**
 * Returns whether this error snoozes the job. A snooze uses no attempt, so the run must be safe to repeat any
 * number of times. That excludes a job with one attempt, and a run that would enqueue the same jobs again.
 */
export function waitsForRoom(job: RunningJob, error: unknown): boolean {
  return job.maxAttempts > 1 && !job.hasEnqueued && !job.stopReason && isCausedByRefusal(error);
}

function isCausedByRefusal(thrown: unknown, outer: unknown[] = []): boolean {
  // The first known error in the chain of causes decides. `Dead`, `Retry` and `Snooze` are the handler's own
  // choice, and any other error of the client means that the request may have been stored.
  const decides = (error: unknown): boolean =>
    [WindlassError, Dead, Retry, Snooze].some((known) => error instanceof known) && !(error instanceof PartlyEnqueued);
  const causes = causesOf(thrown);
  const deciding = causes.find(decides);
  if (deciding) return deciding instanceof StoreFull || deciding instanceof QueueFull;
  const group = causes.find((error) => error instanceof AggregateError);
  if (!group || outer.includes(group) || !Array.isArray(group.errors)) return false;
  return group.errors.length > 0 && group.errors.every((error) => isCausedByRefusal(error, [...outer, group]));
}

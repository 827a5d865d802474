// Converts the outcome of a job to its report, and logs a failure.

import { isFatal, type Log, messageOf, Retry, Snooze, Throttle } from "../common.js";
import type { Outcome } from "./attempt.js";
import { subjectOf } from "./call-context.js";
import { describe, summarise } from "./describe.js";
import { NoRoom } from "./no-room.js";
import { RELEASE, type Report } from "./protocol.js";
import type { StoredResult } from "./results.js";
import type { RunningJob } from "./running-job.js";
import { Cancelled, Interrupted, Released, TimedOut } from "./stop-reasons.js";

/**
 * Returns the report for an outcome, or undefined for a suspended job, whose lease the server has already
 * ended. `note` says how the worker has ended a handler that did not stop by itself.
 */
export function conclude(job: RunningJob, outcome: Outcome, log: Log, note?: string): Report | undefined {
  if (job.isSuspended) return undefined;
  if (outcome.ok) return success(outcome.stored);
  const { error } = outcome;
  if (error instanceof Released) return RELEASE;
  if (error instanceof NoRoom) {
    log(
      "warn",
      `${subjectOf([job])} runs again in ${Math.round(error.delayMs / 1_000)} s without using an attempt: ${messageOf(error.cause)}`,
    );
  }
  if (error instanceof Snooze)
    return {
      action: "snooze",
      body: JSON.stringify({
        delay_ms: error.delayMs,
        throttle: error instanceof Throttle,
        reason: error.cause === undefined ? undefined : summarise(error.cause),
      }),
    };
  const subject = subjectOf([job]);
  const fail = (text: string, next?: object): Report => ({
    action: "fail",
    body: JSON.stringify({ error: job.withLog(text), ...next }),
  });
  const noted = (text: string): string => (note ? `${text}; ${note}` : text);
  const reason = job.firstStopReason;
  if (error === reason && error instanceof Interrupted) {
    const isDead = job.countsAsFailure(error);
    log(
      isDead ? "error" : "warn",
      `${subject} ${error.event} and ${isDead ? "is dead, because it has only one attempt" : "returns to the queue"}`,
    );
    return isDead ? fail(`${error.why}, and the job has only one attempt`, { outcome: "dead" }) : RELEASE;
  }
  // The texts below for a cancellation and a timeout are the same as those that the server uses.
  if (reason && !job.countsAsFailure(error)) {
    log("warn", `${subject} has stopped: ${noted(reason.message)}`);
    return reason instanceof Cancelled
      ? fail(noted("cancelled on request"), { outcome: "cancelled" })
      : fail(describe(error));
  }
  // A job whose own work had settled has not timed out. It was only waiting for the other jobs of its call.
  if (reason instanceof TimedOut && (error === reason || !job.hasSettled)) {
    log(
      isLast(job) ? "error" : "warn",
      `${subject} ${fate(job, "was stopped", isLast(job))}: ${noted(reason.message)}`,
    );
    return fail(noted(`the job ran longer than its timeout of ${reason.timeoutMs} ms`));
  }
  const text = note ? `${describe(error)}\n${note}` : describe(error);
  log("error", `${subject} ${fate(job, "failed", isFatal(error) || isLast(job))}: ${text}`);
  return fail(
    text,
    isFatal(error) ? { outcome: "dead" } : error instanceof Retry ? { retry_in_ms: error.afterMs } : {},
  );
}

const isLast = (job: RunningJob): boolean => job.countedAttempt >= job.maxAttempts;

function fate(job: RunningJob, what: string, isDead: boolean): string {
  const event = `${what} in attempt ${job.countedAttempt} of ${job.maxAttempts}`;
  return isDead ? `${event} and is dead` : `will be retried after it ${event}`;
}

function success(stored: StoredResult | undefined): Report {
  if (!stored) return { action: "ack", body: "{}" };
  const { json, note, isNeeded } = stored;
  return { action: "ack", body: note ? JSON.stringify({ note }) : `{"result":${json}}`, needsResult: isNeeded };
}

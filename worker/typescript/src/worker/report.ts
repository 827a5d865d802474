// Converts the outcome of a job to its report, and logs a failure.

import { Dead, type Log, messageOf, Retry, Snooze, Throttle } from "../common.js";
import type { Outcome } from "./attempt.js";
import { subjectOf } from "./call-context.js";
import { describe, summarise } from "./describe.js";
import { NoRoom } from "./no-room.js";
import { RELEASE, type Report, startsOnlyOnce } from "./protocol.js";
import { encodeResult } from "./results.js";
import type { RunningJob } from "./running-job.js";
import { Cancelled, Interrupted, LeaseLost, Released, TimedOut } from "./stop-reasons.js";

interface Circumstances {
  log: Log;
  releaseOnStop: boolean;
  /** How the worker has ended a handler that did not stop by itself. */
  note?: string | undefined;
}

/** Returns undefined for a suspended job, whose lease the server has already ended. */
export function conclude(
  job: RunningJob,
  outcome: Outcome,
  { log, releaseOnStop, note }: Circumstances,
): Report | undefined {
  if (job.isSuspended) return undefined;
  if (outcome.ok) return success(job, outcome.result, log);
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
  if (error === job.firstStopReason && error instanceof Interrupted) {
    const isDead = startsOnlyOnce(job.delivery, releaseOnStop);
    log(
      isDead ? "error" : "warn",
      `${subject} ${error.event} and ${isDead ? "is dead, because it has only one attempt" : "returns to the queue"}`,
    );
    return isDead ? fail(`${error.why}, and the job has only one attempt`, { outcome: "dead" }) : RELEASE;
  }
  const hasFailedInTime = job.hasSettled && job.firstStopReason instanceof TimedOut && error !== job.firstStopReason;
  const reason = hasFailedInTime ? undefined : job.firstStopReason;
  if (
    reason instanceof TimedOut ||
    reason instanceof Cancelled ||
    (reason instanceof LeaseLost && !(reason instanceof Interrupted))
  ) {
    log("warn", `${subject} has stopped: ${noted(reason.message)}`);
    // The server uses the same texts for a timeout and a cancellation.
    if (reason instanceof TimedOut) return fail(noted(`the job ran longer than its timeout of ${reason.timeoutMs} ms`));
    return reason instanceof Cancelled
      ? fail(noted("cancelled on request"), { outcome: "cancelled" })
      : fail(describe(error));
  }
  const text = note ? `${describe(error)}\n${note}` : describe(error);
  const attempt = job.countedAttempt;
  const isLast = error instanceof Dead || attempt >= job.maxAttempts;
  log("error", `${subject} failed in attempt ${attempt} of ${job.maxAttempts}${isLast ? " and is dead" : ""}: ${text}`);
  return fail(
    text,
    error instanceof Dead ? { outcome: "dead" } : error instanceof Retry ? { retry_in_ms: error.afterMs } : {},
  );
}

function success(job: RunningJob, result: unknown, log: Log): Report {
  if (result === undefined) return { action: "ack", body: "{}" };
  const { json, note } = encodeResult(job, result, log);
  return { action: "ack", body: note ? JSON.stringify({ note }) : `{"result":${json}}` };
}

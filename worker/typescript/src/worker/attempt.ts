// Runs a handler, and converts each job's outcome to a report.

import { inspect, types } from "node:util";
import { isError, messageOf } from "../errors.js";
import type { Handler } from "../handler.js";
import { toJson } from "../json.js";
import type { Log } from "../log.js";
import { Dead, errorIn, Retry, Snooze, Throttle } from "../outcomes.js";
import { validate } from "../schema.js";
import type { Span } from "../spans.js";
import { type Report, RESULT_NOT_KEPT } from "./protocol.js";
import type { RunningJob } from "./running-job.js";

/** The server's limit. Checking it here also bounds the size of a request with many reports. */
const RESULT_BYTES_MAX = 1024 * 1024;
/** The number of characters of an error that are reported. */
const ERROR_LENGTH_MAX = 8_000;

export type Outcome = { ok: true; result: unknown } | { ok: false; error: unknown };

/**
 * Calls a handler once, and passes the outcome of each job to `end`. A job is left out of the call if its payload does
 * not fit or if it should already stop.
 */
export async function attempt(handler: Handler, all: RunningJob[], report: (job: RunningJob, outcome: Outcome) => void): Promise<void> {
  const { payloadSchema, spans } = handler.source;
  const spanOf = spans && new Map(all.map((job) => [job, spans.process(job)]));
  const own = (job: RunningJob): Span => spanOf?.get(job) as Span;
  const end = (job: RunningJob, outcome: Outcome): void => {
    spans?.end(own(job), outcome.ok ? undefined : outcome);
    report(job, outcome);
  };
  const jobs: RunningJob[] = [];
  const payloads: unknown[] = [];
  for (const job of all) {
    try {
      const payload = payloadSchema ? await validate(payloadSchema, job.payload, job.kind, "payload") : job.payload;
      if (job.stopReason) throw job.stopReason;
      jobs.push(job);
      payloads.push(payload);
    } catch (error) {
      end(job, { ok: false, error });
    }
  }
  if (jobs.length === 0) return;
  let outcomes: Outcome[];
  const batch = handler.many && spans?.batch(jobs[0], jobs.map(own));
  try {
    const call = (): unknown => handler.call(payloads, jobs);
    const returned = await (spans ? spans.inside(batch ?? own(jobs[0]), call) : call());
    outcomes = handler.many ? outcomesOfMany(returned, jobs) : [{ ok: true, result: returned }];
  } catch (error) {
    outcomes = jobs.map(() => ({ ok: false, error }));
  }
  if (batch) spans?.end(batch, outcomes.find(isFailure));
  jobs.forEach((job, index) => end(job, outcomes[index]));
}

function isFailure(outcome: Outcome): outcome is Outcome & { ok: false } {
  return !outcome.ok && !(outcome.error instanceof Snooze);
}

function outcomesOfMany(returned: unknown, jobs: RunningJob[]): Outcome[] {
  if (returned === undefined) return jobs.map(() => ({ ok: true, result: undefined }));
  if (!Array.isArray(returned) || returned.length !== jobs.length) {
    const what = Array.isArray(returned) ? `${returned.length} outcomes` : "a value that is not an array";
    throw new TypeError(`the handler returned ${what} for ${jobs.length} jobs; return one outcome for each job, or nothing`);
  }
  // A promise would count as a success, whatever becomes of it.
  if (returned.some(types.isPromise)) {
    void Promise.allSettled(returned);
    throw new TypeError("the handler returned an array of promises; await them with Promise.all");
  }
  return Array.from(returned, outcomeOfEntry);
}

function outcomeOfEntry(entry: unknown): Outcome {
  if (isSettled(entry) && entry.status === "rejected") return { ok: false, error: entry.reason };
  const result = isSettled(entry) && entry.status === "fulfilled" ? entry.value : entry;
  const error = errorIn(result);
  return error ? { ok: false, error } : { ok: true, result };
}

/** Returns whether a value has exactly the form of an entry of `Promise.allSettled`. */
function isSettled(value: unknown): value is PromiseSettledResult<unknown> {
  if (typeof value !== "object" || value === null || !("status" in value) || Object.keys(value).length !== 2) return false;
  return value.status === "fulfilled" ? "value" in value : value.status === "rejected" && "reason" in value;
}

export function reportOf(job: RunningJob, outcome: Outcome, log: Log): Report {
  if (outcome.ok && outcome.result === undefined) return { action: "ack", body: "{}" };
  if (outcome.ok) {
    const { json, note } = encodeResult(job, outcome.result, log);
    return { action: "ack", body: note ? JSON.stringify({ note }) : `{"result":${json}}` };
  }
  const { error } = outcome;
  if (error instanceof Snooze) {
    return { action: "snooze", body: JSON.stringify({ delay_ms: error.delayMs, throttle: error instanceof Throttle }) };
  }
  const next = error instanceof Dead ? { outcome: "dead" } : error instanceof Retry ? { retry_in_ms: error.afterMs } : {};
  return { action: "fail", body: JSON.stringify({ error: job.withLog(describe(error)), ...next }) };
}

/** The work is done, so the job succeeds even if its result cannot be stored. `note` then says why. */
export function encodeResult(job: RunningJob, result: unknown, log: Log): { json: string; note: string } {
  try {
    const json = toJson("result", result);
    const bytes = Buffer.byteLength(json);
    if (bytes > RESULT_BYTES_MAX) throw new Error(`it has ${bytes} bytes, which is more than 1 MiB`);
    return { json, note: "" };
  } catch (error) {
    const note = `${RESULT_NOT_KEPT}: ${messageOf(error).slice(0, ERROR_LENGTH_MAX).toWellFormed()}`;
    log("warn", `job ${job.id} (${job.kind}) succeeded, but ${note}`);
    return { json: "null", note };
  }
}

/** Converts any thrown value to valid Unicode text. An error has its stack and its causes. */
export function describe(thrown: unknown): string {
  let text: string;
  try {
    text = typeof thrown === "string" ? thrown : isError(thrown) ? describeError(thrown, 0) : inspect(thrown);
  } catch {
    text = `a thrown ${typeof thrown} that cannot be shown`;
  }
  return text.slice(0, ERROR_LENGTH_MAX).toWellFormed();
}

/** The length to which a chain of causes is followed. It may be a cycle. */
const CAUSES_MAX = 4;

/** Leaves out the other properties, because the errors of HTTP clients carry their request with its credentials. */
function describeError(error: Error, depth: number): string {
  const stack = String(error.stack ?? "");
  // A stack does not show changes to the message that were made after the error was created.
  const text = stack !== "" && stack.includes(error.message) ? stack : `${String(error)}\n${stack}`.trim();
  const cause = error instanceof AggregateError ? error.errors[0] : error.cause;
  return isError(cause) && depth < CAUSES_MAX ? `${text}\ncaused by ${describeError(cause, depth + 1)}` : text;
}

// Checks and encodes the result and the output of a job.

import type { Source } from "../client/handler.js";
import { Dead, messageOf, storedForm, toJson, withNulls } from "../common.js";
import type { Outcome } from "./attempt.js";
import { subjectOf } from "./call-context.js";
import { ERROR_LENGTH_MAX } from "./describe.js";
import { RESULT_NOT_KEPT } from "./protocol.js";
import type { RunningJob } from "./running-job.js";
import { unfinishedIn } from "./unfinished.js";

/** The server's limit for a result. Checking it here also bounds the size of a request with many reports. */
const RESULT_BYTES_MAX = 1024 * 1024;

function convert(job: RunningJob, name: string, value: unknown, omitsFunctions = false): string {
  const producer = job.context?.producer;
  const rules = producer?.options ?? {};
  if (!rules.strictJson) return toJson(name, value, { ...rules, omitsFunctions });
  try {
    return toJson(name, value, rules);
  } catch (refusal) {
    // The work is done, so a conversion is better than the loss of the value.
    const json = toJson(name, value, { ...rules, strictJson: false, omitsFunctions });
    producer?.warnOnce(
      `${subjectOf([job])}: the ${name} was converted: ${messageOf(refusal)}`,
      `converted ${name}:${job.kind}`,
    );
    return json;
  }
}

/** A result as it is reported. */
export interface StoredResult {
  json: string;
  /** Why the result is not stored, if it is not. */
  note?: string;
  /** Whether the job must not succeed without it. */
  isNeeded?: boolean;
}

/** Returns the outcome of a job whose handler has returned `result`. */
export async function outcomeWith(job: RunningJob, result: unknown, source: Source): Promise<Outcome> {
  const { resultSchema, producer } = source;
  const isNeeded = resultSchema !== undefined || "windlass-workflow" in job.headers;
  try {
    let json: string;
    try {
      json = toJson("result", withNulls(result), { bigint: producer.options.bigint, strictJson: true });
    } catch {
      // Unfinished work is never plain data, so other results need not be searched.
      const error = unfinishedIn("result", result);
      if (error) return { ok: false, error };
      // The result of a database driver has functions, which must not make the job dead.
      json = convert(job, "result", withNulls(result), isNeeded);
    }
    const subject = { kind: job.kind, part: "result", rules: producer.options, fixesDefaults: true } as const;
    if (resultSchema) json = await storedForm(resultSchema, json, subject);
    const bytes = Buffer.byteLength(json);
    if (bytes > RESULT_BYTES_MAX) throw new Error(`it has ${bytes} bytes, which is more than 1 MiB`);
    return { ok: true, result, stored: { json, isNeeded } };
  } catch (error) {
    const note = `${RESULT_NOT_KEPT}: ${messageOf(error).slice(0, ERROR_LENGTH_MAX).toWellFormed()}`;
    // Another attempt would repeat the finished work, and probably return the same result.
    if (isNeeded) return { ok: false, error: new Dead(`the handler has finished, but ${note}`) };
    producer.log("warn", `${subjectOf([job])} succeeded, but ${note}`);
    return { ok: true, result, stored: { json: "null", note } };
  }
}

/** Returns undefined for a value that cannot be sent, and warns once for each kind. */
export function encodeOutput(job: RunningJob, name: string, value: unknown, bytesMax: number): string | undefined {
  const producer = job.context?.producer;
  try {
    const json = convert(job, name, value);
    const bytes = Buffer.byteLength(json);
    if (bytes > bytesMax) throw new Error(`it has ${bytes} bytes, but the limit is ${bytesMax}`);
    return json;
  } catch (error) {
    producer?.warnOnce(`${subjectOf([job])}: ${name} is dropped: ${messageOf(error)}`, `${name}:${job.kind}`);
    return undefined;
  }
}

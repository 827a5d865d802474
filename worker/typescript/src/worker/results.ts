// Checks and encodes the result and the output of a job. The job succeeds even if they cannot be stored.

import type { Producer } from "../client/producer.js";
import {
  encodeLeniently,
  isPlain,
  type Log,
  messageOf,
  parseValue,
  type Schema,
  SchemaError,
  tagOf,
  toJson,
  validate,
  withNulls,
} from "../common.js";
import { subjectOf } from "./call-context.js";
import { ERROR_LENGTH_MAX } from "./describe.js";
import { RESULT_NOT_KEPT } from "./protocol.js";
import type { RunningJob } from "./running-job.js";

/** The server's limit for a result. Checking it here also bounds the size of a request with many reports. */
const RESULT_BYTES_MAX = 1024 * 1024;

function convert(job: RunningJob, name: string, value: unknown): string {
  const producer = job.context?.producer;
  return encodeLeniently(
    (rules) => toJson(name, value, rules),
    producer?.options ?? {},
    (refusal) =>
      producer?.warnOnce(
        `${subjectOf([job])}: the ${name} was converted: ${messageOf(refusal)}`,
        `converted ${name}:${job.kind}`,
      ),
  );
}

/** Encodes a result. If it cannot be stored, `note` says why, and otherwise it is empty. */
export function encodeResult(job: RunningJob, result: unknown, log: Log): { json: string; note: string } {
  try {
    const json = convert(job, "result", withNulls(result));
    const bytes = Buffer.byteLength(json);
    if (bytes > RESULT_BYTES_MAX) throw new Error(`it has ${bytes} bytes, which is more than 1 MiB`);
    return { json, note: "" };
  } catch (error) {
    const note = `${RESULT_NOT_KEPT}: ${messageOf(error).slice(0, ERROR_LENGTH_MAX).toWellFormed()}`;
    log("warn", `${subjectOf([job])} succeeded, but ${note}`);
    return { json: "null", note };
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

/**
 * Warns if `result()` will refuse a result, and returns the value to store. With `strictJson`, that value
 * omits the keys that the schema removes.
 */
export async function checkResult(
  job: RunningJob,
  result: unknown,
  schema: Schema,
  { options, log }: Producer,
): Promise<unknown> {
  try {
    const json = convert(job, "result", withNulls(result));
    const output = await validate(schema, parseValue("result", json, options), job.kind, "result");
    return options.strictJson && isPartOf(output, parseValue("result", json, options)) ? output : result;
  } catch (error) {
    if (error instanceof SchemaError)
      log(
        "warn",
        `${subjectOf([job])} succeeded, but result() will throw, because its result does not fit the schema as JSON: ${error.message}`,
      );
    return result;
  }
}

/**
 * Returns whether the schema has done no more than remove keys and restore dates. Otherwise the original
 * value must be stored, because `result()` applies the schema again.
 */
function isPartOf(part: unknown, whole: unknown): boolean {
  if (tagOf(part) === "Date") return (part as Date).toJSON() === whole;
  if (typeof part !== "object" || part === null || typeof whole !== "object" || whole === null) return part === whole;
  if (
    !isPlain(part) ||
    Array.isArray(part) !== Array.isArray(whole) ||
    (Array.isArray(part) && part.length !== (whole as unknown[]).length)
  )
    return false;
  return Object.entries(part).every(([key, member]) => isPartOf(member, (whole as Record<string, unknown>)[key]));
}

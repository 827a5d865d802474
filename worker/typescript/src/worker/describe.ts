// Converts thrown values to text.

import { inspect } from "node:util";
import { isError, tagOf } from "../common.js";
import { causesOf } from "./causes.js";

/** The number of characters of an error that are reported. */
export const ERROR_LENGTH_MAX = 8_000;

/** Converts any thrown value to valid Unicode text. An error has its stack and its causes. */
export function describe(thrown: unknown): string {
  let text: string;
  try {
    // Show only the status of a response, because its headers can hold cookies.
    if (tagOf(thrown) === "Response") return `a response with the status ${(thrown as Response).status}`;
    text = typeof thrown === "string" ? thrown : isError(thrown) ? describeError(thrown, 0) : inspect(thrown);
  } catch {
    text = `a thrown ${typeof thrown} that cannot be shown`;
  }
  return text.slice(0, ERROR_LENGTH_MAX).toWellFormed();
}

/** The number of causes that are shown. There is a limit because the chain may be a cycle. */
const CAUSES_MAX = 4;

/**
 * Returns the stack of an error and of its causes. Other properties are left out, because the errors of HTTP
 * clients carry their request with its credentials.
 */
function describeError(error: Error, depth: number): string {
  const stack = String(error.stack ?? "");
  // A stack does not show changes to the message that were made after the error was created.
  const text = stack !== "" && stack.includes(error.message) ? stack : `${String(error)}\n${stack}`.trim();
  const cause = error instanceof AggregateError ? error.errors[0] : error.cause;
  return isError(cause) && depth < CAUSES_MAX ? `${text}\ncaused by ${describeError(cause, depth + 1)}` : text;
}

/** The number of characters of an error that a failed `tryStep` or a snooze stores. */
const SUMMARY_LENGTH_MAX = 2_000;

/** Like `describe`, but without stacks. */
export function summarise(thrown: unknown): string {
  const text = isError(thrown)
    ? causesOf(thrown)
        .filter(isError)
        .map(({ name, message }) => `${name}: ${message}`)
        .join("; caused by ")
    : describe(thrown);
  return text.slice(0, SUMMARY_LENGTH_MAX).toWellFormed();
}

/** Appends advice to an error's message. The job's history shows the stack, which has a copy of the message. */
export function addAdvice(error: Error, advice: string): void {
  const { message, stack = "" } = error;
  error.message += `; ${advice}`;
  error.stack = stack.replace(message, () => error.message);
}

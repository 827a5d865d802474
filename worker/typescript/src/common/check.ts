// Checks arguments at run time, for callers without a type checker and for values from configuration.

import { isObject, isPlain, tagOf } from "./json.js";

/** Throws if `options` has a key that is not in `known`. */
export function checkKeys(what: string, options: object, known: readonly string[]): void {
  if (!isObject(options)) throw new TypeError(`the options of ${what} must be an object`);
  // A signal, a map or a promise in place of the options has no keys, and would be ignored.
  const type = tagOf(options);
  if (type !== "Object" && type !== "Module")
    throw new TypeError(`the options of ${what} must be a plain object, not of the type ${type}`);
  const unknown = Object.keys(options).find((key) => !known.includes(key));
  if (unknown !== undefined)
    throw new TypeError(`${what} has no option ${unknown}; its options are ${known.join(", ")}`);
}

/**
 * Throws if a method without options was given some, or a transaction, in its first unused argument. Any other value
 * passes, because a method that is used as a callback also gets indexes and events. The options in `known` pass too.
 */
export function noOptions(what: string, extra: unknown, known?: string[]): void {
  if (tagOf(extra) !== "Object") return;
  if (typeof (extra as { query?: unknown }).query === "function" || (extra as { tx?: unknown }).tx !== undefined) {
    throw new TypeError(
      `${what} cannot be part of a transaction; call it after the commit, or from a job that you enqueue with tx`,
    );
  }
  const [key] = isPlain(extra as object)
    ? (Object.entries(extra as object).find(([key, value]) => value !== undefined && !known?.includes(key)) ?? [])
    : [];
  if (key !== undefined)
    throw new TypeError(
      `${what} has no options, but was given ${key}${known ? `; exceptions: ${known.join(", ")}` : ""}`,
    );
}

/** Throws if a method was given more options after its own, as BullMQ's `add(name, data, options)` would take them. */
export function noMoreOptions(signature: string, extra: unknown): void {
  if (tagOf(extra) === "Object" && Object.values(extra as object).some((value) => value !== undefined)) {
    throw new TypeError(
      `${signature} was given a further argument, which would have no effect; pass all options in one object`,
    );
  }
}

/** Returns `value` if it is a whole number from `min` to `max`. */
export function wholeNumber(name: string, value: number, min = 0, max = Number.MAX_SAFE_INTEGER): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw new TypeError(`${name} must be a whole number from ${min} to ${max}, not ${shown(value)}`);
}

/** Returns `value` if it is a boolean. */
export function flag(name: string, value: boolean): boolean {
  if (typeof value !== "boolean") throw new TypeError(`${name} must be true or false, not ${JSON.stringify(value)}`);
  return value;
}

/** Returns `value` if it is a string. */
export function text(name: string, value: string): string {
  if (typeof value !== "string")
    throw new TypeError(`${name} must be a string, not ${value === null ? null : typeof value}`);
  return value;
}

/** Returns a name without surrounding white space, as the server stores it. */
export function trimmedName(name: string, value: string): string {
  const trimmed = text(name, value).trim();
  if (trimmed === "") throw new TypeError(`${name} must not be empty`);
  return trimmed;
}

/** Returns a copy of `value` if it is an array of strings. */
export function texts(name: string, value: readonly string[]): string[] {
  if (!Array.isArray(value)) throw new TypeError(`${name} must be an array of strings`);
  return value.map((item, index) => text(`${name}.${index}`, item));
}

/** Returns the names in an array, or in a text with commas such as the value of an environment variable. */
export function nameList(name: string, value: string | readonly string[]): string[] {
  return (typeof value === "string" ? value.split(",") : texts(name, value)).map((item) => item.trim()).filter(Boolean);
}

/** Shows a wrong argument in a message. */
export const shown = (value: unknown): string => (typeof value === "string" ? quote(value) : String(value));

export const quote = (name: string): string => JSON.stringify(name);

/** Converts an option unless it is undefined. */
export function optional<Given, Value>(
  convert: (name: string, given: Given) => Value,
  name: string,
  given: Given | undefined,
): Value | undefined {
  return given === undefined ? undefined : convert(name, given);
}

/** Like `optional`, for a setting in which null restores the default. */
export function nullable<Given, Value>(
  convert: (name: string, given: Given) => Value,
  name: string,
  given: Given | null | undefined,
): Value | null | undefined {
  return given === null ? null : optional(convert, name, given);
}

/** Returns a factory of decorators that apply `check` to the argument after a method's last parameter. */
function checkingExtra(check: typeof noOptions) {
  return (parameters: number) =>
    <Method extends (...args: never[]) => unknown>(method: Method): Method =>
      function (this: unknown, ...args) {
        try {
          if (args.length > parameters) check(`${method.name}()`, args[parameters]);
        } catch (error) {
          if (tagOf(method) === "AsyncFunction") return Promise.reject(error);
          throw error;
        }
        return method.apply(this, args);
      } as Method;
}

/** Applies `noOptions` to a method with this number of parameters. */
export const withoutOptions = checkingExtra(noOptions);

/** Applies `noMoreOptions` to a method with this number of parameters. */
export const optionsLast = checkingExtra(noMoreOptions);

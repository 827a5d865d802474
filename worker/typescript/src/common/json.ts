// Encodes and decodes payloads, results, steps and signals, so that a value arrives equal or is refused.

/** The options of a client that decide how payloads, results, steps and signals are converted to and from JSON. */
export interface JsonOptions {
  /**
   * Refuses the values that JSON would convert: a `Date` or another object with `toJSON`, an instance of a class, `-0`,
   * half of a surrogate pair, a large `number` whose last digits JSON would round, and properties that JSON leaves out.
   * Defaults to `true`.
   *
   * `NaN`, infinities, `Map`, `Set`, binary data, functions, cycles, and `undefined` in an array are always refused.
   * If a handler or a step returns an array, as `Promise.all` does, its `undefined` elements become `null`.
   *
   * Results, output and the values of steps are converted with a warning, because their work is done. If that is
   * impossible, the output is dropped, the step throws `ValueNotSaved`, and a result is treated as `handle` describes.
   */
  strictJson?: boolean | undefined;
  /**
   * Reads integers beyond `Number.MAX_SAFE_INTEGER` as `bigint`, and writes a `bigint` as a JSON integer. A smaller
   * `bigint` arrives as a `number`, and `strictJson` refuses it. By default a `bigint` is refused, and reading an
   * integer that a `number` would round is a `RangeError`.
   */
  bigint?: boolean | undefined;
  /** @internal Leaves out the functions inside a value, as `JSON.stringify` does. */
  omitsFunctions?: boolean;
}

/** Converting digits to a `bigint` takes more than linear time. */
const INTEGER_DIGITS_MAX = 4_300;
/** The members of the HTTP API's responses that hold a user's value. */
const VALUE_KEYS = ["payload", "result", "results", "value"];

/** Encodes `value` as JSON; `undefined` becomes `null`. A `TypeError` names the field, beginning with `name`. */
export function toJson(name: string, value: unknown, options: JsonOptions = {}): string {
  if (value === undefined) return "null";
  const walk: Walk = { options, path: [name], parents: [], hasLargeIntegers: false };
  try {
    check(value, walk);
    return walk.hasLargeIntegers ? stringifyExactly(value) : JSON.stringify(value);
  } catch (error) {
    if (!/call stack size/.test((error as Error | undefined)?.message ?? "")) throw error;
    throw new TypeError(`${name} is nested too deeply to be encoded as JSON`, { cause: error });
  }
}

/** Replaces `undefined` in a list by `null`, because `Promise.all` gives it for each function that returns nothing. */
export function withNulls(value: unknown): unknown {
  return Array.isArray(value) && value.includes(undefined) ? value.map((item) => item ?? null) : value;
}

/** Replaces each half of a surrogate pair in the result of `toJson`, as the server does. */
export function wellFormedJson(json: string): string {
  return json.replace(/(\\\\)|\\ud[89a-f]../g, (_, backslash) => backslash ?? "\ufffd");
}

interface Walk {
  options: JsonOptions;
  path: (string | number)[];
  parents: unknown[];
  hasLargeIntegers: boolean;
}

function refuse({ path }: Walk, what: string, advice = ""): never {
  throw new TypeError(`${path.join(".")} is ${what}, which JSON cannot represent${advice}`);
}

function refuseConversion({ path }: Walk, what: string, becomes: string): never {
  throw new TypeError(
    `${path.join(".")} is ${what}, which would arrive ${becomes}; convert it yourself, or set strictJson: false`,
  );
}

/** Unlike `instanceof`, the tag also identifies objects of another realm, as test runners create them. */
export function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

export const isObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null;

/** Returns whether an object is of no class, in any realm. */
export function isPlain(value: object): boolean {
  const prototype = Object.getPrototypeOf(value);
  return Array.isArray(value)
    ? Array.isArray(prototype)
    : prototype === null || Object.getPrototypeOf(prototype) === null;
}

function check(given: unknown, walk: Walk): void {
  let value = given;
  if (Object(given) === given) {
    if (tagOf(given) === "Date" && Number.isNaN((given as Date).getTime())) refuse(walk, "an invalid Date");
    if (ArrayBuffer.isView(given)) refuse(walk, "binary data");
    const { toJSON } = given as { toJSON?: unknown };
    if (typeof toJSON === "function") {
      if (walk.options.strictJson)
        refuseConversion(walk, `of the type ${(given as object).constructor?.name}`, "as the result of its toJSON()");
      value = toJSON.call(given);
    }
  }
  if (typeof value === "string") return checkText(value, "text", walk);
  if (value === null || typeof value === "boolean") return;
  if (typeof value === "number" || typeof value === "bigint") return checkNumber(value, walk);
  if (value === undefined) refuse(walk, "undefined");
  const type = tagOf(value);
  if (type === "WorkflowNode") {
    throw new TypeError(
      `${walk.path.join(".")} is a node of a workflow, which can only be the whole payload or a top-level field in add() of its workflow`,
    );
  }
  if (type !== "Object" && type !== "Array") refuse(walk, `of the type ${type}`);
  if (walk.parents.includes(given)) refuse(walk, "a circular reference");
  if (walk.options.strictJson) checkIsOnlyData(value as object, walk);
  walk.parents.push(given);
  for (const [key, member] of Array.isArray(value) ? value.entries() : Object.entries(value as object)) {
    // An undefined property is left out, and reads the same afterwards. In an array it would become null.
    if (member === undefined && type === "Object") continue;
    if (typeof member === "function" && walk.options.omitsFunctions) continue;
    walk.path.push(key);
    check(member, walk);
    walk.path.pop();
  }
  walk.parents.pop();
}

function checkText(text: string, what: string, walk: Walk): void {
  // The server stores only valid Unicode.
  if (walk.options.strictJson && !text.isWellFormed())
    refuseConversion(walk, `${what} with half of a surrogate pair`, "with U+FFFD in its place");
}

function checkNumber(value: number | bigint, walk: Walk): void {
  const { strictJson, bigint } = walk.options;
  if (typeof value === "number") {
    if (!Number.isFinite(value)) refuse(walk, String(value));
    if (strictJson && Object.is(value, -0)) refuseConversion(walk, "-0", "as 0");
    if (Math.abs(value) <= Number.MAX_SAFE_INTEGER) return;
    if (bigint) walk.hasLargeIntegers = true;
    else if (strictJson && isWrittenRounded(value))
      refuseConversion(walk, "a number above 2^53", "in other languages with rounded digits");
    return;
  }
  if (!bigint) refuse(walk, "of the type BigInt", "; pass a string, or set the option bigint");
  if (strictJson && Number.isSafeInteger(Number(value))) refuseConversion(walk, "a small bigint", "as a number");
  if (String(value).length > INTEGER_DIGITS_MAX)
    throw new TypeError(`${walk.path.join(".")} has more than ${INTEGER_DIGITS_MAX} digits`);
  walk.hasLargeIntegers = true;
}

/** JavaScript writes an integer below 1e21 with zeros for its last digits, which other languages read as exact. */
function isWrittenRounded(integer: number): boolean {
  return Math.abs(integer) < 1e21 && String(integer) !== String(BigInt(integer));
}

function checkIsOnlyData(value: object, walk: Walk): void {
  if (!isPlain(value)) refuseConversion(walk, `of the type ${value.constructor?.name}`, "without its class");
  if (!Array.isArray(value)) for (const key of Object.keys(value)) checkText(key, "an object that has a key", walk);
  const hasSymbols = Object.getOwnPropertySymbols(value).some((key) =>
    Object.prototype.propertyIsEnumerable.call(value, key),
  );
  if (hasSymbols) refuseConversion(walk, "an object with a symbol as a key", "without that property");
  if (Array.isArray(value) && Object.keys(value).length > value.length)
    refuseConversion(walk, "an array with named properties", "without them");
}

/**
 * Like `JSON.stringify`, but a `bigint` becomes an integer, and a large `number` gets an exponent to tell it from one.
 */
export function stringifyExactly(value: unknown): string {
  // Node 20 has no `JSON.rawJSON`, so the numbers pass through strings that no value can contain.
  const mark = crypto.randomUUID();
  const json = JSON.stringify(value, function (this: Record<string, unknown>, key, member) {
    // Some applications give `BigInt` a `toJSON`, which has already been applied to `member`.
    const own = typeof this[key] === "bigint" ? this[key] : member;
    if (typeof own === "bigint") return `${mark}${own}`;
    return typeof own === "number" && Math.abs(own) > Number.MAX_SAFE_INTEGER ? `${mark}${own.toExponential()}` : own;
  });
  return json.replace(new RegExp(`"${mark}([^"]+)"`, "g"), "$1");
}

/** Decodes a user's value as `received` does. */
export function parseValue(name: string, json: string, options: JsonOptions = {}): unknown {
  return mayHaveLargeInteger(json) ? received(name, parseExactly(json, true), options) : JSON.parse(json);
}

/**
 * Decodes a response of the server. A large integer in a payload, result or value is a `bigint`, so pass these to
 * `received`.
 */
export function parseResponse<Response>(json: string): Response {
  return mayHaveLargeInteger(json) ? parseExactly(json, false) : JSON.parse(json);
}

/**
 * Returns a value of `parseResponse` as the application gets it. Throws a `RangeError` that names the field of an
 * integer that would be rounded.
 */
export function received(name: string, value: unknown, options: JsonOptions = {}): unknown {
  const path = [name];
  const convert = (member: unknown): unknown => {
    if (typeof member === "number" && !Number.isFinite(member))
      throw new RangeError(`${path.join(".")} is too large for a number`);
    if (typeof member === "bigint" && !options.bigint) {
      // This is how JavaScript itself writes a large number.
      if (String(Number(member)) === String(member)) return Number(member);
      throw new RangeError(
        `${path.join(".")} is an integer that a number cannot hold exactly; send it as a string, or set the option bigint`,
      );
    }
    if (!isObject(member)) return member;
    for (const key of Object.keys(member)) {
      path.push(key);
      const converted = convert(member[key]);
      if (converted !== member[key]) member[key] = converted;
      path.pop();
    }
    return member;
  };
  return convert(value);
}

/** A smaller integer has at most 15 digits. Most matches inside strings are ruled out by the character before them. */
function mayHaveLargeInteger(json: string): boolean {
  return /\d{16}/.test(json) && /(?:^|[\s:,[-])\d{16}/.test(json);
}

function parseExactly<Value>(json: string, isValue: boolean): Value {
  const mark = crypto.randomUUID();
  let isInString = false;
  // A number before a colon is a syntax error, which quotes would hide.
  const marked = json.replace(/\\.|"|-?\d[\d.eE+-]*(?:\s*:)?/g, (token) => {
    if (token === '"') isInString = !isInString;
    return !isInString && /^-?[1-9]\d{15,}$/.test(token) && !Number.isSafeInteger(Number(token))
      ? `"${mark}${token}"`
      : token;
  });
  const restore = (member: unknown, isInValue: boolean): unknown => {
    if (typeof member === "string" && member.startsWith(mark)) {
      const digits = member.slice(mark.length);
      return isInValue && digits.length <= INTEGER_DIGITS_MAX ? BigInt(digits) : Number(digits);
    }
    if (!isObject(member)) return member;
    for (const key of Object.keys(member)) member[key] = restore(member[key], isInValue || VALUE_KEYS.includes(key));
    return member;
  };
  return restore(JSON.parse(marked), isValue) as Value;
}

/** Returns the size of `text` in UTF-8. */
export function byteLength(text: string): number {
  return /[\u0080-\uffff]/.test(text) ? new TextEncoder().encode(text).length : text.length;
}

/** Encodes `fields` with a `payload` that is already JSON. */
export function withPayload(fields: object, payload: string): string {
  return withMember(fields, "payload", payload);
}

/** Encodes `fields` with one more member, whose value is already JSON and whose key needs no escaping. */
export function withMember(fields: object, key: string, json: string): string {
  const members = JSON.stringify(fields).slice(1, -1);
  return `{${members}${members && ","}"${key}":${json}}`;
}

/**
 * Copies plain objects, arrays and dates. An instance of another class keeps its methods, which `structuredClone` would
 * drop. That function is also missing in Jest's jsdom environment.
 */
export function copyOf(value: unknown): unknown {
  if (!isObject(value)) return value;
  if (tagOf(value) === "Date") return new Date(Number(value));
  if ("toJSON" in value) return value;
  if (Array.isArray(value)) return value.map(copyOf);
  return isPlain(value) ? Object.fromEntries(Object.entries(value).map(([key, item]) => [key, copyOf(item)])) : value;
}

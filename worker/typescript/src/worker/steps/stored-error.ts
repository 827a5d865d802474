// Converts the error of a step to JSON and back, so that the same `catch` block handles it in a replay.

import * as common from "../../common.js";
import { byteLength, isError, isPlain, type Log, orElse, wellFormedJson } from "../../common.js";
import { matchByName, watchClassTests } from "../../patches/error-classes.js";
import type { Failure } from "./records.js";

/** A thrown value. An instance has `classes` and `members`, and anything else has `value`. */
export interface StoredError {
  /** The names of its class and of the base classes. */
  classes?: string[];
  /** The classes that have one of these names, but that `instanceof` has told apart. */
  namesakes?: string[];
  /** The marks by which libraries recognise their errors: registered symbols, and the traits of zod. */
  symbols?: string[];
  traits?: string[];
  members?: Record<string, unknown>;
  cause?: StoredError;
  value?: unknown;
}

const BYTES_MAX = 16 * 1024;
const TEXT_LENGTH_MAX = 2_000;
const MEMBERS_MAX = 50;
const DEPTH_MAX = 3;
/** The errors of HTTP and database clients carry their request, with its credentials and parameters. */
const OMITTED =
  /^(_|stack$|cause$)|config|options|request$|headers|^params$|auth$|authorization|token$|secret|password|cookie|api_?key/i;

/** The prototypes of the errors that this process has stored, by the names of their classes. */
const prototypes = new Map<string, object>();

export function storeError(thrown: unknown, log: Log): StoredError {
  const stored = bounded(thrown);
  return { ...stored, namesakes: stored.classes && watchClassTests(thrown as object, stored.classes, log) };
}

function bounded(thrown: unknown): StoredError {
  for (let depth = DEPTH_MAX; depth >= 0; depth--) {
    const json = wellFormedJson(JSON.stringify(toStored(thrown, depth)));
    if (byteLength(json) <= BYTES_MAX) return JSON.parse(json);
  }
  return { classes: isError(thrown) ? classesOf(thrown) : ["Error"] };
}

function toStored(thrown: unknown, depth: number): StoredError {
  if (typeof thrown !== "object" || !thrown || isPlain(thrown)) return { value: dataOf(thrown, depth + 1) };
  const [classes, cause] = [classesOf(thrown), read(thrown, "cause")];
  prototypes.set(classes.join(), Object.getPrototypeOf(thrown));
  // The name and the code are often inherited, or are getters.
  const keys = chainOf(thrown).flatMap((owner) => Object.getOwnPropertyNames(owner));
  const members = membersOf(thrown, ["name", "message", "code", "status", ...keys], depth);
  const symbols = chainOf(thrown)
    .flatMap((owner) => Object.getOwnPropertySymbols(owner))
    .flatMap((key) => (read(thrown, key) === true && Symbol.keyFor(key)) || []);
  const { traits } = Object(read(thrown, "_zod"));
  return {
    classes,
    symbols,
    traits: traits instanceof Set ? [...traits] : undefined,
    members,
    cause: depth > 0 && cause !== undefined ? toStored(cause, depth - 1) : undefined,
  };
}

/** Returns an object and its prototypes, without `Object.prototype`. */
function chainOf(object: object): object[] {
  const prototype = Object.getPrototypeOf(object);
  return prototype ? [object, ...chainOf(prototype)] : [];
}

const classesOf = (error: object): string[] =>
  chainOf(Object.getPrototypeOf(error)).map(({ constructor }) => String(constructor?.name));

const read = (object: object, key: PropertyKey): unknown => orElse(() => Reflect.get(object, key), undefined);

function membersOf(object: object, keys: string[], depth: number): Record<string, unknown> {
  const members = [...new Set(keys)]
    .filter((key) => !OMITTED.test(key))
    .slice(0, MEMBERS_MAX)
    .map((key) => [key, dataOf(read(object, key), depth)]);
  return Object.fromEntries(members);
}

function dataOf(value: unknown, depth: number): unknown {
  if (typeof value === "string") return value.slice(0, TEXT_LENGTH_MAX);
  if (value === null || typeof value === "number" || typeof value === "boolean") return value;
  if (typeof value !== "object" || depth === 0) return undefined;
  if (Array.isArray(value)) return value.slice(0, MEMBERS_MAX).map((item) => dataOf(item, depth - 1));
  // The internals of another class, such as a response with its socket, are of no use in a replay.
  const keys = isPlain(value) ? Object.keys(value) : ["name", "message", "code", "status", "statusCode"];
  return membersOf(value, keys, depth - 1);
}

/** Rebuilds an error without calling a constructor, because stored data must not choose the code that runs. */
export function restoreError({ caught = {}, error: text }: Pick<Failure, "caught" | "error">, log: Log): unknown {
  const { classes, namesakes = [], symbols = [], traits, members, cause, value } = caught;
  if (!Array.isArray(classes)) return value;
  const error = new Error(text, cause && { cause: restoreError({ caught: cause, error: text }, log) });
  for (const [key, value] of Object.entries(members ?? {}))
    Object.defineProperty(error, key, { value, writable: true, configurable: true, enumerable: true });
  for (const key of symbols) Object.defineProperty(error, Symbol.for(key), { value: true });
  if (traits) Object.defineProperty(error, "_zod", { value: { traits: new Set(traits) } });
  const known = classes
    .map((name): unknown => Object(Reflect.get(common, name) ?? Reflect.get(globalThis, name)).prototype)
    .find((prototype) => prototype instanceof Error);
  Object.setPrototypeOf(error, prototypes.get(classes.join()) ?? known ?? Error.prototype);
  matchByName(error, classes, namesakes, log);
  return error;
}

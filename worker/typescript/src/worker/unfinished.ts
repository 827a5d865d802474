// Finds work that a handler or step has returned instead of finishing it.

import { UNSENT } from "../client/draft.js";
import { isPlain, tagOf } from "../common.js";

const LAZY_TAGS = [
  "Generator",
  "AsyncGenerator",
  "Iterator Helper",
  "ReadableStream",
  "WritableStream",
  "TransformStream",
];
const COLLECTION_TAGS = ["Set", "Array Iterator", "Set Iterator", "Map Iterator"];
/**
 * Functions that are nested deeper than this are ignored. They usually belong to a library's response, such
 * as the settings in a response of axios.
 */
const FUNCTION_DEPTH_MAX = 1;

/**
 * Returns a `TypeError` that names the first unfinished work in `value`, if there is any. It searches only arrays,
 * plain objects, maps, sets, their iterators (which it uses up) and instances without methods, because the internals of
 * other classes say nothing about the job.
 */
export function unfinishedIn(
  name: string,
  value: unknown,
  functionDepthMax = FUNCTION_DEPTH_MAX,
): TypeError | undefined {
  if (Object(value) !== value) return undefined;
  let first: string | undefined;
  // `depth` counts the objects around a value, without arrays and sets.
  const found = new Map<unknown, { path: string; depth: number }>([[value, { path: name, depth: 0 }]]);
  // The iterator of a map also visits the entries that are added meanwhile.
  for (const [item, { path, depth }] of found) {
    try {
      const kind = kindOfWork(item as object, depth <= functionDepthMax);
      if (kind)
        first ??= `${path} is ${kind}, so the work may not be done; wait for its end before you return, for example with Promise.all`;
      const unsent = kind ? undefined : (item as { [UNSENT]?: unknown })[UNSENT];
      if (typeof unsent === "string") first ??= `${path} is ${unsent}`;
      // The attempt fails anyway, and an unhandled rejection would end a test that uses the fake.
      if (kind && tagOf(item) === "Promise" && item instanceof Promise) item.catch(() => {});
      if (kind) continue;
      const inner = depthInside(item as object, depth);
      for (const [key, member] of membersOf(item as object)) {
        if (Object(member) === member && key !== "toJSON" && !found.has(member))
          found.set(member, { path: `${path}.${String(key)}`, depth: inner });
      }
    } catch {
      // The encoding of the value reports a getter that throws.
    }
  }
  return first === undefined ? undefined : new TypeError(first);
}

function depthInside(value: object, depth: number): number {
  if (Array.isArray(value) || COLLECTION_TAGS.includes(tagOf(value))) return depth;
  // A function in a field of an instance is usually a method.
  return tagOf(value) === "Map" || isPlain(value) ? depth + 1 : Infinity;
}

function membersOf(value: object): Iterable<[unknown, unknown]> {
  if (Array.isArray(value)) return value.entries();
  if (tagOf(value) === "Map") return value as Map<unknown, unknown>;
  if (COLLECTION_TAGS.includes(tagOf(value))) return [...(value as Iterable<unknown>)].entries();
  return isRecord(value) ? Object.entries(value) : [];
}

/** Returns whether an object is plain, or of a class that declares only fields. */
function isRecord(value: object): boolean {
  if (isPlain(value)) return true;
  const prototype = Object.getPrototypeOf(value);
  return Reflect.ownKeys(prototype).every((key) => key === "constructor") && isRecord(prototype);
}

function kindOfWork(value: object, isShallow: boolean): string | undefined {
  if (typeof value === "function") return isShallow ? "a function" : undefined;
  const members = value as Record<string | symbol, unknown>;
  const has = (method: string | symbol): boolean => typeof members[method] === "function";
  if (has("then")) return "a promise";
  if (has("execute") && has("compile") && has("toOperationNode")) return "a query that has not been executed";
  if (has("subscribe") && has("pipe")) return "an observable";
  // On a reused socket, a request of `node:http` counts as written at once.
  if (has("setSocketKeepAlive") && !members.res && !members.destroyed) return "an HTTP request without a response";
  if (has("pipe") && has("on")) return isOpenStream(members) ? "a stream that has not ended" : undefined;
  if (LAZY_TAGS.includes(tagOf(value)) || has(Symbol.asyncIterator)) return "a generator or stream";
  if ("spawnfile" in value && has("kill"))
    return members.exitCode === null && members.signalCode === null ? "a running subprocess" : undefined;
  if (has("hasRef") && isPendingTimer(members)) return "a timer that has not fired";
  return undefined;
}

/**
 * An interval, or a timer after `unref()`, is meant to outlast the job. Node has no public property for a timer's
 * state.
 */
function isPendingTimer(timer: Record<string, unknown>): boolean {
  return timer._destroyed === false && !timer._repeat && (timer as { hasRef(): boolean }).hasRef();
}

function isOpenStream({ destroyed, readableEnded, writableFinished }: Record<string, unknown>): boolean {
  return !destroyed && (readableEnded === false || writableFinished === false);
}

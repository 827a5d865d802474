// Finds work that a handler or step has returned instead of finishing it.

import { isPlain, tagOf } from "./json.js";

const LAZY_TAGS = ["Generator", "AsyncGenerator", "Iterator Helper", "ReadableStream", "WritableStream", "TransformStream"];
/** Further down, a function is usually part of a library's response, such as the settings in that of axios. */
const FUNCTION_DEPTH_MAX = 1;

/**
 * Returns a `TypeError` that names the first unfinished work in `value`, if there is any. It searches only arrays, plain
 * objects, maps and sets, because the internals of a class say nothing about the job.
 */
export function unfinishedIn(name: string, value: unknown): TypeError | undefined {
  if (Object(value) !== value) return undefined;
  let first: string | undefined;
  // `depth` counts the objects around a value, without arrays and sets.
  const found = new Map<unknown, { path: string; depth: number }>([[value, { path: name, depth: 0 }]]);
  // The iterator of a map also visits the entries that are added meanwhile.
  for (const [item, { path, depth }] of found) {
    try {
      const kind = kindOfWork(item as object, depth);
      if (kind) first ??= `${path} is ${kind}`;
      // The attempt fails anyway, and an unhandled rejection would end a test that uses the fake.
      if (kind && tagOf(item) === "Promise" && item instanceof Promise) item.catch(() => {});
      if (kind) continue;
      const inner = Array.isArray(item) || tagOf(item) === "Set" ? depth : depth + 1;
      for (const [key, member] of membersOf(item as object)) {
        if (Object(member) === member && key !== "toJSON" && !found.has(member)) found.set(member, { path: `${path}.${String(key)}`, depth: inner });
      }
    } catch {
      // The encoding of the value reports a getter that throws.
    }
  }
  return first === undefined ? undefined : new TypeError(`${first}, so the work may not be done; wait for its end before you return, for example with Promise.all`);
}

function membersOf(value: object): Iterable<[unknown, unknown]> {
  if (Array.isArray(value)) return value.entries();
  if (tagOf(value) === "Map") return value as Map<unknown, unknown>;
  if (tagOf(value) === "Set") return [...(value as Set<unknown>)].entries();
  return isPlain(value) ? Object.entries(value) : [];
}

function kindOfWork(value: object, depth: number): string | undefined {
  if (typeof value === "function") return depth <= FUNCTION_DEPTH_MAX ? "a function" : undefined;
  const members = value as Record<string | symbol, unknown>;
  const has = (method: string | symbol): boolean => typeof members[method] === "function";
  if (has("then")) return "a promise";
  if (has("subscribe") && has("pipe")) return "an observable";
  if (has("pipe") && has("on")) return isOpenStream(members) ? "a stream that has not ended" : undefined;
  if (LAZY_TAGS.includes(tagOf(value)) || has(Symbol.asyncIterator)) return "a generator or stream";
  if ("spawnfile" in value && has("kill")) return members.exitCode === null && members.signalCode === null ? "a running subprocess" : undefined;
  return undefined;
}

function isOpenStream({ destroyed, readableEnded, writableFinished }: Record<string, unknown>): boolean {
  return !destroyed && (readableEnded === false || writableFinished === false);
}

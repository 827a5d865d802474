// Describes the jobs of `runAll` in parts, so that a later run notices other jobs, but accepts a new field, kind or
// queue.
//
// A digest is `name:value` pairs, joined by commas. The server compares two digests in the same way as `digestsAgree`.

import { createHash, type Hash } from "node:crypto";
import type { Draft } from "../client/draft.js";
import { isObject, parseValue } from "../common.js";

/** With the pairs for the number, the kinds and the queues, a digest then stays within the server's 1,024 bytes. */
const PATHS_MAX = 61;
const NAME_DIGITS = 6;
const VALUE_DIGITS = 8;

/** The salt keeps the digests of different languages from being compared, because they encode payloads differently. */
const newHash = (): Hash => createHash("sha256").update("ts");

/** Returns pairs for the number of jobs, their kinds, queues and groups, and each path to a scalar in the payloads. */
export function digestOf(drafts: readonly Draft[]): string {
  const kinds = drafts.map(({ kind }) => kind);
  const ranks = new Map([...new Set(kinds)].map((kind, rank) => [kind, rank]));
  const [queues, groups] = [drafts.map(({ options }) => options.queue), drafts.map(({ options }) => options.group)];
  const paths = new Map<string, Hash>();
  if (groups.some((group) => group)) paths.set("groups", newHash().update(JSON.stringify(groups)));
  for (const [index, { kind, callerJson }] of drafts.entries()) {
    const scalars = new Map<string, string[]>();
    visitScalars(parseValue("the payload", callerJson, { bigint: true }), String(ranks.get(kind)), (path, text) => {
      if (!paths.has(path) && paths.size < PATHS_MAX) paths.set(path, newHash());
      if (!paths.has(path)) return;
      if (!scalars.has(path)) scalars.set(path, []);
      scalars.get(path)?.push(text);
    });
    // Sorting hides the order of an array, which may come from a set.
    for (const [path, texts] of scalars) paths.get(path)?.update(`${index}[${texts.sort().join(",")}]`);
  }
  const parts: [string, Hash][] = [
    ["count", newHash().update(String(drafts.length))],
    [`kinds${JSON.stringify([...ranks.keys()].sort())}`, newHash().update(JSON.stringify(kinds))],
    [`queues${JSON.stringify([...new Set(queues)].sort())}`, newHash().update(JSON.stringify(queues))],
    ...paths,
  ];
  // If the short names of two parts collide, only one stays. Otherwise the digest would disagree with itself.
  const pairs = new Map(
    parts.map(([name, value]) => [
      newHash().update(name).digest("hex").slice(0, NAME_DIGITS),
      value.digest("hex").slice(0, VALUE_DIGITS),
    ]),
  );
  return [...pairs].map((pair) => pair.join(":")).join(",");
}

/**
 * Returns whether every name that both digests have has the same value. A stored digest may have no pairs.
 */
export function digestsAgree(stored: string, current: string): boolean {
  const values = new Map(pairsOf(current));
  return pairsOf(stored).every(([name, value]) => (values.get(name) ?? value) === value);
}

function pairsOf(digest: string): [name: string, value: string][] {
  return digest.includes(":") ? digest.split(",").map((pair) => pair.split(":") as [string, string]) : [];
}

/** Visits members in sorted order. The positions in an array are not part of a path. */
function visitScalars(value: unknown, path: string, visit: (path: string, json: string) => void): void {
  if (!isObject(value)) visit(path, typeof value === "bigint" ? String(value) : JSON.stringify(value));
  else if (Array.isArray(value)) for (const element of value) visitScalars(element, path, visit);
  else for (const key of Object.keys(value).sort()) visitScalars(value[key], path + JSON.stringify(key), visit);
}

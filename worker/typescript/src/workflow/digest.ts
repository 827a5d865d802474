// Describes the jobs of `runAll` in parts, so that a later run notices other jobs, but accepts a new field, kind or
// queue.
//
// A digest is `name:value` pairs, joined by commas. The server compares two digests in the same way as `digestsAgree`.

import { createHash, type Hash } from "node:crypto";
import type { Draft } from "../client/draft.js";
import { type MergedOptions, SUBJECT_HEADER } from "../client/options.js";
import { isObject, parseValue } from "../common.js";

/** With the other pairs, a digest then stays within the server's 2,048 bytes. */
const PATHS_MAX = 61;
const OPTIONS_MAX = 63;
const NAME_DIGITS = 6;
const VALUE_DIGITS = 8;

/** The salt keeps the digests of different languages from being compared, because they encode payloads differently. */
const newHash = (): Hash => createHash("sha256").update("ts");

/** Returns pairs for the number of jobs, their kinds and options, and each path to a scalar in the payloads. */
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
  const subjects = drafts.map(({ options }) => options.subject ?? options.headers[SUBJECT_HEADER]);
  if (subjects.some((subject) => subject)) paths.set("subjects", newHash().update(JSON.stringify(subjects)));
  const parts: [string, Hash][] = [
    ...ordersOf(drafts),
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
 * Returns a part for each further option in which the jobs differ. Its name has the sorted values, so only their order
 * is compared, and values that are new in each run, such as trace ids, are not compared at all.
 */
function ordersOf(drafts: readonly Draft[]): [string, Hash][] {
  const headers = [...new Set(drafts.flatMap(({ options }) => Object.keys(options.headers)))].sort();
  const sorted = (names: readonly string[] | undefined): unknown => (Array.isArray(names) ? names.toSorted() : []);
  const readers: [string, (options: MergedOptions) => unknown][] = [
    // The part `groups` does not tell a job without a group from one that inherits it.
    ["group", ({ group }) => group === ""],
    ["tags", ({ tags }) => sorted(tags)],
    ["needs", ({ needs }) => sorted(needs)],
    ["priority", ({ priority }) => priority ?? 0],
    ...headers.map((name): (typeof readers)[0] => [`header ${name}`, (options) => options.headers[name] ?? null]),
  ];
  const parts: [string, Hash][] = [];
  for (const [name, read] of readers) {
    const values = drafts.map(({ options }) => JSON.stringify(read(options)));
    if (values.every((value) => value === values[0])) continue;
    if (parts.push([`${name}[${values.toSorted().join()}]`, newHash().update(values.join())]) === OPTIONS_MAX) break;
  }
  return parts;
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

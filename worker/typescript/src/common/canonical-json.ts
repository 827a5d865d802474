// Rewrites JSON so that equal values have equal text, for hashes that must not depend on the order of keys.

import { isObject, parseValue } from "./json.js";

/** Returns the JSON with the keys of each object sorted. */
export function canonicalJson(json: string): string {
  return json.includes("{") ? encode(parseValue("the payload", json, { bigint: true })) : json;
}

function encode(value: unknown): string {
  if (typeof value === "bigint") return String(value);
  if (!isObject(value)) return JSON.stringify(value);
  if (Array.isArray(value)) return `[${value.map(encode).join(",")}]`;
  const members = Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1));
  return `{${members.map(([key, member]) => `${JSON.stringify(key)}:${encode(member)}`).join(",")}}`;
}

// Computes unique keys as `Unique::key_of` of the server does.

import { andThen, type Eager, hexOf, parseValue, resolvePath, sha256, stringifyExactly, sum } from "../common.js";
import type { Fields } from "./backend.js";

/** The server ignores further values at one path of a unique key. */
const VALUES_MAX = 10_000;
/** The server takes the digits after this prefix as the unique key itself. */
const HASH_PREFIX = "windlass:hash:";

/** The keys of `POST /jobs` that decide a job's unique key. */
interface Keyed {
  kind: string;
  unique: { key?: string; by?: string[]; per?: string };
}

/** Returns the texts whose hash is the unique key of a job that has the option `unique`. */
function uniqueTexts({ fields, payload = "null" }: Fields): string[] {
  const { kind, unique } = fields as unknown as Keyed;
  const scope = unique.per === "queue" ? "" : kind;
  if (unique.key !== undefined) return [scope, "key", unique.key];
  if (!unique.by) return [scope, "payload", payload];
  const parsed = parseValue("the payload", payload, { bigint: true });
  const textsAt = (given: string): string[] => {
    const { path, values } = resolvePath(parsed, given);
    return [path, stringifyExactly(values.slice(0, VALUES_MAX)).slice(1, -1) || "null"];
  };
  return [scope, ...unique.by.flatMap(textsAt)];
}

/** Returns the unique key of a job that has the option `unique`, as 32 hexadecimal digits. */
export function uniqueKey(job: Fields): Eager<string> {
  const { key } = (job.fields as unknown as Keyed).unique;
  if (key?.startsWith(HASH_PREFIX)) return key.slice(HASH_PREFIX.length);
  const parts = uniqueTexts(job).map((text) => new TextEncoder().encode(text));
  const joined = new Uint8Array(sum(parts.map((part) => 8 + part.length)));
  let at = 0;
  for (const part of parts) {
    new DataView(joined.buffer).setBigUint64(at, BigInt(part.length));
    joined.set(part, at + 8);
    at += 8 + part.length;
  }
  return andThen(sha256(joined), hexOf);
}

/** Returns `fields` with the unique key of the caller's payload, if the stored payload would give another one. */
export function withCallersKey(
  fields: Fields["fields"],
  { json, callerJson }: { json: string; callerJson: string },
): Eager<Fields["fields"]> {
  if (!fields.unique || json === callerJson) return fields;
  const given = { fields, payload: callerJson };
  if (uniqueTexts(given).join("\n") === uniqueTexts({ fields, payload: json }).join("\n")) return fields;
  return andThen(uniqueKey(given), (hash: string) => ({
    ...fields,
    unique: { ...(fields.unique as object), key: HASH_PREFIX + hash, by: undefined },
  }));
}

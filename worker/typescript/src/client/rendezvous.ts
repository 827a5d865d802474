// Chooses the namespace of a job by rendezvous hashing, in the same way as the Rust and Python libraries.

import { resolvePath, storedName } from "../common.js";
import type { Fields } from "./backend.js";

/** The server ignores further values at one path of a unique key. */
const VALUES_MAX = 10_000;

/** The keys of `POST /jobs` that decide a job's namespace. */
interface Deciding {
  kind: string;
  group?: string;
  headers?: Record<string, string>;
  unique?: { key?: string; by?: string[]; per?: string };
}

const utf8 = (text: string): Uint8Array => new TextEncoder().encode(text);

/** Gives each namespace a score for a job. The highest wins, so a new namespace moves only the jobs that it wins. */
export class Rendezvous {
  readonly #namespaces: { name: string; index: number; seed: number }[];

  constructor(names: readonly string[]) {
    // The name breaks ties, so that the order of the list never matters.
    this.#namespaces = names
      .map((name, index) => ({ name, index, seed: hash(utf8(name)) }))
      .sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** Returns the index of the namespace with the highest score. */
  choose(bytes: Uint8Array): number {
    const key = hash(bytes);
    return this.#namespaces.reduce((best, next) => (mix(key ^ next.seed) > mix(key ^ best.seed) ? next : best)).index;
  }
}

/** Returns the 16 bytes of a UUID. */
export function idBytes(id: string): Uint8Array {
  return Uint8Array.from(id.match(/[\da-f]{2}/gi) ?? [], (pair) => parseInt(pair, 16));
}

/** Returns the job's group, else its unique key, else its id. */
export async function jobBytes({ fields, payload = "null" }: Fields, id: string): Promise<Uint8Array> {
  const { kind, group, headers, unique } = fields as unknown as Deciding;
  const name = storedName(group ?? headers?.["windlass-group"] ?? "");
  return name ? utf8(name) : unique ? uniqueKey(kind, unique, payload) : idBytes(id);
}

/** Computes the key as `Unique::key_of` of the server does, so that conflicting jobs always meet. */
async function uniqueKey(
  kind: string,
  { key, by, per }: NonNullable<Deciding["unique"]>,
  payload: string,
): Promise<Uint8Array> {
  const texts = [per === "queue" ? "" : kind];
  if (key !== undefined) texts.push("key", key);
  else if (!by) texts.push("payload", payload);
  const parsed: unknown = by && JSON.parse(payload);
  for (const given of by ?? []) {
    const { path, values } = resolvePath(parsed, given);
    texts.push(path, JSON.stringify(values.slice(0, VALUES_MAX)).slice(1, -1) || "null");
  }
  const parts = texts.map(utf8);
  const joined = new Uint8Array(parts.reduce((sum, part) => sum + 8 + part.length, 0));
  let at = 0;
  for (const part of parts) {
    new DataView(joined.buffer).setBigUint64(at, BigInt(part.length));
    joined.set(part, at + 8);
    at += 8 + part.length;
  }
  return new Uint8Array(await crypto.subtle.digest("SHA-256", joined), 0, 16);
}

/** Returns the 32-bit FNV-1a hash, mixed because its low bits are weak for short inputs. */
function hash(bytes: Uint8Array): number {
  return mix(bytes.reduce((value, byte) => Math.imul(value ^ byte, 0x0100_0193), 0x811c_9dc5));
}

/** Applies the 32-bit finaliser of MurmurHash3. */
function mix(value: number): number {
  const first = Math.imul(value ^ (value >>> 16), 0x85eb_ca6b);
  const second = Math.imul(first ^ (first >>> 13), 0xc2b2_ae35);
  return (second ^ (second >>> 16)) >>> 0;
}

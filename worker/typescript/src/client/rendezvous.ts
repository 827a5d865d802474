// Chooses the namespace of a job by rendezvous hashing, in the same way as the Rust and Python libraries.

import { storedName } from "../common.js";
import type { Fields } from "./backend.js";
import { uniqueKey } from "./unique-key.js";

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

/** Returns the 16 bytes of a UUID or a unique key. */
export function idBytes(id: string): Uint8Array {
  return Uint8Array.from(id.match(/[\da-f]{2}/gi) ?? [], (pair) => parseInt(pair, 16));
}

/** Returns the job's group, else its unique key, else its id. */
export async function jobBytes(job: Fields, id: string): Promise<Uint8Array> {
  const { group, headers, unique } = job.fields as {
    group?: string;
    headers?: Record<string, string>;
    unique?: object;
  };
  const name = storedName(group ?? headers?.["windlass-group"] ?? "");
  return name ? utf8(name) : idBytes(unique ? await uniqueKey(job) : id);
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

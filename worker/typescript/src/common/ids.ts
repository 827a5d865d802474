// Creates the ids of jobs. The client chooses them, so that a repeated request creates no second job.

import { andThen, type Eager } from "./eager.js";
import { builtin } from "./runtime.js";

let formatted = { at: NaN, prefix: "" };

/** Returns a UUID of version 7. The server remembers such ids for only a short time after their job has ended. */
export function timeOrderedId(): string {
  const now = Date.now();
  // Consecutive ids often have the same time, and formatting it takes longer than the rest.
  if (now !== formatted.at) {
    const time = now.toString(16).padStart(12, "0");
    formatted = { at: now, prefix: `${time.slice(0, 8)}-${time.slice(8)}-7` };
  }
  return formatted.prefix + crypto.randomUUID().slice(15);
}

/** Returns the UUID of version 8 that the server and the other clients also derive from `name`. */
export function derivedId(name: string): Eager<string> {
  return andThen(sha256(name), (bytes: Uint8Array) => {
    bytes[6] = (bytes[6] & 0x0f) | 0x80;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    return hexOf(bytes).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  });
}

/**
 * Returns the first 16 bytes of the SHA-256 of `data`. Web Crypto is only for edge runtimes: in Node it hashes in another
 * thread, which is several times slower, and would let a ROLLBACK overtake the INSERT into the outbox.
 */
export function sha256(data: string | Uint8Array<ArrayBuffer>): Eager<Uint8Array> {
  const digest =
    builtin?.("node:crypto").createHash("sha256").update(data).digest() ??
    crypto.subtle.digest("SHA-256", typeof data === "string" ? new TextEncoder().encode(data) : data);
  return andThen<Uint8Array | ArrayBuffer, Uint8Array>(digest, (bytes) => new Uint8Array(bytes).subarray(0, 16));
}

export const hexOf = (bytes: Uint8Array): string =>
  Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

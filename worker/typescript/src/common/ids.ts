// Creates the ids of jobs. The client chooses them, so that a repeated request creates no second job.

import type { Eager } from "./eager.js";
import { builtin } from "./runtime.js";

/** Returns a UUID of version 7. The server remembers such ids for only a short time after their job has ended. */
export function timeOrderedId(): string {
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${crypto.randomUUID().slice(15)}`;
}

/** Returns the UUID of version 8 that the server and the other clients also derive from `name`. */
export function derivedId(name: string): Eager<string> {
  // Web Crypto is much slower in Node, because it hashes in another thread.
  const digest = builtin?.("node:crypto").createHash("sha256").update(name).digest();
  return digest
    ? idOf(digest)
    : crypto.subtle.digest("SHA-256", new TextEncoder().encode(name)).then((hash) => idOf(new Uint8Array(hash)));
}

function idOf(digest: Uint8Array): string {
  const bytes = new Uint8Array(digest).subarray(0, 16);
  bytes[6] = (bytes[6] & 0x0f) | 0x80;
  bytes[8] = (bytes[8] & 0x3f) | 0x80;
  const hex = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return hex.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

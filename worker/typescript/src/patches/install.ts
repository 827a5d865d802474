// Installs the wrappers around functions of the runtime. The manual's page on the worker lists each of them.

import type { Log } from "../common.js";

/** The worker's option `patches` sets this for the whole process. */
export const patches = { areAllowed: true };

const installed = new Set<PropertyKey>();

/** Wraps a function once. The wrapper is never removed, because another library may wrap it in turn. */
export function patch<Owner extends object, Name extends keyof Owner>(
  owner: Owner,
  name: Name,
  log: Log,
  wrap: (original: Owner[Name]) => Owner[Name],
): void {
  if (!patches.areAllowed || installed.has(name)) return;
  installed.add(name);
  if (!Reflect.defineProperty(owner, name, { value: wrap(owner[name]), writable: true, configurable: true }))
    log("warn", `cannot wrap ${String(name)}; see "Patches" in the manual`);
}

// Holds the development checks once they have been loaded. They then apply to the whole process.

import { flag, variable } from "./common.js";

/** @internal */
export let checks: typeof import("./checks.js") | undefined;

/** Returns `option`, or else the value of `WINDLASS_CHECKS`, or else `byDefault`. */
export function wantsChecks(option: boolean | undefined, byDefault: boolean): boolean {
  return flag("checks", option ?? { 0: false, 1: true }[variable("WINDLASS_CHECKS") ?? ""] ?? byDefault);
}

/** @internal */
export function useChecks(loaded: typeof checks): void {
  checks = loaded;
}

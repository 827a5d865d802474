// The development checks, which search every result for unfinished work. They apply to the whole process.

import { flag, variable } from "./common.js";

/** @internal */
export let hasChecks = false;

/** Turns the checks on if `option` says so, or else `WINDLASS_CHECKS`, or else `byDefault`. */
export function chooseChecks(option: boolean | undefined, byDefault: boolean): void {
  if (flag("checks", option ?? { 0: false, 1: true }[variable("WINDLASS_CHECKS") ?? ""] ?? byDefault)) hasChecks = true;
}

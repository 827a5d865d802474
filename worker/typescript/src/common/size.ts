// Parses sizes.

import { shown } from "./check.js";

/** Bytes, or text such as `"512MiB"`, `"512 mb"` or `"0.5G"`. All units are powers of 1,024. */
export type Size = number | string;

/** Converts a size to whole bytes. `name` is the option's name for the error message. */
export function bytes(name: string, size: Size): number {
  const [, count, unit] = /^(\d+(?:\.\d+)?)\s*(?:([KMGT])I?)?B?$/.exec(String(size).trim().toUpperCase()) ?? [];
  const total = Math.floor(Number(count) * 1024 ** " KMGT".indexOf(unit ?? " "));
  if (Number.isSafeInteger(total)) return total;
  throw new TypeError(
    `${name} is ${shown(size)}; give a number of bytes, or text with a unit such as "512MiB" or "1GiB"`,
  );
}

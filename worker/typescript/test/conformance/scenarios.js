// Reads the scenarios of worker/conformance, whose README describes their format.

import { readdirSync, readFileSync } from "node:fs";

const FOLDER = new URL("../../../conformance/", import.meta.url);
const read = (path) => JSON.parse(readFileSync(new URL(path, FOLDER), "utf8"));
const DIFFERENCES = read("differences.json");

const UNIT_MS = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };
export const milliseconds = (duration) => parseInt(duration) * UNIT_MS[duration.at(-1)];

/** Splits an instruction or incident into its parts. The operation is in camel case, as the library's methods are. */
export function parse([operation, ...rest]) {
  return {
    operation: operation.replace(/_(.)/g, (_, letter) => letter.toUpperCase()),
    args: rest.filter((part) => !(part instanceof Object)),
    options: rest.find((part) => part?.constructor === Object) ?? {},
    body: rest.filter(Array.isArray),
  };
}

function expand([title, { cases = { "": {} }, ...template }]) {
  return Object.entries(cases).map(([label, values]) => {
    const name = label ? `${title}: ${label}` : title;
    const text = JSON.stringify(template).replace(/"(\$\w+)"/g, (_, key) => JSON.stringify(values[key]));
    const listed = DIFFERENCES.filter(({ scenarios }) => scenarios.includes(title) || scenarios.includes(name));
    const uses = (operation) => text.includes(`["${operation}"`);
    return { ...JSON.parse(text), name, uses, differsIn: listed.flatMap((difference) => difference.in) };
  });
}

export const SCENARIOS = readdirSync(new URL("scenarios", FOLDER))
  .flatMap((file) => Object.entries(read(`scenarios/${file}`)))
  .flatMap(expand);

// Prints the functions of Node and of the drivers that a worker has replaced by the time that it stops.

import { once } from "node:events";
import { builtinModules } from "node:module";
import pg from "pg";
import postgres from "postgres";

const modules = builtinModules.filter((name) => !/^(_|node:|sys|domain|repl|wasi|punycode)/.test(name));
const roots = {
  globalThis,
  pg,
  postgres,
  ...Object.fromEntries(modules.map((name) => [name, process.getBuiltinModule(name)])),
};
const owners = new Map(Object.entries(roots).map(([name, owner]) => [owner, name]));
const functions = [];
for (const [owner, path] of owners) {
  for (const [key, { value }] of Object.entries(Object.getOwnPropertyDescriptors(owner))) {
    if (typeof value === "function") functions.push({ owner, key, value, name: `${path}.${key}` });
    if (Object(value) === value && key !== "_events" && !owners.has(value) && path.split(".").length < 3)
      owners.set(value, `${path}.${key}`);
  }
}

const { Windlass } = await import("windlass-queue");
const { work } = await import("windlass-queue/worker");
const jobs = new Windlass();
const handler = jobs.define("main").handle(async (_, job) => {
  await job.step("a", () => 1);
  process.on("SIGTERM", () => {}).kill(process.pid);
  await once(job.stopping, "abort");
  for (const { owner, key, value, name } of functions) if (owner[key] !== value) console.log(name);
});
await work(jobs, [handler], JSON.parse(process.argv[2]));

// Sets up a user's project, in which this package is installed.

import assert from "node:assert/strict";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { launch, temporaryFolder } from "./server.js";

export const PACKAGE = join(import.meta.dirname, "../..");
export const REPOSITORY = join(PACKAGE, "../..");
/** An interpreter with the Python package, which `worker/python/check` installs. */
export const PYTHON = join(REPOSITORY, "worker/python/.venv/bin/python");

/** Creates a folder with `files`, an object of names and contents. */
export function project(t, files = {}) {
  const folder = temporaryFolder(t);
  mkdirSync(join(folder, "node_modules"));
  symlinkSync(PACKAGE, join(folder, "node_modules/windlass-queue"));
  for (const name of ["@opentelemetry", "@sentry", "@types", "express", "pg", "postgres", "zod"])
    symlinkSync(join(PACKAGE, "node_modules", name), join(folder, "node_modules", name));
  for (const [name, text] of Object.entries({ "package.json": '{"type":"module"}', ...files }))
    writeFileSync(join(folder, name), text);
  return folder;
}

/** Runs Node in `folder`, asserts that it succeeds, and returns the lines of its stdout. */
export async function node(t, folder, args, env) {
  const child = launch(t, process.execPath, args, { cwd: folder, env });
  const [status] = await child.ended;
  assert.equal(status, 0, [...child.lines, ...child.errors].join("\n"));
  return child.lines;
}

export const tsc = (t, folder, ...args) => node(t, folder, [join(PACKAGE, "node_modules/typescript/bin/tsc"), ...args]);

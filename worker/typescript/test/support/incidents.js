// Runs `programs/incidents.js` against a server of its own.

import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { launch, RUNTIME, server, until } from "./server.js";

export async function incidents(t, options = {}, ...extras) {
  const site = await server(t);
  const jobs = site.client();
  const program = join(import.meta.dirname, "../programs/incidents.js");
  const start = (more) =>
    launch(t, RUNTIME, [program, JSON.stringify(options), ...extras], { env: { WINDLASS_URL: site.url }, ...more });
  return {
    site,
    jobs,
    start,
    /** Describes a job with one attempt that runs an action of the program. */
    job: (kind, action, more) => jobs.define(kind).job([action].flat(), { maxAttempts: 1, retention: "1h", ...more }),
    errorOf: async (handle) => (await site.state(handle, "dead")).attempts.at(-1).error,
  };
}

export const count = (worker, line) => worker.lines.filter((other) => other === line).length;

/** Returns the id of the subprocess that a handler has started as the `index`th. */
export function subprocessOf(worker, index = 0) {
  return until(() => worker.lines.flatMap((line) => /^subprocess (\d+)/.exec(line)?.[1] ?? [])[index]);
}

/** Waits until a process has ended. An orphan stays a zombie in a container whose first process does not collect it. */
export function gone(pid) {
  return until(async () => {
    if (/^State:\s*Z/m.test(await readFile(`/proc/${pid}/status`, "utf8").catch(() => ""))) return true;
    try {
      process.kill(Number(pid), 0);
      return false;
    } catch {
      return true;
    }
  });
}

// Tests the places in which the worker treats Bun differently from Node. It needs `bun` in the PATH.

import assert from "node:assert/strict";
import { join } from "node:path";
import { it } from "node:test";
import { count, incidents } from "../support/incidents.js";
import { launch, until } from "../support/server.js";

it("in Bun, an unhandled rejection fails its job, and is still reported if it belongs to no job", async (t) => {
  const { site, jobs, job, errorOf } = await incidents(t);
  const [, bad] = await jobs.enqueueMany([job("act", "healthy"), job("act", "rejection")]);
  const worker = launch(t, "bun", [join(import.meta.dirname, "../programs/incidents.js"), "{}"], { env: { WINDLASS_URL: site.url } });
  assert.match(await errorOf(bad), /^Error: no await[^]*missing await/);
  await until(() => count(worker, "healthy") > 0);
  worker.kill("SIGHUP");
  await until(() => worker.errors.some((line) => line.includes("error: not of a job")));
});

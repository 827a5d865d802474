// Tests the places in which the worker treats Bun differently from Node. It needs `bun` in the PATH.

import assert from "node:assert/strict";
import { join } from "node:path";
import { it } from "node:test";
import { count, gone, incidents, subprocessOf } from "../support/incidents.js";
import { project } from "../support/project.js";
import { launch, server, until } from "../support/server.js";

it("in Bun, an unhandled rejection fails its job, and is still reported if it belongs to no job", async (t) => {
  const { site, jobs, job, errorOf } = await incidents(t);
  const [, bad] = await jobs.enqueueMany([job("act", "healthy"), job("act", "rejection")]);
  const worker = launch(t, "bun", [join(import.meta.dirname, "../programs/incidents.js"), "{}"], {
    env: { WINDLASS_URL: site.url },
  });
  assert.match(await errorOf(bad), /^Error: no await[^]*missing await/);
  await until(() => count(worker, "healthy") > 0);
  worker.kill("SIGHUP");
  await until(() => worker.errors.some((line) => line.includes("error: not of a job")));
});

it("in Bun, a handler that returns at once fails for the rejection that it has left", async (t) => {
  const site = await server(t);
  const handle = await site.client().define("main", { maxAttempts: 1 }).enqueue();
  const code = `
    import { Windlass } from "windlass-queue";
    import { work } from "windlass-queue/worker";
    const jobs = new Windlass();
    await work(jobs, [jobs.define("main").handle(() => void Promise.reject(new Error("no await")))]);`;
  launch(t, "bun", ["app.js"], { cwd: project(t, { "app.js": code }), env: { WINDLASS_URL: site.url } });
  await assert.rejects(handle.result(), /no await/);
});

it(
  "in Bun, an isolated job leaves no subprocess, and no timer after a failure",
  { skip: process.platform !== "linux" },
  async (t) => {
    const { site, jobs, job, errorOf } = await incidents(t);
    const worker = launch(t, "bun", [join(import.meta.dirname, "../programs/incidents.js"), '{"concurrency":1}'], {
      env: { WINDLASS_URL: site.url },
    });
    const enqueue = async (action) => (await jobs.enqueueMany([job("isolated", action)]))[0];
    for (const [index, action] of ["leaveSubprocess", "leftovers"].entries()) {
      await enqueue(action);
      await gone(await subprocessOf(worker, index));
    }
    const pid = await (await enqueue("pid")).result();
    await errorOf(await enqueue("timer"));
    await gone(pid);
  },
);

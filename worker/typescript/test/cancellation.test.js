// Tests of what a cancellation does to a running handler, its hook and its compensation.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { project } from "./support/project.js";
import { launch, server, startWorker, until } from "./support/server.js";

describe("a cancellation", { concurrency: true }, () => {
  for (const [inStep, first] of [
    [false, "cancelled"],
    [true, "worked"],
  ]) {
    it(`leaves a handler with onCancel ${first}, with inStep: ${inStep}`, async (t) => {
      const site = await server(t);
      const jobs = site.client();
      const [main, events] = [jobs.define("main"), []];
      const handler = main.handle(async (_, job) => {
        await job.onCancel(() => events.push("compensated"));
        const work = async () => {
          await main.byId(job.id).cancel();
          await sleep(first === "worked" ? 2_500 : 600_000, undefined, { signal: job.signal }).catch(() => {});
          events.push(job.signal.reason?.code ?? "worked");
        };
        await (inStep ? job.step("work", work) : work());
        await job.sleep("rest", "1h");
      });
      startWorker(t, jobs, [handler]);
      await site.state(await main.enqueue(), "cancelled");
      assert.deepEqual(events, [first, "compensated"]);
    });
  }

  it("is logged instead of the failure of a handler with onCancel", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main", { maxAttempts: 1 });
    const handler = main.handle(async (_, job) => {
      await job.onCancel(() => {});
      await job.step("work", () => main.byId(job.id).cancel().then(assert.fail));
    });
    startWorker(t, jobs, [handler]);
    await site.state(await main.enqueue(), "cancelled");
    assert.deepEqual(site.logged.join().match(/is dead|was cancelled/g), ["was cancelled"]);
  });

  it("kills an isolated handler with onCancel that ignores its signal", async (t) => {
    const site = await server(t);
    const app = `
      import { Windlass } from "windlass-queue";
      import { work } from "windlass-queue/worker";
      const jobs = new Windlass();
      const main = jobs.define("main");
      await work(jobs, [main.handle(async (_, job) => {
        await job.onCancel(() => console.log("compensated"));
        await main.byId(job.id).cancel();
        await new Promise((resolve) => setTimeout(resolve, 600_000));
      })], { isolate: true });`;
    const cwd = project(t, { "app.js": app });
    const worker = launch(t, process.execPath, ["app.js"], { cwd, env: { WINDLASS_URL: site.url } });
    await site.state(await site.client().define("main").enqueue(), "cancelled");
    await until(() => worker.lines.includes("compensated"));
  });

  it("and a timeout reach the hook around as their reasons", async (t) => {
    const [site, seen] = [await server(t), []];
    const around = (_, next) =>
      next().then(
        () => seen.push("returned"),
        ({ message }) => seen.push(message),
      );
    const jobs = site.client({ around });
    const main = jobs.define("main", { maxAttempts: 1 });
    const handler = main.handle(async (cancels, job) => {
      await Promise.all([once(job.signal, "abort"), cancels && main.byId(job.id).cancel()]);
      if (cancels) throw new Error("interrupted");
    });
    await jobs.enqueueMany([main.job(true), main.job(false, { timeout: 100 })]);
    startWorker(t, jobs, [handler], { concurrency: 1 });
    await until(() => seen.length === 2);
    assert.deepEqual(seen, ["the job was cancelled", "the job timed out after 100 ms"]);
    await until(() => site.logged.some((line) => /attempt 1 of 1 and is dead: the job timed out/.test(line)));
  });
});

it("the crash of an isolated job after a new step is logged with its restored attempts", async (t) => {
  const site = await server(t);
  const app = `
    import { Windlass } from "windlass-queue";
    import { work } from "windlass-queue/worker";
    const jobs = new Windlass();
    await work(jobs, [jobs.define("main").handle(async (_, job) => {
      if (job.attempt === 2) await job.step("new", () => 1);
      process.exit(3);
    })], { isolate: true });`;
  const cwd = project(t, { "app.js": app });
  const worker = launch(t, process.execPath, ["app.js"], { cwd, env: { WINDLASS_URL: site.url } });
  await site.client().define("main", { maxAttempts: 2, backoff: "fixed:1ms" }).enqueue();
  await until(() => worker.errors.some((line) => line.includes("is dead")));
  assert.deepEqual(worker.errors.join().match(/attempt \d/g), ["attempt 1", "attempt 1", "attempt 2"]);
});

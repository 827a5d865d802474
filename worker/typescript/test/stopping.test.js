// Tests of what a stopping worker does with its jobs, their subprocesses and its own process.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { Snooze, RunEnded } from "windlass-queue";
import { gone, incidents, subprocessOf } from "./support/incidents.js";
import { gate, proxy, server, startWorker, until, workerProcess } from "./support/server.js";

describe("a stopping worker", { concurrency: 4 }, () => {
  it("lets the signal end a process that a web server keeps alive", async (t) => {
    const { jobs, job, start } = await incidents(t, {}, "server");
    const worker = start();
    await (await jobs.enqueueMany([job("act", "pid")]))[0].result();
    worker.kill("SIGTERM");
    assert.deepEqual([await worker.ended, worker.lines], [[null, "SIGTERM"], ["stopped"]]);
  });

  it("leaves the end of the process to a listener of the application, also to one for a single signal", async (t) => {
    const { jobs, job, start } = await incidents(t, {}, "server", "shutdown");
    const worker = start();
    await (await jobs.enqueueMany([job("act", "pid")]))[0].result();
    worker.kill("SIGTERM");
    assert.deepEqual(await worker.ended, [7, null]);
  });

  for (const ending of ["recovery", "second signal", "stop timeout", "end of the lease"]) {
    it(`retries signing off after a lost fetch until the ${ending}`, async (t) => {
      const site = await server(t);
      const handle = await site.client().define("sleep", { maxAttempts: 1 }).enqueue([1]);
      let isDown = true;
      const front = await proxy(t, site, ({ path }, forward) => {
        if (path === "/fetch") return forward().then(() => null);
        return isDown && path.startsWith("/workers/") ? { status: 502 } : forward();
      });
      const worker = workerProcess(t, front.url, {
        lease: ending === "end of the lease" ? "5s" : "5m",
        stopTimeout: ending === "stop timeout" ? "5s" : "never",
      });
      await until(async () => (await site.job(handle)).state === "running");
      worker.kill("SIGTERM");
      await until(() => front.requests.filter(({ path }) => path.startsWith("/workers/")).length > 1);
      let hasEnded = false;
      void worker.ended.then(() => (hasEnded = true));
      isDown = ending !== "recovery";
      await until(() => {
        // A signal that closely follows the first one is ignored.
        if (ending === "second signal") worker.kill("SIGTERM");
        return hasEnded;
      });
      if (!isDown) assert.equal((await site.job(handle)).state, "ready");
    });
  }

  it("finishes the running steps, and releases the job instead of beginning another", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main", { maxAttempts: 1 });
    const [effects, mayEnd] = [[], gate()];
    const handler = main.handle(async (_, job) => {
      const step = (name, run) => job.step(name, () => (effects.push(name), run?.()));
      try {
        await Promise.all([
          step("quick", () => once(job.stopping, "abort").then(() => 1)).then(() => step("next")),
          step("slow", () => mayEnd.then(() => step("inner"))),
        ]);
      } catch (error) {
        if (error instanceof RunEnded) throw error;
        effects.push("undone");
      }
    });
    const stop = startWorker(t, jobs, [handler], { stopTimeout: "never" });
    const handle = await main.enqueue();
    await until(() => effects.length === 2);
    const stopped = stop();
    await until(async () => (await site.api("GET", `/jobs/${handle.id}/steps`)).steps.length === 1);
    mayEnd.open();
    await stopped;
    const { state, attempt } = await site.job(handle);
    assert.deepEqual([state, attempt, effects], ["ready", 0, ["quick", "slow", "inner"]]);
    startWorker(t, jobs, [handler]);
    await handle.result();
    assert.deepEqual(effects, ["quick", "slow", "inner", "next"]);
  });

  it("makes an interrupted job with one attempt dead, and uses an attempt only for one that has timed out", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const wait = jobs.define("wait", { maxAttempts: 1, backoff: "fixed:1h" });
    const handles = await jobs.enqueueMany([
      wait.job("hang"),
      wait.job("snooze"),
      wait.job("hang", { maxAttempts: 2 }),
      wait.job("hang", { maxAttempts: 2, timeout: 1 }),
    ]);
    const handler = t.mock.fn((how, job) =>
      how === "hang" ? gate() : once(job.stopping, "abort").then(() => new Snooze("1h")),
    );
    const stop = startWorker(t, jobs, [wait.handle(handler)], { stuckTimeout: "1h" });
    await until(() => handler.mock.callCount() === 4 && site.logged.some((line) => line.includes("has timed out")));
    await stop();
    const ended = await Promise.all(handles.map(site.job));
    assert.deepEqual(
      ended.map(({ state, attempt }) => [state, attempt]),
      [
        ["dead", 1],
        ["scheduled", 0],
        ["ready", 0],
        ["retrying", 1],
      ],
    );
    assert.match(ended[0].reason, /the worker stopped before the job finished, and the job has only one attempt/);
  });

  it("kills the subprocesses of ended jobs when its process ends", async (t) => {
    const { jobs, job, start } = await incidents(t);
    const [handle] = await jobs.enqueueMany([job("act", "leaveSubprocess")]);
    const worker = start();
    await handle.result();
    worker.kill("SIGTERM");
    await gone(await subprocessOf(worker));
  });

  it("neither saves a step nor acknowledges a job whose subprocess it has killed", async (t) => {
    const { site, jobs, job, start } = await incidents(t, { stopTimeout: 0, releaseOnStop: true });
    // The worker waits for the end of the job process, which gives the handler time to continue.
    const [isolated, handle] = await jobs.enqueueMany([job("isolated", "pid"), job("act", "stepWithSubprocess")]);
    const worker = start();
    const pid = await subprocessOf(worker);
    await isolated.result();
    worker.kill("SIGTERM");
    await worker.ended;
    assert.deepEqual(
      [(await site.job(handle)).state, (await site.api("GET", `/jobs/${handle.id}/steps`)).steps],
      ["ready", []],
    );
    assert.ok(worker.errors.some((line) => line.includes(`subprocess ${pid} was killed`)));
  });

  for (const kind of ["act", "isolated"]) {
    it(`lets a handler clean up, and leaves no subprocess behind (${kind})`, async (t) => {
      const { site, jobs, job, start } = await incidents(t, { stopTimeout: 0, releaseOnStop: true });
      const handles = await jobs.enqueueMany([job(kind, "cleanUp"), job(kind, "ignore")]);
      const worker = start();
      const pid = await subprocessOf(worker);
      await until(() => worker.lines.includes("waiting"));
      worker.kill("SIGTERM");
      await until(() => worker.lines.includes("stopped"));
      await gone(pid);
      assert.deepEqual(
        (await Promise.all(handles.map(site.job))).map(({ state, attempt }) => [state, attempt]),
        [
          ["ready", 0],
          ["ready", 0],
        ],
      );
      assert.ok(worker.lines.includes("cleaned up"));
    });
  }
});

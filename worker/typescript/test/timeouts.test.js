// Tests of timeouts and cancellations, and of handlers that block the event loop.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { count, incidents } from "./support/incidents.js";
import { gate, proxy, range, server, startWorker, until } from "./support/server.js";

describe("timeouts", { concurrency: 3 }, () => {
  it("count from the start of each handler that blocks the event loop", async (t) => {
    const { site, jobs, job, start } = await incidents(t, { concurrency: 30 });
    const handles = await jobs.enqueueMany(range(30).map(() => job("act", ["block", 200], { timeout: "5s" })));
    const worker = start();
    for (const handle of handles) await site.state(handle, "succeeded");
    await until(() => count(worker, "blocking") >= 30);
    assert.equal(count(worker, "blocking"), 30);
  });

  for (const isolate of [false, true]) {
    it(`do not count the wait for a suspended server, with isolate: ${isolate}`, async (t) => {
      const { site, jobs, job, start } = await incidents(t, { isolate });
      const [handle] = await jobs.enqueueMany([job("act", ["outage", site.child.pid], { timeout: "4s" })]);
      const worker = start();
      await until(() => count(worker, "suspended") === 1);
      await sleep(4_500);
      site.child.kill("SIGCONT");
      assert.equal(await handle.result(), "saved");
    });
  }

  it("fail a blocking handler that returns too late", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t);
    const [late] = await jobs.enqueueMany([job("act", ["block", 300], { timeout: 100 })]);
    start();
    assert.equal(await errorOf(late), "the job ran longer than its timeout of 100 ms");
  });

  it("keep the lease until the handler has ended, so that the retry does not run beside it", async (t) => {
    const site = await server(t);
    const front = await proxy(t, site);
    const jobs = site.client({ url: front.url });
    const slow = jobs.define("slow", { backoff: "fixed:1ms" });
    const [mayEnd, attempts] = [gate(), []];
    startWorker(t, jobs, [slow.handle((_, job) => (attempts.push(job.attempt), mayEnd))], { stuckTimeout: "1h" });
    const handle = await slow.enqueue(null, { timeout: 100, maxAttempts: 2 });
    // These heartbeats take longer than the server waits for a worker that does not enforce timeouts.
    await until(() => front.requests.filter(({ path }) => path === "/heartbeat").length >= 8);
    assert.deepEqual([attempts, (await site.job(handle)).state], [[1], "running"]);
    mayEnd.open();
    await until(() => attempts.length === 2);
  });
});

describe("a blocked event loop", { concurrency: 2 }, () => {
  it("holds back neither the reports before it nor the jobs behind it", async (t) => {
    const { site, jobs, job, start } = await incidents(t);
    const [before, , behind] = await jobs.enqueueMany([
      job("act", "pid"),
      job("act", ["block", 600_000]),
      job("act", "pid"),
    ]);
    const worker = start();
    await until(() => count(worker, "blocking") === 1);
    await site.state(before, "succeeded");
    const { attempt, attempts } = await site.state(behind, "ready");
    assert.deepEqual([attempt, attempts.at(-1).outcome], [0, "released"]);
  });

  it("does not fail an enqueue whose connection the server has timed out meanwhile", async (t) => {
    const site = await server(t);
    const responses = [{ status: 408 }];
    const { url } = await proxy(t, site, (_, forward) => responses.shift() ?? forward());
    await site.client({ url }).define("mail").enqueue();
    assert.deepEqual([responses, (await site.list()).length], [[], 1]);
  });
});

describe("a handler that returns after its signal was aborted", { concurrency: 3 }, () => {
  const stopEarly = async (type, job) => (
    await Promise.all([once(job.signal, "abort"), type.byId(job.id).cancel()]),
    "partial"
  );
  const ways = {
    handle: (copy) => copy.handle((_, job) => stopEarly(copy, job)),
    handleMany: (copy) => copy.handleMany(async (_, [job]) => [await stopEarly(copy, job)]),
    "a caught error of a step": (copy) =>
      copy.handle(async (_, job) => {
        await copy.byId(job.id).cancel();
        let n = 0;
        await until(() => job.step(`part-${n++}`, () => false).catch(() => true));
      }),
  };
  for (const [name, handlerOf] of Object.entries(ways)) {
    it(`leaves a cancelled job cancelled, and its chain does not go on (${name})`, async (t) => {
      const jobs = (await server(t)).client();
      const [copy, remove] = [jobs.define("copy"), jobs.define("remove")];
      startWorker(t, jobs, [handlerOf(copy), remove.handle(() => "removed")]);
      await assert.rejects((await jobs.chain(copy.job(), remove).start()).result(), {
        node: "copy",
        state: "cancelled",
      });
    });
  }

  it("succeeds if it has never looked at the signal", async (t) => {
    const jobs = (await server(t)).client();
    const copy = jobs.define("copy");
    // The response to the progress brings the cancellation.
    startWorker(t, jobs, [
      copy.handle((_, job) =>
        copy
          .byId(job.id)
          .cancel()
          .then(() => job.progress(99))
          .then(() => "complete"),
      ),
    ]);
    assert.equal(await (await copy.enqueue()).result(), "complete");
  });

  it("saves no value of a step that may have stopped early", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const copy = jobs.define("copy", { timeout: 200, maxAttempts: 1 });
    startWorker(t, jobs, [
      copy.handle((_, job) => job.step("files", () => once(job.signal, "abort").then(() => "partial"))),
    ]);
    const handle = await copy.enqueue();
    await site.state(handle, "dead");
    assert.deepEqual((await site.api("GET", `/jobs/${handle.id}/steps`)).steps, []);
  });
});

// Tests that a job does not pay for other jobs of its worker, for its own earlier attempts, or for an outage.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { count, gone, incidents, subprocessOf } from "./support/incidents.js";
import { gate, proxy, server, startWorker, until } from "./support/server.js";

describe("a job", { concurrency: 4 }, () => {
  it("does not time out while others block the event loop, unlike those", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t);
    const [waiting] = await jobs.enqueueMany([job("act", "blockedBeside", { timeout: "4s" })]);
    const worker = start();
    await until(() => count(worker, "waiting") === 1);
    const blockers = await jobs.enqueueMany(
      ["block", "blockLater"].map((action) => job("act", [action, 4_100], { timeout: "1s" })),
    );
    await until(() => count(worker, "blocking") === 2);
    worker.kill("SIGUSR2");
    assert.equal(await waiting.result(), "in time");
    for (const blocker of blockers) assert.match(await errorOf(blocker), /^the job ran longer than its timeout/);
  });

  it("is released at the stop timeout although another job blocks the event loop", async (t) => {
    const { site, jobs, job, start, errorOf } = await incidents(t, { stopTimeout: 100 });
    const [healthy] = await jobs.enqueueMany([job("act", "healthy", { maxAttempts: 2 })]);
    const worker = start();
    await until(() => count(worker, "healthy") === 1);
    const [blocker] = await jobs.enqueueMany([job("act", "blockInSubprocess")]);
    const pid = await subprocessOf(worker);
    worker.kill("SIGTERM");
    assert.match(await errorOf(blocker), /only one attempt; the event loop was blocked.*isolate/);
    assert.equal((await site.state(healthy, "ready")).attempt, 0);
    assert.deepEqual(await worker.ended, [null, "SIGKILL"]);
    await gone(pid);
  });

  it("says which other job has ended its process", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t);
    const [healthy, bad] = await jobs.enqueueMany([job("act", "healthy"), job("act", "exit")]);
    start();
    assert.match(await errorOf(healthy), new RegExp(`exited with status 0 in job ${bad.id} .*isolate`));
  });

  it("is not charged for the memory that an earlier job has left in its process", async (t) => {
    const { jobs, job, start } = await incidents(t, { isolate: true, concurrency: 1, maxMemory: "400MiB" });
    const leak = async (megabytes) => (await jobs.enqueueMany([job("act", ["leak", megabytes])]))[0].result();
    start();
    const [first, second, third] = [await leak(1), await leak(200), await leak(200)];
    assert.deepEqual([second === first, third === first], [true, false]);
  });

  for (const returns of [true, false]) {
    it(`leaves no subprocess beside its retry, ${returns ? "after its signal has ended the shell" : "when it is abandoned"}`, async (t) => {
      const { jobs, job, start, errorOf } = await incidents(t, { stuckTimeout: returns ? "1h" : 100 });
      const [handle] = await jobs.enqueueMany([job("act", ["convert", returns])]);
      const worker = start();
      assert.match(await errorOf(handle), /subprocess \d+(, \d+)* was killed/);
      await gone(await subprocessOf(worker));
    });
  }

  it("keeps a helper process that later jobs use, and says so", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t, { stuckTimeout: 1_500 });
    const [handle] = await jobs.enqueueMany([job("act", "askHelperAndStop")]);
    const pid = await subprocessOf(start());
    assert.match(await errorOf(handle), new RegExp(`subprocess ${pid} was left running.*isolate`));
    const [later] = await jobs.enqueueMany([job("act", "askHelper")]);
    assert.equal(await later.result(), "answer");
  });

  it("is not reported while a subprocess of its stopped handler runs", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t);
    const [handle] = await jobs.enqueueMany([job("act", "outlive")]);
    const worker = start();
    assert.doesNotMatch(await errorOf(handle), /subprocess \d/);
    await until(() => count(worker, "exited with 0") === 1);
  });

  for (const isolate of [false, true]) {
    it(`enqueues through an outage that is longer than its timeout, with isolate: ${isolate}`, async (t) => {
      const { site, jobs, job, start } = await incidents(t, { isolate });
      const [handle] = await jobs.enqueueMany([job("act", ["enqueueInOutage", site.child.pid], { timeout: "4s" })]);
      const worker = start();
      await until(() => count(worker, "suspended") === 1);
      await sleep(4_500);
      site.child.kill("SIGCONT");
      assert.deepEqual(
        [await handle.result()],
        (await site.list("kind:child")).map(({ id }) => id),
      );
    });
  }

  it("does not wait for a server other than its own", async (t) => {
    const site = await server(t);
    const other = site.client({ url: (await proxy(t, site, () => ({ status: 502 }))).url, giveUpAfter: 50 });
    const jobs = site.client();
    const main = jobs.define("main");
    startWorker(t, jobs, [
      main.handle(() =>
        other
          .define("child")
          .enqueue()
          .catch(({ code }) => code),
      ),
    ]);
    assert.equal(await (await main.enqueue()).result(), "unreachable");
  });

  for (const stopUnconfirmed of [false, true]) {
    it(`${stopUnconfirmed ? "is interrupted" : "continues"} without heartbeats, with stopUnconfirmed: ${stopUnconfirmed}`, async (t) => {
      const site = await server(t);
      const front = await proxy(t, site, async ({ path }, forward) => {
        if (path === "/heartbeat") return { status: 502 };
        const response = await forward();
        return response && { ...response, body: response.body.replace(/"lease_ms":\d+/, '"lease_ms":100') };
      });
      const jobs = site.client({ url: front.url });
      const [main, mayEnd] = [jobs.define("main"), gate()];
      let runs = 0;
      startWorker(t, jobs, [main.handle((_, job) => ++runs > 1 || Promise.race([mayEnd, once(job.signal, "abort")]))], {
        stopUnconfirmed,
      });
      const handle = await main.enqueue();
      if (!stopUnconfirmed)
        await until(() => site.logged.some((line) => /were not renewed.*stopUnconfirmed/.test(line))).then(mayEnd.open);
      assert.deepEqual([(await site.state(handle, "succeeded")).attempt, runs], [1, stopUnconfirmed ? 2 : 1]);
    });
  }

  it("gets the lease that its worker asks for", async (t) => {
    const [site, granted] = [await server(t), new Set()];
    const front = await proxy(t, site, async ({ path }, forward) => {
      const response = await forward();
      if (response && path === "/fetch") granted.add(JSON.parse(response.body).lease_ms);
      return response;
    });
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main");
    startWorker(t, jobs, [main.handle(() => 1)], { lease: "2m" });
    await site.state(await main.enqueue(), "succeeded");
    assert.deepEqual([...granted], [120_000]);
  });

  it("does not repeat a step whose value a proxy refuses", async (t) => {
    const site = await server(t);
    const front = await proxy(t, site, ({ body }, forward) => (body.length > 10_000 ? { status: 413 } : forward()));
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main", { backoff: "fixed:1ms" });
    const effect = t.mock.fn(() => "x".repeat(20_000));
    startWorker(t, jobs, [main.handle((_, job) => job.step("copy", effect))]);
    assert.match(
      (await site.state(await main.enqueue(), "dead")).attempts.at(-1).error,
      /"copy" cannot be saved with 20002 bytes: .*413.*proxy's limit/,
    );
    assert.equal(effect.mock.callCount(), 1);
  });
});

// Tests of steps in a real worker. Their rules are tested in workflow-rules.test.js.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Retry, Snooze } from "windlass-queue";
import { gate, problem, proxy, range, server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

const WAIT = { timeout: TIMEOUT_MS };

setFlagsFromString("--expose-gc");
const collectGarbage = runInNewContext("gc");

const warnings = (site) => site.logged.filter((line) => !/ started; |^stopping/.test(line));

describe("steps", { concurrency: 3 }, () => {
  it("release the slot, the hook and the memory of a suspended job, and do not delay a stop", async (t) => {
    const site = await server(t);
    const [ends, references] = [[], []];
    const jobs = site.client({
      around: (job, next) => next().catch((error) => ends.push([error instanceof Snooze, job.signal.aborted])),
    });
    const nap = jobs.define("nap", { timeout: "1h" });
    const handler = nap.handle(async (_, job) => {
      const data = {};
      references.push(new WeakRef(data), new WeakRef(job));
      await job.sleep("week", "7d").finally(() => data);
    });
    await jobs.enqueueMany(range(20).map(() => nap.job()));
    const stop = startWorker(t, jobs, [handler], { concurrency: 1, stopTimeout: "1h" });
    await until(() => ends.length === 20);
    await until(() => (collectGarbage(), references.every((reference) => !reference.deref())));
    await stop();
    assert.deepEqual([ends, warnings(site)], [range(20).map(() => [true, true]), []]);
    assert.equal((await site.list("state:scheduled")).length, 20);
  });

  it("treat a lost response, or a heartbeat that overtakes it, as the suspension", async (t) => {
    const site = await server(t);
    const held = gate();
    t.after(held.open);
    const answered = new Set();
    const front = await proxy(t, site, async ({ path, body }, forward) => {
      const response = await forward();
      const name = /\/(steps\/a|waits)$/.test(path) && (JSON.parse(body).waits?.[0].name ?? "a");
      if (!name || answered.has(name)) return response;
      answered.add(name);
      return name === "late" ? held.then(() => response) : null;
    });
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main");
    let calls = 0;
    const handler = main.handle(
      async (_, job) => [await job.step("a", () => ++calls), await job.sleep("lost", 1), await job.sleep("late", 1)][0],
    );
    const handle = await main.enqueue(null, { maxAttempts: 1 });
    startWorker(t, jobs, [handler], { concurrency: 1 });
    assert.deepEqual([await handle.result(WAIT), warnings(site)], [1, []]);
    assert.deepEqual(front.requests.filter(({ path }) => path === "/reports").length, 1);
  });

  it("are saved through an outage, and are not loaded for a job that has none", async (t) => {
    const site = await server(t);
    let refusals = 3;
    const front = await proxy(t, site, ({ path }, forward) =>
      path.includes("/steps") && refusals-- > 0 ? problem(503, "unavailable") : forward(),
    );
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main", { maxAttempts: 1 });
    startWorker(t, jobs, [main.handle((_, job) => job.step("a", () => 7))]);
    const handle = await main.enqueue();
    assert.equal(await handle.result(WAIT), 7);
    assert.deepEqual(
      front.requests.flatMap(({ path }) => /\/steps.*/.exec(path) ?? []),
      range(4).map(() => "/steps/a"),
    );
  });

  it("are loaded from several pages", async (t) => {
    const jobs = (await server(t)).client();
    const main = jobs.define("main");
    let calls = 0;
    const handler = main.handle(async (_, job) => {
      const values = await Promise.all(
        range(6).map((n) => job.step(`part-${n}`, () => (calls++, "x".repeat(1_500_000 + n)))),
      );
      await job.sleep("nap", 200);
      return values.map(({ length }) => length - 1_500_000);
    });
    startWorker(t, jobs, [handler]);
    assert.deepEqual([await (await main.enqueue()).result(WAIT), calls], [range(6), 6]);
  });

  it("do not start after a cancellation", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main");
    const [started, ended] = [gate(), gate()];
    const handler = main.handle(async (_, job) => {
      started.open();
      await once(job.signal, "abort");
      ended.open(await job.step("next", () => "has run").catch((error) => error.code));
    });
    startWorker(t, jobs, [handler]);
    const handle = await main.enqueue();
    await started;
    await handle.cancel();
    assert.equal(await ended, "cancelled");
  });

  it("warn when a timer has won a race against a wait", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main");
    const timer = gate();
    startWorker(t, jobs, [
      main.handle(
        (_, job) => (job.signal.addEventListener("abort", timer.open), Promise.race([job.waitFor("go"), timer])),
      ),
    ]);
    const handle = await main.enqueue();
    await until(() => site.logged.some((line) => line.includes("race only steps and waits")));
    await site.state(handle, "scheduled");
  });

  it("do not save a snooze or a timeout as a failure, and count the attempt of a new step as the first", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main", { maxAttempts: 2, backoff: "fixed:1ms", timeout: "3s" });
    let [calls, hasFailed] = [0, false];
    const handler = main.handle(async (_, job) => {
      await job.tryStep("a", async () => {
        if (++calls === 1) throw new Snooze(1);
        if (calls === 2) throw (await once(job.signal, "abort"), job.signal.reason);
      });
      if (!hasFailed) throw ((hasFailed = true), new Error("once"));
    });
    startWorker(t, jobs, [handler]);
    await (await main.enqueue()).result(WAIT);
    assert.deepEqual(
      [calls, site.logged.flatMap((line) => /failed in attempt[^:]*/.exec(line) ?? [])],
      [3, ["failed in attempt 1 of 2"]],
    );
  });

  it("count a turn without steps as progress, but not a changed value", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const [looping, saving] = ["looping", "saving"].map((kind) => jobs.define(kind, { maxAttempts: 2 }));
    const failure = () => new Retry("flaky", { after: 0 });
    let [failures, cursor] = [0, 0];
    const turn = (page) => (page > failures ? (failures++, failure()) : page < 3 ? page + 1 : undefined);
    startWorker(t, jobs, [
      looping.handle((_, job) => job.loop("pages", turn, 0)),
      saving.handle((_, job) => job.save("cursor", ++cursor).then(failure)),
    ]);
    assert.equal(await (await looping.enqueue()).result(), 3);
    await assert.rejects((await saving.enqueue()).result(), { state: "dead" });
    const logged = () => site.logged.flatMap((line) => /failed in attempt[^:]*/.exec(line) ?? []);
    await until(() => logged().length === 5);
    assert.deepEqual(logged(), [...Array(4).fill("failed in attempt 1 of 2"), "failed in attempt 2 of 2 and is dead"]);
  });

  it("are refused in a handler for many jobs", async (t) => {
    const jobs = (await server(t)).client();
    const main = jobs.define("main", { maxAttempts: 1 });
    startWorker(t, jobs, [main.handleMany((_, [job]) => job.step("a", () => 1))]);
    await assert.rejects((await main.enqueue()).result(WAIT), {
      reason: /step\(\) works only inside a function of handle\(\)/,
    });
  });
});

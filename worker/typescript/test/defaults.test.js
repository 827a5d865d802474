// The safe behaviour that a client has without any option.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { ResultGone, RunEnded, StoreFull, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { DATABASE_OUTAGE, gate, problem, proxy, server, startWorker } from "./support/server.js";

const startOnce = (jobs) =>
  work(jobs, [jobs.define("main").handle(() => {})], { untilEmpty: true, handleSignals: false });

describe("the defaults", { concurrency: 4 }, () => {
  it("refuse converted values unless strictJson is off, whatever the option defaults says", () => {
    const send = (options) => new Windlass(options).define("main").job(new Date());
    for (const defaults of [undefined, 2027, 2028]) assert.throws(() => send({ defaults }), /strictJson/);
    send({ strictJson: false });
    assert.throws(() => send({ defaults: 2029 }), /defaults has no effect/);
  });

  it("send redeliver only if the job has chosen, whatever header a handler passes on", async (t) => {
    const site = await server(t);
    const headers = { "windlass-redeliver": "1" };
    const cases = [
      [{}, undefined],
      [{ maxAttempts: 1, headers }, undefined],
      [{ redeliver: false }, false],
      [{ maxAttempts: 1, redeliver: true }, true],
    ];
    for (const [options, expected] of cases) {
      const jobs = site.client();
      const request = jobs.define("main", options).job();
      await jobs.putSchedule("yearly", request, { every: "365d" });
      const job = await site.job((await jobs.enqueueMany([request]))[0]);
      assert.equal(JSON.stringify(job).includes("windlass-redeliver"), expected === true);
      assert.equal(JSON.parse((await jobs.row(request)).job).redeliver, expected);
      const stored = /"windlass-redeliver":"(.)"/.exec(JSON.stringify(await site.api("GET", "/schedules")));
      assert.equal(stored ? stored[1] === "1" : undefined, expected);
    }
  });

  it("unwind a suspended handler, and a stop releases a job with redeliver and one attempt", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const [main, started, ended] = [jobs.define("main", { maxAttempts: 1, redeliver: true }), gate(), gate()];
    const [, hanging] = await jobs.enqueueMany([main.job(true), main.job(false)]);
    const stop = startWorker(t, jobs, [
      main.handle((sleeps, job) => (sleeps ? job.sleep("a", "1d").catch(ended.open) : (started.open(), gate()))),
    ]);
    assert.ok((await ended) instanceof RunEnded);
    await started.then(stop);
    assert.equal((await site.job(hanging)).state, "ready");
  });

  it("fail at once at a quota, but retry during an outage of the database", async (t) => {
    const site = await server(t);
    const responses = [];
    const front = await proxy(t, site, (_, forward) => responses.shift() ?? forward());
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main");
    for (const call of [() => main.enqueue(), () => jobs.publish("news"), () => jobs.chain(main.job()).start()]) {
      responses.push(problem(503, "store_full"));
      await assert.rejects(call(), StoreFull);
      responses.push(DATABASE_OUTAGE);
      await call();
    }
  });

  it("let a group inherit its limits, and follow later changes", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    jobs.limit("a", { group: "gold/x", atOnce: 1 });
    jobs.limit("a", { group: "gold/*", weight: 3 });
    jobs.limit("a", { group: "*", inOrder: true, deadBlocks: true, rate: "10/s" });
    await startOnce(jobs);
    await site.client().putLimit("a", { group: "acme", rate: "100/s" });
    await jobs.putLimit("a", { group: "bulk", inOrder: false });
    await site.client().putLimit("a", { group: 7, weight: 2, inherit: false });
    const { limits } = await site.api("GET", "/queues/a/groups");
    assert.deepEqual(limits.map((it) => [it.groups, it.in_order, it.rate?.starts, it.weight].join()).sort(), [
      "*,true,10,",
      "7,false,,2",
      "acme,true,100,",
      "bulk,false,10,",
      "gold/*,true,10,3",
      "gold/x,true,10,3",
    ]);
    const pauses = async () => {
      const { limits } = await site.api("GET", "/queues/a/groups");
      return Object.fromEntries(limits.filter((it) => it.groups.startsWith("t/")).map((it) => [it.groups, it.at_once]));
    };
    await jobs.putLimit("a", { group: "t/*", atOnce: 0 });
    await jobs.putLimit("a", { group: "t/1", rate: "5/s" });
    assert.deepEqual(await pauses(), { "t/*": 0, "t/1": 0 });
    await jobs.deleteLimit("a", { group: "t/*" });
    assert.deepEqual(await pauses(), { "t/1": null });
    await assert.rejects(jobs.deleteLimit("a", { group: "t/1", atOnce: 1 }), /has no option atOnce/);
  });

  it("keep an operator's limit at the start of a worker, until apply()", async (t) => {
    const site = await server(t);
    const deploy = async (atOnce, store) => {
      const jobs = site.client();
      jobs.limit("a", { atOnce });
      await store(jobs);
      return (await site.api("GET", "/queues/a/limits")).at_once;
    };
    assert.equal(await deploy(5, startOnce), 5);
    await site.api("PATCH", "/queues/a/settings", { at_once: 1 });
    assert.deepEqual(
      [await deploy(6, startOnce), await deploy(7, (jobs) => jobs.apply()), await deploy(8, startOnce)],
      [1, 7, 8],
    );
    assert.match(site.logged.join("\n"), /^.* an operator has set another value.*$/);
  });

  it("keep the wait for a row until an outage has ended", async (t) => {
    const site = await server(t);
    const handle = await site.client().define("main").enqueue();
    await handle.cancel();
    let outageEnd;
    let misses = 2;
    const { url } = await proxy(t, site, (_, forward) => {
      if (Date.now() < (outageEnd ??= Date.now() + 3_500)) return problem(503, "unavailable");
      return misses-- > 0 ? problem(404, "not_found") : forward();
    });
    const events = site.client({ url }).define("main").byId(handle.id, { outbox: true, queue: "default" }).follow();
    assert.equal((await events.next()).value.state, "cancelled");
  });

  it("let byId wait a limited time for a row of the outbox", async (t) => {
    const site = await server(t);
    const missed = gate();
    const front = await proxy(t, site, ({ path }, forward) =>
      forward().finally(() => path.endsWith("?") && missed.open()),
    );
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main");
    const { id, job } = await jobs.row(main.job());
    const [{ state }] = await Promise.all([
      main.byId(id).status(),
      missed.then(() => site.api("POST", "/jobs", { id, ...JSON.parse(job) })),
    ]);
    assert.equal(state, "ready");
    await assert.rejects(main.byId(crypto.randomUUID()).result(), ResultGone);
  });
});

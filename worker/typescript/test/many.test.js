import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Dead, Retry, Snooze } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { z } from "zod";
import { gate, proxy, range, server, startWorker, until } from "./support/server.js";

const ONCE = { untilEmpty: true, handleSignals: false };

async function setUp(t, payloads, options) {
  const site = await server(t);
  const jobs = site.client();
  const index = jobs.define("index", { backoff: "fixed:1h", ...options });
  const handles = await jobs.enqueueMany(payloads.map((payload) => index.job(payload)));
  return {
    site,
    jobs,
    index,
    handles,
    states: async () => (await Promise.all(handles.map(site.job))).map(({ state }) => state),
  };
}

describe("handleMany", { concurrency: 4 }, () => {
  it("reaches maxJobs with a backlog, and holds no further jobs of any kind", async (t) => {
    const { site, jobs, index, handles } = await setUp(t, range(600));
    const slow = jobs.define("slow");
    await jobs.enqueueMany(range(5).map((n) => slow.job(n)));
    const [allowed, calls] = [gate(), []];
    const many = index.handleMany((payloads) => (calls.push(payloads), allowed), { maxJobs: 250, maxWait: "2s" });
    startWorker(t, jobs, [many, slow.handle(() => allowed)], { concurrency: 2 });
    await until(async () => calls.length === 1 && (await site.list("kind:slow state:running")).length === 2);
    assert.equal((await site.list("state:running")).length, 252);
    allowed.open();
    await Promise.all(handles.slice(-3).map((handle) => handle.result()));
    await until(() => calls.flat().length === 600);
    assert.deepEqual(
      calls.map(({ length }) => length),
      [250, 250, 100],
    );
    assert.deepEqual(
      calls.flat().sort((a, b) => a - b),
      range(600),
    );
  });

  it("gives the last retry of a job its own call, within the concurrency", async (t) => {
    const { jobs, index, handles, states } = await setUp(t, range(6), { maxAttempts: 2 });
    let [running, most] = [0, 0];
    const handler = index.handleMany(
      async (payloads) => {
        most = Math.max(most, ++running);
        await sleep(50);
        running--;
        assert.ok(!payloads.includes(0));
      },
      { concurrency: 2 },
    );
    await work(jobs, [handler], ONCE);
    for (const handle of handles) await handle.retry();
    handles.push(await index.enqueue(6));
    await work(jobs, [handler], ONCE);
    assert.deepEqual(await states(), ["dead", ...Array(6).fill("succeeded")]);
    assert.ok(most <= 2);
  });

  it("gives each job its own outcome, and fails a payload that does not fit alone", async (t) => {
    const { jobs, index, handles, states } = await setUp(t, range(5), { payload: z.number() });
    handles.push(await jobs.define("index").enqueue("text", { backoff: "fixed:1h" }));
    const outcomes = ["ok", new Error("failed"), new Dead("dead"), new Retry({ after: "1h" }), new Snooze("1h")];
    const handler = t.mock.fn((payloads) => payloads.map((n) => outcomes[n]));
    await work(jobs, [index.handleMany(handler)], ONCE);
    assert.deepEqual(await states(), ["succeeded", "retrying", "dead", "retrying", "scheduled", "retrying"]);
    assert.equal(await handles[0].result(), "ok");
    const [[payloads, given]] = handler.mock.calls.map((call) => call.arguments);
    assert.deepEqual([payloads, given.map(({ id }) => id)], [range(5), handles.slice(0, 5).map(({ id }) => id)]);
  });

  it("takes the outcomes from Promise.allSettled, and no error class for a result", async (t) => {
    const { jobs, index, handles, states } = await setUp(t, range(7));
    const calls = [
      () => "ok",
      () => Promise.reject(new Dead("dead")),
      () => Promise.reject("text"),
      () => new Snooze("1h"),
      () => Dead,
    ];
    const own = { status: "rejected", reason: "fraud", order: 7 };
    await work(
      jobs,
      [index.handleMany(async () => [...(await Promise.allSettled(calls.map((call) => call()))), Error, own])],
      ONCE,
    );
    assert.deepEqual(await states(), [
      "succeeded",
      "dead",
      "retrying",
      "scheduled",
      "retrying",
      "retrying",
      "succeeded",
    ]);
    assert.deepEqual([await handles[0].result(), await handles[6].result()], ["ok", own]);
  });

  it("starts the call before maxWait if a job would time out", async (t) => {
    const { jobs, index, handles } = await setUp(t, range(2), { timeout: "8s", maxAttempts: 1 });
    startWorker(t, jobs, [index.handleMany((payloads) => payloads, { maxWait: "1h" })]);
    assert.equal(await handles[1].result(), 1);
  });

  it("abandons a call that never ends, and makes the next", async (t) => {
    const { site, jobs, index, handles } = await setUp(t, range(3), { timeout: "3s", maxAttempts: 1 });
    startWorker(t, jobs, [index.handleMany((payloads) => (payloads[0] === 0 ? gate() : payloads), { maxJobs: 2 })], {
      stuckTimeout: 100,
    });
    assert.equal(await handles[2].result({ timeout: "1m" }), 2);
    assert.match(site.logged.join("\n"), /\(index\) and 1 more is still running/);
  });

  for (const [name, handler, state, error] of [
    ["returns one error", () => new Dead("all dead"), "dead", /all dead/],
    ["throws", () => Promise.reject(new Dead("all dead")), "dead", /all dead/],
    ["returns too few outcomes", () => [1], "retrying", /returned 1 outcomes for 2 jobs/],
    ["returns no array", () => 7, "retrying", /not an array/],
    [
      "returns rejected promises",
      (payloads) => payloads.map(() => Promise.reject(new Error("unseen"))),
      "retrying",
      /unseen/,
    ],
  ]) {
    it(`fails all jobs if the handler ${name}`, async (t) => {
      const { site, jobs, index, handles, states } = await setUp(t, range(2));
      await work(jobs, [index.handleMany(handler)], ONCE);
      assert.deepEqual(await states(), [state, state]);
      assert.match((await site.job(handles[1])).attempts.at(-1).error, error);
    });
  }

  it("limits the bytes of one call", async (t) => {
    const { jobs, index } = await setUp(t, Array(12).fill("x".repeat(3_000_000)));
    const sizes = [];
    startWorker(t, jobs, [index.handleMany(({ length }) => void sizes.push(length), { maxWait: "5s" })]);
    await until(() => sizes.reduce((sum, size) => sum + size, 0) === 12);
    assert.ok(sizes[0] > 1 && sizes[0] < 12, String(sizes));
  });

  it("renews leases while it gathers, leaves out a cancelled job, and starts the rest when it stops", async (t) => {
    const { site, index, handles, states } = await setUp(t, range(3));
    const seen = await proxy(t, site);
    const heartbeats = () => seen.requests.filter(({ path }) => path === "/heartbeat").length;
    const calls = [];
    const stop = startWorker(
      t,
      site.client({ url: seen.url }),
      [index.handleMany((payloads) => void calls.push(payloads), { maxWait: "1h" })],
      { stopTimeout: "1m" },
    );
    await site.state(handles[1], "running");
    await handles[1].cancel();
    const before = heartbeats();
    // These heartbeats take longer than a lease lasts.
    await until(() => heartbeats() >= before + 10);
    assert.deepEqual(calls, []);
    await stop();
    assert.deepEqual([calls, await states()], [[[0, 2]], ["succeeded", "cancelled", "succeeded"]]);
    assert.equal((await site.job(handles[0])).attempt, 1);
  });

  it("aborts only the signal of a job that is cancelled during the call", async (t) => {
    const { jobs, index, handles, states } = await setUp(t, range(2));
    const handler = async (_, [first, second]) => {
      await Promise.all([once(first.signal, "abort"), handles[0].cancel()]);
      return [first.signal.reason, second.signal.aborted];
    };
    await work(jobs, [index.handleMany(handler)], ONCE);
    assert.deepEqual([await states(), await handles[1].result()], [["cancelled", "succeeded"], false]);
  });

  it("lets no stopped job succeed if the handler has noticed one of the stops, and releases the others", async (t) => {
    const { jobs, index, handles, states } = await setUp(t, range(3));
    const handler = async (payloads, [first, second]) => {
      if (payloads.length === 1) return [first.attempt];
      await handles[1].cancel().then(() => second.progress(1));
      await Promise.all([once(first.signal, "abort"), handles[0].cancel()]);
    };
    await work(jobs, [index.handleMany(handler)], ONCE);
    assert.deepEqual(await states(), ["cancelled", "cancelled", "succeeded"]);
    assert.equal(await handles[2].result(), 1);
  });

  it("releases the others if the handler throws the reason of one job, unless they may start only once", async (t) => {
    const { jobs, index, handles, states } = await setUp(t, range(2));
    handles.push(await index.enqueue(2, { maxAttempts: 1 }));
    const handler = async (payloads, [first]) => {
      if (payloads.length === 1) return [first.attempt];
      await Promise.all([once(first.signal, "abort"), handles[0].cancel()]);
      first.signal.throwIfAborted();
    };
    await work(jobs, [index.handleMany(handler)], ONCE);
    assert.deepEqual([await states(), await handles[1].result()], [["cancelled", "succeeded", "dead"], 1]);
  });

  it("does not hold a job with one attempt while it gathers", async (t) => {
    const { site, jobs, index, handles } = await setUp(t, [1], { maxAttempts: 1 });
    startWorker(t, jobs, [index.handleMany(() => {}, { maxWait: "1h" })]);
    await site.state(handles[0], "succeeded");
  });

  it("runs as many calls at once as its own concurrency allows", async (t) => {
    const { site, jobs, index } = await setUp(t, range(10));
    let calls = 0;
    startWorker(t, jobs, [index.handleMany(() => (calls++, gate()), { maxJobs: 2, maxWait: "1m", concurrency: 3 })], {
      stopTimeout: 0,
    });
    await until(() => calls === 3);
    assert.equal((await site.list("state:running")).length, 6);
    assert.throws(
      () => index.handleMany(() => {}, { maxJobs: 1_001 }),
      /maxJobs must be a whole number from 1 to 1000/,
    );
  });
});

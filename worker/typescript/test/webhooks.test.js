// The incidents of a service that calls its customers' endpoints, one by one and in digests.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { join } from "node:path";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Dead, Retry, Snooze, Throttle } from "windlass-queue";
import { gate, launch, proxy, range, server, startWorker, until } from "./support/server.js";

const hang = (signal) => sleep(600_000, undefined, { signal });

async function setUp(t, count, options, kind = "send") {
  const site = await server(t);
  const jobs = site.client();
  const send = jobs.define(kind, { backoff: "fixed:1h", ...options });
  const handles = await jobs.enqueueMany(range(count).map((n) => send.job(n)));
  const states = async () =>
    (await Promise.all(handles.map(site.job))).map(({ state, attempt }) => `${state} ${attempt}`);
  const ends = () => until(() => states().then((all) => all.every((state) => !/ready|running/.test(state)) && all));
  return { site, jobs, send, handles, states, ends };
}

describe("a webhook service", { concurrency: 4 }, () => {
  for (const where of ["shared", "isolated"]) {
    const start = (t, site) =>
      launch(t, process.execPath, [join(import.meta.dirname, "programs/webhooks.js"), where], {
        env: { WINDLASS_URL: site.url },
      });

    it(`fails no job because stdout is closed (${where})`, async (t) => {
      const { site, ends } = await setUp(t, 3, {}, "log");
      start(t, site).stdout.destroy();
      assert.deepEqual(await ends(), Array(3).fill("succeeded 1"));
    });

    it(`runs jobs while the disk of its log is full (${where})`, { skip: process.platform !== "linux" }, async (t) => {
      const { site, ends } = await setUp(t, 3, {}, "log");
      const command = [process.execPath, join(import.meta.dirname, "programs/webhooks.js"), where];
      launch(t, "sh", ["-c", 'exec "$@" >/dev/full 2>&1', "sh", ...command], { env: { WINDLASS_URL: site.url } });
      assert.deepEqual(await ends(), Array(3).fill("succeeded 1"));
    });

    it(`times out only the job whose own promise is late (${where})`, async (t) => {
      const { site, ends } = await setUp(t, 3, { timeout: "3s" }, "digest");
      start(t, site);
      assert.deepEqual(await ends(), ["succeeded 1", "dead 1", "retrying 1"]);
    });
  }

  it("releases at a stop only the job whose own promise is pending", async (t) => {
    const { jobs, send, states } = await setUp(t, 2);
    const called = gate();
    const stop = startWorker(t, jobs, [
      send.handleMany((_, all) => (called.open(), all.map(async ({ signal }, n) => n && hang(signal)))),
    ]);
    await called;
    await stop();
    assert.deepEqual(await states(), ["succeeded 1", "ready 0"]);
  });

  it("uses no attempt for the abort of job.stopping, but for other errors during a stop", async (t) => {
    const ways = [
      hang,
      (signal) => once(signal, "abort").then(() => signal.throwIfAborted()),
      (signal) =>
        hang(signal).catch(() => Object.assign(new Error("canceled"), { code: "ERR_CANCELED", config: { signal } })),
      (signal) => hang(signal).catch(() => new Error("another error")),
      (signal) => hang(signal).catch((cause) => new Dead("chosen", { cause })),
    ];
    const { jobs, send, states } = await setUp(t, ways.length);
    const handler = t.mock.fn((n, job) => ways[n](job.stopping));
    const stop = startWorker(t, jobs, [send.handle(handler)], { stopTimeout: "1m" });
    await until(() => handler.mock.callCount() === ways.length);
    await stop();
    assert.deepEqual(await states(), ["ready 0", "ready 0", "ready 0", "retrying 1", "dead 1"]);
  });

  it("does not save the abort of job.stopping as a failure of tryStep", async (t) => {
    const { jobs, send, handles, states } = await setUp(t, 2);
    const [post, undo] = [t.mock.fn(hang), t.mock.fn()];
    const handler = send.handle((n, job) =>
      job
        .tryStep("post", () => post(job.stopping))
        .catch((error) => (n ? job.step("undo", undo) : Promise.reject(error))),
    );
    const stop = startWorker(t, jobs, [handler], { stopTimeout: "1m" });
    await until(() => post.mock.callCount() === 2);
    await stop();
    assert.deepEqual([await states(), undo.mock.callCount()], [["ready 0", "ready 0"], 0]);
    post.mock.mockImplementation(() => "sent");
    startWorker(t, jobs, [handler]);
    for (const handle of handles) assert.equal(await handle.result(), "sent");
  });

  it("cancels a gathered job without waiting for its call", async (t) => {
    const { site, jobs, send, handles } = await setUp(t, 1);
    startWorker(t, jobs, [send.handleMany(() => {}, { maxWait: "1h" })]);
    await site.state(handles[0], "running");
    await handles[0].cancel();
    await site.state(handles[0], "cancelled");
  });

  it("does not start a gathered job whose lease has run out", async (t) => {
    const { site, send, handles } = await setUp(t, 1);
    let requests = 0;
    const { url } = await proxy(t, site, (_, forward) => (requests++ === 0 ? forward() : { status: 502, body: "" }));
    const handler = t.mock.fn();
    startWorker(t, site.client({ url }), [send.handleMany(handler, { maxWait: "5s" })], { lease: "1s" });
    await until(async () => (await site.job(handles[0])).attempt > 0);
    await sleep(8_000);
    assert.equal(handler.mock.callCount(), 0);
  });

  for (const [keys, state] of [
    ["stable", "scheduled"],
    ["random", "dead"],
  ]) {
    it(`leaves a fan-out with ${keys} idempotency keys ${state} at a length limit`, async (t) => {
      const { site, jobs, send, handles } = await setUp(t, 1, { maxAttempts: 2, backoff: "fixed:1ms" });
      const child = jobs.define("child", { queue: "short" });
      jobs.limitLength("short", { maxLength: 1 });
      const fanOut = async () => {
        await jobs.purge("short");
        for (const n of range(100))
          await child.enqueue(n, { idempotencyKey: keys === "stable" ? `key-${n}` : crypto.randomUUID() });
      };
      startWorker(t, jobs, [send.handle(fanOut)]);
      if (state === "dead") await site.state(handles[0], state);
      else
        assert.match(
          await until(() => site.logged.find((line) => /is dead|without using an attempt/.test(line))),
          /without using/,
        );
    });
  }

  it("does not take a proxy's JSON page for a stored setting", async (t) => {
    const site = await server(t);
    const jobs = site.client({
      url: (await proxy(t, site, () => ({ status: 200, body: '{"status":"maintenance"}' }))).url,
    });
    const stream = jobs.stream("events");
    jobs.limit("hooks", { group: "*", inOrder: true });
    const calls = [
      jobs.apply(),
      jobs.putSchedule("a", jobs.define("a").job(), { every: "1h" }),
      stream.set(),
      stream.get(),
      stream.seek("a", 0),
      stream.subscribe("a"),
      stream.deleteConsumer("a"),
    ];
    await Promise.all(calls.map((call) => assert.rejects(call, { code: "http" })));
  });

  it("changes a customer's limit at run time, unless it is declared", async (t) => {
    const { site, jobs } = await setUp(t, 0);
    for (const atOnce of [1, 5]) await jobs.putLimit("hooks", { group: "acme", atOnce });
    assert.equal((await site.api("GET", "/queues/hooks/groups")).limits[0].at_once, 5);
    jobs.limit("hooks", { atOnce: 9 });
    await assert.rejects(jobs.putLimit("hooks", { atOnce: 1 }), /is declared/);
  });

  it("waits a second for a date that has passed", () => {
    assert.deepEqual(
      [new Throttle(-5).delayMs, new Snooze(-5).delayMs, new Retry({ after: -5 }).afterMs],
      [1_000, 1_000, 1_000],
    );
    assert.deepEqual([new Throttle(0).delayMs, new Throttle("0s").delayMs, new Snooze(0).delayMs], [1_000, 1_000, 0]);
    assert.throws(() => new Throttle(NaN), TypeError);
  });

  it("can log its job as JSON", async (t) => {
    const { jobs, send, handles } = await setUp(t, 1, { maxAttempts: 1 });
    startWorker(t, jobs, [send.handle((_, job) => JSON.stringify(job))]);
    assert.equal(JSON.parse(await handles[0].result()).id, handles[0].id);
  });

  it("fails a job that returns a written request without a response", async (t) => {
    const { site, jobs, send, ends } = await setUp(t, 1);
    const request = http.request((await proxy(t, site, gate)).url).on("error", () => {});
    await once(request.end(), "finish");
    startWorker(t, jobs, [send.handle(() => request)]);
    assert.deepEqual(await ends(), ["retrying 1"]);
  });
});

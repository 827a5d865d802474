// Tests of signals and crashes, with workers as separate processes. Most of their time is spent waiting.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Unreachable } from "windlass-queue";
import { proxy, server, until, workerProcess } from "./support/server.js";

describe("worker process", { concurrency: true }, () => {
  it("keeps the lease while a handler blocks the event loop for 20 s", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const worker = workerProcess(t, site.url);
    const blocking = await jobs.define("block").enqueue(20_000);
    await until(() => worker.lines.includes("blocking"));
    // The fetch that was pending when the handler began to block receives this job, which is then released.
    const fetched = await jobs.define("sleep").enqueue([0]);
    assert.deepEqual([await blocking.result(), await fetched.result()], ["done", "attempt 1"]);
    const outcomesOf = async (handle) =>
      (await site.job(handle)).attempts.map(({ outcome }) => outcome).filter((outcome) => outcome !== "released");
    for (const handle of [blocking, fetched]) assert.deepEqual(await outcomesOf(handle), ["succeeded"]);
  });

  it("loses its job to another worker after kill -9", async (t) => {
    const site = await server(t);
    const first = workerProcess(t, site.url);
    const handle = await site.client().define("sleep").enqueue([600_000, 0], { redeliver: false });
    await until(() => first.lines.includes("started 1"));
    workerProcess(t, site.url);
    first.kill("SIGKILL");
    assert.equal(await handle.result(), "attempt 2");
    assert.match((await site.job(handle)).attempts[0].error, /heartbeat/);
  });

  it("uses no attempt in three stops by SIGTERM, and ends although its handler does not", async (t) => {
    const site = await server(t);
    const handle = await site.client().define("sleep").enqueue([600_000], { maxAttempts: 1 });
    for (let round = 0; round < 3; round++) {
      const worker = workerProcess(t, site.url, { stopTimeout: 100, releaseOnStop: true });
      await until(() => worker.lines.includes("started 1"));
      worker.kill("SIGTERM");
      assert.deepEqual([await worker.ended, worker.lines.at(-1)], [[null, "SIGTERM"], "stopped"]);
    }
    const { state, attempt, crashes, attempts } = await site.job(handle);
    assert.deepEqual(
      [state, attempt, crashes, attempts.map(({ outcome }) => outcome)],
      ["ready", 0, 0, Array(3).fill("released")],
    );
  });

  it("finishes its job and exits by itself after a signal that arrives twice", async (t) => {
    const site = await server(t);
    const worker = workerProcess(t, site.url);
    const handle = await site.client().define("sleep").enqueue([4_000]);
    await until(() => worker.lines.includes("started 1"));
    worker.kill("SIGINT");
    worker.kill("SIGTERM");
    assert.deepEqual([await worker.ended, (await handle.status()).state], [[0, null], "succeeded"]);
  });

  it("releases its job and ends at further signals", async (t) => {
    const site = await server(t);
    const worker = workerProcess(t, site.url, { stopTimeout: "1h" });
    const handle = await site.client().define("sleep").enqueue([600_000]);
    await until(() => worker.lines.includes("started 1"));
    worker.kill("SIGINT");
    await until(() => worker.errors.some((line) => line.includes("stopping")));
    for (let count = 0; count < 2; count++) await sleep(600).then(() => worker.kill("SIGINT"));
    assert.deepEqual(await worker.ended, [null, "SIGINT"]);
    const { state, attempt, crashes } = await site.job(handle);
    assert.deepEqual([state, attempt, crashes], ["ready", 0, 0]);
  });

  it("delivers its result after the server was away for 60 s, while enqueue gives up", async (t) => {
    const site = await server(t, { onDisk: true });
    // The proxy keeps the address, because the server gets a new port when it restarts.
    let isAway = false;
    const { url } = await proxy(t, site, (_, forward) => (isAway ? null : forward()));
    const worker = workerProcess(t, url);
    const sleeper = site.client({ url }).define("sleep");
    const handle = await sleeper.enqueue([5_000]);
    const result = handle.result();
    await until(() => worker.lines.includes("started 1"));
    isAway = true;
    // This commit also makes the lease durable.
    await site.client().define("other").enqueue();
    site.child.kill("SIGKILL");
    const outage = sleep(60_000, "the outage has ended");
    const failed = site
      .client({ url, giveUpAfter: undefined })
      .define("sleep")
      .enqueue([0])
      .catch((error) => error);
    const error = await Promise.race([failed, outage]);
    assert.ok(error instanceof Unreachable && error.message.includes("within 5000 ms"), String(error));
    await outage;
    await site.start();
    isAway = false;
    assert.equal(await result, "attempt 1");
    assert.deepEqual([(await site.job(handle)).attempts.length, (await site.list("kind:sleep")).length], [1, 1]);
    await until(() => worker.errors.includes("windlass: the server responds again"));
    assert.equal(worker.errors.filter((line) => line.includes("cannot fetch jobs")).length, 1);
  });
});

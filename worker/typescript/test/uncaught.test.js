// Tests of unhandled rejections and uncaught exceptions in a worker's process.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { describe, it } from "node:test";
import { count, incidents } from "./support/incidents.js";
import { defer, range, RUNTIME, until } from "./support/server.js";

/** Bun does not reveal whether a callback comes from a connection or a timer. */
const NEEDS_SOURCE = { skip: RUNTIME === "bun" };

/** Starts a server that returns what it receives, and returns its port. */
async function echoPort(t) {
  const listener = createServer((socket) => socket.on("error", () => {}).pipe(socket));
  await once(listener.listen(0, "127.0.0.1"), "listening");
  defer(t, () => void listener.close());
  return listener.address().port;
}

describe("an uncaught error", { concurrency: 3 }, () => {
  for (const extras of [[], ["listener"]]) {
    it(`fails only the job that has caused it${extras.length > 0 ? ", and still reaches the application's listener" : ""}`, async (t) => {
      const { site, jobs, job, start, errorOf } = await incidents(t, { stuckTimeout: 300 }, ...extras);
      const expected = [
        ["act", "rejection", /^Error: no await[^]*missing await/],
        ["act", "immediateRejection", /^Dead: left behind/],
        ["act", "exception", /^Error: in a timer[^]*uncaught exception/],
        ["act", "exceptionInMicrotask", /^Error: in a microtask/],
        ["act", "exceptionInStep", /^Error: in a step/],
        ["act", "exceptionAndHang", /^Error: before resolve[^]*abandoned it/],
        ["many", "rejection", /^Error: no await/],
        ["many", "pid", /^Error: no await/],
      ];
      const [healthy, late, ...bad] = await jobs.enqueueMany([
        job("act", "healthy"),
        job("act", "lateRejection"),
        ...expected.map(([kind, action]) => job(kind, action)),
      ]);
      const worker = start();
      for (const [index, [, , error]] of expected.entries()) assert.match(await errorOf(bad[index]), error);
      await site.state(late, "succeeded");
      await until(() => count(worker, "healthy") > 0);
      worker.kill("SIGUSR2");
      await until(() =>
        worker.errors.some((line) => line.includes(late.id) && /has already ended.*too late/.test(line)),
      );
      assert.deepEqual([await healthy.result(), worker.exitCode], ["done", null]);
      if (extras.length === 0) return;
      worker.kill("SIGHUP");
      await until(
        () => count(worker, "application saw not of a job") === 1 && count(worker, "application saw no await") === 2,
      );
    });
  }

  it("that leaves its handler pending for ever does not use up the slots", async (t) => {
    const { site, jobs, job, start } = await incidents(t, { concurrency: 1, stuckTimeout: 20 });
    const handles = await jobs.enqueueMany([...range(12).map(() => job("act", "exceptionAndHang")), job("act", "pid")]);
    const worker = start();
    await site.state(handles.at(-1), "succeeded");
    assert.doesNotMatch(worker.errors.join("\n"), /keeps its slot/);
  });

  it("on a shared connection does not fail the job that has opened it", NEEDS_SOURCE, async (t) => {
    const { site, jobs, job, start, errorOf } = await incidents(t);
    const port = await echoPort(t);
    const [opener] = await jobs.enqueueMany([job("act", ["healthyQuery", port])]);
    const worker = start();
    await until(() => count(worker, "healthy") === 1);
    const [bad, own] = await jobs.enqueueMany([
      job("act", ["badQuery", port]),
      job("act", ["exceptionOfOwnSocket", port]),
    ]);
    assert.match(await errorOf(own), /^Error: of its own socket/);
    await until(() => worker.errors.some((line) => /several jobs may use.*isolate: Error: in a callback/.test(line)));
    await bad.cancel();
    assert.match(
      (await site.state(bad, "cancelled")).attempts.at(-1).error,
      /several jobs may use.*isolate: Error: in a callback/,
    );
    worker.kill("SIGUSR2");
    assert.equal(await opener.result(), "done");
  });

  for (const source of ["subscription", "interval"]) {
    it(`in a listener of a shared ${source} does not fail the job that has started it`, NEEDS_SOURCE, async (t) => {
      const { jobs, job, start } = await incidents(t);
      const sockets = [];
      const publisher = createServer((socket) => sockets.push(socket.on("error", () => {})));
      await once(publisher.listen(0, "127.0.0.1"), "listening");
      const timer = setInterval(() => sockets.forEach((socket) => socket.write("x")), 20);
      defer(t, () => (clearInterval(timer), void publisher.close()));
      const port = source === "subscription" ? publisher.address().port : 0;
      const [opener] = await jobs.enqueueMany([job("act", ["healthyListener", port])]);
      const worker = start();
      await until(() => count(worker, "healthy") === 1);
      await jobs.enqueueMany([job("act", ["badListener", port])]);
      await until(() => worker.errors.some((line) => /several jobs may use.*Error: in a listener/.test(line)));
      worker.kill("SIGUSR2");
      assert.equal(await opener.result(), "done");
    });
  }

  it("on a connection of an earlier job fails the isolated job that uses it", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t, { isolate: true, concurrency: 1 });
    const port = await echoPort(t);
    const [, bad] = await jobs.enqueueMany([job("act", ["query", port]), job("act", ["badQuery", port])]);
    start();
    assert.match(await errorOf(bad), /^Error: in a callback/);
  });

  for (const kind of ["reject", "throw"]) {
    // Bun goes on after any uncaught error while the main file awaits something.
    it(`that belongs to no job ends the process (${kind})`, { skip: RUNTIME === "bun" }, async (t) => {
      const { jobs, job, start, errorOf } = await incidents(t, {}, kind);
      const [bad] = await jobs.enqueueMany([job("act", "rejection"), job("act", "healthy")]);
      const worker = start();
      await errorOf(bad);
      worker.kill("SIGHUP");
      assert.deepEqual(await worker.ended, [1, null]);
      assert.ok(worker.errors.includes("Error: not of a job"));
    });
  }
});

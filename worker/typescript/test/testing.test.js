// These tests run one after another, because the helpers redirect the whole process.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Windlass } from "windlass-queue";
import { fake, startServer } from "windlass-queue/testing";
import { work } from "windlass-queue/worker";
import { z } from "zod";
import { node, project } from "./support/project.js";
import { HELPERS, quiet } from "./support/rules.js";
import { range, server, until } from "./support/server.js";

test("the fake records jobs and messages, after validation and hooks, until it is restored", async (t) => {
  const site = await server(t);
  const jobs = site.client({ beforeEnqueue: (job) => (job.group = "acme"), strictJson: false });
  const send = jobs.define("send", { payload: z.object({ at: z.string() }) });
  await send.enqueue({ at: "before" });
  const queue = fake();
  await send.enqueue({ at: new Date(0) }, { delay: "1h" });
  await send.enqueue({ at: "in a transaction" }, { tx: () => assert.fail("the fake runs no statement") });
  await jobs.publish("orders.created", 7);
  await assert.rejects(send.enqueue({ at: 5 }), /payload\.at/);
  await assert.rejects(work(jobs, [send.handle(() => {})], { handleSignals: false }), /runAll/);
  assert.deepEqual(queue.enqueued(send), [{ at: "1970-01-01T00:00:00.000Z" }, { at: "in a transaction" }]);
  assert.deepEqual([queue.published("orders.*"), queue.published("refunds.#")], [[7], []]);
  assert.deepEqual([queue.recorded[0].delay, queue.recorded[0].group], ["1h", "acme"]);
  queue.clear();
  assert.deepEqual(queue.recorded, []);
  queue[Symbol.dispose]();
  await send.enqueue({ at: "after" });
  assert.deepEqual((await site.list()).map(({ payload }) => payload.at).sort(), ["after", "before"]);
});

test("the fake runs jobs and those that they enqueue, and an error fails the test", async (t) => {
  const jobs = (await server(t)).client();
  const queue = fake();
  t.after(queue.restore);
  const [split, index, other] = ["split", "index", "other"].map((kind) => jobs.define(kind));
  const calls = [];
  const handlers = [
    split.handle(async (count) => (await jobs.enqueueMany(range(count).map((n) => index.job(n)))).length),
    index.handleMany((payloads) => void calls.push(payloads), { maxJobs: 2 }),
  ];
  const [handle, cancelled, waiting] = [await split.enqueue(3), await split.enqueue(9), await other.enqueue()];
  await cancelled.cancel();
  await assert.rejects(handle.result(), /runAll/);
  await queue.runAll(handlers);
  assert.deepEqual([await handle.result(), calls, (await waiting.status()).state], [3, [[0, 1], [2]], "ready"]);
  await assert.rejects(queue.runAll([other.handle(() => Promise.reject(new RangeError("broken")))]), RangeError);
  await assert.rejects(waiting.result(), { name: "JobFailed", reason: "broken" });
  await other.enqueue();
  await assert.rejects(queue.runAll([other.handle(() => new RangeError("returned"))]), RangeError);
  const dropped = await other.enqueue();
  await queue.runAll([other.handle(() => ({ n: 1n }))]);
  await assert.rejects(dropped.result(), { name: "ResultGone", message: /result\.n is of the type BigInt/ });
  await assert.rejects(other.enqueue(1, { queue: "send mail" }), /queue is "send mail"/);
});

test("startServer controls the clock of delays, retries and schedules", async (t) => {
  const site = await server(t);
  const jobs = site.client();
  const remind = jobs.define("remind", { backoff: "fixed:1h" });
  const runs = [];
  const handlers = [
    remind.handle((name, job) => (runs.push(name), job.attempt === 1 && name === "Ada" ? assert.fail() : "sent")),
  ];
  const real = await startServer();
  t.after(() => real.stop());
  const handle = await remind.enqueue("Ada", { delay: "3d" });
  for (const [time, count] of [
    ["2d", 0],
    ["1d", 1],
    ["59m", 1],
    ["1m", 2],
  ]) {
    await real.advance(time);
    await real.runAll(handlers);
    assert.equal(runs.length, count, time);
  }
  assert.equal(await handle.result(), "sent");
  jobs.schedule("daily", remind.job("all"), { every: "1d" });
  await jobs.apply();
  await real.advance("2d");
  await real.runAll(handlers);
  assert.deepEqual(runs.slice(2), ["all", "all"]);
  await real.stop();
  await remind.enqueue("after");
  assert.equal((await site.list()).length, 1);
});

test("startServer finds the binary in the package or the PATH, and the server ends with the process", async (t) => {
  const folder = project(t, {
    "app.js": 'import { startServer } from "windlass-queue/testing"; console.log((await startServer()).url);',
  });
  const env = { WINDLASS_BINARY: "", WINDLASS_ADMIN_TOKEN: "too short", PATH: join(folder, "bin") };
  await assert.rejects(node(t, folder, ["app.js"], env), /install windlass-server or set WINDLASS_BINARY/);

  const installed = join(folder, "node_modules/windlass-server");
  mkdirSync(installed);
  writeFileSync(join(installed, "package.json"), '{"bin":{"windlass":"launcher.js"}}');
  writeFileSync(join(installed, "launcher.js"), 'console.error("the launcher has run"); process.exit(3);');
  await assert.rejects(node(t, folder, ["app.js"], env), /status 3\nthe launcher has run/);

  writeFileSync(join(installed, "package.json"), "{}");
  mkdirSync(env.PATH);
  const pidFile = join(folder, "pid");
  writeFileSync(
    join(env.PATH, "windlass"),
    `#!/bin/sh\necho $$ >"${pidFile}"\nexec "${process.env.WINDLASS_BINARY}" "$@"\n`,
    { mode: 0o755 },
  );
  assert.match((await node(t, folder, ["app.js"], env))[0], /^http:\/\/127\.0\.0\.1:\d+$/);
  const pid = readFileSync(pidFile, "utf8").trim();
  // A process that has ended stays listed with the state Z until it is collected.
  await until(() => /^\s*(Z|$)/.test(spawnSync("ps", ["-o", "stat=", "-p", pid], { encoding: "utf8" }).stdout));
});

for (const [helper, start] of Object.entries(HELPERS)) {
  test(`an expired job runs only after a retry in the ${helper}`, async (t) => {
    const { runAll, advance } = await start(t);
    const late = new Windlass({ logger: quiet }).define("late");
    const handles = [
      await late.enqueue(0, { expiresIn: "1h" }),
      await late.enqueue(1, { expiresAt: new Date(Date.now() + 3_600_000) }),
    ];
    await advance("2h");
    for (const state of ["expired", "succeeded"]) {
      await runAll([late.handle(() => {})]);
      for (const handle of handles) assert.equal((await handle.status()).state, state);
      if (state === "expired") for (const handle of handles) await handle.retry();
    }
  });
}

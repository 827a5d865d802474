import assert from "node:assert/strict";
import { test } from "node:test";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { range, server, startWorker } from "./support/server.js";

test("list yields each job once although the loop postpones them", async (t) => {
  const jobs = (await server(t)).client();
  const send = jobs.define("send", { delay: "1h" });
  await jobs.enqueueMany(range(220).map((number) => send.job(number)));
  let count = 0;
  for await (const job of jobs.list({ state: "scheduled" })) {
    assert.ok(++count <= 220);
    await send.byId(job.id).update({ delay: "2h" });
  }
  assert.equal(count, 220);
  assert.equal(await jobs.count({ queue: "default", filter: "-queue:default" }), 0);
});

test("a workflow's result keeps a large integer", async (t) => {
  const jobs = (await server(t)).client({ bigint: true });
  const large = jobs.define("large");
  startWorker(t, jobs, [large.handle(() => 9223372036854775809n)]);
  const handle = await jobs.chain(large.job()).start();
  assert.equal(await handle.result(), 9223372036854775809n);
});

test("a pool of another library and an expiry before the start are refused", async () => {
  const send = new Windlass().define("send");
  const query = () => assert.fail("a statement was sent");
  for (const pool of [{ $pool: {} }, { createQueryRunner() {} }, { "@instanceof": Symbol.for("EntityManager") }]) {
    await assert.rejects(send.enqueue(1, { tx: { query, ...pool } }), /tx is a pool/);
  }
  await assert.rejects(send.enqueue(1, { delay: "1h", expiresAt: new Date(Date.now() + 1_000) }), /could never run/);
});

test("neither apply() nor a worker replaces the schedule of another application", async (t) => {
  const site = await server(t);
  const application = (name) => {
    const jobs = site.client({ name });
    jobs.schedule("cleanup", jobs.define(name).job(), { every: "1d" });
    return jobs;
  };
  for (const name of ["a", "a"]) await application(name).apply();
  const other = application("b");
  const refusal = { code: "conflict", message: /belongs to the application a/ };
  await assert.rejects(other.apply(), refusal);
  await assert.rejects(work(other, [other.define("b").handle(() => {})], { handleSignals: false }), refusal);
  assert.equal((await site.api("GET", "/schedules/cleanup")).kind, "a");
});

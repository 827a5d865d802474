// Finding, changing, retrying and purging jobs. The fake must behave like the server.
// These tests run one after another, because the helpers redirect the whole process.

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { describe, it, test } from "node:test";
import { Dead, Windlass } from "windlass-queue";
import { fake, startServer } from "windlass-queue/testing";
import { z } from "zod";
import { defer, gate, problem, proxy, server, startWorker } from "./support/server.js";

const ignore = () => {};
const jobs = new Windlass({ logger: { info: ignore, warn: ignore, error: ignore } });
const payload = z.object({ user: z.string(), day: z.number().optional() });
const remind = jobs.define("remind", { payload, queue: "a/b", unique: { by: ["user"] } });
const other = jobs.define("other", { queue: "a/b" });
const handlers = [
  remind.handle(({ user, day }, job) => `${user} ${day} ${job.maxAttempts}`),
  other.handle((given) => [given]),
];

async function start(t, helper) {
  const runner = await helper();
  defer(t, () => (runner.stop ? runner.stop() : runner.restore()));
  return runner;
}

for (const helper of [fake, startServer]) {
  describe(helper.name, () => {
    it("runs an updated job with its new payload", async (t) => {
      const runner = await start(t, helper);
      const handle = await remind.enqueue({ user: "张" }, { delay: "3d" });
      await handle.update({ payload: { user: "张", day: 2 } });
      await remind.byId(handle.id).update({ delay: 0, maxAttempts: 3, payload: undefined });
      const [emptied] = await jobs.enqueueMany([other.job(7)]);
      await emptied.update({ payload: null });
      await runner.runAll(handlers);
      assert.deepEqual([await handle.result(), await emptied.result()], ["张 2 3", [null]]);
      await assert.rejects(handle.update({ priority: 1 }), { code: "conflict" });
    });

    it("changes nothing after an invalid update", async (t) => {
      const runner = await start(t, helper);
      const handle = await remind.enqueue({ user: "ada" });
      await assert.rejects(handle.update({ priority: undefined }), /needs one of payload/);
      await assert.rejects(handle.update({ queue: "mail" }), /no option queue/);
      await assert.rejects(handle.update({ priority: 300 }), /from -128 to 127/);
      await assert.rejects(handle.update({ delay: 1, runAt: new Date() }), /not both/);
      await assert.rejects(handle.update({ payload: { user: 7 } }), /remind: payload\.user/);
      await assert.rejects(other.byId(handle.id).update({ payload: 7 }), { code: "other_kind" });
      await runner.runAll(handlers);
      assert.equal(await handle.result(), "ada undefined 20");
    });

    it("continues or resets the attempts of a retried job", async (t) => {
      const runner = await start(t, helper);
      const attempts = [];
      const doomed = other.handle((_, job) => (attempts.push(job.attempt), new Dead("no")));
      // Only the fake rejects with the handler's error.
      const run = () => runner.runAll([doomed]).catch((error) => assert.ok(error instanceof Dead));
      const handle = await other.enqueue();
      await run();
      await handle.retry();
      await run();
      await handle.retry({ resetAttempts: true });
      await run();
      assert.deepEqual(attempts, [1, 2, 1]);
    });

    it("finds a job while it holds its unique key", async (t) => {
      const runner = await start(t, helper);
      assert.equal(await remind.find({ user: "ada" }), undefined);
      const [ada, bob] = await jobs.enqueueMany([remind.job({ user: "ada", day: 1 }), remind.job({ user: "bob" })]);
      assert.equal(await remind.find({ user: "ada" }, { queue: "other" }), undefined);
      assert.equal(await other.find({ user: "ada" }, { unique: { by: ["user"] } }), undefined);
      await (await remind.find({ user: "ada" })).cancel();
      const found = await remind.find({ user: "bob" });
      assert.deepEqual([found.id, found.queue, await remind.find({ user: "ada" })], [bob.id, "a/b", undefined]);
      await runner.runAll(handlers);
      assert.deepEqual([await found.result(), await remind.find({ user: "bob" })], ["bob undefined 20", undefined]);
      await assert.rejects(ada.result(), { state: "cancelled" });
    });

    it("finds a job by its key or its whole payload", async (t) => {
      await start(t, helper);
      const keyed = await remind.enqueue({ user: "ada" }, { unique: { key: "订单 17" } });
      assert.deepEqual(
        [(await remind.findByKey("订单 17")).id, await remind.findByKey("订单 18")],
        [keyed.id, undefined],
      );
      const whole = await other.enqueue([1, 2], { unique: true });
      assert.deepEqual(
        [(await other.find([1, 2], { unique: true })).id, await other.find([1], { unique: true })],
        [whole.id, undefined],
      );
      await assert.rejects(other.find([1, 2]), /other has no unique key/);
      assert.equal(await remind.findByKey("订单 17", { per: "queue" }), undefined);
      await assert.rejects(remind.findByKey(), /must be a string/);
    });

    it("purges waiting jobs, and with `all` also ended ones", async (t) => {
      const runner = await start(t, helper);
      await remind.enqueue({ user: "done" }, { retention: "1d" });
      await runner.runAll(handlers);
      await jobs.enqueueMany([remind.job({ user: "ada" }), remind.job({ user: "bob" }, { delay: "1h" })]);
      const elsewhere = await remind.enqueue({ user: "ada" }, { queue: "other" });
      await assert.rejects(jobs.purge("a/b", { all: "no" }), /all must be true or false/);
      assert.deepEqual([await jobs.purge(" a/b\n"), await remind.find({ user: "ada" })], [2, undefined]);
      assert.deepEqual([await jobs.purge("a/b", { all: true }), (await elsewhere.status()).state], [1, "ready"]);
      await elsewhere.cancel();
      const ran = [];
      await runner.runAll([remind.handle(({ user }) => ran.push(user))]);
      assert.deepEqual(ran, []);
    });
  });
}

test("the fake records the changes", async (t) => {
  const queue = await start(t, fake);
  const runAt = new Date(Date.now() + 60_000);
  await (
    await remind.enqueue({ user: "ada" }, { delay: "1h" })
  ).update({ payload: { user: "bob" }, priority: 2, runAt });
  assert.deepEqual(queue.enqueued(remind), [{ user: "bob" }]);
  assert.deepEqual(
    queue.recorded.map((job) => [job.priority, job.delay, job.runAt]),
    [[2, undefined, runAt]],
  );
});

test("an update changes only what it names", async (t) => {
  const site = await server(t);
  const handle = await site.client().define("k").enqueue("kept", { priority: 5, maxAttempts: 4 });
  const runAt = new Date(Date.now() + 86_400_000);
  await handle.update({ runAt, priority: 0 });
  const job = await site.job(handle);
  assert.deepEqual(
    [job.state, job.run_at, job.priority, job.max_attempts, job.payload],
    ["scheduled", runAt.getTime(), 0, 4, "kept"],
  );
});

test("a change is repeated only while it cannot have taken effect", async (t) => {
  const site = await server(t);
  const { id } = await site.client().define("k").enqueue(null, { delay: "1d" });
  const { url, requests } = await proxy(t, site, (_, forward) =>
    requests.length === 1 ? problem(429, "busy") : forward().then(() => null),
  );
  // The local port of a connection refuses connections, and no other process can take it meanwhile.
  const refusing = net.connect(new URL(url).port, "127.0.0.1");
  await once(refusing, "connect");
  t.after(() => refusing.destroy());
  const changes = {
    update: (client) => client.define("k").byId(id).update({ priority: 1 }),
    retry: (client) => client.define("k").byId(id).retry(),
    purge: (client) => client.purge("default"),
  };
  for (const [action, change] of Object.entries(changes)) {
    requests.length = 0;
    const client = site.client({ url: [`127.0.0.1:${refusing.localPort}`, url] });
    await assert.rejects(change(client), { name: "Unreachable", message: /may or may not have taken effect/ });
    assert.deepEqual(
      requests.map(({ path }) => path.includes(action)),
      [true, true],
    );
  }
});

test("requests during a run create one job that runs afterwards", async (t) => {
  const site = await server(t);
  const client = site.client();
  const rebuild = client.define("rebuild", { unique: { by: ["shop"], rerun: true } });
  const [started, finish] = [gate(), gate()];
  startWorker(t, client, [rebuild.handle(({ shop }) => shop === 7 && (started.open(), finish))]);
  const first = await rebuild.enqueue({ shop: 7 });
  await started;
  const [second, third] = [await rebuild.enqueue({ shop: 7 }), await rebuild.enqueue({ shop: 7 })];
  assert.deepEqual(
    [second.id === first.id, second.duplicate, third.id, third.duplicate],
    [false, false, second.id, true],
  );
  // A later job has overtaken the second one, so the worker has a free slot.
  await (await rebuild.enqueue({ shop: 8 })).result();
  assert.equal((await second.status()).attempt, 0);
  finish.open("rebuilt");
  assert.equal(await second.result(), "rebuilt");
});

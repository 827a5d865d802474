// Tests that the client accepts nothing that it would then ignore.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { PartlyEnqueued, Retry, Snooze, Throttle, Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { work } from "windlass-queue/worker";
import { defer, proxy, range, server, until } from "./support/server.js";

const REUSED = {
  code: "idempotency_key_reused",
  status: 422,
  message: /invoice was not enqueued, because .* has the kind receipt/,
};

async function checkReusedKeys(jobs, failed) {
  const [receipt, invoice] = ["receipt", "invoice"].map((kind) => jobs.define(kind));
  const options = { idempotencyKey: "order-7" };
  const first = await receipt.enqueue(7, options);
  await assert.rejects(invoice.enqueue(7, options), REUSED);
  assert.deepEqual(failed, ["invoice"]);
  const renamed = await jobs.define("send_receipt", { aliases: ["receipt"] }).enqueue(7, options);
  assert.deepEqual([renamed.id, renamed.duplicate], [first.id, true]);

  const error = await jobs
    .enqueueMany([invoice.job(1), invoice.job(7, options), invoice.job(2)])
    .catch((thrown) => thrown);
  assert.ok(error instanceof PartlyEnqueued);
  assert.deepEqual([error.cause.code, error.handles.map(Boolean)], [REUSED.code, [true, false, true]]);
  const merged = await Promise.allSettled([
    ...range(3).map((n) => invoice.enqueue(n)),
    ...[receipt, invoice].map((type) => type.enqueue(8, { idempotencyKey: "order-8" })),
  ]);
  assert.deepEqual(
    merged.map(({ reason }) => reason?.code),
    [undefined, undefined, undefined, undefined, REUSED.code],
  );
  assert.deepEqual([await jobs.count({ kind: "invoice" }), failed.length], [5, 3]);
}

describe("an idempotency key of another kind is an error", () => {
  const recording = (failed) => ({ afterEnqueue: ({ kind }, { error }) => void (error && failed.push(kind)) });

  it("with a server", async (t) => {
    const failed = [];
    await checkReusedKeys((await server(t)).client(recording(failed)), failed);
  });

  it("with the fake", async (t) => {
    defer(t, fake().restore);
    const failed = [];
    await checkReusedKeys(new Windlass(recording(failed)), failed);
  });
});

it("a method without options refuses them, and a transaction, before it sends anything", async (t) => {
  const site = await server(t);
  const front = await proxy(t, site);
  const jobs = site.client({ url: front.url });
  const ship = jobs.define("ship");
  const [job, run, stream] = [ship.byId(crypto.randomUUID()), jobs.getWorkflow("order"), jobs.stream("sales")];
  const calls = [
    [jobs.chain(ship.job(7)), "start"],
    [job, "cancel"],
    [job, "status"],
    [job, "signal", "go", 1],
    [job, "update", { priority: 1 }],
    [run, "cancel"],
    [run, "retry"],
    [run, "status"],
    [run, "signal", "ship", "go", 1],
    [run, "fill", "rows", []],
    [run, "close", "rows"],
    [job, "terminate"],
    [job, "resetStep", "a"],
    [job, "resetWait", "a"],
    [run, "terminate"],
    [run, "delete"],
    [stream, "get"],
    [stream, "delete"],
    [stream, "seek", "audit", 0],
    [stream, "deleteConsumer", "audit"],
    [jobs, "row", ship.job(7)],
    [jobs, "stream", "sales"],
    [jobs, "streams"],
    [jobs, "getWorkflow", "order"],
    [jobs, "pause", "mail"],
    [jobs, "resume", "mail"],
    [jobs, "deleteSchedule", "nightly"],
  ];
  for (const [target, method, ...rest] of calls) {
    const call = async (extra) => target[method](...rest, extra);
    for (const extra of [{ tx: async () => {} }, { query() {} }])
      await assert.rejects(call(extra), new RegExp(`TypeError: ${method}\\(\\) cannot be part of a transaction`));
    await assert.rejects(call({ timeout: 5 }), /has no options, but was given timeout/);
  }
  await assert.rejects(jobs.apply({ tx: async () => {} }), /no option tx/);
  await assert.rejects(job.result(AbortSignal.timeout(1)), /plain object, not of the type AbortSignal/);
  await assert.rejects(ship.enqueue(7, new Map([["delay", "1h"]])), /plain object/);
  await assert.rejects(
    site
      .client({ url: front.url, beforeEnqueue: (own) => void (own.tx = async () => {}) })
      .define("ship")
      .enqueue(),
    /cannot set tx/,
  );
  assert.throws(() => fake({ unique: true }), /no options/);
  assert.deepEqual(front.requests, []);

  const flow = jobs.chain(ship.job(7));
  for (const harmless of [{}, { tx: undefined }, 0, new Event("click")]) await flow.start(harmless);
});

it("a method refuses a second object of options", async (t) => {
  const queue = fake();
  defer(t, queue.restore);
  const jobs = new Windlass();
  const ship = jobs.define("ship");
  const calls = [
    [ship, "enqueue", "name", {}],
    [ship, "job", "name", {}],
    [jobs, "define", "ship", {}],
    [jobs, "enqueueMany", [ship.job(7)], {}],
    [jobs, "publish", "orders", "created", {}],
    [jobs, "message", "orders", "created", {}],
    [jobs, "schedule", "nightly", ship.job(7), { every: "1d" }],
    [ship, "handle", () => {}, {}],
    [ship, "handleMany", () => {}, {}],
    [ship, "byId", "7", {}],
    [ship.byId("7"), "send", "a", 1, {}],
    [{ work }, "work", jobs, [], {}],
  ];
  for (const [target, method, ...rest] of calls) {
    for (const extra of [{ delay: "1h" }, { tx: async () => {} }]) {
      await assert.rejects(
        async () => target[method](...rest, extra),
        new RegExp(`TypeError: ${method}\\(.*\\) was given a further argument`),
      );
    }
  }
  assert.deepEqual(queue.recorded, []);
  for (const harmless of [{}, { tx: undefined }, 0]) await ship.enqueue(7, {}, harmless);
});

it("Retry refuses a delay in a form that it would ignore", () => {
  assert.throws(() => new Retry("busy", 5_000), /write new Retry\(message, \{ after: 5000 \}\)/);
  assert.throws(() => new Retry("busy", "1h"), /after: "1h"/);
  assert.throws(() => new Retry("busy", { delay: "1h" }), /Retry has no option delay/);
  assert.throws(() => new Retry({ delay: "1h" }), /Retry has no option delay/);
  assert.equal(new Retry("busy", { after: "1s", status: 429 }).afterMs, 1_000);
  assert.equal(new Retry("busy", { cause: 7 }).cause, 7);
});

it("Snooze and Throttle refuse options other than a cause", () => {
  for (const Type of [Snooze, Throttle]) {
    assert.throws(() => new Type("1s", { queue: true }), new RegExp(`${Type.name} has no option queue`));
    assert.equal(new Type("1s", { cause: 7 }).cause, 7);
    assert.equal(new (class extends Type {})("1s", { own: true }).delayMs, 1_000);
  }
});

it("a value that is nested too deeply is a TypeError", () => {
  const payload = range(30_000).reduce((inner) => [inner], []);
  assert.throws(() => new Windlass().define("deep").job(payload), {
    name: "TypeError",
    message: /deep: payload is nested too deeply/,
  });
});

it("a row is written with a warning if the server reads no outbox, or if its conflict cannot be refused", async (t) => {
  const site = await server(t);
  const ship = site.client().define("ship");
  const tx = t.mock.fn(async () => {});
  for (const n of range(3)) await ship.enqueue(n, { tx, unique: { onConflict: "refuse" } });
  await until(() => site.logged.length >= 2);
  assert.deepEqual(
    [tx.mock.callCount(), site.logged.map((line) => /acts like "skip"|reads none/.exec(line)?.[0])],
    [3, ['acts like "skip"', "reads none"]],
  );
});

it("a producer's token is enough for the warning that the server reads no outbox", async (t) => {
  const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: "an-admin-token-for-this-test" } });
  const { secret } = await site.api("POST", "/tokens", { name: "app", role: "producer", queues: ["default"] });
  await site
    .client({ token: secret })
    .define("ship")
    .enqueue(1, { tx: async () => {} });
  await until(() => site.logged.some((line) => line.includes("reads none")));
});

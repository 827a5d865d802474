// Typed signals, and signals by key.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { defineSignal, SchemaError, Windlass } from "windlass-queue";
import { z } from "zod";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { proxy, range, server } from "./support/server.js";

const jobs = new Windlass({ logger: quiet });
const order = jobs.define("order", { queue: "shop" });
const paid = defineSignal("paid", z.object({ cents: z.string().transform(Number) }));
const awaitPayment = order.handle((_, job) => job.waitFor(paid));

for (const [helper, start] of Object.entries(HELPERS)) {
  describe(`signals with the ${helper}`, () => {
    it("are refused by the sender if they do not fit, and stored without removed keys", async (t) => {
      const { runAll } = await start(t);
      const handle = await order.enqueue(undefined, { unique: { key: "17" }, idempotencyKey: "cart-17" });
      for (const target of [handle, order.byKey("17"), order.byIdempotencyKey("cart-17")]) {
        for (const method of ["signal", "send"]) await assert.rejects(target[method](paid, { cents: 5 }), SchemaError);
      }
      assert.deepEqual(await handle.steps(), []);
      await order.byIdempotencyKey("cart-17").signal(paid, { cents: "5", card: "4242" });
      assert.deepEqual((await handle.steps())[0].value, { cents: "5" });
      await runAll([awaitPayment]);
      assert.deepEqual(await handle.result(WAIT), { cents: 5 });
    });

    it("have their types in a wait for several, a series and a workflow", async (t) => {
      const { runAll } = await start(t);
      const note = defineSignal("note", z.string().trim());
      const handler = order.handle(async (_, job) => {
        const first = await job.waitForFirst("decision", ["veto", paid]);
        const text = await job.receive(note);
        await job.closeSeries(note);
        return [first, text, await job.receive(note)];
      });
      const flow = jobs.workflow();
      const node = flow.add(order, undefined);
      const run = await flow.start();
      await assert.rejects(run.signal(node, paid, {}), SchemaError);
      await run.signal(node, paid, { cents: "5" });
      await runAll([handler]);
      await order.byId((await run.status()).nodes.order.job).send(note, " thanks ");
      await runAll([handler]);
      assert.deepEqual(await run.result(node, WAIT), [{ name: "paid", value: { cents: 5 } }, "thanks", null]);
    });

    it("are checked by the wait if they were sent by name", async (t) => {
      const { runAll } = await start(t);
      const handle = await order.enqueue(undefined, { maxAttempts: 1 });
      await handle.signal("paid", { cents: 5 });
      await runAll([awaitPayment], /signal.cents/);
      await assert.rejects(handle.result(WAIT), { reason: /paid: signal.cents.*--replace/ });
    });

    it("tell a repetition from a late signal, and do not reach a newer job", async (t) => {
      const { runAll } = await start(t);
      const enqueue = () => order.enqueue(undefined, { unique: { key: "17" } });
      const pay = (target, idempotencyKey) => target.signal(paid, { cents: "5" }, { idempotencyKey });
      const first = await enqueue();
      assert.deepEqual(await pay(order.byKey("17"), "evt1"), { duplicate: false });
      await runAll([awaitPayment]);
      await assert.rejects(pay(order.byKey("17"), "evt2"), { code: "not_found" });
      await assert.rejects(first.signal("refunded"), { code: "conflict", reason: "ended" });
      const second = await enqueue();
      assert.deepEqual(await pay(order.byKey("17"), "evt1"), { duplicate: true });
      await runAll([awaitPayment]);
      assert.deepEqual((await second.status()).waitingFor, [{ type: "signal", name: "paid" }]);
    });

    it("use the scope of the type's unique key", async (t) => {
      await start(t);
      const [mail, sms] = ["mail", "sms"].map((kind) => jobs.define(kind, { unique: { per: "queue" } }));
      const handle = await mail.enqueue(undefined, { unique: { key: "ada" } });
      await assert.rejects(mail.byKey("ada", { per: "kind" }).signal("read"), { code: "not_found" });
      await sms.byKey("ada").signal("read");
      assert.equal((await handle.steps())[0].name, "read");
    });
  });
}

it("the idempotency key of a signal is that of the other clients", async (t) => {
  const site = await server(t);
  const long = "e".repeat(255);
  for (const [idempotencyKey, header] of [
    [long, long],
    ["évt", "2d194a2d-23d7-8b8b-862f-2503219233e0"],
  ]) {
    const handle = await site.client().define("order").enqueue();
    await handle.signal("note", 1, { idempotencyKey });
    const request = { method: "POST", headers: { "idempotency-key": header }, body: "1" };
    const response = await fetch(`${site.url}/api/v1/jobs/${handle.id}/signals/note`, request);
    assert.equal((await response.json()).duplicate, true);
  }
});

it("byKey refuses a type whose unique key comes from the payload, and an empty key", () => {
  for (const unique of [true, { by: ["id"] }])
    assert.throws(() => jobs.define("order", { unique }).byKey("17"), /use find\(payload\)/);
  for (const key of ["", undefined]) {
    assert.throws(() => order.byKey(key), TypeError);
    assert.throws(() => order.byIdempotencyKey(key), TypeError);
  }
});

it("a signal by key finds its job in any namespace", async (t) => {
  const namespaces = { a: await server(t), b: await server(t) };
  const { url } = await proxy(t, { namespaces });
  const order = new Windlass({ url, spread: ["a", "b"] }).define("order");
  for (const key of range(8).map(String)) {
    const handle = await order.enqueue(undefined, { unique: { key }, idempotencyKey: key, group: `tenant ${key}` });
    await order.byKey(key).signal("one");
    await order.byIdempotencyKey(key).signal("two");
    assert.equal((await handle.steps()).filter(({ state }) => state === "signalled").length, 2);
  }
  for (const site of Object.values(namespaces)) assert.ok((await site.list()).length > 0);
});

// The unique keys, idempotency keys and groups of a job.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { HELPERS } from "./support/rules.js";

it("the option unique of a job keeps the members of its type that fit", async (t) => {
  const queue = fake();
  t.after(queue.restore);
  const hourly = { by: ["shop"], until: "time", for: "1h", onConflict: "refuse" };
  const cases = [
    [hourly, { key: "a" }, { key: "a", until: "time", for: "1h", onConflict: "refuse" }],
    [hourly, { for: "2h", onConflict: undefined }, { ...hourly, for: "2h" }],
    [hourly, { until: "end" }, { by: ["shop"], until: "end", onConflict: "refuse" }],
    [hourly, { rerun: true }, { by: ["shop"], rerun: true, onConflict: "refuse" }],
    [{ key: "a", rerun: true }, { by: ["shop"], until: "start" }, { by: ["shop"], until: "start", rerun: true }],
    [{ rerun: true }, { for: "1h" }, { for: "1h" }],
    [hourly, true, true],
    [hourly, false, false],
  ];
  for (const [ofType, unique] of cases) await new Windlass().define("sync", { unique: ofType }).enqueue({ shop: 7 }, { unique });
  assert.deepEqual(queue.recorded.map(({ unique }) => unique), cases.map(([, , merged]) => merged));
});

for (const [helper, start] of Object.entries(HELPERS)) {
  it(`a job with a unique key of its own is found in the scope of its type in the ${helper}`, async (t) => {
    await start(t);
    const sync = new Windlass().define("sync", { unique: { by: ["shop"], per: "queue" } });
    const { id } = await sync.enqueue({}, { unique: { key: "a" } });
    assert.equal((await sync.findByKey("a"))?.id, id);
  });
}

it("a missing value is refused as an idempotency key, unique key or group", async (t) => {
  t.after(fake().restore);
  const jobs = new Windlass();
  const [plain, byShop] = [jobs.define("plain"), jobs.define("byShop", { unique: { by: ["shop"] } })];
  const flow = jobs.workflow();
  const batch = flow.batch("rows");
  const started = await flow.start();
  for (const value of [NaN, null, new Date(NaN), undefined]) {
    for (const type of [plain, byShop]) await assert.rejects(type.enqueue({ shop: 7 }, { unique: { key: value } }), /unique\.key must be a string/);
    await assert.rejects(plain.findByKey(value), TypeError);
    if (value !== null) await assert.rejects(byShop.enqueue({ shop: value }), TypeError);
    // An undefined option is an absent one.
    if (value === undefined) continue;
    for (const option of ["idempotencyKey", "group"]) await assert.rejects(plain.enqueue(1, { [option]: value }), new RegExp(`${option} must be a string`));
    await assert.rejects(started.add(batch, [plain.job()], { idempotencyKey: value }), /idempotencyKey must be a string/);
    await assert.rejects(jobs.putLimit("default", { group: value, atOnce: 1 }), /group must be a string/);
  }
});

it("a missing value inside such a text causes one warning", async (t) => {
  t.after(fake().restore);
  const logged = [];
  const send = new Windlass({ logger: { info() {}, warn: (line) => logged.push(line), error() {} } }).define("send");
  for (const n of [1, 2]) await send.enqueue(n, { idempotencyKey: `order-${undefined}-${n}`, unique: { key: `${new Date(NaN)}` }, group: `shop_${NaN}` });
  await send.enqueue(3, { idempotencyKey: "annulled", group: "aNaNas" });
  assert.deepEqual(logged.map((line) => /: (\S+) contains "(.*)"/.exec(line).slice(1)), [["idempotencyKey", "undefined"], ["unique.key", "Invalid Date"], ["group", "NaN"]]);
});

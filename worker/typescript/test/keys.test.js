// The unique keys, idempotency keys and groups of a job.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";

/** Returns a client whose warnings go to `logged`. */
const loggingTo = (logged) => new Windlass({ logger: { info() {}, warn: (line) => logged.push(line), error() {} } });

it("the option unique of a job replaces that of its type, with a warning if it leaves out a setting", async (t) => {
  const queue = fake();
  t.after(queue.restore);
  const hourly = { by: ["shop"], until: "time", for: "1h", onConflict: "refuse" };
  for (const [n, [unique, dropped]] of [
    [{ key: "a" }, "onConflict, until, for"],
    [{ key: "b", rerun: true }, "onConflict"],
    [{ key: "c", until: "end", onConflict: undefined }],
    [{ ...hourly, for: "2h" }],
    [true],
  ].entries()) {
    const logged = [];
    await loggingTo(logged).define("sync", { unique: hourly }).enqueue({ shop: n }, { unique });
    assert.deepEqual(queue.recorded.at(-1).unique, unique);
    assert.deepEqual(
      logged.map((line) => /repeat (.*) in it/.exec(line)[1]),
      dropped ? [dropped] : [],
    );
  }
});

it("a missing unique key causes a warning", async (t) => {
  t.after(fake().restore);
  const logged = [];
  const send = loggingTo(logged).define("send");
  for (const [n, unique] of [{ key: undefined }, { key: null }, {}].entries()) await send.enqueue(n, { unique });
  assert.deepEqual(
    logged.map((line) => /unique\.key is (\w+), so the whole payload/.exec(line)[1]),
    ["undefined", "null"],
  );
});

it("a missing value is refused as an idempotency key, unique key or group", async (t) => {
  t.after(fake().restore);
  const jobs = new Windlass();
  const [plain, byShop] = [jobs.define("plain"), jobs.define("byShop", { unique: { by: ["shop"] } })];
  const flow = jobs.workflow();
  const batch = flow.batch("rows");
  const started = await flow.start();
  for (const value of [NaN, null, new Date(NaN), undefined]) {
    await assert.rejects(plain.findByKey(value), TypeError);
    if (value !== null) await assert.rejects(byShop.enqueue({ shop: value }), TypeError);
    // An undefined option is an absent one.
    if (value === undefined) continue;
    for (const option of ["idempotencyKey", "group"])
      await assert.rejects(plain.enqueue(1, { [option]: value }), new RegExp(`${option} must be a string`));
    await assert.rejects(jobs.putLimit("default", { group: value, atOnce: 1 }), /group must be a string/);
    if (value === null) continue;
    await assert.rejects(plain.enqueue(1, { unique: { key: value } }), /unique\.key must be a string/);
    await assert.rejects(
      started.add(batch, [plain.job()], { idempotencyKey: value }),
      /idempotencyKey must be a string/,
    );
  }
});

it("a missing value inside such a text causes one warning", async (t) => {
  t.after(fake().restore);
  const logged = [];
  const send = loggingTo(logged).define("send");
  for (const n of [1, 2])
    await send.enqueue(n, {
      idempotencyKey: `order-${undefined}-${n}`,
      unique: { key: `${new Date(NaN)}` },
      group: `shop_${NaN}`,
    });
  await send.enqueue(3, { idempotencyKey: "annulled", group: "aNaNas" });
  assert.deepEqual(
    logged.map((line) => /: (\S+) contains "(.*)"/.exec(line).slice(1)),
    [
      ["idempotencyKey", "undefined"],
      ["unique.key", "Invalid Date"],
      ["group", "NaN"],
    ],
  );
});

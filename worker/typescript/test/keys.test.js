// The unique keys, idempotency keys and groups of a job.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { it } from "node:test";
import { Windlass } from "windlass-queue";
import { fake, startServer } from "windlass-queue/testing";
import { z } from "zod";
import { server, startWorker } from "./support/server.js";

/** Returns a client whose warnings go to `logged`. */
const loggingTo = (logged) => new Windlass({ logger: { info() {}, warn: (line) => logged.push(line), error() {} } });

it("the option unique of a job keeps the other members of its type's", async () => {
  const hourly = { by: ["shop"], until: "time", for: "1h", onConflict: "refuse" };
  const [by, time, on_conflict] = [["shop"], { until: "time", for_ms: 3_600_000 }, "refuse"];
  for (const [ofType, unique, expected] of [
    [hourly, { key: "a" }, { key: "a", ...time, on_conflict }],
    [hourly, { rerun: true }, { by, on_conflict, rerun: true }],
    [hourly, { until: "end", onConflict: undefined }, { by, until: "end" }],
    [hourly, { for: "2h" }, { by, ...time, for_ms: 7_200_000, on_conflict }],
    [hourly, true, { ...time, on_conflict }],
    [hourly, false, undefined],
    [{ rerun: true }, { key: "a" }, { key: "a", rerun: true }],
  ]) {
    const jobs = new Windlass();
    const { job } = await jobs.row(jobs.define("sync", { unique: ofType }).job({ shop: 1 }, { unique }));
    assert.deepEqual(JSON.parse(job).unique, expected);
  }
});

it("a handler cannot enqueue the unique key that its own job holds, unless it has rerun", async (t) => {
  const site = await server(t);
  const jobs = site.client();
  const page = jobs.define("page");
  const next = (unique) => page.enqueue(null, { unique, delay: "1h" }).catch((error) => error);
  startWorker(t, jobs, [page.handle((unique) => next(unique).then(({ code, handle }) => [code, handle?.id]))]);
  const start = (unique) => page.enqueue(unique, { unique });
  const holder = await start({ key: "a" });
  assert.deepEqual(await holder.result(), ["own_unique_key", holder.id]);
  assert.deepEqual(await (await start({ key: "b", rerun: true })).result(), [null, null]);
});

for (const name of ["fake", "server"]) {
  it(`an idempotency key with another payload is an error of the ${name}, except inside a handler`, async (t) => {
    const helper = name === "fake" ? fake() : await startServer();
    t.after(() => (name === "fake" ? helper.restore() : helper.stop()));
    const jobs = new Windlass();
    const payload = z.object({ sum: z.number(), to: z.string(), token: z.string().default(randomUUID) });
    for (const pay of [jobs.define("plain"), jobs.define("checked", { payload })]) {
      const options = { idempotencyKey: pay.kind };
      const { id } = await pay.enqueue({ sum: 10, to: "ada" }, options);
      assert.ok((await pay.enqueue({ to: "ada", sum: 10 }, options)).duplicate);
      const other = () => pay.enqueue({ sum: 999, to: "ada" }, options);
      await assert.rejects(other(), ({ code, handle }) => code === "idempotency_key_reused" && handle.id === id);
      const main = jobs.define("main");
      const parent = await main.enqueue();
      await helper.runAll([main.handle(async () => (await other()).duplicate)]);
      assert.equal(await parent.result(), true);
    }
  });
}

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

// What a schema changes in the payload that is stored.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { z } from "zod";
import { server, startWorker, until } from "./support/server.js";

const secret = "078-05-1120";
const token = z.string().default(randomUUID);
const plusOne = z.number().transform((n) => n + 1);
const payload = z.object({ n: plusOne, token, user: z.object({ id: z.number() }) });
const given = (n = 1) => ({ n, secret, user: { id: 7, secret } });
const masked = (value) => JSON.parse(JSON.stringify(value).replace(/[\da-f-]{36}/g, "ID"));
const STORED = { n: 1, user: { id: 7 }, token: "ID" };

describe("the stored payload", { concurrency: 2 }, () => {
  class Hidden {
    #value;
    constructor(value) {
      this.#value = value;
    }
    get = () => this.#value;
  }
  const id = z.object({ id: z.number() });
  const order = z.object({ n: z.number(), address: z.string().optional() });
  const orders = [{ n: 0 }, { n: 1, address: "Bob Street" }];
  const mixed = z.object({ token, n: z.number().default(3).transform(String) });
  for (const [name, schema, input, expected] of [
    ["lists", z.array(payload), [given(), { ...given(), token: "own" }], [STORED, { ...STORED, token: "own" }]],
    ["records", z.record(z.string(), id), { a: { id: 1, secret } }, { a: { id: 1 } }],
    ["unions", z.union([z.object({ secret: z.number() }), id]), { id: 1, secret }, { id: 1 }],
    ["a copied input", z.preprocess((value) => ({ ...value }), payload), given(), STORED],
    ["an asynchronous rule", payload.refine(async () => true), given(), STORED],
    ["an absent payload", z.object({ token }).prefault({}), undefined, { token: "ID" }],
    ["renamed keys", id.transform(({ id }) => ({ key: id, at: randomUUID() })), { id: 1, secret }, { id: 1 }],
    ["derived keys", payload.transform((value) => ({ ...value, total: 3 })), given(), STORED],
    ["a default that is no input", payload.extend({ at: z.date().default(() => new Date()) }), given(), STORED],
    ["a transformed default", z.object({ a: token.transform((text) => `id-${text}`) }), {}, {}],
    ["a filtered list", z.array(order).transform((all) => all.filter(({ n }) => n)), orders, orders],
    ["a reversed list", z.array(order).transform((all) => all.toReversed()), orders, orders],
    ["a moved object", z.record(z.string(), order).transform((all) => ({ 0: all[1] })), { ...orders }, { ...orders }],
    [
      "a default that another item gives",
      z.array(id.extend({ n: z.number().default(1) })),
      [{ id: 1, n: 1 }, { id: 2 }],
      [
        { id: 1, n: 1 },
        { id: 2, n: 1 },
      ],
    ],
    [
      "a default beside a transformed one",
      z.object({ a: mixed.extend({ b: mixed.prefault({}) }).prefault({}) }),
      {},
      { a: { token: "ID", b: { token: "ID" } } },
    ],
    [
      "a default object that an empty one cannot replace",
      z.object({ a: mixed.extend({ token: z.string().optional() }).prefault(() => ({ token: randomUUID() })) }),
      {},
      {},
    ],
    ["a key without effect today", id.partial().transform(() => ({ late: false })), { id: 1 }, { id: 1 }],
    [
      "unchecked parts",
      z.object({ a: z.custom((a) => a.id > 0) }),
      { a: { id: 1, b: 2 }, secret },
      { a: { id: 1, b: 2 } },
    ],
    ["a hidden part", z.any().transform((value) => ({ hidden: new Hidden(value) })), { id: 1 }, { id: 1 }],
  ]) {
    it(`has the keys that the schema needs, with ${name}`, async () => {
      const jobs = new Windlass();
      const { job } = await jobs.row(jobs.define("main", { payload: schema }).job(input));
      assert.deepEqual(masked(JSON.parse(job).payload), expected);
    });
  }

  it("gives every attempt the same default, and is transformed once, also if another client has sent it", async (t) => {
    const site = await server(t);
    const [jobs, seen] = [site.client(), []];
    const main = jobs.define("main", { payload, backoff: "fixed:1ms" });
    startWorker(t, jobs, [
      main.handle((value, job) => (seen.push(value), job.attempt < 2 ? new Error("again") : value)),
    ]);
    const output = { ...STORED, n: 2 };
    assert.deepEqual(masked(await (await main.enqueue(given())).result()), output);
    assert.deepEqual(seen[0], seen[1]);
    assert.deepEqual(
      masked(await (await site.client().define("main", { backoff: "fixed:1ms" }).enqueue(given())).result()),
      output,
    );
  });

  it("is the same for every way to send a job, but a schedule fixes no default", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const [main, parent] = [jobs.define("main", { payload }), jobs.define("parent")];
    const request = main.job(given());
    await jobs.enqueueMany([request, request]);
    await (await main.enqueue(given(5))).update({ payload: given() });
    const flow = jobs.workflow();
    flow.add(main, given());
    const batch = flow.batch("all");
    await (await flow.start()).fill(batch, [request]);
    startWorker(t, jobs, [parent.handle((_, job) => job.runAll("all", [request]))]);
    await site.state(await parent.enqueue(), "scheduled");
    const stored = await until(async () => {
      const list = await site.list("kind:main");
      return list.length === 6 && list.map((job) => job.payload);
    });
    assert.deepEqual([masked(stored), new Set(stored.map((job) => job.token)).size], [Array(6).fill(STORED), 6]);

    await jobs.putSchedule("job", request, { every: "365d" });
    await jobs.putSchedule("flow", jobs.chain(request), { every: "365d" });
    const schedules = JSON.stringify(await site.api("GET", "/schedules"));
    assert.deepEqual([schedules.match(/"id":7/g).length, /secret|token/.test(schedules)], [2, false]);
  });

  it("lacks the removed keys in a node that gets a field from another", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const first = jobs.define("first");
    const main = jobs.define("main", { payload: payload.extend({ extra: z.custom((extra) => extra.a > 0) }) });
    const flow = jobs.workflow();
    flow.add(main, { ...given(), extra: { a: 1, b: 2 }, n: flow.add(first) });
    startWorker(t, jobs, [first.handle(() => 1)]);
    await flow.start();
    const job = await until(async () => (await site.list("kind:main"))[0]);
    assert.deepEqual(job.payload, { n: 1, user: { id: 7 }, extra: { a: 1, b: 2 } });
  });

  it("has the unique key of the caller's value, as a job that was stored unchanged has", async (t) => {
    const site = await server(t);
    const main = site.client().define("main", { payload });
    for (const [queue, unique] of Object.entries({
      whole: true,
      removed: { by: ["secret"] },
      added: { by: ["n", "token"] },
    })) {
      const holder = await site.client().define("main").enqueue(given(), { queue, unique });
      assert.equal((await main.enqueue(given(), { queue, unique })).id, holder.id);
      assert.equal((await main.find(given(), { queue, unique })).id, holder.id);
      const other = () => main.enqueue({ ...given(2), secret: "other" }, { queue, unique });
      assert.deepEqual([(await other()).duplicate, (await other()).duplicate], [false, true]);
    }
  });
});

it("a result has the same default at every read", async (t) => {
  const jobs = (await server(t)).client();
  const main = jobs.define("main", { result: z.object({ token, n: plusOne }) });
  startWorker(t, jobs, [main.handle(() => ({ n: 1 }))]);
  const handle = await main.enqueue();
  const result = await handle.result();
  assert.deepEqual([masked(result), await handle.result()], [{ token: "ID", n: 2 }, result]);
});

it("the error of a schema quotes no value", async () => {
  const validate = (value) => ({
    issues: [{ path: ["user"], message: `expected 12 but got ${JSON.stringify(value.user)}` }],
  });
  const main = new Windlass().define("main", { payload: { "~standard": { validate } } });
  await assert.rejects(main.enqueue({ user: { secret, pin: 1, quoted: 'a"b' } }), {
    message: 'main: payload.user: expected 12 but got {"secret":"…","pin":…,"quoted":"…"}',
  });
});

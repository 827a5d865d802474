import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, it } from "node:test";
import { work } from "windlass-queue/worker";
import { proxy, server } from "./support/server.js";

const ONCE = { untilEmpty: true, handleSignals: false };

describe("hooks", { concurrency: 4 }, () => {
  it("run once for each job on every path, in the caller's context, even if a request is repeated", async (t) => {
    const site = await server(t);
    const flaky = await proxy(t, site, (_, forward) => (flaky.requests.length % 2 === 1 ? null : forward()));
    const [tenant, before, after] = [new AsyncLocalStorage(), [], []];
    const jobs = site.client({
      url: flaky.url,
      async beforeEnqueue(job) {
        before.push([job.kind, job.queue, job.payload]);
        job.headers.tenant = job.group = tenant.getStore();
        job.tags.push("traced");
      },
      afterEnqueue: (job, { handle }) => after.push([tenant.getStore(), handle.id]),
    });
    const send = jobs.define("send", { tags: ["own"] });
    let inserted;
    const results = (
      await Promise.all([
        tenant.run("a", async () => [
          await send.enqueue(1),
          ...(await jobs.enqueueMany([send.job(2), send.job(3)])),
          await jobs.publish("news", 4),
        ]),
        tenant.run("b", async () => [
          await send.enqueue(5, { tx: async (_, values) => (inserted = values) }),
          await jobs.row(send.job(6)),
        ]),
      ])
    ).flat();
    assert.deepEqual(
      before.sort((a, b) => a[2] - b[2]),
      [1, 2, 3, 4, 5, 6].map((n) => (n === 4 ? ["news", undefined, 4] : ["send", "default", n])),
    );
    assert.deepEqual(after.sort(), results.map(({ id }, index) => [index < 4 ? "a" : "b", id]).sort());
    for (const { group, tags } of await Promise.all(results.slice(0, 3).map(site.job)))
      assert.deepEqual([group, tags], ["a", ["own", "traced"]]);
    for (const row of [inserted[1], results[5].job]) assert.deepEqual(JSON.parse(row).headers, { tenant: "b" });
  });

  it("abort an enqueue from beforeEnqueue, but not from afterEnqueue", async (t) => {
    const site = await server(t);
    const errors = [];
    const jobs = site.client({
      beforeEnqueue(job) {
        if (job.payload === "forbidden") throw new RangeError("no tenant");
        if (job.payload === "rewritten") job.payload = "other";
      },
      afterEnqueue(job, { error }) {
        errors.push([job.payload, error?.code ?? error?.message]);
        throw new Error("broken hook");
      },
    });
    const send = jobs.define("send");
    await assert.rejects(send.enqueue("forbidden"), RangeError);
    await assert.rejects(send.enqueue("rewritten"), /read only/);
    await assert.rejects(send.enqueue("refused", { priority: 0.5 }), TypeError);
    await assert.rejects(jobs.enqueueMany([send.job("unsent"), send.job("forbidden")]), RangeError);
    await send.enqueue("stored");
    assert.deepEqual(errors, [
      ["refused", "priority must be a whole number from -128 to 127, not 0.5"],
      ["unsent", "no tenant"],
      ["stored", undefined],
    ]);
    assert.deepEqual(
      (await site.list()).map(({ payload }) => payload),
      ["stored"],
    );
    assert.match(site.logged.at(-1), /afterEnqueue failed .* broken hook/);
  });

  it("refuse an object from beforeEnqueue that is not the job or a part of it, and check what the hook has set", async (t) => {
    const site = await server(t);
    const enqueue = (beforeEnqueue) =>
      site
        .client({ beforeEnqueue })
        .define("send")
        .enqueue(1, { tx: async () => {} });
    await assert.rejects(
      enqueue((job) => ({ ...job, group: "acme" })),
      /beforeEnqueue returned an object/,
    );
    await assert.rejects(
      enqueue((job) => (job.needs = ["a b"])),
      /a label in needs/,
    );
    for (const hook of [(job) => job, (job) => (job.tags = ["a"]), () => null]) await enqueue(hook);
  });

  it("see the payload and the dates of each job, although the caller reuses their objects", async (t) => {
    const site = await server(t);
    const jobs = site.client({ beforeEnqueue: (job) => (job.group = job.payload.tenant) });
    const [payload, runAt, expiresAt, now] = [{}, new Date(), new Date(), Date.now()];
    const wanted = [
      ["a", now + 1e7, now + 2e7],
      ["b", now + 3e7, now + 4e7],
    ];
    const requests = wanted.map(([tenant, start, expiry]) => {
      payload.tenant = tenant;
      runAt.setTime(start);
      expiresAt.setTime(expiry);
      return jobs.define("send").job(payload, { runAt, expiresAt });
    });
    const stored = await Promise.all((await jobs.enqueueMany(requests)).map(site.job));
    assert.deepEqual([stored.map((job) => [job.group, job.run_at, job.expires_at]), site.logged], [wanted, []]);
  });

  it("keep their payload if the caller changes its object while they wait", async (t) => {
    const [site, own] = [await server(t), { to: { tenant: "a" }, at: new Date(0) }];
    const beforeEnqueue = async (job) => {
      const { to, at } = job.payload;
      await Promise.resolve().then(() => (own.to.tenant = "b"));
      job.group = `${to.tenant}${at.getTime()}`;
    };
    assert.equal(
      (await site.job(await site.client({ beforeEnqueue, strictJson: false }).define("send").enqueue(own))).group,
      "a0",
    );
  });

  it("leave no change in a request that is sent again", async (t) => {
    const jobs = (await server(t)).client({ beforeEnqueue: (job) => (job.unique.key += ":acme") });
    const request = jobs.define("send").job(1, { unique: { key: "sync" } });
    for (const duplicate of [false, true]) assert.equal((await jobs.enqueueMany([request]))[0].duplicate, duplicate);
  });

  it("may not change the payload, and cause one warning for an unknown option", async (t) => {
    const site = await server(t);
    const sendWith = (beforeEnqueue) => site.client({ beforeEnqueue }).define("send");
    await assert.rejects(sendWith((job) => void delete job.payload.card).enqueue({ card: 1 }), /payload is read only/);
    const send = sendWith((job) => (job.attempts = 1));
    await Promise.all([send.enqueue({}), send.enqueue({})]);
    assert.match(site.logged.join("\n"), /^.*job\.attempts.*$/);
  });

  it("do not encode a payload again unless they read it", async (t) => {
    const site = await server(t);
    const encodings = async (hooks) => {
      const toJSON = t.mock.fn(() => 1);
      await site
        .client({ ...hooks, strictJson: false })
        .define("main")
        .enqueue({ toJSON });
      return toJSON.mock.callCount();
    };
    assert.equal(
      await encodings({ beforeEnqueue: (job) => (job.headers = { tenant: "acme" }), afterEnqueue() {} }),
      await encodings({}),
    );
  });

  it("wrap handlers with around and aroundMany, which cannot lose an outcome", async (t) => {
    const site = await server(t);
    const context = new AsyncLocalStorage();
    const jobs = site.client({
      around: (job, next) => void (job.headers.tenant && context.run(job.headers.tenant, next)),
      aroundMany: (all, next) => context.run(all.length, next),
    });
    const [one, many] = [jobs.define("one", { maxAttempts: 1, headers: { tenant: "acme" } }), jobs.define("many")];
    const handles = await jobs.enqueueMany([
      one.job(true),
      one.job(false),
      one.job(true, { headers: { tenant: "" } }),
      many.job(),
      many.job(),
    ]);
    const handlers = [
      one.handle(async (ok) => (ok ? context.getStore() : assert.fail("broken"))),
      many.handleMany((all) => all.map(() => context.getStore())),
    ];
    await work(jobs, handlers, ONCE);
    assert.deepEqual([await handles[0].result(), await handles[3].result()], ["acme", 2]);
    await assert.rejects(handles[1].result(), /broken/);
    await assert.rejects(handles[2].result(), /without calling next/);
  });
});

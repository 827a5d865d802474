// Tests of listing and counting jobs, pausing queues and deleting schedules.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { fake, startServer } from "windlass-queue/testing";
import { defer, proxy, range, server } from "./support/server.js";

async function all(iterable) {
  const items = [];
  for await (const item of iterable) items.push(item);
  return items;
}

for (const helper of [fake, startServer]) {
  describe(`with ${helper.name}`, () => {
    const jobs = new Windlass({ logger: { info() {}, warn() {}, error() {} } });
    const [mail, odd] = [jobs.define("mail", { queue: "team/mail" }), jobs.define('say "a,b" \\ *c')];
    async function start(t) {
      const runner = await helper();
      defer(t, () => (runner.stop ?? runner.restore).call(runner));
      return runner;
    }

    it("lists and counts the jobs that match, over several pages", async (t) => {
      await start(t);
      const handles = await jobs.enqueueMany(range(120).map((n) => mail.job(n, { retention: "1h" })));
      await handles[7].cancel();
      const { id } = await odd.enqueue({ a: 1 }, { priority: 3, group: "acme", tags: ["x"] });
      const payloads = async (query) =>
        (await all(jobs.list(query))).map(({ payload }) => payload).sort((a, b) => a - b);
      assert.deepEqual(
        [await payloads({ queue: "team/mail" }), await payloads({ kind: "mail", state: "cancelled" })],
        [range(120), [7]],
      );
      const queries = [
        undefined,
        { state: "ready" },
        { state: ["cancelled", "dead"] },
        { kind: odd.kind },
        { kind: "ma*" },
        { queue: "none" },
      ];
      assert.deepEqual(await Promise.all(queries.map((query) => jobs.count(query))), [121, 120, 1, 1, 0, 0]);
      const [{ enqueuedAt, ...listed }] = await all(jobs.list({ kind: odd.kind }));
      const status = { state: "ready", attempt: 0, reason: "", progress: undefined };
      assert.deepEqual(listed, {
        id,
        queue: "default",
        kind: odd.kind,
        ...status,
        priority: 3,
        maxAttempts: 20,
        group: "acme",
        tags: ["x"],
        payload: { a: 1 },
        result: null,
      });
      assert.ok(enqueuedAt.getTime() > 0);
      await assert.rejects(jobs.count({ state: "failed" }), /state must be one or more of/);
      if (helper === fake) await assert.rejects(jobs.count({ filter: "tag:x" }), /needs a real server/);
      else assert.equal(await jobs.count({ filter: "tag:x args.a:1" }), 1);
    });

    it("starts no job of a paused queue", async (t) => {
      const runner = await start(t);
      const handle = await mail.enqueue();
      const states = [];
      for (const action of ["pause", "resume"]) {
        await jobs[action]("team/mail");
        await runner.runAll([mail.handle(() => {})]);
        states.push((await handle.status()).state);
      }
      assert.deepEqual(states, ["ready", "succeeded"]);
    });
  });
}

it("count waits until the server's scan is complete", async (t) => {
  const site = await server(t);
  const partial = { status: 200, body: '{"counts":{"ready":1},"scan":{"complete":false}}' };
  const front = await proxy(t, site, (_, forward) => (front.requests.length < 3 ? partial : forward()));
  await site.client().enqueueMany(range(5).map((n) => site.client().define("row").job(n)));
  assert.equal(await site.client({ url: front.url }).count(), 5);
});

it("count needs no scan for the waiting, running and dead jobs of one queue", async (t) => {
  const site = await server(t);
  const front = await proxy(t, site);
  const [jobs, queue] = [site.client({ url: front.url }), "team/mail"];
  const [mail, other] = [jobs.define("mail", { queue }), jobs.define("other", { queue })];
  const [cancelled] = await jobs.enqueueMany([
    ...range(3).map((n) => mail.job(n, { delay: "1h" })),
    ...range(4).map((n) => other.job(n)),
    other.job(4, { queue: "elsewhere" }),
  ]);
  await cancelled.cancel();
  for (const [query, count, scans] of [
    [{ queue, state: "scheduled" }, 2, false],
    [{ queue, state: ["ready", "scheduled", "ready"] }, 6, false],
    [{ queue, state: ["running", "retrying", "dead"] }, 0, false],
    [{ queue: "none", state: "ready" }, 0, false],
    [{ queue, state: ["ready", "cancelled"] }, 5, true],
    [{ queue, state: "ready", kind: "mail" }, 0, true],
    [{ queue, state: "ready", filter: "args:3" }, 1, true],
    [{ queue }, 7, true],
    [{ state: "ready" }, 5, true],
  ]) {
    const found = await jobs.count(query);
    const hasScanned = front.requests.splice(0).some(({ path }) => path.startsWith("/jobs/summary"));
    assert.deepEqual([found, hasScanned], [count, scans], JSON.stringify(query));
  }
});

it("lists, counts and pauses in all namespaces of a spread", async (t) => {
  const namespaces = { a: await server(t), b: await server(t) };
  const jobs = namespaces.a.client({ url: (await proxy(t, { namespaces })).url, spread: ["a", "b"] });
  await jobs.enqueueMany(range(40).map((n) => jobs.define("row").job(n)));
  await jobs.pause("default");
  assert.deepEqual([await jobs.count(), (await all(jobs.list())).length], [40, 40]);
  for (const site of Object.values(namespaces))
    assert.equal((await site.api("GET", "/queues/default")).queue.paused, true);
  await assert.rejects(jobs.pause("unknown"), { code: "not_found" });
  await jobs.define("rare", { queue: "rare" }).enqueue();
  assert.deepEqual([await jobs.count({ queue: "rare" }), (await all(jobs.list({ queue: "rare" }))).length], [1, 1]);
});

it("does not prune the schedules of another client with the same name and namespace", async (t) => {
  const site = await server(t);
  const declare = (schedule, options) => {
    const jobs = site.client({ name: "parts", ...options });
    jobs.schedule(schedule, jobs.define("report").job(), { every: "1d" });
    return jobs;
  };
  const gone = declare("gone");
  await gone.apply();
  gone.declarations.removeSchedule("gone");
  declare("gone", { url: `${site.url}/n/other` });
  await declare("second").apply();
  await declare("first").apply({ prune: true });
  assert.deepEqual((await site.api("GET", "/schedules")).map(({ name }) => name).sort(), ["first", "second"]);
});

it("prunes only the schedules that the same application has declared earlier", async (t) => {
  const site = await server(t);
  const declare = (name, ...schedules) => {
    const jobs = site.client({ name });
    const report = jobs.define("report");
    const work = { message: jobs.message("tick"), flow: jobs.chain(report.job(), report) };
    for (const schedule of schedules) jobs.schedule(schedule, work[schedule] ?? report.job(), { every: "1d" });
    return jobs;
  };
  const stored = async () => (await site.api("GET", "/schedules")).map(({ name }) => name).sort();
  const earlier = declare("shop", "kept", "job", "message", "flow");
  await earlier.apply();
  // An earlier release would have run in another process.
  for (const name of await stored()) earlier.declarations.removeSchedule(name);
  await declare("blog", "blog").apply();
  await declare(undefined, "manual").apply();
  await declare("shop", "kept").apply();
  assert.equal((await stored()).length, 6);
  await assert.rejects(declare(undefined).apply({ prune: true }), /needs the name/);

  const shop = declare("shop", "kept", "new");
  await shop.apply({ prune: true });
  assert.deepEqual([await stored(), site.logged.length], [["blog", "kept", "manual", "new"], 3]);
  assert.deepEqual(
    [await shop.deleteSchedule("manual"), await shop.deleteSchedule("manual"), await stored()],
    [true, false, ["blog", "kept", "new"]],
  );
});

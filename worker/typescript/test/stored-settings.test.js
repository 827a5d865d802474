// How declarations treat the settings that are already stored.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { work } from "windlass-queue/worker";
import { server, startWorker } from "./support/server.js";

const DAY = 86_400_000;
const startOnce = (jobs) =>
  work(jobs, [jobs.define("main").handle(() => {})], { untilEmpty: true, handleSignals: false });

describe("stored settings", { concurrency: 3 }, () => {
  it("keep an operator's values at the start of a worker, but not in apply()", async (t) => {
    const site = await server(t);
    await site.api("PUT", "/queues/a/retention", { succeeded_ms: 9 * DAY });
    await site.api("PUT", "/queues/a/length", { max_length: 0 });
    for (const subject of [{ kind: "k" }, { group: "g" }]) await site.client().putLimit("a", { ...subject, atOnce: 1 });
    const jobs = site.client();
    jobs.retain("a", { succeeded: "1d" });
    jobs.limitLength("a", { maxLength: 5 });
    for (const subject of [{}, { kind: "k" }, { group: "g" }]) jobs.limit("a", { ...subject, atOnce: 5 });
    const read = async () => {
      const routes = ["retention", "length", "limits", "groups"];
      const [retention, length, queue, { kinds, limits }] = await Promise.all(
        routes.map((route) => site.api("GET", `/queues/a/${route}`)),
      );
      return [retention.succeeded_ms / DAY, length.max_length, queue.at_once, kinds[0].at_once, limits[0].at_once];
    };
    await startOnce(jobs);
    assert.deepEqual([await read(), site.logged.length], [[9, 0, 5, 1, 1], 4]);
    await jobs.apply();
    assert.deepEqual(await read(), [1, 5, 5, 5, 5]);
  });

  it("must include a declared limit before a worker takes the jobs of its queue", async (t) => {
    const env = { WINDLASS_ADMIN_TOKEN: "an admin token that is long enough" };
    const site = await server(t, { env });
    const admin = site.client({ token: env.WINDLASS_ADMIN_TOKEN });
    await site.api("POST", "/tokens", { name: "admin", role: "admin" });
    const { secret } = await site.api("POST", "/tokens", { name: "worker", role: "worker" });
    const jobs = site.client({ token: secret });
    jobs.limit("limited", { group: "*", inOrder: true });
    const queues = ["limited", "free"];
    const handles = await admin.enqueueMany(queues.map((queue) => admin.define(queue, { queue }).job()));
    const handlers = queues.map((queue) => jobs.define(queue, { queue }).handle(() => {}));
    startWorker(t, jobs, handlers, { queues: { limited: 9, free: 1 } });
    await handles[1].result();
    await work(jobs, [handlers[0]], { untilEmpty: true, handleSignals: false });
    assert.equal((await handles[0].status()).state, "ready");
    assert.match(site.logged.join("\n"), /the group \*.*limited/);
    await admin.putLimit("limited", { group: "*", inOrder: true });
    await handles[0].result();
  });

  it("keep their topics at the start of a worker, but not in apply()", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    jobs.subscribe("old", { queue: "billing" });
    const queuesAfter = async (action) => {
      await site.api("PUT", "/subscriptions/billing", { topics: ["new"] });
      await action(jobs);
      return [(await jobs.publish("old", 1)).queues, (await jobs.publish("new", 1)).queues];
    };
    assert.deepEqual(await queuesAfter(startOnce), [1, 1]);
    assert.deepEqual(await queuesAfter(() => jobs.apply()), [1, 0]);
    assert.match(site.logged.join("\n"), /^.*queue billing keeps topics .*\(1\); apply\(\) removes them$/);
  });

  it("do not get a deleted schedule back, and its name can be declared anew", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const declare = (name, cron) => jobs.schedule(name, jobs.define("report").job(), { cron });
    for (const name of ["changed", "deleted"]) declare(name, "0 0 1 1 *");
    declare("wrong", "every day");
    await assert.rejects(jobs.apply(), /the schedule wrong/);
    for (const name of ["changed", "deleted", "wrong"]) await jobs.deleteSchedule(name);
    declare("changed", "0 0 2 1 *");
    await jobs.apply();
    assert.deepEqual(
      (await site.api("GET", "/schedules")).map(({ name, cron }) => [name, cron]),
      [["changed", "0 0 2 1 *"]],
    );
  });
});

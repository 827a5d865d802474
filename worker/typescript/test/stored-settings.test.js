// How declarations treat the settings that are already stored.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { problem, proxy, server } from "./support/server.js";

const DAY = 86_400_000;
const startOnce = (jobs) =>
  work(jobs, [jobs.define("main").handle(() => {})], { untilEmpty: true, handleSignals: false });

describe("stored settings", { concurrency: 3 }, () => {
  it("keep their retention at the start of a worker, but not in apply()", async (t) => {
    const site = await server(t);
    const read = async (queue) => {
      const stored = await site.api("GET", `/queues/${queue}/retention`);
      return ["succeeded_ms", "cancelled_ms", "expired_ms", "dead_ms", "max_bytes"].map((member) => stored[member]);
    };
    await site.api("PUT", "/queues/a/retention", {
      succeeded_ms: 9 * DAY,
      cancelled_ms: DAY,
      expired_ms: DAY,
      dead_ms: DAY,
      max_bytes: 2e9,
    });
    const jobs = site.client();
    jobs.retain("a", { succeeded: "1d", cancelled: null, expired: "2d", dead: null, maxBytes: 1e9 });
    jobs.retain("new", { dead: "1d" });
    await startOnce(jobs);
    assert.deepEqual(
      [await read("a"), await read("new")],
      [
        [9 * DAY, DAY, 2 * DAY, null, 2e9],
        [null, null, null, DAY, null],
      ],
    );
    assert.deepEqual(
      site.logged.map((line) => /queue a keeps (\w+) .*apply\(\) stores it/.exec(line)?.[1]),
      ["succeeded_ms", "cancelled_ms", "max_bytes"],
    );
    await jobs.apply();
    assert.deepEqual(await read("a"), [DAY, null, 2 * DAY, null, 1e9]);
  });

  it("keep their pauses at the start of a worker, and their throttles also in apply()", async (t) => {
    const site = await server(t);
    await site.api("PUT", "/queues/a/kinds", { kind: "paused", at_once: 0 });
    for (const groups of ["paused", "zero"]) await site.api("PUT", "/queues/a/groups", { groups, at_once: 0 });
    for (const groups of ["same", "changed"])
      await site.api("PUT", "/queues/a/groups", { groups, rate: { starts: 5, per_ms: 1_000 } });
    const { url, requests } = await proxy(t, site);
    const jobs = site.client({ url });
    jobs.limit("a", { kind: "paused", rate: "5/s" });
    for (const group of ["paused", "same"]) jobs.limit("a", { group, rate: "5/s" });
    jobs.limit("a", { group: "changed", rate: "5/s", burst: 2 });
    jobs.limit("a", { group: "zero", atOnce: 0, weight: 2 });
    const sent = () =>
      requests
        .splice(0)
        .filter(({ path }) => path.startsWith("/queues/a/"))
        .map(({ body }) => (body ? Object.values(JSON.parse(body))[0] : "read"));
    await startOnce(jobs);
    assert.deepEqual(sent(), ["read", "changed", "zero"]);
    assert.deepEqual(
      site.logged.map((line) => /the (\w+ \w+) in .*pause.*apply\(\) stores it/.exec(line)?.[1]),
      ["kind paused", "group paused"],
    );
    await jobs.apply();
    assert.deepEqual(sent(), ["paused", "read", "paused"]);
  });

  it("cause a warning in apply() if a narrower pattern ends the order of its groups", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    jobs.limit("a", { group: "gold/*", weight: 3 });
    jobs.limit("a", { group: "*", inOrder: true });
    jobs.limit("a", { group: "bulk/*", inOrder: false });
    await jobs.apply();
    assert.deepEqual(
      site.logged.map((line) => /group (\S+) in .* does not inherit inOrder from the groups \*/.exec(line)?.[1]),
      ["gold/*"],
    );
  });

  it("stay unlimited at the start of a worker if the queue has jobs to lose", async (t) => {
    const site = await server(t);
    const before = site.client();
    const queues = ["dead", "stored", "empty"];
    for (const queue of queues) await site.api("PUT", `/queues/${queue}/retention`, { succeeded_ms: DAY });
    const [dies, succeeds] = queues.map((queue) => before.define(queue, { queue }));
    for (const type of [dies, succeeds]) await type.enqueue();
    await work(before, [dies.handle(() => new Dead("no")), succeeds.handle(() => {})], {
      untilEmpty: true,
      handleSignals: false,
    });
    const jobs = site.client();
    for (const queue of queues) jobs.retain(queue, { dead: "1d", maxBytes: 1e9 });
    const read = () =>
      Promise.all(
        queues.map((queue) => site.api("GET", `/queues/${queue}/retention`).then((it) => [it.dead_ms, it.max_bytes])),
      );
    await startOnce(jobs);
    assert.deepEqual(await read(), [
      [null, 1e9],
      [DAY, null],
      [DAY, 1e9],
    ]);
    assert.deepEqual(
      site.logged.flatMap((line) => /queue (\w+ keeps \w+) unlimited/.exec(line)?.[1] ?? []),
      ["dead keeps dead_ms", "stored keeps max_bytes"],
    );
    await jobs.apply();
    assert.deepEqual(
      await read(),
      queues.map(() => [DAY, 1e9]),
    );
  });

  it("keep a drain and the order of groups at the start of a worker, but not in apply()", async (t) => {
    const site = await server(t);
    for (const [queue, max_length] of [
      ["a", 0],
      ["b", 0],
      ["c", 0],
      ["d", 1],
    ])
      await site.api("PUT", `/queues/${queue}/length`, { max_length });
    for (const groups of ["x", "y", "z"])
      await site.api("PUT", "/queues/a/groups", { groups, in_order: true, dead_blocks: groups !== "x" });
    const { url, requests } = await proxy(t, site);
    const jobs = site.client({ url });
    for (const [queue, maxLength] of [
      ["a", 5],
      ["b", undefined],
      ["c", 0],
      ["d", 5],
    ])
      jobs.limitLength(queue, { maxLength, maxBytes: 1e9 });
    jobs.limit("a", { group: "x", atOnce: 5 });
    jobs.limit("a", { group: "y", inOrder: true });
    jobs.limit("a", { group: "z", inOrder: true, deadBlocks: true, weight: 2 });
    const sent = () =>
      requests
        .splice(0)
        .filter(({ path, body }) => body && path.startsWith("/queues/"))
        .map(({ path, body }) => JSON.parse(body).groups ?? path.split("/")[2]);
    await startOnce(jobs);
    assert.deepEqual(sent(), ["c", "d", "z"]);
    assert.deepEqual(
      site.logged.map((line) => /(draining|turn off \w+).*apply\(\) stores it/.exec(line)?.[1]),
      ["draining", "draining", "turn off in_order", "turn off dead_blocks"],
    );
    await jobs.apply();
    assert.deepEqual(sent(), [..."abcdxy"]);
  });

  it("keep the pause and the order that a wider pattern gives to a new one", async (t) => {
    const site = await server(t);
    for (const limits of [
      { groups: "*", at_once: 0 },
      { groups: "free/*", at_once: 1 },
      { groups: "line/*", in_order: true },
    ])
      await site.api("PUT", "/queues/a/groups", limits);
    const jobs = site.client();
    for (const group of ["gold/*", "free*", "free/x", "line/x"]) jobs.limit("a", { group, atOnce: 5 });
    jobs.limit("a", { group: "line/y", inOrder: true, weight: 2 });
    await startOnce(jobs);
    assert.deepEqual((await site.api("GET", "/queues/a/groups")).limits.map(({ groups }) => groups).sort(), [
      "*",
      "free/*",
      "free/x",
      "line/*",
      "line/y",
    ]);
    assert.deepEqual(
      site.logged.map((line) => /group (\S+) in .* of the groups ([^ ;]+).*apply\(\) stores it/.exec(line)?.slice(1)),
      [
        ["gold/*", "*"],
        ["free*", "*"],
        ["line/x", "line/*"],
      ],
    );
  });

  it("are named in a warning if a starting worker removes them", async (t) => {
    const site = await server(t);
    const rate = { starts: 10, per_ms: 60_000 };
    const stored = {
      limits: { at_once: 1, rate },
      kinds: { kind: "k", at_once: 3 },
      groups: { groups: "g", weight: 2 },
      length: { max_length: 1, max_bytes: 1e9 },
    };
    for (const [route, body] of Object.entries(stored)) await site.api("PUT", `/queues/a/${route}`, body);
    const jobs = site.client();
    for (const limits of [{ atOnce: 4 }, { kind: "k", rate: "1/s" }, { group: "g", atOnce: 4 }])
      jobs.limit("a", limits);
    jobs.limitLength("a", { maxLength: 5 });
    for (let start = 0; start < 2; start++) await startOnce(jobs);
    const removed = ["rate from 10 per 60000 ms", "at_once from 3", "weight from 2", "max_bytes from 1000000000"];
    assert.deepEqual(
      site.logged.map((line) => /queue a: (.*) to none/.exec(line)?.[1]),
      removed,
    );
  });

  it("keep their topics at the start of a worker, but not in apply() or on an older server", async (t) => {
    const site = await server(t);
    let status;
    const { url } = await proxy(t, site, ({ path }, forward) =>
      status && path.endsWith("/topics") ? problem(status, "not_found") : forward(),
    );
    const jobs = site.client({ url });
    jobs.subscribe("old", { queue: "billing" });
    const queuesAfter = async (action) => {
      await site.api("PUT", "/subscriptions/billing", { topics: ["new"] });
      await action(jobs);
      return [(await jobs.publish("old", 1)).queues, (await jobs.publish("new", 1)).queues];
    };
    assert.deepEqual(await queuesAfter(startOnce), [1, 1]);
    assert.deepEqual(await queuesAfter(() => jobs.apply()), [1, 0]);
    for (status of [404, 405]) assert.deepEqual(await queuesAfter(startOnce), [1, 0]);
    assert.equal(
      site.logged.filter((line) => /queue billing keeps topics .*\(1\); apply\(\) removes them/.test(line)).length,
      1,
    );
  });

  it("are replaced if the worker may not read them", async (t) => {
    const site = await server(t);
    await site.api("PUT", "/queues/a/retention", { succeeded_ms: 9 * DAY });
    const { url } = await proxy(t, site, ({ path, body }, forward) =>
      path.endsWith("/retention") && !body ? problem(403, "denied") : forward(),
    );
    const jobs = site.client({ url });
    jobs.retain("a", { succeeded: "1d" });
    await startOnce(jobs);
    assert.equal((await site.api("GET", "/queues/a/retention")).succeeded_ms, DAY);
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

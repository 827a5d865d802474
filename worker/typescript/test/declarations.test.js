import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { z } from "zod";
import { gate, proxy, server, startWorker, until } from "./support/server.js";

const ONCE = { untilEmpty: true, handleSignals: false };

describe("declarations", { concurrency: 4 }, () => {
  it("deliver a message to the most specific handler of each subscribed queue", async (t) => {
    const jobs = (await server(t)).client();
    const seen = [];
    const record = (name) => (order, job) => void seen.push(`${name} ${job.kind} ${order.total} ${job.headers.tenant}`);
    const handlers = [
      jobs
        .subscribe("orders.*.created", { queue: "billing", payload: z.object({ total: z.number() }) })
        .handle(record("billing")),
      jobs
        .subscribe(["orders.#", "退款"], { queue: "billing" })
        .handleMany((orders, all) => orders.forEach((order, n) => record("rest")(order, all[n]))),
      jobs.subscribe("orders.#", { queue: "large", filter: "args.total>100" }).handle(record("large")),
    ];
    await jobs.apply();
    const publish = async (key, total) => (await jobs.publish(key, { total }, { headers: { tenant: "acme" } })).queues;
    assert.deepEqual(
      [
        await publish("orders.eu.created", 250),
        await publish("orders.paid", 5),
        await publish("退款", 1),
        await publish("a/b?c", 1),
      ],
      [2, 1, 1, 0],
    );
    await assert.rejects(jobs.publish("other", 1, { mustRoute: true }), { code: "not_found" });
    await assert.rejects(jobs.publish("other", 1, { queue: "billing" }), /no option queue/);
    await work(jobs, handlers, ONCE);
    assert.deepEqual(seen.sort(), [
      "billing orders.eu.created 250 acme",
      "large orders.eu.created 250 acme",
      "rest orders.paid 5 acme",
      "rest 退款 1 acme",
    ]);
  });

  it("are stored by a worker that has waited for the server", async (t) => {
    const site = await server(t);
    let isAway = true;
    const { url } = await proxy(t, site, (_, forward) => (isAway ? null : forward()));
    const jobs = site.client({ url, giveUpAfter: "2s" });
    const report = jobs.define("report", { queue: "a/b" });
    jobs.schedule("nightly", report.job("yesterday", { priority: 3 }), {
      cron: "30 3 1 1 *",
      zone: "Europe/Berlin",
      catchUp: "skip",
    });
    jobs.schedule("tick", jobs.message("clock.tick", 7), { every: "1s" });
    jobs.limit("a/b", { atOnce: 5 });
    jobs.limit("a/b", { kind: "report", rate: "10/s", burst: 2 });
    jobs.limit("a/b", { group: "*", rate: "100/min", weight: 3, inOrder: true });
    const ticked = gate();
    startWorker(t, jobs, [jobs.subscribe("clock.*", { queue: "clock" }).handle(ticked.open)]);
    await until(() => site.logged.some((line) => line.endsWith("retrying")));
    isAway = false;
    assert.equal(await ticked, 7);
    assert.match(
      JSON.stringify(await site.api("GET", "/schedules/nightly")),
      /(?=.*Europe\/Berlin)(?=.*"skip")(?=.*"yesterday")(?=.*"priority":3)/,
    );
    assert.equal((await site.api("GET", "/queues/a%2Fb/limits")).at_once, 5);
    const groups = JSON.stringify(await site.api("GET", "/queues/a%2Fb/groups"));
    assert.match(groups, /"kind":"report".*"starts":10,"per_ms":1000,"burst":2/);
    assert.match(groups, /"starts":100,"per_ms":60000.*"weight":3,"in_order":true/);
  });

  it("store a schedule with its options", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const [from, until] = [new Date("2090-01-01"), new Date("2091-01-01")];
    jobs.schedule("monthly", jobs.define("report").job(), {
      cron: "0 6 L * *",
      catchUp: "all",
      catchUpMax: 7,
      overlap: "queue",
      spread: "10m",
      from,
      until,
    });
    await jobs.apply();
    const stored = await site.api("GET", "/schedules/monthly");
    const expected = {
      catch_up: "all",
      catch_up_max: 7,
      overlap: "queue",
      spread_ms: 600_000,
      from: from.getTime(),
      until: until.getTime(),
    };
    assert.deepEqual(stored, { ...stored, ...expected });
  });

  it("do not include the schedules of putSchedule", async (t) => {
    const site = await server(t);
    const jobs = site.client({ name: "saas" });
    const report = jobs.define("report", { payload: z.string() });
    const stored = async () => (await site.api("GET", "/schedules")).map(({ name, cron }) => `${name} ${cron}`);
    const forwarded = { headers: { "windlass-declared-by": "saas" } };
    for (const cron of ["0 8 * * *", "0 9 * * *"])
      await jobs.putSchedule("a/job", report.job("acme", forwarded), { cron });
    await assert.rejects(
      jobs.putSchedule("a/job", report.job("acme"), { cron: "0 25 * * *" }),
      /cannot store the schedule a\/job/,
    );
    await assert.rejects(jobs.putSchedule("wrong", report.job(1), { every: "1h" }), { name: "SchemaError" });
    await assert.rejects(
      jobs.putSchedule("wrong", report.job("acme"), { every: "1h", tx: {} }),
      /putSchedule\(\) has no option tx/,
    );
    await jobs.putSchedule("flow", jobs.chain(report.job("acme", forwarded)), { cron: "0 7 * * *" });
    for (const name of ["deleted", "message"])
      await jobs.putSchedule(name, jobs.message("tick"), { cron: "0 6 * * *" });
    await site.client().deleteSchedule("deleted");
    await jobs.apply({ prune: true });
    assert.deepEqual(await stored(), ["a/job 0 9 * * *", "flow 0 7 * * *", "message 0 6 * * *"]);
    jobs.schedule("nightly", report.job("all"), { every: "1d" });
    await assert.rejects(jobs.putSchedule("nightly", report.job("acme"), { every: "1h" }), /nightly is declared/);
  });

  it("cause warnings with a worker's token, and are stored with an operator's", async (t) => {
    const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: "an-admin-token-for-this-test" } });
    await site.api("POST", "/tokens", { name: "admin", role: "admin" });
    const application = async (role) => {
      const jobs = site.client({ token: (await site.api("POST", "/tokens", { name: role, role })).secret });
      const report = jobs.define("report");
      jobs.schedule("nightly", report.job(), { cron: "0 0 1 1 *" });
      jobs.limit("other", { atOnce: 5 });
      return { jobs, report };
    };
    const { jobs, report } = await application("worker");
    const handle = await report.enqueue();
    await work(jobs, [report.handle(() => "ran")], ONCE);
    assert.equal(await handle.result(), "ran");
    assert.match(
      site.logged.join("\n"),
      /^.*queue other.*\nthis token may not store the schedule nightly; call apply\(\).*$/,
    );
    await assert.rejects(jobs.apply(), { code: "denied" });
    await (await application("operator")).jobs.apply();
    assert.equal((await site.api("GET", "/queues/other/limits")).at_once, 5);
  });

  it("are refused with their name if they are wrong", async (t) => {
    const jobs = (await server(t)).client();
    const report = jobs.define("report", { payload: z.string(), delay: "1m" });
    assert.throws(() => jobs.schedule("a", report.job("x"), { every: "1m" }), /cannot have the option delay/);
    assert.throws(() => jobs.schedule("a", report.job("x", { delay: 0 }), {}), /either cron or every/);
    assert.throws(() => jobs.limit("a", { weight: 3 }), /without a group has no option weight/);
    for (const wrong of [NaN, Infinity, 1.5, -1, "4"]) {
      for (const name of ["atOnce", "burst", "weight"])
        assert.throws(
          () => jobs.limit("a", { group: "*", rate: "5/s", [name]: wrong }),
          new RegExp(`TypeError: ${name} must be a whole`),
        );
      assert.throws(
        () => jobs.schedule("wrong", jobs.define("report").job(), { every: "1h", catchUpMax: wrong }),
        /catchUpMax must be a whole/,
      );
    }
    jobs.schedule("a", report.job("x", { delay: 0 }), { cron: "every day" });
    assert.throws(
      () => jobs.schedule("a", report.job("x", { delay: 0 }), { every: "1m" }),
      /schedule a is declared twice/,
    );
    await assert.rejects(work(jobs, [report.handle(() => {})], ONCE), /cannot store the schedule a: /);
    const other = new Windlass();
    other.subscribe("a", { queue: "q", filter: "args.n>1" });
    assert.throws(() => other.subscribe("b", { queue: "q" }), /same filter/);
  });
});

// Changes of many jobs, and the control of stored schedules.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Dead, Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { HELPERS, quiet } from "./support/rules.js";
import { proxy, server } from "./support/server.js";

for (const [helper, start] of Object.entries(HELPERS)) {
  it(`jobs are cancelled, retried and deleted by a query with the ${helper}`, async (t) => {
    const { runAll } = await start(t);
    const jobs = new Windlass({ logger: quiet });
    const [mail, sms] = [jobs.define("mail"), jobs.define("sms")];
    const [first, , other] = await jobs.enqueueMany([mail.job(), mail.job(), sms.job()]);
    await runAll([mail.handle(() => new Dead("bounced"))]);
    assert.equal(await jobs.retryMany({ queue: "default" }), 2);
    assert.equal(await jobs.cancelMany({ kind: "mail" }), 2);
    assert.deepEqual([(await first.status()).state, (await other.status()).state], ["cancelled", "ready"]);
    assert.equal(await jobs.deleteMany({ state: "cancelled" }), 2);
    await other.delete();
    assert.equal(await jobs.count(), 0);
  });
}

it("a query without a condition changes nothing", async (t) => {
  t.after(fake().restore);
  const jobs = new Windlass();
  await jobs.define("mail").enqueue();
  for (const method of ["cancelMany", "retryMany", "deleteMany"]) {
    for (const query of [undefined, {}, { kind: undefined }, { filter: " " }])
      await assert.rejects(jobs[method](query), TypeError);
  }
  assert.equal(await jobs.count({ state: "ready" }), 1);
});

it("a change by query skips the namespaces that lack its queue", async (t) => {
  const { url } = await proxy(t, { namespaces: { a: await server(t), b: await server(t) } });
  const jobs = new Windlass({ url, spread: ["a", "b"] });
  await jobs.define("mail", { queue: "mail" }).enqueue();
  assert.equal(await jobs.cancelMany({ queue: "mail" }), 1);
  await assert.rejects(jobs.cancelMany({ queue: "unknown" }), { code: "not_found" });
});

it("a bulk operation that fails is an error", async (t) => {
  const { url } = await proxy(t, {}, ({ path }) => ({
    status: 200,
    body: JSON.stringify({ id: 3, done: 5, error: "disk", state: path === "/bulk" ? "running" : "failed" }),
  }));
  await assert.rejects(new Windlass({ url }).deleteMany({ kind: "mail" }), {
    code: "bulk_failed",
    message: /disk.*5 jobs/,
  });
});

it("schedules are listed, paused, resumed and triggered", async (t) => {
  const jobs = (await server(t)).client();
  const report = jobs.define("report");
  await jobs.putSchedule("shop/daily", report.job(7), { every: "1d" });
  await jobs.pauseSchedule("shop/daily");
  assert.equal((await jobs.schedules())[0].paused, true);
  await jobs.resumeSchedule("shop/daily");
  const [{ name, every, kind, paused, next }] = await jobs.schedules();
  assert.deepEqual([name, every, kind, paused, next[1] - next[0]], ["shop/daily", 86_400_000, "report", false, every]);
  assert.ok(next[0] instanceof Date);
  assert.equal((await report.byId(await jobs.triggerSchedule(name)).status()).payload, 7);
  await assert.rejects(jobs.pauseSchedule("unknown"), { code: "not_found" });

  t.after(fake().restore);
  await assert.rejects(jobs.schedules(), /startServer/);
});

// Tests the parts of `onFailure` without a conformance scenario: its arguments, schemas and declaration.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { z } from "zod";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { server } from "./support/server.js";

const payload = z.object({ id: z.coerce.string() });

for (const [helper, start] of Object.entries(HELPERS)) {
  describe(`a failure hook with the ${helper}`, () => {
    it("gets the parsed payload and the ended job, and both statuses link to each other", async (t) => {
      const { runAll } = await start(t);
      const order = new Windlass({ logger: quiet }).define("order", { payload, result: z.number() });
      const handlers = [
        order.handle((_, job) => new Dead(`declined, ended: ${job.ended}`)),
        order.onFailure(({ id }, { ended, group, headers, tags }) => [id, ended, group ?? null, headers.tenant, tags]),
      ];
      const handle = await order.enqueue({ id: 17 }, { group: "acme", tags: ["eu"], headers: { tenant: "t" } });
      await runAll(handlers);
      const hook = new Windlass().define("order.failed").byId((await handle.status()).hook);
      const [id, ended, ...rest] = await hook.result(WAIT);
      assert.deepEqual([id, ...rest], ["17", null, "t", ["eu"]]);
      assert.match(ended.reason, /declined, ended: undefined/);
      assert.deepEqual(ended, { id: handle.id, kind: "order", state: "dead", reason: ended.reason, group: "acme" });
      assert.deepEqual((await hook.status()).ended, ended);
      const status = await handle.status();
      assert.match(status.reason, /declined/);
      assert.doesNotMatch(JSON.stringify([status, await hook.status()]), /declined/);
    });

    it("fails with advice for an invalid payload, and runs with validate: false", async (t) => {
      const { runAll } = await start(t);
      const jobs = new Windlass({ logger: quiet });
      const order = jobs.define("order", { payload: z.object({ id: z.number() }) });
      const handle = await jobs.define("order").enqueue({ id: "old" }, { maxAttempts: 1 });
      await runAll([order.handle(() => {}), order.onFailure(() => assert.fail())], /payload.id/);
      const hook = jobs.define("order.failed").byId((await handle.status()).hook);
      assert.match((await hook.status()).reason, /order.failed: payload.id.*\{ validate: false \}/);
      await hook.retry();
      await runAll([order.onFailure((stored) => stored, { validate: false })]);
      assert.deepEqual(await hook.result(WAIT), { id: "old" });
    });

    it("follows a job with an earlier name, but not a deletion", async (t) => {
      const { runAll } = await start(t);
      const jobs = new Windlass({ logger: quiet });
      const ended = [];
      const hook = jobs.define("order", { aliases: ["purchase"] }).onFailure((_, job) => ended.push(job.ended.kind));
      await jobs.apply();
      await (await jobs.define("purchase").enqueue()).cancel();
      await (await jobs.define("order").enqueue()).delete();
      await runAll([hook]);
      assert.deepEqual(ended, ["purchase"]);
    });
  });
}

it("a worker with a worker's token declares the hooks of its kinds in each of its queues", async (t) => {
  const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: "a-token-for-this-test-alone" } });
  const { secret } = await site.api("POST", "/tokens", { name: "worker", role: "worker" });
  const jobs = site.client({ token: secret });
  const [order, refund, mail] = ["order", "refund", "mail"].map((kind) => jobs.define(kind, { queue: "shop" }));
  jobs.retain("shop", { succeeded: "7d" });
  // Another worker runs the first hook.
  order.onFailure(() => {});
  const handlers = [order.handle(() => {}), refund.onFailure(() => {}), mail.handle(() => {})];
  await work(jobs, handlers, { queues: ["shop", "urgent"], untilEmpty: true, handleSignals: false });
  for (const queue of ["shop", "urgent"]) {
    const settings = await site.api("GET", `/queues/${queue}/settings`);
    assert.deepEqual(settings.on_failure, { order: "order.failed", refund: "refund.failed" });
  }
});

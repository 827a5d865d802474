// The conformance scenarios have the rules of budgets that all libraries share.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Windlass } from "windlass-queue";
import { fake, startServer } from "windlass-queue/testing";

test("the fake records costs with their corrections, also from nested steps", async (t) => {
  const [jobs, queue] = [new Windlass(), fake()];
  t.after(queue.restore);
  const [work, cost] = [jobs.define("work"), jobs.budget("llm").cost({ requests: 1, tokens: 4000 })];
  const handler = work.handle(async (_, job) => {
    async function ask() {
      job.used({ tokens: 2, requests: null });
      job.used({ requests: undefined });
      await job.step("part", () => job.used({ tokens: 0.5 }));
      assert.throws(() => job.used({ token: 1 }), /no unit token/);
    }
    await job.step("first", ask, { cost, timeout: "1m" });
    await job.tryStep("second", () => 1, { cost });
    await job.step("free", () => assert.throws(() => job.used({ tokens: 1 }), /has the option cost/));
  });
  await work.enqueue();
  await queue.runAll([handler]);
  const expected = [2.5, 4000].map((tokens) => ({ budget: "llm", amounts: { requests: 1, tokens } }));
  assert.deepEqual(queue.costs, expected);
});

test("the test server enforces a declared budget with its clock", async (t) => {
  const [jobs, site] = [new Windlass(), await startServer()];
  t.after(() => site.stop());
  const cost = jobs.budget("llm", {}, { perGroup: { calls: ["1/min", "9/d"] } }).cost({ calls: 1 });
  const work = jobs.define("work");
  const handlers = [work.handle((_, job) => job.step("ask", () => 1, { cost }))];
  await jobs.apply();
  const handles = await jobs.enqueueMany(["a", "a", "b"].map((group) => work.job(null, { group })));
  const states = async () => (await Promise.all(handles.map((it) => it.status()))).map((it) => it.state).sort();
  await site.runAll(handlers);
  assert.deepEqual(await states(), ["scheduled", "succeeded", "succeeded"]);
  await site.advance("1m");
  await site.runAll(handlers);
  assert.deepEqual(await states(), ["succeeded", "succeeded", "succeeded"]);
});

test("invalid amounts and rates are refused", () => {
  const jobs = new Windlass();
  for (const tokens of [-1, NaN, Infinity, 1e13, "4", undefined])
    assert.throws(() => jobs.budget("llm").cost({ tokens }), /tokens must be a number/);
  for (const tokens of ["-1/min", "200,000/min", "5", 5])
    assert.throws(() => jobs.budget("llm", { tokens }), /write it as/);
  assert.throws(() => jobs.budget("llm", {}, { per_group: {} }), /per_group/);
});

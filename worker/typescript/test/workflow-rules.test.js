// The rules of workflows and steps, which must be the same in the fake and on a real server. These tests run one after
// another, because the helpers redirect the whole process.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Dead, RunEnded, Windlass } from "windlass-queue";
import { startServer } from "windlass-queue/testing";
import { z } from "zod";
import { HELPERS, quiet, statesOf, WAIT } from "./support/rules.js";
import { range } from "./support/server.js";

for (const [helper, start] of Object.entries(HELPERS)) {
  const jobs = new Windlass({ logger: quiet });
  const [echo, fail, main] = ["echo", "fail", "main"].map((kind) => jobs.define(kind));
  const basics = [echo.handle((payload) => payload), fail.handle(() => new Dead("broken"))];

  describe(`workflows in the ${helper}`, () => {
    it("make a node dead whose result is too large", async (t) => {
      const { runAll } = await start(t);
      const run = await jobs.chain(main.job(), echo).start();
      await runAll([...basics, main.handle(() => "x".repeat(1_100_000))], /not kept/);
      await assert.rejects(run.result(WAIT), { node: "main", reason: /not kept/ });
      assert.equal(await run.retry(), 1);
    });

    it("pass results as fields, as whole payloads and along a chain", async (t) => {
      const { runAll } = await start(t);
      const flow = jobs.workflow("graph");
      const [a, b] = [flow.add(echo, 1), flow.add(echo, "语", { queue: "default", name: "__proto__" })];
      const last = flow.add(echo, flow.add(echo, { a, again: a, b, own: [true] }));
      const [run, chain] = [await flow.start(), await jobs.chain(main.job(1), main, main).start()];
      assert.deepEqual([run.duplicate, (await flow.start()).duplicate], [false, true]);
      await runAll([...basics, main.handle((n) => n * 2)]);
      assert.deepEqual(await run.result(last, WAIT), { a: 1, again: 1, b: "语", own: [true] });
      assert.deepEqual(Object.keys((await run.status()).nodes), ["echo", "__proto__", "echo-2", "echo-3"]);
      assert.deepEqual([await chain.result(WAIT), await jobs.getWorkflow("graph").result("echo")], [8, 1]);
      await assert.rejects(run.cancel(), { code: "conflict" });
      await assert.rejects(run.result("absent"), { code: "not_found" });
      await assert.rejects(jobs.getWorkflow("absent").wait(), { code: "not_found" });
    });

    it("name the dead node, run the edges for failures once, and go on after a retry", async (t) => {
      const { runAll } = await start(t);
      const flow = jobs.workflow();
      const broken = flow.add(fail);
      const last = flow.add(echo, flow.add(echo, broken, { name: "next" }), { name: "last" });
      const [alarm, always] = [
        flow.add(echo, broken.on("death"), { name: "alarm" }),
        flow.add(echo, { got: broken.on("end") }, { name: "always" }),
      ];
      const unused = flow.add(echo, 0, { name: "unused" }).after(always.on("death"));
      const run = await flow.start();
      await runAll(basics);
      const status = await run.wait(WAIT);
      assert.deepEqual(
        [status.state, statesOf(status)],
        [
          "dead",
          { fail: "dead", next: "held", last: "held", alarm: "succeeded", always: "succeeded", unused: "skipped" },
        ],
      );
      await assert.rejects(run.result(last), { name: "WorkflowFailed", node: "fail", state: "dead", reason: /broken/ });
      await assert.rejects(run.result(unused), { node: "unused", state: "skipped" });
      assert.equal((await run.result(alarm)).id, status.nodes.fail.job);
      assert.equal(await run.retry(), 1);
      await runAll([basics[0], fail.handle(() => "mended")]);
      assert.deepEqual([await run.result(last, WAIT), await run.result(always)], ["mended", { got: null }]);
    });

    it("can be cancelled, and refuse a cycle", async (t) => {
      await start(t);
      const run = await jobs.chain(echo.job(1), main).start();
      await run.cancel();
      await assert.rejects(run.result(WAIT), { name: "WorkflowFailed", state: "cancelled" });
      await assert.rejects(run.retry(), { code: "conflict" });
      const flow = jobs.workflow();
      const first = flow.add(echo);
      first.after(flow.add(main).after(first));
      await assert.rejects(flow.start(), { code: "invalid", message: /cycle/ });
    });

    it("resume a failed fill without adding a job twice", async (t) => {
      const { runAll } = await start(t);
      const flow = jobs.workflow();
      const all = flow.batch("all", { results: echo });
      const run = await flow.start();
      async function* source(failAt) {
        for (const n of range(2_100))
          yield n === failAt ? assert.fail("the source broke") : echo.job(n < 2_000 ? 0 : n);
      }
      await assert.rejects(run.fill(all, source(1_500)), /the source broke/);
      assert.deepEqual((await run.status()).nodes.all.batch, {
        total: 1_000,
        succeeded: 0,
        dead: 0,
        cancelled: 0,
        open: true,
      });
      assert.equal(await run.fill(all, source()), 2_100);
      await runAll(basics);
      assert.deepEqual(
        await run.result(all, WAIT),
        range(2_100).map((n) => (n < 2_000 ? 0 : n)),
      );
      assert.equal(await run.fill(all, source()), 2_100);
      await assert.rejects(run.add(all, [echo.job(1)]), { code: "conflict" });
    });

    it("count the jobs that members add, once even if a member runs again", async (t) => {
      const { runAll, advance } = await start(t);
      const flow = jobs.workflow();
      const [pages, empty] = [flow.batch("pages"), flow.batch("empty")];
      const report = flow.add(echo, { pages: pages.on("end"), empty });
      const run = await flow.start();
      for (const options of [{}, {}, { idempotencyKey: "a" }, { idempotencyKey: "a" }])
        await run.add(pages, [echo.job(0)], options);
      await run.fill(pages, [main.job(), fail.job()]);
      await run.close(empty);
      const crawl = main.handle(async (_, job) => {
        await job.step("first", () => job.addToBatch([echo.job(1)]));
        await job.addToBatch([echo.job(2)]);
        await job.sleep("run again", "1h");
        await job.addToBatch([echo.job(4)]);
      });
      await runAll([...basics, crawl]);
      await advance("1h");
      await runAll([...basics, crawl]);
      const none = { total: 0, succeeded: 0, dead: 0, cancelled: 0 };
      assert.deepEqual(await run.result(report, WAIT), {
        pages: { total: 8, succeeded: 7, dead: 1, cancelled: 0 },
        empty: none,
      });
      assert.deepEqual(await run.result("empty"), none);
    });

    it("add equal jobs from different steps or groups, also in different runs", async (t) => {
      const { runAll, advance } = await start(t);
      const flow = jobs.workflow();
      const all = flow.batch("all");
      const run = await flow.start();
      await run.fill(all, [main.job()]);
      const crawl = main.handle(async (_, job) => {
        await job.step("first", () => job.addToBatch([echo.job(1)]));
        const group = (await job.saved("group")) ?? "a";
        await job.addToBatch([echo.job(2, { group })]);
        await job.save("group", "b");
        await job.sleep("run again", "1h");
        await job.step("second", () => job.addToBatch([echo.job(1)]));
      });
      await runAll([...basics, crawl]);
      await advance("1h");
      await runAll([...basics, crawl]);
      assert.equal((await run.result(all, WAIT)).total, 5);
    });
  });

  describe(`steps in the ${helper}`, () => {
    it("run once during a week of waits, and give the same values in each run", async (t) => {
      const { runAll, advance } = await start(t);
      const [calls, seen] = [[], []];
      const handler = main.handle(async (_, { step, waitFor, sleep, save, saved }) => {
        seen.push(await step("a/b ?#%语", () => (calls.push("first"), { at: new Date(0) })));
        await save("runs", ((await saved("runs")) ?? 0) + 1);
        const signal = await waitFor("confirmed", { timeout: "3d" });
        await step("second", () => void calls.push("second"));
        await sleep("grace", "4d");
        return [signal === undefined, await saved("runs")];
      });
      const handle = await main.enqueue(null, { maxAttempts: 1 });
      for (const [time, runs] of [
        [0, 1],
        ["71h", 1],
        ["1h", 2],
      ]) {
        await advance(time);
        await runAll([handler]);
        assert.deepEqual([seen.length, (await handle.status()).state], [runs, "scheduled"]);
      }
      await assert.rejects(handle.signal("confirmed"), { code: "conflict" });
      await advance("4d");
      await runAll([handler]);
      assert.deepEqual(
        [await handle.result(WAIT), calls],
        [
          [true, 3],
          ["first", "second"],
        ],
      );
      assert.deepEqual(
        seen,
        range(3).map(() => ({ at: "1970-01-01T00:00:00.000Z" })),
      );
    });

    it("keep the first value of a signal, whether it comes before or during the wait", async (t) => {
      const { runAll } = await start(t);
      const handler = main.handle(async (_, job) => [
        await job.waitFor("early"),
        await job.waitFor("late"),
        (await job.waitFor("never", { timeout: 0 })) === undefined,
        await job.waitFor("wrong", { schema: z.string() }).catch((error) => error.name),
      ]);
      const handle = await main.enqueue();
      assert.deepEqual(
        [await handle.signal("early", 1), await handle.signal("early", 2)],
        [{ duplicate: false }, { duplicate: true }],
      );
      await runAll([handler]);
      await handle.signal("wrong", 7);
      await main.byId(handle.id).signal("late");
      await runAll([handler]);
      assert.deepEqual(await handle.result(WAIT), [1, null, true, "SchemaError"]);
      await assert.rejects(handle.signal("more"), { code: "conflict" });
    });

    it("finish before a wait or a failure, and may be tried again after an error", async (t) => {
      const { runAll, advance } = await start(t);
      const calls = [];
      const slow = (job, name) => job.step(name, async () => (await nextTurn(), await nextTurn(), calls.push(name)));
      let isBroken = true;
      const handler = main.handle(async (_, job) => {
        await Promise.all([job.sleep("nap", "1h"), slow(job, "a").then(() => slow(job, "b"))]);
        await job.step("c", () => assert.fail()).catch(() => job.step("c", () => slow(job, "inner")));
        await Promise.all([slow(job, "d"), job.step("e", () => (isBroken ? Promise.reject(new Dead("broken")) : 0))]);
      });
      const handle = await main.enqueue();
      await runAll([handler]);
      assert.deepEqual(calls, ["a", "b"]);
      await advance("1h");
      await runAll([handler]);
      isBroken = false;
      await handle.retry();
      await runAll([handler]);
      await handle.result(WAIT);
      assert.deepEqual(calls, ["a", "b", "inner", "d"]);
    });

    it("return the results of runAll in order, through their schemas", async (t) => {
      const { runAll } = await start(t);
      const date = jobs.define("date", { result: z.coerce.date() });
      const handler = main.handle(async (_, job) => {
        const [when, failed] = await job.runAll("mixed", [date.job(), fail.job()], { on: "end" });
        return [
          when.getTime(),
          failed,
          await job.runAll("none", []),
          await job.runAll(
            "many",
            range(1_001).map((n) => echo.job(n)),
          ),
        ];
      });
      const handle = await main.enqueue();
      await runAll([...basics, date.handle(() => 5), handler]);
      assert.deepEqual(await handle.result(WAIT), [5, null, [], range(1_001)]);
    });

    it("only wait for the children with results: false, also if their batch began without it", async (t) => {
      const { runAll } = await start(t);
      const child = jobs.define("child");
      const children = child.handle(() => "x".repeat(1_000_000));
      const all = () => range(5).map(() => child.job());
      const parent = (results) =>
        main.handle((_, job) => job.runAll("all", all(), { results }).then((value) => value ?? "done"));
      const old = await main.enqueue(null, { maxAttempts: 1 });
      await runAll([children, parent(undefined)], /no results/);
      await assert.rejects(old.result(WAIT), /pass \{ results: false \}/);
      await old.retry();
      const fresh = await main.enqueue();
      await runAll([children, parent(false)]);
      assert.deepEqual([await old.result(WAIT), await fresh.result(WAIT)], ["done", "done"]);
    });

    it("keep a parent waiting for a dead child, and throw if its batch is cancelled", async (t) => {
      const { runAll } = await start(t);
      let batch;
      const child = fail.handle(
        (_, job) => ((batch = job.headers["windlass-workflow"].split("/")[0]), new Dead("broken")),
      );
      const handlers = [child, main.handle((_, job) => job.runAll("all", [fail.job()]).catch((error) => error.code))];
      const handle = await main.enqueue();
      await runAll(handlers);
      assert.equal((await handle.status()).state, "scheduled");
      await jobs.getWorkflow(batch).cancel();
      await runAll(handlers);
      assert.equal(await handle.result(WAIT), "batch_failed");
    });

    it("make the job dead after a misuse, which the handler cannot catch", async (t) => {
      const { runAll, advance } = await start(t);
      const reached = [];
      let runs = 0;
      const cases = [
        [
          /"page" is used twice.*page-\$\{n\}/,
          async (job) => [await job.step("page", () => 1), await job.step("page", () => reached.push("page"))],
        ],
        [/without waiting for sleep\("nap"\)/, async (job) => (job.sleep("nap", "1d"), job.step("next", () => 1))],
        [/without waiting for sleep\("a"\)/, async (job) => (job.sleep("a", "1d"), job.sleep("b", 0))],
        [/without waiting for sleep\("nap"\)/, async (job) => void job.sleep("nap", "1d")],
        [/without waiting for step\("a"\)/, async (job) => void job.step("a", () => assert.fail())],
        [/without waiting for waitFor\("a"\)/, (job) => Promise.race([job.waitFor("a"), 1])],
        [/sleep\("b"\) is inside step\("a"\)/, (job) => job.step("a", () => nextTurn().then(() => job.sleep("b", 1)))],
        [/needs a function/, (job) => job.step("a", Promise.resolve())],
        [/a: value\.n is of the type BigInt/, (job) => job.save("a", { n: 1n })],
        [/limit is 4 MiB/, (job) => job.save("a", "x".repeat(4 << 20))],
        [/1 to 128 bytes/, (job) => job.step("语".repeat(43), () => 1)],
        [/a name and a duration/, (job) => job.sleep("1d")],
        [/has no option timout/, (job) => job.waitFor("a", { timout: 1 })],
        [/member of a batch/, (job) => job.addToBatch([echo.job()])],
        // Without the delay, the jobs could end before their parent is suspended.
        [
          /has 2 jobs, but an earlier run started 1/,
          (job) =>
            job.runAll(
              "a",
              range(++runs).map((n) => echo.job(n, { delay: "1h" })),
            ),
        ],
      ];
      const handles = await jobs.enqueueMany(cases.map((_, index) => main.job(index)));
      const handlers = [
        ...basics,
        main.handle((index, job) =>
          cases[index][1](job).catch((error) => error instanceof RunEnded || reached.push(index)),
        ),
      ];
      await runAll(handlers);
      await advance("1h");
      await runAll(handlers);
      for (const [index, [reason]] of cases.entries())
        await assert.rejects(handles[index].result(WAIT), { state: "dead", reason });
      assert.deepEqual(reached, []);
    });
  });
}

describe("a scheduled workflow", () => {
  it("starts at each firing, and is skipped while the last one runs", async (t) => {
    const server = await startServer();
    t.after(() => server.stop());
    const jobs = new Windlass({ logger: quiet, beforeEnqueue: () => assert.fail("a schedule runs no hook") });
    const [extract, load] = [jobs.define("extract", { queue: "etl", payload: z.number() }), jobs.define("load")];
    jobs.schedule("etl", jobs.chain(extract.job(20), load), { every: "1h", overlap: "skip" });
    await jobs.apply();
    const loaded = [];
    for (const time of ["3h", "1h"]) {
      await server.advance(time);
      await server.runAll([
        extract.handle((n) => n + 1),
        load.handle((n, job) => void loaded.push([n, job.headers["windlass-schedule"]])),
      ]);
    }
    assert.deepEqual(loaded, [
      [21, "etl"],
      [21, "etl"],
    ]);
    jobs.schedule("wrong", jobs.chain(extract.job("20"), load), { every: "1h" });
    await assert.rejects(jobs.apply(), { name: "SchemaError" });
  });
});

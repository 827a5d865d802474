// The rules of retries, signals, loops and repairs of steps, which must be the same in the fake and on a real server.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead, RunEnded, Windlass } from "windlass-queue";
import { z } from "zod";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { range } from "./support/server.js";

const raise = (error) => Promise.reject(error);

for (const [helper, start] of Object.entries(HELPERS)) {
  const jobs = new Windlass({ logger: quiet });
  const [echo, main] = ["echo", "main"].map((kind) => jobs.define(kind, { maxAttempts: 1 }));
  const echoing = echo.handle((payload) => payload);

  describe(`tryStep in the ${helper}`, () => {
    it("retries beside other steps and a wait, keeps its inner steps, and stops at a Dead", async (t) => {
      const { runAll, advance } = await start(t);
      const calls = { a: 0, b: 0, now: 0, inner: 0, dead: 0 };
      const flaky = (name) => (++calls[name] < 3 ? raise(new Error("down")) : name);
      const handler = main.handle((_, job) =>
        Promise.all([
          job.waitFor("go"),
          job.tryStep("a", () => flaky("a"), { attempts: 3 }),
          job.tryStep("b", () => flaky("b"), { attempts: 3 }),
          job.tryStep("now", () => job.step("inner", () => ++calls.inner).then(() => flaky("now")), {
            attempts: 3,
            backoff: 0,
          }),
          job
            .tryStep("dead", () => (calls.dead++, raise(new Dead("x".repeat(3_000)))), { attempts: 3 })
            .catch(({ error }) => error.length),
        ]),
      );
      const handle = await main.enqueue();
      for (const time of range(5).map(() => "1m")) {
        await runAll([handler]);
        await advance(time);
      }
      assert.deepEqual(calls, { a: 3, b: 3, now: 3, inner: 1, dead: 1 });
      await handle.signal("go", 1);
      await runAll([handler]);
      assert.deepEqual(await handle.result(WAIT), [1, "a", "b", "now", 2_000]);
    });

    it("leaves a failure that a plain step ignores, after the payload was corrected", async (t) => {
      const { runAll } = await start(t);
      const handler = main.handle((method, job) =>
        job[method]("a", () => (method === "step" ? "mended" : raise("text"))),
      );
      const handle = await main.enqueue("tryStep");
      await runAll([handler]);
      await handle.update({ payload: "step" });
      await handle.retry();
      await runAll([handler]);
      assert.equal(await handle.result(WAIT), "mended");
    });
  });

  describe(`signals in the ${helper}`, () => {
    it("end waitForFirst with the first that arrives, also in later runs", async (t) => {
      const { runAll, advance } = await start(t);
      const handler = main.handle(async (_, job) => {
        const answer = await job.waitForFirst("decision", ["yes", "no"], { timeout: "1d", schema: z.coerce.string() });
        await job.sleep("pause", "2d");
        return answer ?? "timeout";
      });
      const [early, during, late] = await jobs.enqueueMany(range(3).map(() => main.job()));
      await early.signal("no", 1);
      await advance(1);
      await early.signal("yes", 2);
      await runAll([handler]);
      await during.signal("no", 3);
      await advance(1);
      await during.signal("yes", 4);
      await advance("1d");
      await runAll([handler]);
      await late.signal("yes", 5);
      await advance("2d");
      await runAll([handler]);
      assert.deepEqual(await Promise.all([early, during, late].map((handle) => handle.result(WAIT))), [
        { name: "no", value: "1" },
        { name: "no", value: "3" },
        "timeout",
      ]);
    });
  });

  describe(`loop in the ${helper}`, () => {
    it("gives each turn of each loop its own children and additions", async (t) => {
      const { runAll } = await start(t);
      const flow = jobs.workflow();
      const all = flow.batch("all");
      const run = await flow.start();
      const seen = [];
      const handler = main.handle(async (_, job) => {
        for (const name of ["first", "x".repeat(128)]) {
          const turn = async (n) => {
            await job.addToBatch([echo.job("same")]);
            const [result] = await job.runAll("children", [echo.job(`${name[0]}${n}`)]);
            await job.step("note", () => seen.push(result));
            return n < 1 ? n + 1 : undefined;
          };
          await job.loop(name, turn, 0);
        }
      });
      await run.fill(all, [main.job()]);
      await runAll([echoing, handler]);
      assert.deepEqual([(await run.result(all, WAIT)).total, seen], [5, ["f0", "f1", "x0", "x1"]]);
    });
  });

  describe(`the children of runAll in the ${helper}`, () => {
    it("must stay the same, apart from the order of keys", async (t) => {
      const { runAll, advance } = await start(t);
      const lists = {
        keys: [[{ a: 1, b: { c: 2, d: 3 } }], [{ b: { d: 3, c: 2 }, a: 1 }]],
        order: [
          [1, 2],
          [2, 1],
        ],
        woken: [
          [1, 2],
          [1, 3],
        ],
      };
      let version = 0;
      const children = (name) => lists[name][version].map((payload) => echo.job(payload, { delay: "1h" }));
      const handler = main.handle((name, job) => job.runAll("all", children(name)).catch(() => "caught"));
      const [keys, order, woken] = await jobs.enqueueMany(Object.keys(lists).map((name) => main.job(name)));
      await runAll([handler]);
      version = 1;
      await woken.retry();
      await runAll([handler], /other jobs/);
      await advance("1h");
      await runAll([echoing, handler], /other jobs/);
      assert.deepEqual(await keys.result(WAIT), lists.keys[0]);
      for (const handle of [order, woken])
        await assert.rejects(handle.result(WAIT), { reason: /runAll\("all"\) has other jobs than in an earlier run/ });
    });
  });

  describe(`misused steps in the ${helper}`, () => {
    it("make the job dead with an explanation, which the handler cannot catch", async (t) => {
      const { runAll } = await start(t);
      const reached = [];
      const cases = [
        [/1 to 16 signals, not 17/, (job) => job.waitForFirst("a", range(17).map(String))],
        [/name of one of its signals/, (job) => job.waitForFirst("a", ["a"])],
        [/must be an array/, (job) => job.waitForFirst("a", "b")],
        [
          /sent to the wait's own name "early"/,
          (job) =>
            main
              .byId(job.id)
              .signal("early", 7)
              .then(() => job.waitForFirst("early", ["b"])),
        ],
        [/1 to 100 bytes/, (job) => job.receive("x".repeat(101))],
        [/attempts must be a whole number/, (job) => job.tryStep("a", () => 1, { attempts: 0 })],
        [
          /tryStep\("b"\) is inside step\("a"\)/,
          (job) => job.step("a", () => job.tryStep("b", () => 1, { attempts: 2 })),
        ],
        [
          /without waiting for tryStep\("a"\)/,
          (job) => Promise.race([job.tryStep("a", () => raise(new Error("down")), { attempts: 2 }), 1]),
        ],
        [
          /rename its key windlass_failed/,
          (job) => job.save("a", { windlass_failed: { failures: 1, error: "", wait: null } }),
        ],
        [
          /a turn of loop\("a"\) returned without waiting for step\("b"\)/,
          (job) => job.loop("a", () => void job.step("b", () => 1), 0),
        ],
        [
          /"b" is used twice/,
          (job) => job.step("b", () => 1).then(() => job.loop("a", () => job.step("b", () => null), 0)),
        ],
        [/needs a function and a first state/, (job) => job.loop("a", 0, () => {})],
        [
          /onCancel\(\) is not awaited/,
          async (job) => (job.onCancel(() => {}), job.step("a", () => reached.push("step"))),
        ],
        [/onCancel\(\) is called twice/, (job) => job.onCancel(() => {}).then(() => job.onCancel(() => {}))],
        [/onCancel\(\) is inside a loop/, (job) => job.loop("a", () => job.onCancel(() => {}), 0)],
        [/onCancel\(\) is inside step/, (job) => job.step("a", () => job.onCancel(() => {}))],
      ];
      const handles = await jobs.enqueueMany(cases.map((_, index) => main.job(index, { maxAttempts: 5 })));
      await runAll([
        main.handle((index, job) =>
          cases[index][1](job).catch((error) => error instanceof RunEnded || reached.push(index)),
        ),
      ]);
      for (const [index, [reason]] of cases.entries())
        await assert.rejects(handles[index].result(WAIT), { state: "dead", reason });
      assert.deepEqual(reached, []);
    });
  });
}

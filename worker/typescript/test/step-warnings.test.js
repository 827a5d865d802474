// Warnings and advice for uses of steps that work differently than in other workflow engines, and concurrent backoffs.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { z } from "zod";
import { HELPERS, quiet, WAIT } from "./support/rules.js";

function application() {
  const warnings = [];
  const jobs = new Windlass({ logger: { ...quiet, warn: (text) => warnings.push(text) } });
  return {
    jobs,
    main: jobs.define("main", { maxAttempts: 1 }),
    hasWarned: (text) => warnings.some((warning) => warning.includes(text)),
  };
}

const decline = () => Promise.reject(new Error("declined"));

for (const [helper, start] of Object.entries(HELPERS)) {
  describe(`in the ${helper}`, () => {
    it("a new wait before a finished step gets a warning", async (t) => {
      const [{ runAll, advance }, { main, hasWarned }] = [await start(t), application()];
      await main.enqueue();
      for (const isNew of [false, true]) {
        const handler = main.handle(async (_, job) => {
          if (isNew) await job.waitFor("confirmed");
          await job.step("charge", () => 1);
          await job.sleep("period", "1d");
        });
        await runAll([handler]).then(() => advance("1d"));
        assert.equal(hasWarned("guard it with patched()"), isNew);
      }
    });

    it("a wait that begins after the suspension gets a warning", async (t) => {
      const [{ runAll }, { main, hasWarned }] = [await start(t), application()];
      await main.enqueue();
      await runAll([
        main.handle((_, job) =>
          Promise.all([job.waitFor("a"), once(job.signal, "abort").then(() => job.waitFor("b"))]),
        ),
      ]);
      assert.ok(hasWarned('waitFor("b") began after the suspension'));
    });

    it("a try that returns because of its timeout gets a warning", async (t) => {
      const [{ runAll }, { main, hasWarned }] = [await start(t), application()];
      await main.enqueue();
      const late = (signal) => once(signal, "abort");
      const stopped = (signal) => late(signal).then(() => signal.throwIfAborted());
      const tryBoth = (job) => [late, stopped].map((work) => job.tryStep(work.name, work, { timeout: 1 }));
      await runAll([main.handle(async (_, job) => void (await Promise.allSettled(tryBoth(job))))]);
      assert.ok(hasWarned('tryStep("late") has returned after its timeout'));
      assert.ok(!hasWarned('tryStep("stopped") has returned'));
    });

    it("the error for a wrong signal names its repair", async (t) => {
      const [{ runAll }, { main }] = [await start(t), application()];
      const handle = await main.enqueue();
      await handle.send("amount", "seven");
      await runAll([main.handle((_, job) => job.receive("amount", { schema: z.number() }))], /expected number/);
      await assert.rejects(handle.result(WAIT), new RegExp(`windlass job signal ${handle.id} 'amount#1' --replace`));
    });

    it("the error for cancelled children names their wait", async (t) => {
      const [{ runAll }, { jobs, main }] = [await start(t), application()];
      const [child, handle] = [jobs.define("child"), await main.enqueue()];
      let childId;
      const handlers = [
        main.handle((_, job) => job.loop("pages", async () => void (await job.runAll("rows", [child.job()])), 0)),
        child.handle((_, job) => ((childId = job.id), job.waitFor("never"))),
      ];
      await runAll(handlers);
      await child.byId(childId).cancel();
      await runAll(handlers, /no results/);
      await assert.rejects(handle.result(WAIT), new RegExp(`windlass job reset ${handle.id} --wait '?rows@pages:0`));
    });

    it("a short backoff does not wait for a long one", async (t) => {
      const [{ runAll, advance }, { main }] = [await start(t), application()];
      for (const backoffs of [
        ["1d", "1h"],
        ["1h", "1d"],
      ]) {
        const tries = [];
        const handler = main.handle((_, job) =>
          Promise.all(
            backoffs.map((backoff) =>
              job.tryStep(backoff, () => (tries.push(backoff), decline()), { attempts: 9, backoff }),
            ),
          ),
        );
        const handle = await main.enqueue();
        for (let hour = 0; hour < 3; hour++) await runAll([handler]).then(() => advance("1h"));
        assert.deepEqual(tries.sort(), ["1d", "1h", "1h", "1h"]);
        await handle.cancel();
      }
    });
  });
}

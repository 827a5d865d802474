// Warnings and advice for uses of steps that work differently than in other workflow engines, and concurrent backoffs.

import assert from "node:assert/strict";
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
    it("an undo after an error that is not saved gets a warning", async (t) => {
      const { runAll } = await start(t);
      for (const method of ["step", "tryStep"]) {
        const { main, hasWarned } = application();
        await main.enqueue();
        const undoing = (_, job) =>
          job[method]("pay", decline).catch((error) => job.step("release", () => 1).then(() => Promise.reject(error)));
        await runAll([main.handle(undoing)], /declined/);
        assert.equal(hasWarned('step("release") has run after an error of step("pay")'), method === "step");
      }
    });

    it("a compensation that uses no step gets a warning", async (t) => {
      const { runAll } = await start(t);
      for (const readsSteps of [false, true]) {
        const { main, hasWarned } = application();
        const handler = main.handle(async (_, job) => {
          const receipts = [];
          await job.onCancel(() => (readsSteps ? job.saved("pay") : receipts));
          receipts.push(await job.step("pay", () => 1));
          await job.waitFor("closed");
        });
        const handle = await main.enqueue();
        await runAll([handler]);
        await handle.cancel();
        await runAll([handler]);
        assert.deepEqual([(await handle.status()).state, hasWarned("has used no step")], ["cancelled", !readsSteps]);
      }
    });

    it("one signal that ends two waits gets a warning, unless a turn has deleted it", async (t) => {
      const { runAll } = await start(t);
      const FIRST = {
        waitFor: (job) => job.waitFor("approved"),
        waitForFirst: (job) => job.waitForFirst("adjuster", ["approved"]),
        loop: (job, handle) =>
          job.loop("rounds", async () => void (await FIRST.waitForFirst(job)), 0).then(() => handle.signal("approved")),
      };
      for (const [name, first] of Object.entries(FIRST)) {
        const { main, hasWarned } = application();
        const handle = await main.enqueue();
        await handle.signal("approved");
        await runAll([
          main.handle((_, job) => first(job, handle).then(() => job.waitForFirst("manager", ["approved"]))),
        ]);
        assert.deepEqual(
          [(await handle.status()).state, hasWarned('also ends waitForFirst("manager")')],
          ["succeeded", name !== "loop"],
        );
      }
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

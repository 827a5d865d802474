// Which steps, waits and signals belong to a turn of a loop, in the fake and on a real server.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { HELPERS, quiet, WAIT } from "./support/rules.js";

const jobs = new Windlass({ logger: quiet });
const main = jobs.define("main", { maxAttempts: 1 });
const upTo = (last, turn) => async (n) => (await turn(n), n < last ? n + 1 : undefined);

for (const [helper, start] of Object.entries(HELPERS)) {
  describe(`a turn in the ${helper}`, () => {
    const WORK = {
      step: (job, name, work) => job.step(name, work),
      tryStep: (job, name, work) => job.tryStep(name, work),
      "inner loop": (job, name, work) => job.loop(name, upTo(0, () => job.step(`${name}-step`, work)), 0),
    };
    for (const [kind, run] of Object.entries(WORK)) {
      it(`runs the ${kind} that an earlier turn has left`, async (t) => {
        const { runAll, advance } = await start(t);
        const ledger = [];
        // Each month begins in a new run, or with `isSameRun` in the run that has ended the month before.
        const version = (name, isSameRun) =>
          main.handle((_, job) => job.loop("months", upTo(2, async (n) => {
            if (n > 0 && !isSameRun) await job.sleep("begin", "1d");
            await run(job, n > 0 ? "invoice" : name, () => ledger.push(`${n > 0 ? "invoice" : name} ${n}`));
            await job.sleep("end", "1d");
          }), 0));
        for (const isSameRun of [true, false]) {
          const handle = await main.enqueue();
          for (const name of ["invoice", ...Array(5).fill("bill")]) {
            await runAll([version(name, isSameRun)]);
            await advance("1d");
          }
          await handle.result(WAIT);
          assert.deepEqual(ledger.splice(0), ["invoice 0", "bill 0", "invoice 1", "invoice 2"]);
        }
      });
    }

    it("of a compensation does not inherit the step or the sleep of the interrupted turn", async (t) => {
      const { runAll, advance } = await start(t);
      const ledger = [];
      const handler = main.handle(async (_, job) => {
        const turns = (name, time) => job.loop(name, upTo(1, (n) => job.step("call", () => ledger.push(`${name} ${n}`)).then(() => job.sleep("pause", time))), 0);
        await job.onCancel(() => turns("refund", "1s"));
        await turns("charge", "30d");
      });
      const handle = await main.enqueue();
      await runAll([handler]);
      await advance("1s");
      await handle.cancel();
      for (const time of ["1s", "1s", 0]) await runAll([handler]).then(() => advance(time));
      assert.deepEqual([ledger, (await handle.status()).state], [["charge 0", "refund 0", "refund 1"], "cancelled"]);
    });

    for (const interrupted of [0, 1]) {
      it(`keeps its steps if the compensation continues its loop in turn ${interrupted}`, async (t) => {
        const { runAll, advance } = await start(t);
        const ledger = [];
        const handler = main.handle(async (_, job) => {
          const inner = (n) => job.loop("inner", upTo(0, () => job.step("call", () => ledger.push(n)).then(() => n === interrupted && job.sleep("pause", "1d"))), 0);
          const drain = () => job.loop("outer", upTo(1, inner), 0);
          await job.onCancel(drain);
          await drain();
        });
        const handle = await main.enqueue();
        await runAll([handler]);
        await advance("1s");
        await handle.cancel();
        for (const time of ["1d", 0]) await runAll([handler]).then(() => advance(time));
        assert.deepEqual([ledger, (await handle.status()).state], [[0, 1], "cancelled"]);
      });
    }

    const runDays = async ({ runAll, advance }, handler, days) => {
      for (let day = 0; day < days; day++) await runAll([handler]).then(() => advance("1d"));
    };

    for (const change of ["reset", "rename"]) {
      it(`inherits nothing from the interrupted turn after a ${change} of its loop`, async (t) => {
        const [runner, written] = [await start(t), []];
        const version = (name) =>
          main.handle((_, job) => job.loop(name, upTo(2, async (page) => {
            const rows = await job.step("fetch", () => page);
            await job.sleep("pause", "1d");
            written.push(rows);
          }), 0));
        const handle = await main.enqueue();
        await runDays(runner, version("pages"), 2);
        if (change === "reset") await handle.resetStep("pages");
        await runDays(runner, version(change === "reset" ? "pages" : "parts"), 4);
        assert.deepEqual([await handle.result(WAIT), written], [2, [0, 0, 1, 2]]);
      });
    }

    it("runs a step that was removed before the loop", async (t) => {
      const [runner, charged] = [await start(t), []];
      const version = (hasFee) =>
        main.handle(async (_, job) => {
          if (hasFee) await job.step("charge", () => charged.push("fee"));
          await job.sleep("trial", "1d");
          await job.loop("months", upTo(0, (month) => job.step("charge", () => charged.push(month))), 0);
        });
      await main.enqueue();
      for (const hasFee of [true, false]) await runDays(runner, version(hasFee), 1);
      assert.deepEqual(charged, ["fee", 0]);
    });

    it("keeps the first state, and the changes that the last turn makes to it", async (t) => {
      const runner = await start(t);
      let today = 0;
      const handler = main.handle((_, job) => job.loop("months", (state) => job.sleep("pause", "1d").then(() => void state.total++), { day: today++, total: 0 }));
      const handle = await main.enqueue();
      await runDays(runner, handler, 2);
      assert.deepEqual(await handle.result(WAIT), { day: 0, total: 1 });
    });

    for (const [method, ...args] of [["sleep", "1d"], ["waitForFirst", ["stop"], { timeout: "1d" }]]) {
      it(`begins a ${method} again that the turn before has skipped once it was due`, async (t) => {
        const [runner, reached, billed] = [await start(t), new Set(), []];
        const handler = main.handle((_, job) => job.loop("months", upTo(2, async (month) => {
          if (!reached.has(month)) await (reached.add(month), job[method]("due", ...args));
          billed.push(month);
        }), 0));
        const handle = await main.enqueue();
        for (let day = 0; day < 4; day++) await runDays(runner, handler, 1).then(() => assert.equal(billed.length, day));
        assert.equal(await handle.result(WAIT), 2);
      });
    }

    it("does not delete an open wait for a signal", async (t) => {
      const runner = await start(t);
      const version = (name) => main.handle((_, job) => job.loop(name, () => job.waitFor("paid"), 0));
      const handle = await main.enqueue();
      await runDays(runner, version("months"), 1);
      await handle.retry();
      await runner.runAll([version("weeks")]);
      await assert.rejects(handle.result(WAIT), new RegExp(`is dead: .*another name.*windlass job reset ${handle.id} --wait paid`));
    });

    for (const method of ["step", "tryStep"]) {
      it(`is not taken for the value of a ${method} with the name of its loop`, async (t) => {
        const [runner, handle] = [await start(t), await main.enqueue()];
        await runDays(runner, main.handle((_, job) => job.loop("rows", () => job.sleep("pause", "1d"), 0)), 1);
        await runner.runAll([main.handle((_, job) => job[method]("rows", () => 7))]);
        await assert.rejects(handle.result(WAIT), /has the name of a loop/);
      });
    }

    it("must end its loop if it takes a signal that it cannot delete", async (t) => {
      const { runAll } = await start(t);
      const handler = main.handle(async ({ last, isNested }, job) => {
        await job.waitFor("card");
        const wait = () => job.waitForFirst("event", ["card", "stop"]);
        return job.loop("events", upTo(last, isNested ? () => job.loop("inner", upTo(0, wait), 0) : wait), 0);
      });
      const handles = await jobs.enqueueMany([{ last: 0 }, { last: 3 }, { last: 3, isNested: true }].map((payload) => main.job(payload)));
      for (const handle of handles) await handle.signal("card");
      await runAll([handler]);
      assert.equal(await handles[0].result(WAIT), 0);
      for (const handle of handles.slice(1)) await assert.rejects(handle.result(WAIT), /loop\("events"\) would get the signal "card" again.*series.*another name/);
    });
  });
}

it("the unread signals of a series do not count towards the limits of steps", async (t) => {
  const { runAll } = await HELPERS.fake(t);
  const handler = main.handle(async (_, job) => (await job.receive("rows"), job.step("first", () => "saved")));
  for (const [count, value] of [[10_001, 1], [17, "x".repeat(4_000_000)]]) {
    const handle = await main.enqueue();
    for (let n = 0; n < count; n++) await handle.send("rows", value);
    await runAll([handler]);
    assert.equal(await handle.result(WAIT), "saved");
  }
});

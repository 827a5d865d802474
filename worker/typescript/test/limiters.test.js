// Steps that a limiter such as p-queue calls in another async context than that of their caller.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { HELPERS, WAIT } from "./support/rules.js";

const logged = [];
const jobs = new Windlass({ logger: { info() {}, warn: (line) => logged.push(line), error() {} } });
// The tests advance the clock beyond the default retention.
const main = jobs.define("main", { maxAttempts: 1, retention: "30d" });
const upTo = (last, turn) => async (n) => (await turn(n), n < last ? n + 1 : undefined);

/** Returns a limiter that runs every callback in the context of this call. */
function limiterHere() {
  const context = new AsyncResource("limiter");
  return (work) => Promise.resolve().then(() => context.runInAsyncScope(work));
}
const shared = limiterHere();

for (const [helper, start] of Object.entries(HELPERS)) {
  async function resultOf(t, handler) {
    const { runAll, advance } = await start(t);
    const handle = await main.enqueue();
    for (let day = 0; day < 4; day++) await runAll([main.handle((_, job) => handler(job))]).then(() => advance("1d"));
    return handle.result(WAIT);
  }

  describe(`a call through a limiter in the ${helper}`, () => {
    const WORK = {
      step: (job, work) => job.step("copy", work),
      tryStep: (job, work) => job.tryStep("copy", work),
      "inner loop": (job, work) =>
        job.loop(
          "copy",
          upTo(0, () => shared(() => job.step("row", work))),
          0,
        ),
    };
    for (const [kind, run] of Object.entries(WORK)) {
      it(`runs the ${kind} and the sleep in every turn`, async (t) => {
        const pages = [];
        const turn = (job, n) =>
          shared(() => run(job, () => pages.push(n))).then(() => shared(() => job.sleep("pause", "1h")));
        await resultOf(t, (job) =>
          job.loop(
            "pages",
            upTo(2, (n) => turn(job, n)),
            0,
          ),
        );
        assert.deepEqual(pages, [0, 1, 2]);
      });
    }

    for (const origin of ["turn", "step"]) {
      it(`belongs to the running turn if it has the context of an earlier ${origin}`, async (t) => {
        const pages = [];
        await resultOf(t, async (job) => {
          let limited;
          if (origin === "step") await job.step("list", () => void (limited = limiterHere()));
          await job.loop(
            "pages",
            upTo(2, (n) => (limited ??= limiterHere())(() => job.step("copy", () => pages.push(n)))),
            0,
          );
        });
        assert.deepEqual(pages, [0, 1, 2]);
      });
    }

    it("makes the job dead if another branch may have made it, unless it is bound", async (t) => {
      const pages = [];
      const handler = (bind) => (job) =>
        Promise.all([
          job.step("beside", () => 1),
          job.loop(
            "pages",
            upTo(1, (n) => shared(bind(() => job.step("copy", () => pages.push(n))))),
            0,
          ),
        ]);
      await t.test("unbound", (t) =>
        assert.rejects(
          resultOf(
            t,
            handler((work) => work),
          ),
          /step\("copy"\) has lost its async context.*AsyncResource\.bind/,
        ),
      );
      await t.test("bound", (t) =>
        resultOf(
          t,
          handler((work) => AsyncResource.bind(work)),
        ),
      );
      assert.deepEqual(pages, [0, 1]);
    });

    it("names the remedy if it has the context of a turn that does not await it", async (t) => {
      const handler = (job) => job.loop("pages", () => void job.step("copy", () => 1), 0);
      await assert.rejects(resultOf(t, handler), /returned without waiting.*AsyncResource\.bind/);
    });

    it("runs in a compensation", async (t) => {
      const { runAll } = await start(t);
      const [handle, effects] = [await main.enqueue(), []];
      const refund = (job, name, n) => shared(() => job.step(name, () => effects.push(n)));
      const undo = (job) =>
        refund(job, "fee", "fee").then(() =>
          job.loop(
            "items",
            upTo(1, (n) => refund(job, "item", n)),
            0,
          ),
        );
      const handler = main.handle((_, job) => job.onCancel(() => undo(job)).then(() => job.waitFor("never")));
      await runAll([handler]);
      await handle.cancel();
      await runAll([handler]);
      assert.deepEqual([(await handle.status()).state, effects], ["cancelled", ["fee", 0, 1]]);
    });
  });
}

it("a call in the handler's own context stays outside of the turn, with a warning", async (t) => {
  const { runAll } = await HELPERS.fake(t);
  const own = jobs.define("own");
  const handler = (job, limited) =>
    job.loop(
      "pages",
      upTo(0, () => limited(() => job.step("copy", () => 1))),
      0,
    );
  await own.enqueue();
  logged.length = 0;
  await runAll([own.handle((_, job) => handler(job, limiterHere()))]);
  assert.deepEqual(
    logged.map((line) => /step\("copy"\) is not part of the running turn of loop\("pages"\)/.test(line) || line),
    [true],
  );
});

// How series and children survive changed code and resets, in the fake and on a real server.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead, Windlass } from "windlass-queue";
import { digestsAgree } from "../dist/workflow/digest.js";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { range } from "./support/server.js";

const jobs = new Windlass({ logger: quiet });
const main = jobs.define("main", { maxAttempts: 1 });

for (const [helper, start] of Object.entries(HELPERS)) {
  describe(`receive in the ${helper}`, () => {
    /** `feed` sends values one by one, and runs the job after each. `book` is a loop that records them until "end". */
    async function begin(t) {
      const { runAll, advance } = await start(t);
      const [handle, ledger] = [await main.enqueue(), []];
      const book = (job, name) =>
        job.loop(
          name,
          (n) => job.receive("pay").then((value) => (value === "end" ? undefined : (ledger.push(value), n + 1))),
          0,
        );
      const feed = async (run, ...values) => {
        for (const value of values) {
          await advance("1s");
          await handle.send("pay", value);
          await runAll([main.handle((_, job) => run(job))]);
        }
      };
      return { runAll, handle, ledger, book, feed };
    }

    it("continues in a renamed loop, past the wait that the old one has left", async (t) => {
      const { handle, ledger, book, feed } = await begin(t);
      await feed((job) => book(job, "old"), 1, 2);
      await feed((job) => book(job, "new"), 3, 4, 5, 6, "end");
      assert.deepEqual([await handle.result(WAIT), ledger], [4, [1, 2, 3, 4, 5, 6]]);
    });

    it("gives the next signal to a call that was added before a loop, and not also to the loop", async (t) => {
      const { handle, ledger, book, feed } = await begin(t);
      await feed(async (job) => [await job.receive("pay"), await book(job, "later")], 1, 2, 3);
      await feed(
        async (job) => [await job.receive("pay"), await job.receive("pay"), await book(job, "later")],
        4,
        5,
        "end",
      );
      assert.deepEqual(
        [await handle.result(WAIT), ledger],
        [
          [1, 4, 3],
          [2, 3, 5],
        ],
      );
    });

    it("continues after the reset of a loop", async (t) => {
      const { runAll, handle, ledger, book, feed } = await begin(t);
      const run = (job) => book(job, "months");
      await feed(run, 1, 2);
      await handle.resetStep("months");
      await handle.retry();
      await runAll([main.handle((_, job) => run(job))]);
      await feed(run, 3, 4, 5, "end");
      assert.deepEqual([await handle.result(WAIT), ledger], [3, [1, 2, 3, 4, 5]]);
    });

    it("reads the same signal again after the reset of its wait", async (t) => {
      const { handle, feed } = await begin(t);
      const three = async (job) => [await job.receive("pay"), await job.receive("pay"), await job.receive("pay")];
      await feed((job) => three(job).then(() => new Dead("broken")), 1, 2, 3);
      await handle.resetWait("pay@2");
      await handle.retry();
      await feed(three, 4);
      assert.deepEqual(await handle.result(WAIT), [1, 2, 3]);
    });
  });

  describe(`runAll in the ${helper}`, () => {
    const [pay, mail] = ["pay", "mail"].map((kind) => jobs.define(kind));
    const renamed = jobs.define("payout", { aliases: ["pay"] });
    const wide = Object.fromEntries(range(100).map((n) => [`field${n}`, n]));
    const HARMLESS = {
      "new member": [[pay.job({ sum: 1 })], [pay.job({ currency: "EUR", sum: 1 })]],
      "renamed kind": [
        [pay.job(1), mail.job(2)],
        [renamed.job(1), mail.job(2)],
      ],
      "other queue": [[pay.job(1)], [pay.job(1, { queue: "other" })]],
      "order of a set": [[pay.job({ tags: ["a", "b"] })], [pay.job({ tags: ["b", "a"] })]],
      "many paths": [[pay.job(wide)], [pay.job({ added: 1, ...wide })]],
    };
    const HARMFUL = {
      "other value": [[pay.job({ to: [{ sum: 1 }] })], [pay.job({ to: [{ sum: 2 }], added: 1 })]],
      "order of kinds": [
        [pay.job({}), mail.job({})],
        [mail.job({}), pay.job({})],
      ],
      "order of groups": [
        ["a", "b"],
        ["b", "a"],
      ].map((groups) => groups.map((group) => pay.job({}, { group }))),
      "value in another job": [
        [pay.job({ a: 1 }), pay.job({})],
        [pay.job({}), pay.job({ a: 1 })],
      ],
      "other value and kind": [[pay.job(1)], [renamed.job(2)]],
    };

    for (const hasEnded of [false, true]) {
      it(`accepts only a harmless change of children that ${hasEnded ? "have ended" : "are waiting"}`, async (t) => {
        const { runAll } = await start(t);
        const cases = { ...HARMLESS, ...HARMFUL };
        const version = (n) => main.handle((name, job) => job.runAll("all", cases[name][n]));
        const ran = [];
        const children = [renamed, mail].map((type) => type.handle((_, { id }) => void ran.push(id)));
        const handles = await jobs.enqueueMany(Object.keys(cases).map((name) => main.job(name)));
        await runAll([version(0)]);
        if (hasEnded) await runAll(children);
        else for (const handle of handles) await handle.retry();
        await runAll([version(1)], /other jobs/);
        await runAll([version(1), ...children], /other jobs/);
        for (const [index, name] of Object.keys(cases).entries()) {
          if (name in HARMLESS) await handles[index].result(WAIT);
          else
            await assert.rejects(
              handles[index].result(WAIT),
              { reason: /has other jobs.*a deployment has changed the values/ },
              name,
            );
        }
        assert.equal(ran.length, Object.values(cases).flatMap(([first]) => first).length);
      });
    }
  });
}

it("the digest of an older version agrees with every new one", () => {
  assert.equal(digestsAgree("f".repeat(64), "aaaaaa:00000000"), true);
});

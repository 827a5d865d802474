// The order in which the results and errors of concurrent steps reach a handler.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Retry, Windlass } from "windlass-queue";
import { HELPERS, quiet, WAIT } from "./support/rules.js";

const jobs = new Windlass({ logger: quiet });
const main = jobs.define("main", { maxAttempts: 1 });
const fail = () => Promise.reject(new Error("sold out"));

for (const [helper, start] of Object.entries(HELPERS)) {
  it(`concurrent steps keep the delays that they have asked for in the ${helper}`, async (t) => {
    const { runAll, advance } = await start(t);
    const tries = { "1m": 0, "30m": 0 };
    const call = (after) => (++tries[after] === 1 ? Promise.reject(new Retry("busy", { after })) : after);
    const handler = main.handle((_, job) =>
      Promise.all(Object.keys(tries).map((after) => job.tryStep(after, () => call(after), { attempts: 2 }))),
    );
    const handle = await main.enqueue();
    for (let turn = 0; turn < 4; turn++) await runAll([handler]).then(() => advance("2m"));
    assert.equal(tries["30m"], 1);
    for (let turn = 0; turn < 2; turn++) await advance("1h").then(() => runAll([handler]));
    assert.deepEqual(await handle.result(WAIT), ["1m", "30m"]);
  });

  for (const state of ["succeeded", "cancelled"]) {
    it(`a step gets the value of a retried one in a job that is ${state} in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const [handle, effects] = [await main.enqueue(), []];
      const charge = async () =>
        void (await (effects.push("charge") === 1 ? fail() : state === "cancelled" && handle.cancel()));
      const handler = main.handle(async (_, job) => {
        await job.onCancel(() => {});
        const charged = job.tryStep("charge", charge, { attempts: 2, backoff: 20 });
        await job.step("ship", () => charged.then(() => effects.push("ship")));
      });
      await runAll([handler]);
      assert.deepEqual([(await handle.status()).state, effects], [state, ["charge", "charge", "ship"]]);
    });
  }
}

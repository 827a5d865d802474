// The order in which the results and errors of concurrent steps reach a handler.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Retry, Windlass } from "windlass-queue";
import { HELPERS, quiet, WAIT } from "./support/rules.js";

const jobs = new Windlass({ logger: quiet });
const main = jobs.define("main", { maxAttempts: 1 });
const fail = () => Promise.reject(new Error("sold out"));
const RETRIES = { attempts: 3, backoff: "1m" };

/** Keeps a step running for longer than another one needs to be saved. */
async function roundTrips(job) {
  for (let number = 0; number < 10; number++) await job.save("progress", number).then(() => nextTurn());
}

for (const [helper, start] of Object.entries(HELPERS)) {
  async function resultOf(t, handler) {
    const { runAll, advance } = await start(t);
    const handle = await main.enqueue();
    for (let hour = 0; hour < 4; hour++) await runAll([main.handle((_, job) => handler(job))]).then(() => advance("1h"));
    return handle.result(WAIT);
  }

  it(`concurrent steps keep the delays that they have asked for in the ${helper}`, async (t) => {
    const { runAll, advance } = await start(t);
    const tries = { "1m": 0, "30m": 0 };
    const call = (after) => (++tries[after] === 1 ? Promise.reject(new Retry("busy", { after })) : after);
    const handler = main.handle((_, job) => Promise.all(Object.keys(tries).map((after) => job.tryStep(after, () => call(after), { attempts: 2 }))));
    const handle = await main.enqueue();
    for (let turn = 0; turn < 4; turn++) await runAll([handler]).then(() => advance("2m"));
    assert.equal(tries["30m"], 1);
    for (let turn = 0; turn < 2; turn++) await advance("1h").then(() => runAll([handler]));
    assert.deepEqual(await handle.result(WAIT), ["1m", "30m"]);
  });

  describe(`StepFailed in the ${helper}`, () => {
    it("waits for the step beside it", async (t) => {
      const undone = await resultOf(t, (job) => {
        const booked = [];
        const hotel = job.step("hotel", () => roundTrips(job)).then(() => booked.push("hotel"));
        return Promise.all([hotel, job.tryStep("flight", fail)]).catch(() => [...booked]);
      });
      assert.deepEqual(undone, ["hotel"]);
    });

    it("waits for the retries of another step", async (t) => {
      let tries = 0;
      const book = () => (++tries < 3 ? fail() : "booked");
      assert.equal(await resultOf(t, (job) => Promise.all([job.tryStep("flight", fail), job.tryStep("hotel", book, RETRIES)]).catch(() => tries)), 3);
    });

    it("lets the handler return after several steps have failed", async (t) => {
      const trip = (job) => Promise.all(["flight", "hotel", "car"].map((name) => job.tryStep(name, fail))).catch(() => "sold out");
      assert.equal(await resultOf(t, trip), "sold out");
    });
  });
}

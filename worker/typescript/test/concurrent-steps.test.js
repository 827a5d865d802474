// The order in which the results and errors of concurrent steps reach a handler.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Retry, Windlass } from "windlass-queue";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { until } from "./support/server.js";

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

  it(`a cancellation lets the running steps finish before the compensation in the ${helper}`, async (t) => {
    const { runAll } = await start(t);
    const [handle, effects] = [await main.enqueue(), []];
    const handler = main.handle(async (_, job) => {
      await job.onCancel(async () => effects.push(await job.saved("hotel")));
      const hotel = () => until(() => job.saved("flight")).then(() => job.step("room", () => "booked"));
      const branch = (name, work) => job.step(name, work).then(() => job.step(`after ${name}`, () => effects.push(name)));
      await Promise.all([branch("hotel", hotel), branch("flight", () => handle.cancel().then(() => "booked"))]);
    });
    await runAll([handler]);
    assert.deepEqual([(await handle.status()).state, effects], ["cancelled", ["booked"]]);
  });

  for (const state of ["succeeded", "cancelled"]) {
    it(`a step gets the value of a retried one in a job that is ${state} in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const [handle, effects] = [await main.enqueue(), []];
      const charge = async () => void (await (effects.push("charge") === 1 ? fail() : state === "cancelled" && handle.cancel()));
      const handler = main.handle(async (_, job) => {
        await job.onCancel(() => {});
        const charged = job.tryStep("charge", charge, { attempts: 2, backoff: 20 });
        await job.step("ship", () => charged.then(() => effects.push("ship")));
      });
      await runAll([handler]);
      assert.deepEqual([(await handle.status()).state, effects], [state, ["charge", "charge", "ship"]]);
    });
  }

  describe(`StepFailed in the ${helper}`, () => {
    for (const slow of ["flight", "hotel"]) {
      it(`is that of the first call in every run if the ${slow} fails last`, async (t) => {
        const caught = [];
        await resultOf(t, async (job) => {
          const book = (name) => job.tryStep(name, () => (name === slow ? roundTrips(job).then(fail) : fail()));
          await Promise.all(["flight", "hotel"].map(book)).catch((error) => caught.push(error.step));
          await job.sleep("pause", "1m");
        });
        assert.deepEqual(caught, ["flight", "flight"]);
      });
    }

    it("is handled before the wait beside it suspends the job", async (t) => {
      const undone = [];
      const book = (job, name) =>
        Promise.all([job.waitFor(name), job.tryStep(name, fail)]).catch(async () => {
          await job.sleep(`pause ${name}`, "1m");
          await job.step(`undo ${name}`, () => undone.push(name));
        });
      await resultOf(t, (job) => job.loop("trips", (turn) => book(job, "flight").then(() => (turn ? undefined : 1)), 0).then(() => book(job, "hotel")));
      assert.deepEqual(undone, ["flight", "flight", "hotel"]);
    });

    it("does not end a wait that is still awaited", async (t) => {
      const states = await resultOf(t, async (job) => (await Promise.allSettled([job.sleep("pause", "1m"), job.tryStep("flight", fail)])).map(({ status }) => status));
      assert.deepEqual(states, ["fulfilled", "rejected"]);
    });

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

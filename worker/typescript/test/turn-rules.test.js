// Which steps, waits and signals belong to a turn of a loop, in the fake and on a real server.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { HELPERS, quiet, WAIT } from "./support/rules.js";

const jobs = new Windlass({ logger: quiet });
// The tests advance the clock beyond the default retention.
const main = jobs.define("main", { maxAttempts: 1, retention: "30d" });

for (const [helper, start] of Object.entries(HELPERS)) {
  describe(`a turn in the ${helper}`, () => {
    const runDays = async ({ runAll, advance }, handler, days) => {
      for (let day = 0; day < days; day++) await runAll([handler]).then(() => advance("1d"));
    };

    it("keeps the first state, and the changes that the last turn makes to it", async (t) => {
      const runner = await start(t);
      let today = 0;
      const handler = main.handle((_, job) =>
        job.loop("months", (state) => job.sleep("pause", "1d").then(() => void state.total++), {
          day: today++,
          total: 0,
        }),
      );
      const handle = await main.enqueue();
      await runDays(runner, handler, 2);
      assert.deepEqual(await handle.result(WAIT), { day: 0, total: 1 });
    });
  });
}

it("the unread signals of a series do not count towards the limits of steps", async (t) => {
  const { runAll } = await HELPERS.fake(t);
  const handler = main.handle(async (_, job) => (await job.receive("rows"), job.step("first", () => "saved")));
  for (const [count, value] of [
    [10_001, 1],
    [17, "x".repeat(4_000_000)],
  ]) {
    const handle = await main.enqueue();
    for (let n = 0; n < count; n++) await handle.send("rows", value);
    await runAll([handler]);
    assert.equal(await handle.result(WAIT), "saved");
  }
});

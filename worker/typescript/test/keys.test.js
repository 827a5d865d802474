// The unique keys, idempotency keys and groups of a job.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { HELPERS } from "./support/rules.js";

it("the option unique of a job keeps the members of its type that fit", async (t) => {
  const queue = fake();
  t.after(queue.restore);
  const hourly = { by: ["shop"], until: "time", for: "1h", onConflict: "refuse" };
  const cases = [
    [hourly, { key: "a" }, { key: "a", until: "time", for: "1h", onConflict: "refuse" }],
    [hourly, { for: "2h", onConflict: undefined }, { ...hourly, for: "2h" }],
    [hourly, { until: "end" }, { by: ["shop"], until: "end", onConflict: "refuse" }],
    [hourly, { rerun: true }, { by: ["shop"], rerun: true, onConflict: "refuse" }],
    [{ key: "a", rerun: true }, { by: ["shop"], until: "start" }, { by: ["shop"], until: "start", rerun: true }],
    [{ rerun: true }, { for: "1h" }, { for: "1h" }],
    [hourly, true, true],
    [hourly, false, false],
  ];
  for (const [ofType, unique] of cases) await new Windlass().define("sync", { unique: ofType }).enqueue({ shop: 7 }, { unique });
  assert.deepEqual(queue.recorded.map(({ unique }) => unique), cases.map(([, , merged]) => merged));
});

for (const [helper, start] of Object.entries(HELPERS)) {
  it(`a job with a unique key of its own is found in the scope of its type in the ${helper}`, async (t) => {
    await start(t);
    const sync = new Windlass().define("sync", { unique: { by: ["shop"], per: "queue" } });
    const { id } = await sync.enqueue({}, { unique: { key: "a" } });
    assert.equal((await sync.findByKey("a"))?.id, id);
  });
}

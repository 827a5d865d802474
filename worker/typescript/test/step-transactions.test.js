import assert from "node:assert/strict";
import { test } from "node:test";
import { Windlass } from "windlass-queue";
import { postgres } from "./support/postgres.js";
import { HELPERS, quiet, WAIT } from "./support/rules.js";

test("steps and transactions of pg", async (t) => {
  const { pool } = await postgres(t);
  const main = new Windlass({ logger: quiet }).define("main", { maxAttempts: 1 });
  const transaction = async (work) => {
    const client = await pool.connect();
    try {
      await client.query("BEGIN");
      const value = await work(client);
      await client.query({ text: "commit" });
      return value;
    } catch (error) {
      await client.query("ROLLBACK");
      throw error;
    } finally {
      client.release();
    }
  };

  for (const [helper, start] of Object.entries(HELPERS)) {
    await t.test(`a step or wait inside a transaction is refused in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const calls = { step: (job) => job.step("a", () => 1), save: (job) => job.save("a", 1), sleep: (job) => job.sleep("a", "1h") };
      const handles = await Promise.all(Object.keys(calls).map((name) => main.enqueue(name)));
      const handler = main.handle((name, job) =>
        transaction(async (client) => {
          await client.query("SAVEPOINT s");
          await client.query("ROLLBACK TO s");
          return calls[name](job);
        }),
      );
      await runAll([handler]);
      for (const handle of handles) await assert.rejects(handle.result(WAIT), /\("a"\) is inside a database transaction/);
      assert.equal(pool.idleCount, pool.totalCount);
    });

    await t.test(`steps may run beside the transactions of other steps in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const handle = await main.enqueue();
      const handler = main.handle(async (_, job) => {
        await transaction(() => {});
        let hasBegun, mayEnd;
        const [begun, ended] = [new Promise((resolve) => (hasBegun = resolve)), new Promise((resolve) => (mayEnd = resolve))];
        const writing = job.step("write", () => transaction(() => (hasBegun(), ended)));
        return Promise.all([writing, begun.then(() => job.step("beside", () => (mayEnd(1), 2)))]);
      });
      await runAll([handler]);
      assert.deepEqual(await handle.result(WAIT), [1, 2]);
    });
  }
});

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import postgresJs from "postgres";
import { Windlass } from "windlass-queue";
import { postgres } from "./support/postgres.js";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { defer, launch, RUNTIME, server, startWorker } from "./support/server.js";

test("steps and database transactions", async (t) => {
  const { pool, url } = await postgres(t);
  const main = new Windlass({ logger: quiet }).define("main", { maxAttempts: 1 });
  const transaction = async (work) => {
    const client = await pool.connect();
    try {
      await client.query("/* a comment */ BEGIN");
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

  for (const way of ["import", "require"]) {
    await t.test(`a step is refused if the handler loads the driver with ${way}`, async (t) => {
      const program = launch(t, RUNTIME, [join(import.meta.dirname, "programs/late-driver.js"), way, url]);
      await program.ended;
      assert.match(program.errors.join("\n"), /step\("a"\) is inside a database transaction/);
    });
  }

  await t.test("a step that leaves its own transaction open causes a warning", async (t) => {
    const [site, client] = [await server(t), await pool.connect()];
    const jobs = site.client();
    const own = jobs.define("main");
    startWorker(t, jobs, [
      own.handle((_, job) =>
        job.step("a", () =>
          client
            .query("BEGIN")
            .then(() => client.query("SELECT 1"))
            .then(() => 1),
        ),
      ),
    ]);
    await site.state(await own.enqueue(), "succeeded").finally(() => client.release(true));
    assert.match(site.logged.join("\n"), /step\("a"\) seems to leave its database transaction open/);
  });

  await t.test(
    "a production worker rolls back and makes the job dead, even if the handler catches errors",
    async (t) => {
      const site = await server(t);
      const jobs = site.client();
      const own = jobs.define("main");
      const write = (job) => transaction((client) => job.step("a", () => client.query("CREATE TABLE lost ()")));
      startWorker(t, jobs, [own.handle((_, job) => write(job).catch(() => {}))]);
      await assert.rejects((await own.enqueue()).result(WAIT), /step\("a"\) is inside a database transaction/);
      await assert.rejects(pool.query("TABLE lost"), /does not exist/);
    },
  );

  for (const [helper, start] of Object.entries(HELPERS)) {
    await t.test(`the result of a query is saved without its functions in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const handle = await main.enqueue();
      const types = { getTypeParser: () => Number };
      await runAll([main.handle((_, job) => job.step("a", () => pool.query({ text: "SELECT 7 AS n", types })))]);
      const { rows, rowCount } = await handle.result(WAIT);
      assert.deepEqual([rows, rowCount], [[{ n: 7 }], 1]);
    });

    await t.test(`a step that uses an older transaction is refused in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const handle = await main.enqueue();
      const handler = main.handle((_, job) =>
        transaction(async (client) => {
          await client.query("SAVEPOINT s");
          await client.query("ROLLBACK TO s");
          await job.step("a", async () => void (await client.query("SELECT 1")));
        }),
      );
      await runAll([handler]);
      await assert.rejects(handle.result(WAIT), /step\("a"\) is inside a database transaction/);
      assert.equal(pool.idleCount, pool.totalCount);
    });

    await t.test(`only a step that uses an older transaction of postgres.js is refused in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const sql = postgresJs(url, { max: 2 });
      defer(t, () => sql.end());
      const select = async (own) => void (await own`SELECT 1`);
      const cases = {
        step: (job) => sql.begin((own) => job.step("a", () => select(own))),
        savepoint: (job) => sql.begin((own) => job.step("a", () => own.savepoint(select))),
        inside: (job) =>
          sql
            .begin(select)
            .then(() => job.step("a", () => sql.begin(select)))
            .then(() => job.step("b", () => select(sql))),
        beside: (job) => sql.begin(() => job.step("a", () => select(sql))),
      };
      for (const name of Object.keys(cases)) {
        const handle = await main.enqueue();
        await runAll([main.handle((_, job) => cases[name](job))]);
        if (["inside", "beside"].includes(name)) await handle.result(WAIT);
        else await assert.rejects(handle.result(WAIT), /step\("a"\) is inside a database transaction/);
      }
    });

    await t.test(`a lazy query and a turn of a loop are refused too in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const handles = [await main.enqueue("step"), await main.enqueue("loop")];
      const handler = main.handle((method, job) =>
        transaction((client) =>
          job[method](
            "a",
            () => ({ then: (resolve) => client.query("SELECT 1").then(() => resolve(null)) }),
            ...(method === "loop" ? [0] : []),
          ),
        ),
      );
      await runAll([handler]);
      await runAll([handler]);
      for (const handle of handles)
        await assert.rejects(handle.result(WAIT), /\("a"\) is inside a database transaction/);
    });

    await t.test(
      `a job is not blamed for a transaction that a limiter runs in its context in the ${helper}`,
      async (t) => {
        const { runAll } = await start(t);
        const waiting = [];
        const next = () => waiting[0]?.().finally(() => (waiting.shift(), void next()));
        const limited = (work) => new Promise((resolve) => waiting.push(() => work().then(resolve)) === 1 && next());
        const write = () =>
          limited(() => transaction(async (client) => void (await client.query("SELECT pg_sleep(0.02)"))));
        const handles = await Promise.all([1, 2, 3, 4].map((number) => main.enqueue(number)));
        const handler = main.handle(async (_, job) => {
          await Promise.all([write(), write().then(() => job.step("beside", () => 1))]);
          await job.step("inside", write);
          return job.step("after", () => 1);
        });
        await runAll([handler]);
        for (const handle of handles) assert.equal(await handle.result(WAIT), 1);
      },
    );

    await t.test(`steps may run beside the transactions of other steps in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const handle = await main.enqueue();
      const handler = main.handle(async (_, job) => {
        await transaction(() => {});
        let hasBegun, mayEnd;
        const [begun, ended] = [
          new Promise((resolve) => (hasBegun = resolve)),
          new Promise((resolve) => (mayEnd = resolve)),
        ];
        const writing = job.step("write", () => transaction(() => (hasBegun(), ended)));
        return Promise.all([writing, begun.then(() => job.step("beside", () => (mayEnd(1), 2)))]);
      });
      await runAll([handler]);
      assert.deepEqual(await handle.result(WAIT), [1, 2]);
    });
  }
});

import assert from "node:assert/strict";
import { test } from "node:test";
import pg from "pg";
import postgresJs from "postgres";
import { Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { z } from "zod";
import { postgres } from "./support/postgres.js";
import { defer, gate, range, server } from "./support/server.js";

test("a rollback during a call with tx", async (t) => {
  const { url, pool } = await postgres(t);
  const tx = await pool.connect();
  defer(t, () => tx.release());
  const logged = [];
  const client = (options) =>
    new Windlass({ logger: { info() {}, warn: (line) => logged.push(line), error() {} }, ...options });
  const takeRows = async () => (await tx.query("DELETE FROM windlass_outbox")).rowCount;
  const callsOf = (jobs, payload = z.number()) => {
    const [a, b] = ["a", "b"].map((queue) => jobs.define(queue, { queue, payload }));
    return [
      (own) => a.enqueue(1, { tx: own }),
      (own) => a.enqueue(1, { tx: own, idempotencyKey: "key" }),
      (own) => jobs.enqueueMany([a.job(1), b.job(2)], { tx: own }),
      (own) => jobs.publish("news", 1, { tx: own }),
    ];
  };

  await t.test("follows the INSERT if the schema and the hook are synchronous", async () => {
    for (const own of [tx, (sql, values) => tx.query(sql, values)]) {
      for (const call of callsOf(client({ beforeEnqueue() {} }))) {
        await tx.query("BEGIN");
        await Promise.all([call(own), tx.query("ROLLBACK")]);
        assert.equal(await takeRows(), 0, String(call));
      }
    }
    assert.deepEqual(logged, []);
  });

  await t.test("makes a call throw that has waited for its hook, schema or earlier rows", async () => {
    const jobs = client();
    const many = (own) =>
      jobs.enqueueMany(
        range(1_001).map((n) => jobs.define("a").job(n)),
        { tx: own },
      );
    const calls = [
      ...callsOf(client({ beforeEnqueue: async () => {} })),
      callsOf(
        jobs,
        z.number().refine(async () => true),
      )[0],
      many,
    ];
    for (const end of [
      "ROLLBACK",
      { text: "/* why; */ abort" },
      "SELECT 1; ROLLBACK; BEGIN",
      "ROLLBACK TO SAVEPOINT early",
      "COMMIT",
    ]) {
      for (const call of end === "COMMIT" ? calls.slice(0, -1) : calls) {
        await tx.query("BEGIN; SAVEPOINT early");
        await Promise.all([assert.rejects(call(tx), /transaction ended or was rolled back/), tx.query(end)]);
        await tx.query("COMMIT");
        assert.deepEqual([await takeRows(), Object.hasOwn(tx, "query")], [0, false]);
      }
    }
  });

  await t.test("is noticed if it bypasses the method query", async () => {
    const [hook, query] = [gate(), tx.query.bind(tx)];
    await query("BEGIN");
    const refused = assert.rejects(callsOf(client({ beforeEnqueue: () => hook }))[0](tx), /transaction ended/);
    await query("ROLLBACK");
    hook.open();
    await refused;
  });

  await t.test("keeps the job if it goes to a savepoint that was set during the call", async () => {
    const beforeEnqueue = async () => {
      for (const sql of ['SAVEPOINT "own"', "SELECT '; rollback'", "DO $$ BEGIN NULL; END $$", "ROLLBACK TO own"])
        await tx.query(sql);
    };
    await tx.query("BEGIN");
    await callsOf(client({ beforeEnqueue }))[0](tx);
    await tx.query("COMMIT");
    assert.equal(await takeRows(), 1);
  });

  await t.test("is noticed through Drizzle, without replacing a method of the driver", async () => {
    const drizzle = (client) => ({ query: {}, _: { session: { client } } });
    const [call] = callsOf(client({ beforeEnqueue: async () => assert.ok(!Object.hasOwn(tx, "query")) }));
    await tx.query("BEGIN");
    await call(drizzle(tx));
    assert.equal(await takeRows(), 1);
    await Promise.all([assert.rejects(call(drizzle(tx)), /transaction ended/), tx.query("ROLLBACK")]);
    await assert.rejects(call(drizzle(pool)), /tx is a pool/);
  });

  await t.test("removes the job from the fake", async (t) => {
    const queue = fake();
    t.after(queue.restore);
    const main = client().define("main");
    for (const end of ["COMMIT", "ROLLBACK", "ROLLBACK TO early", "SAVEPOINT late; ROLLBACK TO late"]) {
      await tx.query("BEGIN; SAVEPOINT early");
      await main.enqueue(end, { tx });
      await tx.query(`${end}; COMMIT`);
    }
    assert.deepEqual(queue.enqueued(main), ["COMMIT", "SAVEPOINT late; ROLLBACK TO late"]);
  });

  await t.test("leaves no row with postgres.js", async () => {
    const sql = postgresJs(url);
    defer(t, () => sql.end());
    for (const call of [
      ...callsOf(client()),
      ...callsOf(client({ beforeEnqueue: () => tx.query("SELECT 1").then(() => {}) })),
    ]) {
      let running;
      await assert.rejects(
        sql.begin((own) => Promise.all([(running = call(own)), Promise.reject(new Error("undo"))])),
        /undo/,
      );
      await running.catch(() => {});
      assert.equal(await takeRows(), 0);
    }
  });

  await t.test("is impossible without BEGIN, so the call is refused", async () => {
    const old = new pg.Client(url);
    await old.connect();
    defer(t, () => old.end());
    old.getTransactionStatus = undefined;
    for (const own of [tx, old])
      for (const call of callsOf(client())) await assert.rejects(call(own), /tx has no open transaction/);
    await Promise.all([tx.query("BEGIN"), callsOf(client())[0](tx), tx.query("COMMIT")]);
    assert.equal(await takeRows(), 1);
  });
});

test("tx takes a transaction of Prisma, but not its client", async (t) => {
  const send = (await server(t)).client().define("send");
  const inserted = [];
  // A statement of Prisma runs only when it is awaited. A model named `query` is a property too.
  const tx = { query: {}, $executeRawUnsafe: (_, id) => ({ then: (resolve) => resolve(inserted.push(id)) }) };
  const { id } = await send.enqueue(7, { tx });
  await assert.rejects(send.enqueue(8, { tx: { ...tx, $connect() {} } }), /tx is the Prisma client/);
  assert.deepEqual(inserted, [id]);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import postgresJs from "postgres";
import { TimeoutError, Windlass } from "windlass-queue";
import { startServer } from "windlass-queue/testing";
import { postgres } from "./support/postgres.js";
import { defer, range, server, startWorker, until } from "./support/server.js";

test("outbox", async (t) => {
  const { url, pool } = await postgres(t);
  const site = await server(t, { args: ["--outbox", url] });
  const jobs = site.client();
  const echo = jobs.define("echo");
  const ran = [];
  const record = (payload) => (ran.push(payload), payload);
  const news = jobs.subscribe("news.*", { queue: "news" });
  await jobs.apply();
  startWorker(t, jobs, [echo.handle(record), news.handle(record)], { concurrency: 1 });
  const tx = await pool.connect();
  defer(t, () => tx.release());
  const rows = async () => (await tx.query("SELECT * FROM windlass_outbox")).rows;
  t.beforeEach(() => ran.splice(0));

  await t.test("a job exists only after its transaction has committed", async () => {
    const payload = { text: "'); DROP TABLE windlass_outbox; -- \0 语 $1" };
    await tx.query("BEGIN");
    const handle = await echo.enqueue(payload, { tx, priority: 3, group: "acme" });
    assert.match(handle.id, /^\w{8}-\w{4}-4/);
    await assert.rejects(
      handle.result({ timeout: 500 }),
      (error) => error instanceof TimeoutError && /committed.*windlass outbox list.*refused/.test(error.message),
    );
    const result = handle.result();
    await tx.query("COMMIT");
    assert.deepEqual([await result, ran], [payload, [payload]]);
    const { priority, group } = await site.job(handle);
    assert.deepEqual([priority, group], [3, "acme"]);
  });

  await t.test("status and cancel wait for the job to arrive", async () => {
    await tx.query("BEGIN");
    const handle = await echo.enqueue("later", { tx, delay: "1h" });
    for (const early of [handle.status(), handle.cancel()].map((call) =>
      assert.rejects(call, { code: "not_found", message: /not arrived/ }),
    ))
      await early;
    const cancelling = handle.cancel();
    await tx.query("COMMIT");
    // On an overloaded machine the job may need more than one wait.
    await cancelling.catch(() =>
      until(() =>
        handle.cancel().then(
          () => true,
          () => false,
        ),
      ),
    );
    assert.equal((await handle.status()).state, "cancelled");
  });

  await t.test("a handle does not act on a job of another kind that has its idempotency key", async () => {
    const first = await echo.enqueue("first", { idempotencyKey: "shared", delay: "1h" });
    const [own, other] = await jobs.enqueueMany(
      [echo, jobs.define("other")].map((type) => type.job(1, { idempotencyKey: "shared" })),
      { tx: async () => {} },
    );
    for (const method of ["status", "cancel"])
      await assert.rejects(other[method](), { code: "idempotency_key_reused" });
    await own.retry();
    assert.deepEqual([await first.result(), await own.result()], ["first", "first"]);
    await assert.rejects(other.result(), { code: "idempotency_key_reused" });
  });

  await t.test("a rollback leaves no job, also when it goes to a savepoint", async () => {
    await tx.query("BEGIN");
    await echo.enqueue("rolled back", { tx });
    await tx.query("ROLLBACK; BEGIN");
    await echo.enqueue("before", { tx });
    await tx.query("SAVEPOINT inner_part");
    await echo.enqueue("inside", { tx });
    await tx.query("ROLLBACK TO inner_part");
    const last = await echo.enqueue("after", { tx: (sql, values) => tx.query(sql, values) });
    await tx.query("COMMIT");
    await last.result();
    assert.deepEqual(ran, ["before", "after"]);
  });

  await t.test("many jobs, a message and a row arrive in order", async () => {
    await tx.query("BEGIN");
    await jobs.enqueueMany(
      range(30).map((n) => echo.job(n)),
      { tx },
    );
    assert.equal((await jobs.publish("news.today", "message", { tx })).queues, undefined);
    const { id, job } = await jobs.row(echo.job(30));
    await tx.query("INSERT INTO windlass_outbox (id, job) VALUES ($1::text::uuid, $2::text::json)", [id, job]);
    await tx.query("COMMIT");
    await until(() => ran.length === 32);
    assert.deepEqual([ran.filter((payload) => payload !== "message"), await echo.byId(id).result()], [range(31), 30]);
  });

  await t.test("an idempotency key gives the same job with and without a transaction", async () => {
    const direct = await echo.enqueue("once", { idempotencyKey: "order-7" });
    await tx.query("BEGIN");
    assert.equal((await echo.enqueue("once", { idempotencyKey: "order-7", tx })).id, direct.id);
    const last = await echo.enqueue("last", { tx });
    await tx.query("COMMIT");
    await last.result();
    assert.deepEqual(ran, ["once", "last"]);
  });

  await t.test("a transaction of postgres.js is accepted, and its pool is not", async () => {
    const sql = postgresJs(url);
    defer(t, () => sql.end());
    await assert.rejects(
      sql.begin((own) => echo.enqueue("rolled back", { tx: own }).then(() => Promise.reject(new Error("undo")))),
      /undo/,
    );
    await (await sql.begin((own) => echo.enqueue("committed", { tx: own }))).result();
    await assert.rejects(echo.enqueue(1, { tx: sql }), TypeError);
    assert.deepEqual([ran, site.logged.filter((line) => line.includes("outbox"))], [["committed"], []]);
  });

  await t.test("a pool or another object that is no transaction is refused", async () => {
    await until(async () => (await rows()).length === 0);
    await tx.query("BEGIN");
    await assert.rejects(echo.enqueue(1, { tx: pool }), /tx is a pool/);
    for (const wrong of [null, {}, Object.assign(() => {}, { unsafe() {} })])
      await assert.rejects(echo.enqueue(1, { tx: wrong }), /see row\(\)/);
    await assert.rejects(echo.enqueue(1, { tx: () => {} }), /must return the promise/);
    await assert.rejects(echo.enqueue(1, { tx, maxAttempts: 0 }), /maxAttempts/);
    await assert.rejects(jobs.publish("news.today", 1, { tx, mustRoute: true }), /mustRoute/);
    assert.deepEqual(await rows(), []);
    await tx.query("ROLLBACK");
  });
});

test("startServer reads an outbox that its arguments name", async (t) => {
  const { url, pool } = await postgres(t);
  const real = await startServer({ args: ["--outbox", url] });
  defer(t, () => real.stop());
  const echo = new Windlass().define("echo");
  const handle = await echo.enqueue(7, { tx: (sql, values) => pool.query(sql, values) });
  await until(() => handle.status().catch(() => false));
  await real.runAll([echo.handle((payload) => payload)]);
  assert.equal(await handle.result({ timeout: "1m" }), 7);
});

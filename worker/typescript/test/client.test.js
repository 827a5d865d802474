import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import {
  JobFailed,
  PartlyEnqueued,
  ResultGone,
  SchemaError,
  TimeoutError,
  Unreachable,
  Windlass,
} from "windlass-queue";
import { z } from "zod";
import { Connection } from "../dist/transport/connection.js";
import { node, project } from "./support/project.js";
import { problem, proxy, range, server, startWorker, until } from "./support/server.js";

describe("client", { concurrency: 4 }, () => {
  it("sends every option, and merges those of the job with those of its type", async (t) => {
    const site = await server(t);
    const defaults = {
      queue: " mail\n",
      priority: 1,
      maxAttempts: 8,
      delay: "1h",
      tags: ["a"],
      headers: { x: "1", y: "1" },
    };
    const send = site.client().define("send", defaults);
    const [runAt, expiresAt] = [1, 2].map((days) => new Date(Date.now() + days * 86_400_000));
    const handle = await send.enqueue(
      { to: "张伟", left: undefined },
      {
        priority: -5,
        maxAttempts: undefined,
        runAt,
        expiresAt,
        timeout: "1m 30s",
        retention: 5_000,
        backoff: "fixed:5s",
        group: "acme",
        needs: ["gpu"],
        tags: ["b"],
        headers: { y: "2" },
        unique: { by: ["to"], until: "time", for: "1h", onConflict: "replace" },
      },
    );
    assert.match(handle.id, /^\w{8}-\w{4}-7\w{3}-[89ab]\w{3}-\w{12}$/);
    assert.deepEqual({ ...handle }, { id: handle.id, queue: "mail", duplicate: false });
    const job = await site.job(handle);
    const { x, y } = Object.fromEntries(job.headers);
    assert.deepEqual(
      [job.payload, job.priority, job.max_attempts, job.tags, x, y],
      [{ to: "张伟" }, -5, 8, ["a", "b"], "1", "2"],
    );
    assert.deepEqual(
      [job.run_at, job.expires_at, job.timeout_ms, job.retention_ms],
      [+runAt, +expiresAt, 90_000, 5_000],
    );
    assert.deepEqual([job.group, job.needs, job.backoff.delay_ms], ["acme", ["gpu"], 5_000]);
    assert.deepEqual(job.unique, { by: ["to"], until: "time", for_ms: 3_600_000, on_conflict: "replace" });
    const delayed = await site.job(await send.enqueue(1));
    assert.equal(Math.round((delayed.run_at - delayed.enqueued_at) / 60_000), 60);
  });

  it("refuses bad payloads and options with the name of the field, and enqueues nothing", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const any = jobs.define("any");
    const circle = { next: {} };
    circle.next.back = circle;
    const values = [
      NaN,
      Infinity,
      new Map(),
      new Set(),
      5n,
      new Date(NaN),
      Buffer.from("a"),
      () => {},
      Promise.resolve(),
      undefined,
    ];
    for (const value of values)
      await assert.rejects(any.enqueue({ a: [1, value] }), { name: "TypeError", message: /payload\.a\.1 is/ });
    await assert.rejects(any.enqueue(circle), /payload\.next\.back is a circular/);
    await assert.rejects(any.enqueue("语".repeat(1_500_000)), /4500002 bytes/);
    const options = {
      attempts: 3,
      delay: "30",
      timeout: -1,
      priority: 200,
      runAt: "tomorrow",
      headers: new Map(),
      tags: "a",
      group: 7,
      idempotencyKey: "",
    };
    for (const [name, value] of Object.entries(options)) {
      await assert.rejects(any.enqueue(1, { [name]: value }), { name: "TypeError", message: new RegExp(name) });
    }
    const typed = jobs.define("typed", { payload: z.object({ order: z.object({ id: z.number() }) }) });
    await assert.rejects(
      typed.enqueue({ order: { id: "7" } }),
      (error) => error instanceof SchemaError && /typed: payload\.order\.id: /.test(error.message),
    );
    await assert.rejects(
      site.client({ strictJson: false }).define("dated", { payload: z.date() }).enqueue(new Date()),
      /received string/,
    );
    assert.throws(() => jobs.define("a", { timeout: "soon" }), /timeout is "soon"/);
    assert.throws(() => jobs.define("a", { payload: { order: z.number() } }), /Standard Schema/);
    assert.throws(() => jobs.define("orders.*"), /pattern/);
    assert.deepEqual(await site.list(), []);
  });

  it("derives the same id from an idempotency key as the other clients", async (t) => {
    const jobs = (await server(t)).client();
    const send = jobs.define("send");
    const first = await send.enqueue(1, { queue: "mail", idempotencyKey: "order-42" });
    const second = await send.enqueue(1, { queue: "mail", idempotencyKey: "order-42" });
    assert.deepEqual(
      [first.id, first.duplicate, second.id, second.duplicate],
      ["a878cecb-7fdf-8497-a684-6a958265f504", false, first.id, true],
    );
    assert.equal((await send.enqueue(1, { idempotencyKey: "订单-7" })).id, "27201159-39f0-8da8-ba9a-8539e7e929aa");
    assert.equal(
      (await jobs.publish("orders.eu.created", 1, { idempotencyKey: "order-42" })).id,
      "8d35cdaa-61db-8f4c-8424-4aa6ccf674f9",
    );
  });

  it("returns the existing job for a unique key, or the server's refusal", async (t) => {
    const send = (await server(t)).client().define("send", { unique: true });
    const [first, second] = [await send.enqueue(1), await send.enqueue(1)];
    assert.deepEqual([second.id, second.duplicate], [first.id, true]);
    await assert.rejects(send.enqueue(1, { unique: { onConflict: "refuse" } }), { code: "conflict", status: 409 });
  });

  it("creates no second job when the connection is cut before the response", async (t) => {
    const site = await server(t);
    const cutting = await proxy(t, site, async (_, forward) => {
      const response = await forward();
      return cutting.requests.length % 2 === 1 ? null : response;
    });
    const jobs = site.client({ url: cutting.url });
    const send = jobs.define("send");
    const handles = [await send.enqueue(0), ...(await jobs.enqueueMany([send.job(1), send.job(2)]))];
    assert.deepEqual([cutting.requests.length, handles.map(({ duplicate }) => duplicate)], [4, [false, false, false]]);
    assert.deepEqual((await site.list()).map(({ id }) => id).sort(), handles.map(({ id }) => id).sort());
  });

  it("moves on from nodes that fail or hang, and stays with the one that works", async (t) => {
    const site = await server(t);
    const [busy, hung] = [
      await proxy(t, site, () => problem(503, "unavailable")),
      await proxy(t, site, () => new Promise(() => {})),
    ];
    const send = site
      .client({ url: `${busy.url}/, ${hung.url} ,${site.url}/api/v1/\n`, giveUpAfter: "15s" })
      .define("send");
    await send.enqueue(1);
    await send.enqueue(2);
    assert.deepEqual([busy.requests.length, hung.requests.length, (await site.list()).length], [1, 1, 2]);
  });

  it("does not take a redirect or a web page for a confirmation", async (t) => {
    const site = await server(t);
    for (const response of [
      { status: 301, headers: { location: `${site.url}/api/v1/jobs` } },
      { status: 200, body: "<html>" },
    ]) {
      const { url } = await proxy(t, site, () => response);
      await assert.rejects(site.client({ url }).define("send").enqueue(1), /not as a Windlass server/);
    }
    const { url } = await proxy(t, site, () => problem(503, "store_full"));
    await assert.rejects(site.client({ url, giveUpAfter: "3s" }).define("send").enqueue(1), Unreachable);
  });

  it("says that a full store has stored nothing, unless an earlier try may have arrived", async (t) => {
    const site = await server(t);
    for (const [first, name] of [
      ["store_full", "StoreFull"],
      ["unavailable", "Unreachable"],
    ]) {
      const codes = [first];
      const { url } = await proxy(t, site, () => problem(503, codes.pop() ?? "store_full"));
      await assert.rejects(site.client({ url, giveUpAfter: "2s" }).define("send").enqueue(1), { name });
    }
  });

  it("retries the outage statuses of Cloudflare", async (t) => {
    const site = await server(t);
    const statuses = [520, 521, 522, 523, 524];
    const { url } = await proxy(t, site, (_, forward) =>
      statuses.length > 0 ? { status: statuses.pop() } : forward(),
    );
    await site.client({ url }).define("send").enqueue(1);
    assert.deepEqual([statuses, (await site.list()).length], [[], 1]);
  });

  it("names the package in the header User-Agent", async (t) => {
    const site = await server(t);
    const { url, requests } = await proxy(t, site);
    await site.client({ url }).define("send").enqueue(1);
    assert.equal(requests[0].agent, "windlass-queue-typescript");
  });

  it("names the HTTP port if the URL has the native one", async () => {
    const send = (url) =>
      new Connection({ urls: [url], headers: {} }, () => Promise.reject(new Error("closed"))).send(
        { path: "/jobs" },
        1,
      );
    await assert.rejects(send("http://example.org:7421"), /needs the HTTP port/);
    await assert.rejects(send("http://example.org:7420"), /closed$/);
  });

  it("reads the URL and the token from the environment at first use", async (t) => {
    const token = "an-admin-token-for-this-test";
    const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: token } });
    const program = `import { Windlass } from "windlass-queue";
      const send = new Windlass().define("send");
      process.env.WINDLASS_URL = ${JSON.stringify(`"${site.url.replace("http://", "")}/"`)};
      console.log(await send.enqueue().then(() => "enqueued", (error) => error.code ?? error.message));`;
    const folder = project(t, { "app.js": program });
    const run = async (env) => (await node(t, folder, ["app.js"], env))[0];
    const withFile = (contents) => {
      writeFileSync(join(folder, "token"), contents);
      return run({ WINDLASS_ACCESS_TOKEN: "overridden", WINDLASS_ACCESS_TOKEN_FILE: "token" });
    };
    assert.equal(await run({}), "unauthenticated");
    assert.equal(await run({ WINDLASS_ACCESS_TOKEN: `${token}\n` }), "enqueued");
    assert.equal(await withFile(`\ufeff\r\n${token}\r\nmore\r\n`), "enqueued");
    assert.match(await withFile("\n"), /WINDLASS_ACCESS_TOKEN_FILE: it is empty/);
    await assert.rejects(site.client({ token: "wl_…" }).define("send").enqueue(), /not ASCII/);
    const withPassword = new Windlass({ url: site.url.replace("//", "//me:secret@") });
    await assert.rejects(
      withPassword.define("send").enqueue(),
      ({ message }) => /credentials/.test(message) && !/secret/.test(message),
    );
  });

  it("enqueues many jobs in bounded batches for each queue, and returns their handles in order", async (t) => {
    const site = await server(t);
    const seen = await proxy(t, site);
    const jobs = site.client({ url: seen.url });
    const send = jobs.define("send");
    const handles = await jobs.enqueueMany(
      (async function* () {
        for (const n of range(2_100)) {
          assert.equal(seen.requests.length, 2 * Math.floor(n / 1_000));
          yield send.job(n, { queue: `q${n % 2}` });
        }
      })(),
    );
    assert.deepEqual([seen.requests.length, new Set(handles.map(({ id }) => id)).size], [6, 2_100]);
    for (const n of [0, 1, 999, 1_000, 2_099]) assert.equal((await site.job(handles[n])).payload, n);
    assert.equal((await jobs.enqueueMany(range(6).map(() => send.job("x".repeat(3_000_000))))).length, 6);
    const twins = await jobs.enqueueMany([1, 1].map((n) => send.job(n, { idempotencyKey: "same" })));
    assert.deepEqual(
      twins.map(({ duplicate }) => duplicate),
      [false, true],
    );
    assert.deepEqual(await jobs.enqueueMany([]), []);
  });

  it("tells which jobs were enqueued when enqueueMany fails later", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const send = jobs.define("send", { payload: z.number() });
    await assert.rejects(jobs.enqueueMany([send.job(1), send.job("2")]), SchemaError);
    assert.deepEqual(await site.list(), []);
    const error = await jobs.enqueueMany([...range(1_001), "bad"].map((n) => send.job(n))).catch((error) => error);
    assert.ok(error instanceof PartlyEnqueued && error.cause instanceof SchemaError);
    assert.equal(error.handles.filter(Boolean).length, 1_000);
    await assert.rejects(jobs.enqueueMany([{ kind: "send" }]), /job\(payload\)/);
  });

  it("throws a different error for each reason why there is no result", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const answer = jobs.define("answer");
    const waiting = await answer.enqueue(42, { delay: "1h" });
    await assert.rejects(
      waiting.result({ timeout: 50 }),
      (error) =>
        error instanceof TimeoutError && /^job \S+ has no result after 50 ms: it is scheduled/.test(error.message),
    );
    await assert.rejects(waiting.result({ signal: AbortSignal.timeout(50) }), DOMException);
    await answer.byId(waiting.id).cancel();
    await assert.rejects(waiting.result(), (error) => error instanceof JobFailed && error.state === "cancelled");
    await assert.rejects(answer.byId(crypto.randomUUID()).result(), {
      name: "ResultGone",
      message: /outbox.*another queue/,
    });
    const elsewhere = await answer.enqueue(1, { queue: "other" });
    await assert.rejects(answer.byId(elsewhere.id, { queue: "default" }).status(), { code: "not_found" });
    await answer.byId(elsewhere.id).cancel();
    await assert.rejects(answer.byId(elsewhere.id).result(), { state: "cancelled" });

    startWorker(t, jobs, [answer.handle((value) => value)]);
    const [old, kept] = [await answer.enqueue(42), await answer.enqueue(null, { retention: "1h" })];
    assert.equal(await old.result(), 42);
    await assert.rejects(jobs.define("answer", { result: z.string() }).byId(old.id).result(), /answer: result: /);
    await site.api("PUT", "/queues/default/retention", { finished_max: 1, succeeded_ms: 0 });
    await (await answer.enqueue(1)).result();
    await until(async () => (await site.job(old)).kind === "");
    await assert.rejects(old.result(), (error) => error instanceof ResultGone && /retention/.test(error.message));
    assert.equal(await kept.result(), null);
  });
});

// Tests of how a client shares its connections and requests between concurrent calls.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { QueueFull, TimeoutError, Unreachable, Windlass } from "windlass-queue";
import { node, project } from "./support/project.js";
import { defer, gate, problem, proxy, range, server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

const WAIT = { timeout: 4 * TIMEOUT_MS };

/** Watches the connections of this thread to a URL. `most` is the highest number that were open at once. */
function connectionsTo(t, url) {
  const sockets = new Set();
  const seen = { most: 0 };
  const watch = ({ socket }) => {
    socket.once("connect", () => {
      if (String(socket.remotePort) === new URL(url).port) sockets.add(socket);
      for (const other of sockets) if (other.destroyed) sockets.delete(other);
      seen.most = Math.max(seen.most, sockets.size);
    });
  };
  subscribe("net.client.socket", watch);
  defer(t, () => unsubscribe("net.client.socket", watch));
  return seen;
}

/** A proxy that plays a firewall that refuses `POST /jobs/wait`. */
const firewall = (t, site) =>
  proxy(t, site, ({ path }, forward) => (path === "/jobs/wait" ? { status: 403, body: "" } : forward()));

const sizeOf = ({ path, body }) => (path === "/jobs/batch" ? JSON.parse(body).length : 1);

it("20,000 concurrent enqueues and results need at most 64 connections, while the server stays healthy", async (t) => {
  const site = await server(t);
  const seen = connectionsTo(t, site.url);
  const double = site.client().define("double", { retention: "1h" });
  const handles = await Promise.all(range(20_000).map((n) => double.enqueue(n)));
  const { signal } = new AbortController();
  const results = Promise.all(handles.map((handle) => handle.result({ ...WAIT, signal })));
  await until(() => seen.most >= 20);
  assert.ok((await fetch(`${site.url}/healthz`)).ok);
  const worker = site.client();
  startWorker(t, worker, [
    worker.define("double").handleMany((numbers) => numbers.map((n) => 2 * n), { maxJobs: 1_000 }),
  ]);
  assert.deepEqual(
    await results,
    range(20_000).map((n) => 2 * n),
  );
  assert.ok(seen.most <= 64, `${seen.most} connections`);
});

describe("concurrent calls", { concurrency: 3 }, () => {
  it("of every kind share few connections, also those of many clients", async (t) => {
    const site = await server(t);
    const seen = connectionsTo(t, site.url);
    const { client } = site;
    const runs = await Promise.all(range(150).map((n) => client().chain(client().define("echo").job(n)).start()));
    const results = Promise.all(runs.map((run) => run.result(WAIT)));
    const handles = await Promise.all(
      range(200).map((n) =>
        client()
          .define("idle", { queue: `q${n % 50}` })
          .enqueue(n),
      ),
    );
    await Promise.all(handles.flatMap((handle) => [handle.status(), client().publish("nobody.listens")]));
    await assert.rejects(runs[0].wait({ timeout: 20 }), TimeoutError);
    await assert.rejects(runs[0].wait({ signal: AbortSignal.timeout(20) }), DOMException);
    startWorker(t, site.client(), [
      site
        .client()
        .define("echo")
        .handle((n) => n),
    ]);
    assert.deepEqual(await results, range(150));
    assert.ok(seen.most <= 64, `${seen.most} connections`);
  });

  it("do not fail because the line is longer than giveUpAfter", async () => {
    const slow = () => sleep(20, Response.json({ queues: 1 }));
    const jobs = new Windlass({ url: "http://stub.invalid", fetch: slow, giveUpAfter: 100 });
    await Promise.all(range(24 * 20).map(() => jobs.publish("news")));
  });

  it("all give up together during an outage, and work again afterwards", async (t) => {
    const stub = t.mock.fn((_, { signal }) => once(signal, "abort").then(() => Promise.reject(signal.reason)));
    const jobs = new Windlass({ url: "http://stub.invalid", fetch: stub, giveUpAfter: 500 });
    const send = jobs.define("send");
    const calls = [...range(1_200).map((n) => send.enqueue(n)), ...range(500).map(() => jobs.publish("news"))];
    await Promise.all(calls.map((call) => assert.rejects(call, Unreachable)));
    assert.ok(stub.mock.callCount() < 200, `${stub.mock.callCount()} requests`);
    stub.mock.mockImplementation(async (url, { body }) =>
      Response.json(url.endsWith("/batch") ? { jobs: JSON.parse(body) } : JSON.parse(body)),
    );
    // A busy machine can make a call miss its short deadline.
    await until(() => Promise.all(range(5).map((n) => send.enqueue(n))).catch(() => false));
  });

  it("state giveUpAfter in their error, even if they spent most of it behind other calls", async () => {
    const silent = (_, { signal }) => once(signal, "abort").then(() => Promise.reject(signal.reason));
    const jobs = new Windlass({ url: "http://stub.invalid", fetch: silent, giveUpAfter: 1_500 });
    const send = jobs.define("send");
    const burst = () => [...range(3).map((n) => send.enqueue(n)), ...range(30).map(() => jobs.publish("news"))];
    const allGiveUp = (calls) => Promise.all(calls.map((call) => assert.rejects(call, /within 1500 ms/)));
    await Promise.all([allGiveUp(burst()), sleep(400).then(() => allGiveUp(burst()))]);
  });
});

describe("merged enqueues", { concurrency: 3 }, () => {
  it("leave at once when alone, and otherwise in few requests of bounded size", async (t) => {
    const site = await server(t);
    const front = await proxy(t, site);
    const send = site.client({ url: front.url }).define("send");
    const handles = await Promise.all(range(1_502).map((n) => send.enqueue(n)));
    assert.deepEqual(
      front.requests.map(sizeOf).sort((a, b) => a - b),
      [1, 1, 500, 1_000],
    );
    for (const n of [0, 1, 2, 1_001, 1_501]) assert.equal((await site.job(handles[n])).payload, n);
    await Promise.all(range(12).map(() => send.enqueue("语".repeat(50_000))));
    assert.ok(front.requests.every(({ body }) => Buffer.byteLength(body) < 600_000));
    assert.equal(await site.client().count(), 1_514);
  });

  it("fail only the jobs that the server refuses", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const send = jobs.define("send");
    const unique = { key: "held", onConflict: "refuse" };
    await send.enqueue("holder", { unique });
    const outcomes = await Promise.allSettled(range(40).map((n) => send.enqueue(n, n % 13 === 5 ? { unique } : {})));
    assert.deepEqual(
      outcomes.map(({ reason }) => reason?.code),
      range(40).map((n) => (n % 13 === 5 ? "conflict" : undefined)),
    );
    jobs.limitLength("short", { maxLength: 15 });
    await jobs.apply();
    const limited = await Promise.allSettled(range(40).map((n) => send.enqueue(n, { queue: "short" })));
    assert.equal(limited.filter(({ reason }) => reason instanceof QueueFull).length, 25);
    assert.deepEqual([await jobs.count({ queue: "default" }), await jobs.count({ queue: "short" })], [38, 15]);
  });

  it("create no second job after a lost response, and still tell duplicates", async (t) => {
    const site = await server(t);
    let cuts = 0;
    const front = await proxy(t, site, ({ path }, forward) =>
      forward().then((response) => (path === "/jobs/batch" && cuts++ === 0 ? null : response)),
    );
    const send = site.client({ url: front.url }).define("send");
    const handles = await Promise.all(range(10).map((n) => send.enqueue(n)));
    assert.deepEqual([cuts, handles.some(({ duplicate }) => duplicate), (await site.list()).length], [2, false, 10]);
    const twins = await Promise.all(range(5).map((n) => send.enqueue(0, n < 2 ? {} : { idempotencyKey: "same" })));
    assert.deepEqual(
      twins.map(({ duplicate }) => duplicate),
      [false, false, false, true, true],
    );
  });

  it("are sent outside the context of any one caller", async (t) => {
    const site = await server(t);
    const caller = new AsyncLocalStorage();
    const contexts = [];
    const send = site
      .client({ fetch: (url, options) => (contexts.push(caller.getStore()), fetch(url, options)) })
      .define("send");
    await Promise.all(range(5).map((n) => caller.run(n, () => send.enqueue(n))));
    assert.deepEqual(contexts, [0, 1, undefined]);
  });
});

describe("merged waits", { concurrency: 3 }, () => {
  it("take in a job that is awaited later than many others, and give each wait its own end", async (t) => {
    const site = await server(t);
    const front = await proxy(t, site);
    const jobs = site.client({ url: front.url });
    const [idle, echo] = [jobs.define("idle"), jobs.define("echo", { queue: "other" })];
    const stop = new AbortController();
    const handles = await jobs.enqueueMany(range(40).map((n) => idle.job(n)));
    const waits = [];
    for (const handle of handles) {
      waits.push(assert.rejects(handle.result({ signal: stop.signal }), { message: "enough" }));
      await nextTurn();
    }
    startWorker(t, site.client(), [echo.handle((payload) => payload)]);
    const done = await echo.enqueue({ n: 7 });
    const [first, second] = await Promise.all([
      // Without an interruption, the requests of the idle jobs would last for 30 s.
      done
        .result({ timeout: "25s" })
        .then((result) => (assert.ok(!front.requests.some(({ path }) => path.includes(`${done.id}/wait`))), result)),
      idle.byId(done.id).result(),
      echo.byId(done.id.toUpperCase()).result(),
      assert.rejects(handles[0].result({ timeout: 30 }), /no result after 30 ms: it is ready/),
      assert.rejects(idle.byId(crypto.randomUUID()).result(), { name: "ResultGone" }),
      assert.rejects(idle.byId("no id").result(), { name: /Error|ResultGone/ }),
    ]);
    assert.deepEqual(
      [first, second, first === second, await done.result({ timeout: 0 })],
      [{ n: 7 }, { n: 7 }, false, { n: 7 }],
    );
    stop.abort(new Error("enough"));
    await Promise.all(waits);
  });

  it("outlast an outage", async (t) => {
    const site = await server(t);
    const refusals = [null, problem(429, "busy"), problem(503, "unavailable")];
    const front = await proxy(t, site, ({ path }, forward) =>
      path === "/jobs/wait" && refusals.length > 0 ? refusals.pop() : forward(),
    );
    const jobs = site.client({ url: front.url });
    const handles = await jobs.enqueueMany(range(20).map((n) => jobs.define("echo").job(n)));
    startWorker(t, site.client(), [
      site
        .client()
        .define("echo")
        .handle((n) => n),
    ]);
    assert.deepEqual([await Promise.all(handles.map((handle) => handle.result(WAIT))), refusals], [range(20), []]);
  });

  it("take turns on few connections if a proxy refuses shared waits", async (t) => {
    const site = await server(t);
    const front = await firewall(t, site);
    const seen = connectionsTo(t, front.url);
    const jobs = site.client({ url: front.url });
    const [held, released] = [jobs.define("held"), gate()];
    const handles = await jobs.enqueueMany([
      ...range(100).map((n) => held.job(n, { queue: "held" })),
      jobs.define("quick").job(),
    ]);
    const results = handles.map((handle) => handle.result(WAIT));
    const worker = site.client();
    startWorker(t, worker, [worker.define("held", { queue: "held" }).handle((n) => released.then(() => n))]);
    startWorker(t, worker, [worker.define("quick").handle(() => "quick")]);
    assert.equal(await results.pop(), "quick");
    released.open();
    assert.deepEqual(await Promise.all(results), range(100));
    assert.ok(seen.most <= 64);
  });
});

describe("a program", { concurrency: 3 }, () => {
  const run = (t, site, body) =>
    node(t, project(t, { "app.js": `import { Windlass } from "windlass-queue";\n${body}` }), ["app.js"], {
      WINDLASS_URL: site.url,
    });

  it("ends once its waits have timed out, and is not misled by a stub of fetch", async (t) => {
    const site = await server(t);
    const lines = await run(
      t,
      site,
      `globalThis.fetch = async () => Response.json({ id: "stub" });
      const handle = await new Windlass({ giveUpAfter: "1m" }).define("idle").enqueue();
      await handle.result({ timeout: 100 }).catch(({ name }) => console.log(name));
      await new Windlass({ fetch }).define("idle").enqueue().catch(({ message }) => console.log(message));
      setTimeout(() => console.log("still alive"), 20_000).unref();`,
    );
    assert.deepEqual(lines, ["TimeoutError", "the response to POST /jobs is not that of a Windlass server"]);
    assert.equal((await site.list()).length, 1);
  });

  it("needs at most 12 promises and no new timer to await one enqueue after another", async (t) => {
    const [line] = await run(
      t,
      await server(t),
      `import { createHook } from "node:async_hooks";
      const send = new Windlass({ giveUpAfter: "1m" }).define("send");
      const counts = [];
      createHook({ init: (_, type) => type in counts.at(-1) && counts.at(-1)[type]++ }).enable();
      while (counts.push({ PROMISE: 0, Timeout: 0 }) <= 50) await send.enqueue(1);
      console.log(JSON.stringify(counts.slice(0, 50)));`,
    );
    // The first enqueue creates the timers, and a slow one needs more of them.
    const median = (type) => JSON.parse(line).sort((a, b) => a[type] - b[type])[25][type];
    assert.ok(median("PROMISE") <= 12, `${median("PROMISE")} promises`);
    assert.equal(median("Timeout"), 0);
  });

  it("loses no call to an event loop that was blocked for longer than giveUpAfter", async (t) => {
    const site = await server(t);
    await run(
      t,
      site,
      `const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 6_000);
      const send = new Windlass({ giveUpAfter: "5.5s" }).define("send");
      const all = Promise.all([1, 2, 3, 4].map((n) => send.enqueue(n)));
      setImmediate(block);
      const [handle] = await all;
      await new Promise(setImmediate);
      block();
      await handle.update({ priority: 1 });`,
    );
    assert.equal((await site.list()).length, 4);
  });
});

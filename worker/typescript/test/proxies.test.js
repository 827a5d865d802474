// Tests of a worker and a client behind a proxy that responds in place of the server.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { work } from "windlass-queue/worker";
import { DATABASE_OUTAGE, gate, problem, proxy, server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

const WAIT = { timeout: TIMEOUT_MS };
const RESPONSES = {
  404: { status: 404, body: "<h1>Not Found</h1>" },
  401: { status: 401, body: '{"message":"sign in"}' },
  "a redirect": { status: 302, headers: { location: "/login" } },
  "200 with other JSON": { status: 200, body: '{"status":"ok"}' },
  "200 with an empty object": { status: 200, body: "{}" },
  204: { status: 204 },
  "200 with broken JSON": { status: 200, body: '{"jobs":[' },
};

describe("a worker behind a proxy", { concurrency: 3 }, () => {
  for (const [name, response] of Object.entries(RESPONSES)) {
    it(`keeps its steps and outcomes after ${name} to each kind of request`, async (t) => {
      const site = await server(t);
      const refusals = new Map();
      let isFaulty = false;
      const front = await proxy(t, site, ({ path }, forward) => {
        if (!isFaulty) return forward();
        const route = path.split(/[/?]/).at(path.includes("?") ? -2 : -1);
        refusals.set(route, (refusals.get(route) ?? 0) + 1);
        return refusals.get(route) <= (route === "heartbeat" ? 1 : 2) ? response : forward();
      });
      const main = site.client().define("main", { maxAttempts: 1 });
      const effect = t.mock.fn(() => "kept");
      const handler = main.handle(async (_, job) => {
        isFaulty = true;
        await job.progress(1);
        const value = await job.step("effect", effect);
        await until(() => refusals.has("heartbeat") && refusals.has("fetch"));
        return [value, await job.waitFor("go"), job.signal.aborted];
      });
      startWorker(t, site.client({ url: front.url }), [handler]);
      const handle = await main.enqueue();
      await until(async () => (await site.job(handle)).state === "scheduled");
      await handle.signal("go", "signalled");
      assert.deepEqual([await handle.result(WAIT), effect.mock.callCount()], [["kept", "signalled", false], 1]);
      for (const route of ["ack", "effect", "progress", "reports", "steps", "waits"])
        assert.ok(refusals.has(route), route);
    });
  }

  /** Runs `call` in a handler, and returns its value or error. The proxy responds to its requests with `responses` first. */
  async function callInHandler(t, site, responses, call) {
    const front = await proxy(t, site, ({ path }, forward) =>
      /^\/(jobs|queues)/.test(path) && responses.length > 0 ? responses.shift() : forward(),
    );
    const jobs = site.client({ url: front.url, giveUpAfter: "1s" });
    const main = jobs.define("main", { maxAttempts: 1 });
    const stop = startWorker(t, jobs, [
      main.handle(() => call(jobs).catch(({ name, message }) => `${name}: ${message}`)),
    ]);
    return (await site.client().define("main").enqueue()).result(WAIT).finally(stop);
  }
  const FULL = Array(1_000).fill(problem(503, "store_full"));

  it("lets the calls of a handler wait through the responses of a proxy", async (t) => {
    const site = await server(t);
    const later = await site.client().define("later").enqueue(undefined, { delay: "1h" });
    const enqueue = async (jobs) => (await jobs.define("child").enqueue()).id;
    assert.deepEqual(
      [
        await callInHandler(
          t,
          site,
          [{ status: 500 }, RESPONSES[404], RESPONSES[204], RESPONSES["200 with an empty object"]],
          enqueue,
        ),
      ],
      (await site.list("kind:child")).map(({ id }) => id),
    );
    assert.equal(await callInHandler(t, site, [RESPONSES[404]], (jobs) => jobs.count({ kind: "child" })), 1);
    const byId = (jobs) => jobs.define("later").byId(later.id);
    assert.match(
      await callInHandler(t, site, [RESPONSES[404], RESPONSES[404]], (jobs) => byId(jobs).result({ timeout: "1s" })),
      /^TimeoutError/,
    );
    await callInHandler(t, site, [RESPONSES[404]], (jobs) => byId(jobs).update({ priority: 7 }));
    assert.match(
      await callInHandler(t, site, [{ status: 500 }], (jobs) => byId(jobs).update({ priority: 8 })),
      /status 500/,
    );
    await callInHandler(t, site, [RESPONSES["200 with other JSON"]], (jobs) => byId(jobs).cancel());
    const { state, priority } = await site.job(later);
    assert.deepEqual([state, priority], ["cancelled", 7]);
  });

  it("lets an enqueue of a handler wait for the database, but not for room", async (t) => {
    const site = await server(t);
    const enqueue = (jobs) =>
      jobs
        .define("child")
        .enqueue()
        .then(() => "stored");
    // These last longer than `giveUpAfter`.
    const outage = Array(7).fill(DATABASE_OUTAGE);
    assert.equal(await callInHandler(t, site, outage, enqueue), "stored");
    assert.match(await callInHandler(t, site, [...FULL], enqueue), /^StoreFull/);
    for (const status of [500, 504])
      assert.match(
        await callInHandler(t, site, [{ status }, ...FULL], enqueue),
        /^Unreachable: (?!.*injected).*taken effect/,
      );
  });

  it("gives up a content that is refused while heartbeats pass, but not the outcome", async (t) => {
    const site = await server(t);
    const front = await proxy(t, site, async ({ path, body }, forward) => {
      if (body.includes("DROP TABLE")) return { status: 403 };
      const response = await forward();
      return path === "/fetch" && response
        ? { ...response, body: response.body.replace(/"heartbeat_ms":\d+/, '"heartbeat_ms":50') }
        : response;
    });
    const main = site.client().define("main", { maxAttempts: 1 });
    startWorker(t, site.client({ url: front.url }), [
      main.handle((isStep, job) => (isStep ? job.step("a", () => "DROP TABLE") : "DROP TABLE")),
    ]);
    const [plain, stepped] = [await main.enqueue(false), await main.enqueue(true)];
    assert.match((await site.state(plain, "succeeded")).reason, /the result was not kept: .* 403/);
    assert.match((await site.state(stepped, "dead")).attempts.at(-1).error, /status 403/);
  });

  it("serves a namespace whose route appears after that of another", async (t) => {
    const namespaces = { a: await server(t), b: await server(t) };
    const served = gate();
    let refusals = 0;
    const front = await proxy(t, { namespaces }, ({ path }, forward) =>
      path.startsWith("/n/b/") && refusals < 3 ? served.then(() => (refusals++, RESPONSES[404])) : forward(),
    );
    const jobs = namespaces.a.client({ url: front.url, spread: ["a", "b"] });
    const handles = await Promise.all(Object.values(namespaces).map((site) => site.client().define("main").enqueue()));
    startWorker(t, jobs, [jobs.define("main").handle(() => (served.open(), "done"))]);
    assert.deepEqual(await Promise.all(handles.map((handle) => handle.result(WAIT))), ["done", "done"]);
  });

  it("rejects if no server has ever responded at its URL", async (t) => {
    const front = await proxy(t, {}, () => RESPONSES[404]);
    const jobs = (await server(t)).client({ url: front.url });
    await assert.rejects(work(jobs, [jobs.define("main").handle(() => {})], { handleSignals: false }), {
      code: "http",
      status: 404,
    });
  });
});

describe("a client behind a proxy", () => {
  async function start(t) {
    const [site, responses] = [await server(t), []];
    const { url } = await proxy(t, site, (_, forward) => responses.shift() ?? forward());
    return { site, responses, jobs: site.client({ url }) };
  }

  it("keeps waiting for a job or workflow, but only if its URL has worked before", async (t) => {
    const { site, responses, jobs } = await start(t);
    const main = jobs.define("main");
    responses.push(RESPONSES[404]);
    await assert.rejects(jobs.getWorkflow("order").wait(WAIT), { code: "http" });
    startWorker(t, site.client(), [main.handle(() => "done")]);
    for (const handle of [await main.enqueue(), await jobs.chain(main.job()).start()]) {
      responses.push(RESPONSES[404], { status: 500 }, RESPONSES[401]);
      assert.equal(await handle.result(WAIT), "done");
    }
  });

  it("keeps following a stream", async (t) => {
    const { responses, jobs } = await start(t);
    await jobs.stream("sales").set({ topics: ["sale"] });
    await jobs.publish("sale", 1);
    for await (const { payload } of jobs.stream("sales").read({ from: "first", follow: true })) {
      if (payload === 2) break;
      await jobs.publish("sale", 2);
      responses.push(RESPONSES[404]);
    }
    assert.deepEqual(responses, []);
  });
});

it("a worker whose heartbeats are refused does not run a job with one attempt again", async (t) => {
  const site = await server(t);
  const front = await proxy(t, site, ({ path }, forward) =>
    path === "/heartbeat" ? { status: 403, body: "Forbidden" } : forward(),
  );
  const main = site.client().define("main", { maxAttempts: 1 });
  const [handle, mayEnd] = [await main.enqueue("slow"), gate()];
  const runs = [];
  startWorker(t, site.client({ url: front.url }), [main.handle((name) => (runs.push(name), mayEnd))], { lease: "2s" });
  await until(async () => runs.length > 1 || (await site.job(handle)).state === "dead");
  mayEnd.open();
  await (await main.enqueue("next")).result(WAIT);
  assert.deepEqual(runs, ["slow", "next"]);
});

it("a refused worker names the proxy's cause, and says that it does not use the option fetch", async (t) => {
  const site = await server(t);
  const body = "<html><title>400 No required SSL certificate was sent</title></html>";
  const jobs = site.client({ url: (await proxy(t, site, () => ({ status: 400, body }))).url, fetch });
  await assert.rejects(
    work(jobs, [jobs.define("main").handle(() => {})], { handleSignals: false }),
    /No required SSL certificate.*does not use the option fetch/,
  );
});

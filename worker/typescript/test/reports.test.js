import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead, Throttle } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { gate, problem, proxy, range, server, startWorker, until } from "./support/server.js";

const ONCE = { untilEmpty: true, handleSignals: false };

/** Starts a server and a client whose requests pass through `intercept`. */
async function setUp(t, intercept) {
  const site = await server(t);
  const { url, requests } = await proxy(t, site, intercept);
  const jobs = site.client({ url });
  return {
    site,
    jobs,
    echo: jobs.define("echo"),
    count: (end) => requests.filter(({ path }) => path.endsWith(end)).length,
  };
}

// These tests count requests, and a neighbour that blocks the thread for a second would cause copies.
describe("reports", () => {
  it("go together and hold no slot, but fetching pauses at 1,000 unsent ones", async (t) => {
    const allowed = gate();
    const { site, jobs, echo, count } = await setUp(t, ({ path }, forward) =>
      path === "/reports" ? allowed.then(forward) : forward(),
    );
    const handles = await jobs.enqueueMany(range(1_300).map((n) => echo.job(n)));
    const runs = [];
    startWorker(t, jobs, [echo.handle((n) => (runs.push(n), n))], { concurrency: 50 });
    await until(() => runs.length >= 1_000);
    const heartbeats = count("/heartbeat");
    await until(() => count("/heartbeat") > heartbeats + 2);
    assert.ok(runs.length < 1_050, `${runs.length} jobs have run`);
    allowed.open();
    assert.equal(await handles.at(-1).result(), 1_299);
    await until(async () => (await site.list("state:running")).length === 0);
    assert.deepEqual(
      runs.sort((a, b) => a - b),
      range(1_300),
    );
    assert.ok(count("/reports") < 150, `${count("/reports")} requests`);
  });

  it("stay below the size limit of a request", async (t) => {
    const { jobs, echo, count } = await setUp(t);
    const handles = await jobs.enqueueMany(range(20).map(() => echo.job(0, { retention: "1h" })));
    await work(jobs, [echo.handle(() => "x".repeat(1_000_000))], { ...ONCE, concurrency: 20 });
    assert.deepEqual([(await handles.at(-1).result()).length, count("/ack")], [1_000_000, 0]);
  });

  it("are sent again after a lost request, a server error or a busy queue", async (t) => {
    const entry = (code) => ({ status: 200, body: JSON.stringify({ reports: [{ code, detail: code }] }) });
    const faults = [null, problem(500, "internal"), problem(429, "busy"), entry("busy"), entry("store_full")];
    const { site, jobs, echo } = await setUp(t, ({ path }, forward) =>
      path === "/reports" && faults.length > 0 ? faults.shift() : forward(),
    );
    const handle = await echo.enqueue("kept");
    await work(jobs, [echo.handle((value) => value)], ONCE);
    assert.deepEqual([await handle.result(), (await site.job(handle)).attempt, faults], ["kept", 1, []]);
    assert.equal(site.logged.filter((line) => line.includes("cannot report")).length, 1);
  });

  it("use the single routes if a proxy refuses /reports", async (t) => {
    const { jobs, echo, count } = await setUp(t, ({ path }, forward) =>
      path === "/reports" ? { status: 404 } : forward(),
    );
    const handles = await jobs.enqueueMany([1, null, 3].map((n) => echo.job(n)));
    await work(jobs, [echo.handle((n) => n ?? undefined)], { ...ONCE, concurrency: 1 });
    assert.deepEqual([await Promise.all(handles.map((handle) => handle.result())), count("/ack")], [[1, null, 3], 3]);
  });

  it("lose their content but not their outcome if they are refused", async (t) => {
    const isRefused = ({ path, body }) =>
      /reports|ack|fail|snooze/.test(path) && /refused text|"throttle":true/.test(body);
    const { site, jobs, echo } = await setUp(t, (request, forward) =>
      isRefused(request) ? { status: 413 } : forward(),
    );
    const outcomes = [
      () => "refused text",
      () => Promise.reject(new Dead("refused text")),
      () => Promise.reject(new Throttle("1h")),
      () => "fine",
    ];
    const handles = await jobs.enqueueMany(range(4).map((n) => echo.job(n)));
    await work(jobs, [echo.handle((n) => outcomes[n]())], ONCE);
    const ended = await Promise.all(handles.map(site.job));
    assert.deepEqual(
      ended.map(({ state, attempts }) => [state, attempts.length]),
      [
        ["succeeded", 1],
        ["dead", 1],
        ["scheduled", 1],
        ["succeeded", 1],
      ],
    );
    assert.match(ended[0].reason, /the result was not kept: .* 413/);
    assert.equal(ended[3].result, "fine");
  });

  it("release a job that arrives after the stop, without starting it", async (t) => {
    const [fetched, stopped] = [gate(), gate()];
    const { site, jobs, echo } = await setUp(t, async ({ path }, forward) => {
      const response = await forward();
      if (path === "/fetch") await (fetched.open(), stopped);
      return response;
    });
    const handle = await echo.enqueue();
    const handler = t.mock.fn();
    const stop = startWorker(t, jobs, [echo.handle(handler)]);
    await fetched;
    await Promise.all([stop(), stopped.open()]);
    const { state, attempt, attempts } = await site.job(handle);
    assert.deepEqual([handler.mock.callCount(), state, attempt, attempts[0].outcome], [0, "ready", 0, "released"]);
  });

  it("do not keep a worker from stopping while the server is away", async (t) => {
    let isAway = false;
    const { site, jobs, echo } = await setUp(t, (_, forward) => (isAway ? null : forward()));
    await echo.enqueue();
    const stop = startWorker(t, jobs, [echo.handle(() => (isAway = true))]);
    await until(() => isAway);
    await stop();
    assert.match(site.logged.at(-1), /outcomes of 1 jobs could not be reported/);
  });
});

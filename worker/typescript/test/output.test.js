// Tests of emitting and following output. The conformance suite has the rules for retries and replays.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { join } from "node:path";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { HELPERS } from "./support/rules.js";
import { gate, launch, problem, proxy, range, server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

const COMMENT = ": keep-alive\n\n";

async function all(iterator) {
  const items = [];
  for await (const item of iterator) items.push(item);
  return items;
}

const summary = (events) => events.map((event) => event.value ?? event.state ?? event.type);

for (const [name, start] of Object.entries(HELPERS)) {
  it(`the ${name}`, async (t) => {
    const { runAll } = await start(t);
    const warnings = [];
    const logger = { info() {}, warn: (line) => warnings.push(line), error() {} };
    const jobs = new Windlass({ logger });
    const main = jobs.define("main", { retention: "1h" });

    await t.test("yields the events in order, from any offset and as server-sent events", async () => {
      const handle = await main.enqueue({ secret: 1 }, { liveLog: true, group: "acme" });
      const quiet = await main.enqueue(null, { headers: { "windlass-live-log": "1" } });
      await runAll([
        main.handle((_, { emit, progress, log }) => {
          const value = { text: "a\n\n" };
          emit(value);
          value.text = "changed";
          progress(10, "", "x".repeat(1_024));
          progress(50, "half", { page: 4 });
          log("hello");
          for (const next of [NaN, "b", "x".repeat(65_536)]) emit(next);
        }),
      ]);
      const events = await all(handle.follow());
      assert.deepEqual(summary(events), [{ text: "a\n\n" }, "progress", "log", "dropped", "b", "dropped", "succeeded"]);
      assert.match(events[2].text, / INFO hello$/);
      assert.ok(!summary(await all(quiet.follow())).includes("log"));
      assert.match(warnings.join(), /progress data is dropped.*output is NaN/);
      const rest = events.slice(3).map((event) => `id: ${event.offset}\ndata: ${JSON.stringify(event)}\n\n`);
      assert.deepEqual(
        (await all(handle.sse(String(events[2].offset)))).filter((text) => !text.includes('"progress"')),
        [COMMENT, ...rest],
      );
      for (const offset of ["x", -1, 1.5, {}]) assert.throws(() => handle.sse(offset), TypeError);
      await assert.rejects(all(main.byId(randomUUID()).follow()), { code: "not_found" });
      for (const id of [randomUUID(), "undefined"])
        assert.match((await all(main.byId(id).sse())).join(), /"end".*"deleted"/);

      const status = await handle.status();
      assert.deepEqual(status.lastProgress, { percent: 50, message: "half", data: { page: 4 } });
      assert.deepEqual([status.payload, status.group], [{ secret: 1 }, "acme"]);
      assert.deepEqual(
        status.attempts.map(({ outcome }) => outcome),
        name === "fake" ? [] : ["succeeded"],
      );
      assert.doesNotMatch(JSON.stringify(status), /secret|acme/);
    });

    await t.test("converts results and output despite strictJson, and warns once for each", async () => {
      const strict = new Windlass({ logger }).define("strict", { retention: "1h" });
      const [row, arrived] = [{ at: new Date(0) }, { at: new Date(0).toJSON() }];
      const handle = await strict.enqueue();
      await runAll([strict.handle((_, job) => ([row, row].forEach(job.emit), [row, "cut \ud83d"]))]);
      assert.deepEqual(await handle.result(), [arrived, "cut \ufffd"]);
      assert.deepEqual(await handle.output(), [arrived, arrived]);
      assert.deepEqual(warnings.join().match(/\w+(?= was converted)/g), ["output", "result"]);
    });

    await t.test("supersedes the output of a try that has timed out, and drops its later values", async () => {
      const [next, late] = [gate(), gate()];
      const handle = await main.enqueue();
      const events = all(handle.follow());
      const write = (job) => (signal) => {
        job.emit("early");
        next.then(() => late.open(job.emit("late")));
        return new Promise((_, reject) => signal.addEventListener("abort", reject));
      };
      await runAll([
        main.handle((_, job) =>
          job
            .step("write", write(job), { timeout: 1 })
            .catch(() => job.step("write", () => (next.open(), late.then(() => job.emit("text"))))),
        ),
      ]);
      assert.deepEqual(summary(await events), ["early", "discard", "text", "succeeded"]);
    });
  });
}

it("sse() sends a comment at once and after 15 s of silence", async (t) => {
  const main = (await server(t)).client().define("main");
  const handle = await main.enqueue();
  const texts = handle.sse();
  t.mock.timers.enable({ apis: ["setTimeout"] });
  assert.equal((await texts.next()).value, COMMENT);
  const second = texts.next();
  t.mock.timers.tick(15_000);
  t.mock.timers.reset();
  assert.equal((await second).value, COMMENT);
  await handle.cancel();
  assert.match((await all(texts)).at(-1), /"cancelled"/);
});

it("follow() ends while the timers are fake", async (t) => {
  const handle = await (await server(t)).client().define("main").enqueue();
  await handle.cancel();
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  t.mock.timers.enable({ apis: ["setTimeout", "setImmediate"] });
  assert.deepEqual(summary(await all(handle.follow(0, { signal }))), ["cancelled"]);
});

describe("output", { concurrency: 2 }, () => {
  /** Starts a worker whose requests for output pass through `intercept`. */
  async function setUp(t, intercept, run) {
    const site = await server(t);
    const front = await proxy(t, site, (request, forward) =>
      request.path === "/output" ? intercept(request, forward) : forward(),
    );
    const main = site.client().define("main", { maxAttempts: 1 });
    startWorker(t, site.client({ url: front.url }), [main.handle(run)], { concurrency: 8 });
    return { site, main };
  }

  it("arrives once and before the end after lost responses and errors of a proxy", async (t) => {
    const faults = [
      (forward) => forward().then(() => null),
      () => problem(503, "unavailable"),
      () => ({ status: 404 }),
    ];
    const { main } = await setUp(
      t,
      (_, forward) => faults.shift()?.(forward) ?? forward(),
      (_, job) => range(12_000).forEach(job.emit),
    );
    const handle = await main.enqueue();
    assert.deepEqual(summary(await all(handle.follow())), [...range(12_000), "succeeded"]);
    assert.deepEqual(await handle.output(), range(12_000));
  });

  it("that is refused leaves a gap only in its own job", async (t) => {
    const { main, site } = await setUp(
      t,
      ({ body }, forward) => (body.includes("bad") ? { status: 413 } : forward()),
      (text, job) => job.emit(text + "\ud83d"),
    );
    const handles = await site.client().enqueueMany([main.job("bad"), main.job("good")]);
    assert.deepEqual(await Promise.all(handles.map((handle) => all(handle.follow()).then(summary))), [
      ["dropped", "succeeded"],
      ["good\ud83d", "succeeded"],
    ]);
  });

  it("beyond the buffer is counted as a gap", async (t) => {
    const emitted = gate();
    const sent = new Map();
    const accept = async ({ body }) => {
      await emitted;
      for (const { index, events } of JSON.parse(body).jobs) sent.set(index, events.length);
      return { status: 200, body: '{"stale":[]}' };
    };
    const { main, site } = await setUp(t, accept, async (_, job) => {
      for (let count = 0; count < 140; count++) job.emit("x".repeat(60_000));
      emitted.open(await until(() => site.logged.join().includes("bytes are unsent")));
    });
    await (await main.enqueue()).result();
    assert.deepEqual([[...sent.values()].reduce((sum, count) => sum + count), sent.get(140)], [139, 0]);
  });

  it("arrives from blocked handlers, also in an isolated process", async (t) => {
    const site = await server(t);
    launch(t, process.execPath, [join(import.meta.dirname, "programs/incidents.js"), "{}"], {
      env: { WINDLASS_URL: site.url },
    });
    for (const kind of ["isolated", "act"]) {
      const handle = await site.client().define(kind).enqueue(["emit", 600_000]);
      assert.equal((await handle.follow().next()).value.value, "before");
    }
  });

  it("has followers that share their polls, outlast an outage and can leave", async (t) => {
    const site = await server(t);
    const faults = [problem(503, "unavailable"), { status: 502 }];
    const { url, requests } = await proxy(t, site, (_, forward) => faults.pop() ?? forward());
    const handle = await site.client().define("main").enqueue();
    const followed = site.client({ url }).define("main").byId(handle.id);
    const stop = new AbortController();
    const leaving = all(followed.sse(null, { signal: stop.signal }));
    const followers = range(300).map(() => all(followed.follow()));
    await until(() => requests.some(({ body }) => body.includes("seen")));
    stop.abort(new RangeError("left"));
    await assert.rejects(leaving, RangeError);
    await handle.cancel();
    assert.deepEqual((await Promise.all(followers)).map(summary), Array(300).fill(["cancelled"]));
    assert.ok(requests.length < 50, `${requests.length} requests`);
  });
});

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Dead, JobFailed, ResultGone, Retry, Snooze, Throttle, TimeoutError } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { z } from "zod";
import { project } from "./support/project.js";
import { gate, launch, problem, proxy, range, server, startWorker, until } from "./support/server.js";

const ONCE = { untilEmpty: true, handleSignals: false };

describe("worker", { concurrency: 4 }, () => {
  it("gives the handler the parsed payload and the job, and the caller the parsed result", async (t) => {
    const site = await server(t);
    const jobs = site.client({ strictJson: false });
    const payload = z.object({ at: z.coerce.date(), n: z.number().transform((n) => n + 1) });
    const send = jobs.define("send", { payload, result: z.coerce.date(), queue: "mail", aliases: ["old"] });
    const bare = jobs.define("bare", { payload: z.void(), result: z.void() });
    const calls = [];
    startWorker(t, jobs, [send.handle((given, job) => (calls.push([given, job]), given.at)), bare.handle(() => {})]);
    const at = new Date();
    const handle = await send.enqueue({ at, n: 1 }, { group: "acme", tags: ["a"], maxAttempts: 3 });
    assert.deepEqual(await handle.result(), at);
    const [[given, job]] = calls;
    assert.deepEqual(given, { at, n: 2 });
    assert.deepEqual(
      [job.id, job.queue, job.kind, job.attempt, job.maxAttempts, job.group, job.tags],
      [handle.id, "mail", "send", 1, 3, "acme", ["a"]],
    );
    assert.equal(await (await jobs.define("old", { queue: "mail" }).enqueue({ at, n: 1 })).result(), at.toISOString());
    assert.equal(await (await bare.enqueue()).result(), undefined);
    assert.equal(
      site.logged[0],
      `worker typescript started; server: ${site.url}; queues: mail, default; kinds: bare, old, send`,
    );
  });

  it("turns each kind of error into its outcome, and logs failures with their stack", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const errors = {
      plain: new Error("broken", { cause: new Error("the cause") }),
      dead: new Dead("no such shop"),
      retry: new Retry({ after: "2h" }),
      snooze: new Snooze("3h"),
      throttle: new Throttle("4h"),
    };
    const fail = jobs.define("fail", { backoff: "fixed:1h", payload: z.string() });
    const handles = await jobs.enqueueMany(Object.keys(errors).map((name) => fail.job(name, { group: name })));
    const unfit = await jobs.define("fail").enqueue(7, { backoff: "fixed:1h" });
    await work(jobs, [fail.handle((name) => Promise.reject(errors[name]))], ONCE);
    const ended = await Promise.all([...handles, unfit].map(site.job));
    assert.deepEqual(
      ended.map(({ state, attempt, run_at }) => [
        state,
        attempt,
        Math.abs(Math.round((run_at - Date.now()) / 3_600_000)),
      ]),
      [
        ["retrying", 1, 1],
        ["dead", 1, 0],
        ["retrying", 1, 2],
        ["scheduled", 0, 3],
        ["ready", 0, 0],
        ["retrying", 1, 1],
      ],
    );
    assert.match(ended[5].attempts.at(-1).error, /fail: payload: .*expected string/);
    await assert.rejects(
      handles[1].result(),
      (error) => error instanceof JobFailed && /no such shop/.test(error.reason),
    );
    assert.match(
      site.logged.join("\n"),
      /failed in attempt 1 of 20: Error: broken\n +at [^]*caused by Error: the cause/,
    );
    assert.equal(site.logged.length, 4);
  });

  it("lets a job succeed once even if its result cannot be stored", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const results = ["x".repeat(1_100_000), "语".repeat(5_000_000), { id: 5n }, "half \ud83d"];
    const make = jobs.define("make");
    const handles = await jobs.enqueueMany(results.map((_, index) => make.job(index)));
    await work(jobs, [make.handle((index) => results[index])], ONCE);
    for (const [index, why] of [/1100002 bytes/, /more than 1 MiB/, /result\.id is of the type BigInt/].entries()) {
      await assert.rejects(handles[index].result(), (error) => error instanceof ResultGone && why.test(error.message));
      assert.equal((await site.job(handles[index])).attempt, 1);
    }
    assert.equal(await handles[3].result(), "half \ufffd");
    assert.equal(site.logged.filter((line) => /\(make\) succeeded, but the result was not kept/.test(line)).length, 3);
  });

  it("keeps the result of Promise.all of functions that return nothing", async (t) => {
    const jobs = (await server(t)).client();
    const notify = jobs.define("notify");
    const handle = await notify.enqueue([1, 2]);
    await work(jobs, [notify.handle((users) => Promise.all(users.map(async () => {})))], ONCE);
    assert.deepEqual(await handle.result(), [null, null]);
  });

  it("treats a returned error as a thrown one, also in the around hook, and fails a wrong call of progress", async (t) => {
    const site = await server(t);
    const caught = [];
    const jobs = site.client({ around: (_, next) => next().catch(({ name }) => caught.push(name)) });
    const calls = [
      () => new Dead("no"),
      () => new Retry({ after: "1h" }),
      () => new Snooze("1h"),
      () => Dead,
      (job) => void job.progress({ a: 1 }),
    ];
    const fail = jobs.define("fail", { backoff: "fixed:1h" });
    const handles = await jobs.enqueueMany(calls.map((_, index) => fail.job(index)));
    await work(jobs, [fail.handle((index, job) => calls[index](job))], { ...ONCE, concurrency: 1 });
    assert.deepEqual(
      (await Promise.all(handles.map(site.job))).map(({ state }) => state),
      ["dead", "retrying", "scheduled", "retrying", "retrying"],
    );
    assert.deepEqual(caught, ["Dead", "Retry", "Snooze", "TypeError", "TypeError"]);
  });

  it("frees the slots of handlers that never end, up to a limit", { timeout: 300_000 }, async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const hang = jobs.define("hang", { timeout: "1s", maxAttempts: 1 });
    const handles = await jobs.enqueueMany(range(13).map((n) => hang.job(n)));
    const gates = [];
    const count = (pattern) => site.logged.filter((line) => pattern.test(line)).length;
    startWorker(t, jobs, [hang.handle(() => (gates.push(gate()), gates.at(-1)))], {
      concurrency: 1,
      stopTimeout: 0,
      stuckTimeout: 100,
    });
    for (const n of range(10)) await until(() => count(/\(hang\) is still running .* its slot is free/) > n);
    await until(() => count(/keeps its slot/) === 1);
    assert.deepEqual([count(/\(hang\) has timed out/), gates.length], [11, 11]);
    gates[0].open("too late");
    await until(() => gates.length === 12);
    // No further handler ends, so only the time limit can free the slot.
    await until(() => gates.length === 13);
    const { state, attempts } = await site.job(handles[0]);
    assert.deepEqual(
      [state, attempts.at(-1).error],
      [
        "dead",
        "the job ran longer than its timeout of 1000 ms; the handler was still running 100 ms later, and the worker abandoned it",
      ],
    );
  });

  it("warns if it serves none of the queues of its handlers", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const handlers = [jobs.define("send", { queue: "mail" }).handle(() => {})];
    for (const queues of [["mial"], ["other", "mail"]]) await work(jobs, handlers, { ...ONCE, queues });
    assert.deepEqual(site.logged, ["the option queues (mial) has none of the handlers' queues (mail)"]);
  });

  it("reports any thrown value, also with a logger that throws", async (t) => {
    const site = await server(t);
    const broken = t.mock.fn(() => assert.fail("broken logger"));
    const jobs = site.client({ logger: { info: broken, warn: broken, error: broken } });
    const unreadable = Object.defineProperty(new Error(), "message", { get: () => assert.fail() });
    const thrown = [
      [new Error("half \ud83d"), /half \ufffd/],
      [Object.create(null), /null prototype/],
      [undefined, /undefined/],
      [unreadable, /cannot be shown/],
    ];
    const fail = jobs.define("fail", { maxAttempts: 1 });
    const handles = await jobs.enqueueMany(thrown.map((_, index) => fail.job(index)));
    await work(jobs, [fail.handle((index) => Promise.reject(thrown[index][0]))], ONCE);
    for (const [index, [, text]] of thrown.entries())
      assert.match((await site.state(handles[index], "dead")).attempts.at(-1).error, text);
    assert.equal(broken.mock.callCount(), 4);
  });

  it("holds no more slow jobs than it has slots, and fills a slot as soon as it is free", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const slow = jobs.define("slow");
    await jobs.enqueueMany(range(130).map((n) => slow.job(n)));
    const gates = [];
    startWorker(t, jobs, [slow.handle(() => (gates.push(gate()), gates.at(-1)))], { concurrency: 120, stopTimeout: 0 });
    await until(() => gates.length === 120);
    gates[0].open();
    await until(async () => gates.length === 121 && (await site.list("state:succeeded")).length === 1);
    assert.deepEqual([(await site.list("state:running")).length, (await site.list("state:ready")).length], [120, 9]);
  });

  it("takes only jobs of its kinds, queues and labels, in strict order if asked", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const known = jobs.define("known");
    const left = await jobs.enqueueMany([
      jobs.define("newer").job(0, { queue: "a" }),
      known.job(0, { queue: "a", needs: ["tpu"] }),
      known.job(0),
    ]);
    await jobs.enqueueMany([
      known.job(3, { queue: "b", needs: ["gpu"] }),
      known.job(1, { queue: "a" }),
      known.job(2, { queue: "a" }),
    ]);
    const order = [];
    const handlers = [known.handle((n) => void order.push(n))];
    await work(jobs, handlers, { ...ONCE, queues: "a, b", strict: true, labels: "gpu, eu", concurrency: 1 });
    assert.deepEqual(order, [1, 2, 3]);
    for (const handle of left) assert.deepEqual((await site.job(handle)).attempts, []);
    await work(jobs, handlers, { ...ONCE, queues: { default: 5, a: 1 } });
    assert.deepEqual(order, [1, 2, 3, 0]);
  });

  it("aborts the signal when a job is cancelled or times out", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const wait = jobs.define("wait", { maxAttempts: 1 });
    const reasons = [];
    startWorker(t, jobs, [
      wait.handle(async (_, { signal, progress }) => {
        const aborted = once(signal, "abort");
        await progress(NaN, "\ud83d");
        await progress(250, "x".repeat(1_000_000));
        await aborted;
        reasons.push(signal.reason);
        signal.throwIfAborted();
      }),
    ]);
    const cancelled = await wait.enqueue();
    await until(async () => (await cancelled.status()).progress?.percent === 100);
    await cancelled.cancel();
    await assert.rejects(cancelled.result(), { state: "cancelled" });
    await assert.rejects((await wait.enqueue(null, { timeout: 700 })).result(), { state: "dead" });
    assert.equal(reasons[0].code, "cancelled");
    assert.ok(reasons[1] instanceof TimeoutError);
  });

  it("ignores an attempt that ends after its job was delivered again", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const late = jobs.define("late", { timeout: "4s", backoff: "fixed:10ms" });
    const [second, first] = [gate(), gate()];
    startWorker(
      t,
      jobs,
      [
        late.handle(async (_, job) => {
          if (job.attempt === 1) await second.then(() => job.progress(1)).catch(first.open);
          else await (second.open(), first.then(() => sleep(100)));
          return job.attempt;
        }),
      ],
      { stuckTimeout: 100 },
    );
    assert.equal(await (await late.enqueue()).result(), 2);
    assert.equal((await first).code, "stale_lease");
  });

  it("lets running jobs finish when it stops, and releases the others without using an attempt", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const wait = jobs.define("wait");
    const [quick, slow] = await jobs.enqueueMany([wait.job("quick"), wait.job("slow")]);
    const [stopping, signals] = [gate(), []];
    const stop = startWorker(t, jobs, [
      wait.handle((speed, { signal }) => (signals.push(signal), speed === "quick" ? stopping : once(signal, "abort"))),
    ]);
    await until(() => signals.length === 2);
    const stopped = stop();
    stopping.open("finished");
    await stopped;
    const { state, attempt, crashes, attempts } = await site.job(slow);
    assert.deepEqual([state, attempt, crashes, attempts[0].outcome], ["ready", 0, 0, "released"]);
    assert.deepEqual([await quick.result(), signals.map(({ aborted }) => aborted)], ["finished", [false, true]]);
    assert.deepEqual(await site.api("GET", "/workers"), []);
  });

  it("refuses wrong arguments, and rejects if the server refuses it", async (t) => {
    const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: "an-admin-token-for-this-test" } });
    const jobs = site.client();
    const send = jobs.define("send");
    const handler = send.handle(() => {});
    await assert.rejects(work(jobs, [send]), /sendReceipt\.handle/);
    await assert.rejects(
      work(jobs, [handler, jobs.define("new", { aliases: ["send"] }).handle(() => {})]),
      /two handlers for send/,
    );
    await assert.rejects(work(jobs, [handler], { concurrency: "4" }), /concurrency must be a whole number .* not "4"/);
    await assert.rejects(work(jobs, [handler], { queue: "mail" }), /no option queue/);
    await assert.rejects(work(jobs, [handler], { handleSignals: false }), { code: "unauthenticated" });
  });
});

it("a job does not succeed before the work that it has not awaited", async (t) => {
  const site = await server(t);
  const front = await proxy(t, site, async ({ path, body }, forward) => {
    if (path === "/jobs") await sleep(200);
    return path === "/jobs" && body.includes("refused") ? problem(403, "denied") : forward();
  });
  const main = site.client().define("main");
  const app = `
    import { Windlass } from "windlass-queue";
    import { work } from "windlass-queue/worker";
    const jobs = new Windlass();
    const child = jobs.define("child");
    await work(jobs, [jobs.define("main").handle((name) => (name === "map" ? [1].map(async () => {}) : void child.enqueue(name)))]);`;
  launch(t, process.execPath, ["app.js"], { cwd: project(t, { "app.js": app }), env: { WINDLASS_URL: front.url } });
  const result = async (name) => (await main.enqueue(name, { maxAttempts: 1 })).result();
  await assert.rejects(result("map"), { reason: /result\.0 is a promise/ });
  await result("stored");
  assert.equal((await site.list("kind:child")).length, 1);
  await assert.rejects(result("refused"), { reason: /injected denied/ });
});

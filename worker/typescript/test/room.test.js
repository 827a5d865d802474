// Handlers and starting workers that meet a quota or a length limit.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead, PartlyEnqueued, StoreFull, Unreachable, Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { WAIT } from "./support/rules.js";
import { DATABASE_OUTAGE, gate, problem, proxy, server, startWorker, until } from "./support/server.js";

const full = () => new StoreFull("the quota is reached");
const raise = (error) => Promise.reject(error);

describe("a handler without room", { concurrency: 3 }, () => {
  it("uses no attempt, and its tryStep saves no failure", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const [main, mail] = [jobs.define("main", { maxAttempts: 2 }), jobs.define("mail", { queue: "mail" })];
    jobs.limitLength("mail", { maxLength: 1 });
    await jobs.apply();
    await mail.enqueue();
    startWorker(t, jobs, [main.handle((_, job) => job.tryStep("mail", () => mail.enqueue().then(() => job.attempt)))]);
    const handle = await main.enqueue();
    const line = await until(() => site.logged.find((line) => line.includes(handle.id)));
    assert.match(line, /runs again in \d+ s without using an attempt: .*mail/);
    await jobs.purge("mail");
    assert.equal(await handle.result(WAIT), 1);
  });

  it("waits for a quarter of the job's age, also in a handler of many jobs", async (t) => {
    const site = await server(t);
    const ages = [-60_000, 400_000, 86_400_000];
    const front = await proxy(t, site, async ({ path }, forward) => {
      const response = await forward();
      if (path !== "/fetch" || !response) return response;
      const body = JSON.parse(response.body);
      for (const job of body.jobs) job.enqueued_at = Date.now() - ages[job.payload];
      return { ...response, body: JSON.stringify(body) };
    });
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main");
    const handles = await jobs.enqueueMany([0, 1, 2].map((n) => main.job(n)));
    startWorker(t, jobs, [
      main.handleMany((all) => all.map((n) => (n === 1 ? new PartlyEnqueued([], full()) : full()))),
    ]);
    for (const [n, delay] of [/again in 5 s/, /again in 1[01]\d s/, /again in 600 s/].entries()) {
      assert.match(await until(() => site.logged.find((line) => line.includes(handles[n].id))), delay);
    }
    await site.state(handles[2], "scheduled");
  });

  it("uses no attempt if the refusal is the cause of its error, unless that error decides otherwise", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main", { maxAttempts: 2, backoff: "fixed:1h" });
    const wrapped = (cause) => new Error("cannot send", { cause });
    const cycle = wrapped();
    cycle.cause = cycle;
    const cases = [
      ["scheduled", () => raise(wrapped(wrapped(full())))],
      ["scheduled", (job) => job.tryStep("mail", () => raise(wrapped(full())))],
      ["dead", () => raise(new Dead("gave up", { cause: full() }))],
      ["retrying", () => raise(wrapped(new Unreachable("in doubt", full())))],
      ["retrying", () => raise(cycle)],
      ["scheduled", () => raise(wrapped(new AggregateError([full(), wrapped(full())])))],
      ["retrying", () => raise(new AggregateError([full(), new Error("bug")]))],
      ["retrying", () => raise(new AggregateError([]))],
    ];
    const handles = await jobs.enqueueMany(cases.map((_, n) => main.job(n)));
    startWorker(t, jobs, [main.handle((n, job) => cases[n][1](job))]);
    for (const [n, [state]] of cases.entries()) await site.state(handles[n], state);
  });

  it("uses its attempts if each run would enqueue the same jobs again", async (t) => {
    const jobs = (await server(t)).client();
    const [main, mail] = [
      jobs.define("main", { maxAttempts: 2, backoff: "fixed:1ms" }),
      jobs.define("mail", { queue: "mail" }),
    ];
    startWorker(t, jobs, [main.handle(() => mail.enqueue().then(() => raise(full())))]);
    await assert.rejects((await main.enqueue()).result(WAIT), /is dead: .*the quota is reached/);
  });

  it("fails if the job has one attempt or has timed out", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const [once, slow] = [
      jobs.define("once", { maxAttempts: 1 }),
      jobs.define("slow", { maxAttempts: 2, timeout: 50, backoff: "fixed:1ms" }),
    ];
    startWorker(t, jobs, [
      once.handle((inStep, job) => (inStep ? job.tryStep("mail", () => raise(full())) : raise(full()))),
      slow.handle((_, job) => until(() => job.signal.aborted).then(() => raise(full()))),
    ]);
    await assert.rejects((await once.enqueue(false)).result(WAIT), /is dead: .*the quota is reached/);
    await assert.rejects((await once.enqueue(true)).result(WAIT), /the step "mail" has failed/);
    await assert.rejects((await slow.enqueue()).result(WAIT), /is dead: .*timeout/);
  });
});

it("the fake rejects with the handler's own StoreFull", async (t) => {
  const queue = fake();
  t.after(queue.restore);
  const main = new Windlass().define("main");
  await main.enqueue();
  await assert.rejects(queue.runAll([main.handle(() => raise(full()))]), StoreFull);
});

describe("a starting worker", { concurrency: 2 }, () => {
  async function start(t, refusal) {
    const site = await server(t);
    const state = { refusal };
    const front = await proxy(t, site, ({ path }, forward) =>
      path.startsWith("/schedules/") && state.refusal ? state.refusal : forward(),
    );
    const jobs = site.client({ url: front.url, ...(refusal.body.includes("outage") && { giveUpAfter: "1s" }) });
    const main = jobs.define("main");
    jobs.schedule("nightly", main.job(), { cron: "0 0 1 1 *" });
    jobs.limit("default", { atOnce: 5 });
    await site.client().define("main").enqueue();
    const ran = gate();
    startWorker(t, jobs, [main.handle(() => ran.open(state.refusal))]);
    return { site, state, ran };
  }

  it("takes jobs although there is no room for a schedule, and stores it later", async (t) => {
    const { site, state, ran } = await start(t, problem(503, "store_full"));
    assert.match(
      await until(() => site.logged.find((line) => line.includes("nightly"))),
      /no room for the schedule nightly/,
    );
    await ran;
    assert.equal((await site.api("GET", "/queues/default/limits")).at_once, 5);
    state.refusal = undefined;
    await until(async () => (await site.api("GET", "/schedules")).length === 1);
  });

  it("waits for the end of an outage of the database", async (t) => {
    const { site, state, ran } = await start(t, DATABASE_OUTAGE);
    await until(() => site.logged.some((line) => line.endsWith("retrying")));
    state.refusal = undefined;
    assert.equal(await ran, undefined);
  });
});

// Tests of the attempt and throttle counts that a handler can read.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Throttle, Windlass } from "windlass-queue";
import { HELPERS, quiet } from "./support/rules.js";
import { server, startWorker } from "./support/server.js";

it("a step after isLastAttempt() does not revive the job, but one before it does", async (t) => {
  const site = await server(t);
  const jobs = site.client();
  const main = jobs.define("main", { maxAttempts: 2, backoff: "fixed:1ms" });
  const answers = [];
  const handler = main.handle(async (_, job) => {
    if (job.attempt === 2) await job.step("progress", () => {});
    if (job.isLastAttempt()) await job.step("refund", () => {});
    answers.push(job.isLastAttempt());
    throw new Error("cannot ship");
  });
  startWorker(t, jobs, [handler]);
  await site.state(await main.enqueue(), "dead");
  assert.deepEqual(answers, [false, false, true]);
});

it("a throttle stores its cause", async (t) => {
  const site = await server(t);
  const jobs = site.client();
  const main = jobs.define("main", { maxAttempts: 1 });
  const cause = new Error("fetch failed", { cause: new Error("status 429") });
  startWorker(t, jobs, [
    main.handle((_, job) =>
      job.step(`last ${job.isLastAttempt()}`, () => {}).then(() => new Throttle("3600", { cause })),
    ),
  ]);
  const job = await site.state(await main.enqueue(), "scheduled");
  assert.deepEqual([JSON.stringify(job.attempts).includes("status 429"), site.logged.slice(1)], [true, []]);
});

it("a throttle stores only the status of a response", async (t) => {
  const site = await server(t);
  const jobs = site.client();
  const main = jobs.define("main");
  const cause = new Response("", { status: 429, headers: { "set-cookie": "session=1" } });
  startWorker(t, jobs, [main.handle(() => new Throttle("3600", { cause }))]);
  const job = await site.state(await main.enqueue(), "scheduled");
  assert.equal(job.attempts[0].error, "a response with the status 429");
});

it("Throttle takes any value of Retry-After", () => {
  const texts = ["120", "2m", "1.5", null, "", "soon", "-1", new Date(0).toUTCString()];
  assert.deepEqual(
    texts.map((text) => new Throttle(text).delayMs / 1_000),
    [120, 120, 1.5, 1, 1, 1, 1, 1],
  );
  assert.equal(Math.round(new Throttle(new Date(Date.now() + 7_200_000).toUTCString()).delayMs / 3_600_000), 2);
});

it("throttles are counted, and they and rates follow the test clock", async (t) => {
  const { runAll, advance } = await HELPERS.server(t);
  const jobs = new Windlass({ logger: quiet });
  const [hook, mail] = [jobs.define("hook", { group: "acme" }), jobs.define("mail", { queue: "mail" })];
  await jobs.putLimit("mail", { rate: "1/h" });
  await jobs.enqueueMany([hook.job(), mail.job(), mail.job()]);
  const runs = [];
  for (const throttles of [0, 1]) {
    await runAll([
      hook.handle((_, job) => (runs.push(job.throttles), new Throttle("1h"))),
      mail.handle(() => runs.push("mail")),
    ]);
    assert.deepEqual(runs.splice(0).sort(), [throttles, "mail"]);
    await advance("3h");
  }
});

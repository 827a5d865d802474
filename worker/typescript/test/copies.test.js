// Tests of a process with two copies of the package: the ES modules and the CommonJS build.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { it } from "node:test";
import * as own from "windlass-queue";
import { defer, server, startWorker, TIMEOUT_MS } from "./support/server.js";

const require = createRequire(import.meta.url);
const other = require("../dist/cjs/index.js");

it("Node loads one copy for import and require", () => {
  assert.equal(require("windlass-queue").Windlass, own.Windlass);
  assert.notEqual(other.Windlass, own.Windlass);
});

it("instanceof gives the same answers for the errors of both copies", () => {
  const names = Object.keys(own).filter((name) => own[name].prototype instanceof Error);
  assert.ok(names.length >= 14);
  for (const thrown of names) {
    for (const caught of names) {
      const expected = thrown === caught || Object.prototype.isPrototypeOf.call(own[caught], own[thrown]);
      assert.equal(
        Object.create(other[thrown].prototype) instanceof own[caught],
        expected,
        `${thrown} instanceof ${caught}`,
      );
    }
  }
  class Declined extends own.Dead {}
  const answers = [new Declined(), new own.Dead(), null, "Dead", Object.assign(new Error(), { name: "Dead" })].map(
    (value) => [value instanceof Declined, value instanceof other.Dead],
  );
  assert.deepEqual(answers, [
    [true, true],
    [false, true],
    [false, false],
    [false, false],
    [false, false],
  ]);
});

it("a worker runs the handlers and understands the outcomes of the other copy", async (t) => {
  const site = await server(t);
  const jobs = new other.Windlass({
    url: site.url,
    giveUpAfter: TIMEOUT_MS,
    logger: { info() {}, warn() {}, error() {} },
  });
  const charge = jobs.define("charge", { maxAttempts: 3, backoff: "fixed:1ms" });
  const outcomes = {
    dead: new other.Dead("declined"),
    snooze: new other.Snooze("1h"),
    retry: new other.Retry({ after: "1h" }),
  };
  const [dead, snoozed, retried] = await site
    .client()
    .enqueueMany(Object.keys(outcomes).map((name) => charge.job(name)));
  startWorker(t, jobs, [charge.handle((name) => Promise.reject(outcomes[name]))]);
  await assert.rejects(dead.result(), other.JobFailed);
  const ended = [await site.job(dead), await site.state(snoozed, "scheduled"), await site.state(retried, "retrying")];
  assert.deepEqual(
    ended.map(({ attempt }) => attempt),
    [1, 0, 1],
  );
  assert.ok(ended[2].run_at - ended[2].enqueued_at > 3_000_000);
});

it("the fake of one copy redirects the clients of both", async (t) => {
  const site = await server(t);
  const queue = require("../dist/cjs/testing.js").fake();
  defer(t, queue.restore);
  const jobs = site.client();
  const double = jobs.define("double");
  const run = await jobs.chain(double.job(2), double).start();
  await queue.runAll([double.handle((n) => 2 * n)]);
  assert.deepEqual([await run.result(), await site.list()], [8, []]);
});

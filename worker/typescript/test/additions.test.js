// Tests that a batch gets each job once, however the requests are split or encoded.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import fc from "fast-check";
import { derivedId } from "../dist/common/ids.js";
import { canonicalJson } from "../dist/common/canonical-json.js";
import { problem, proxy, range, server, startWorker, TIMEOUT_MS } from "./support/server.js";

const WAIT = { timeout: TIMEOUT_MS };

/** Starts a proxy that refuses additions of more than `limit.jobs` jobs for their size, and all after `limit.requests`. */
async function limited(t, site, limit) {
  const front = await proxy(t, site, ({ path, body }, forward) => {
    if (!/\/nodes\/.*\/jobs/.test(path)) return forward();
    if (JSON.parse(body).length > limit.jobs) return { status: 413, body: "" };
    return limit.requests-- > 0 ? forward() : problem(403, "denied");
  });
  return site.client({ url: front.url });
}

async function startBatch(jobs) {
  const flow = jobs.workflow();
  flow.batch("all");
  const run = await flow.start();
  return [run, async () => (await run.status()).nodes.all.batch.total];
}

describe("additions", { concurrency: 2 }, () => {
  it("do not depend on how an earlier fill was halved", async (t) => {
    const limit = {};
    const jobs = await limited(t, await server(t), limit);
    const echo = jobs.define("echo");
    for (const [first, second] of [
      [4, 16],
      [8, 2],
      [2, 8],
      [16, 4],
    ]) {
      const [run, total] = await startBatch(jobs);
      const add = () =>
        run.add(
          "all",
          range(16).map((n) => echo.job(n)),
          { idempotencyKey: "a" },
        );
      Object.assign(limit, { jobs: first, requests: 1 });
      await add().catch((error) => assert.equal(error.code, "denied"));
      assert.equal(await total(), first);
      Object.assign(limit, { jobs: second, requests: Infinity });
      await add();
      assert.equal(await total(), 16, `${first}, ${second}`);
    }
  });

  it("run each child once if a later attempt of the parent is not halved", async (t) => {
    const limit = { jobs: 4, requests: 2 };
    const jobs = await limited(t, await server(t), limit);
    const [echo, main] = [jobs.define("echo"), jobs.define("main", { maxAttempts: 1 })];
    const calls = [];
    startWorker(t, jobs, [
      echo.handle((n) => (calls.push(n), n)),
      main.handle((_, job) =>
        job.runAll(
          "all",
          range(16).map((n) => echo.job(n)),
        ),
      ),
    ]);
    const handle = await main.enqueue();
    await assert.rejects(handle.result(WAIT), { reason: /denied/ });
    Object.assign(limit, { jobs: 16, requests: Infinity });
    await handle.retry();
    assert.deepEqual([await handle.result(WAIT), calls.length], [range(16), 16]);
  });

  it("do not depend on the order of keys, and recognise those of version 0.1.1", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const echo = jobs.define("echo");
    const [run, total] = await startBatch(jobs);
    for (const payload of [
      { b: 1, a: 2 },
      { a: 2, b: 1 },
      { b: 1, a: 2 },
    ])
      await run.add("all", [echo.job(payload)], { idempotencyKey: "new" });
    assert.equal(await total(), 1);
    const headers = { "idempotency-key": `${await derivedId('"add old"\n["default",null,"echo"]{"b":1,"a":2}')}.1` };
    await fetch(`${site.url}/api/v1/workflows/${run.name}/nodes/all/jobs`, {
      method: "POST",
      headers,
      body: '[{"kind":"echo","payload":{"b":1,"a":2}}]',
    });
    await jobs.getWorkflow(run.name).add("all", [echo.job({ b: 1, a: 2 })], { idempotencyKey: "old" });
    assert.equal(await total(), 2);
  });

  it("hash a text that keeps the value and ignores the order of keys", () => {
    const reversed = (_, value) =>
      Object(value) === value && !Array.isArray(value) ? Object.fromEntries(Object.entries(value).reverse()) : value;
    const property = fc.property(fc.jsonValue(), (value) => {
      const json = JSON.stringify(value);
      assert.equal(canonicalJson(JSON.stringify(value, reversed)), canonicalJson(json));
      assert.deepEqual(JSON.parse(canonicalJson(json)), JSON.parse(json));
    });
    fc.assert(property, { seed: 54, numRuns: 300 });
    assert.notEqual(canonicalJson('{"a":9007199254740993}'), canonicalJson('{"a":9007199254740992}'));
  });
});

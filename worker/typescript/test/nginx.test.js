// Tests of the client and the worker behind a real nginx with a path prefix.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import fc from "fast-check";
import { segment } from "../dist/transport/names.js";
import { MANUAL, NGINX, nginx } from "./support/nginx.js";
import { range, server, startWorker, TIMEOUT_MS } from "./support/server.js";

const WAIT = { timeout: TIMEOUT_MS };
const DEFAULTS = "server { listen 8080; location /queue/ { proxy_pass http://127.0.0.1:7420/; } }";
const NAMES = ["copy photos/a.jpg", "a/../b", "a//b/", "100%2F", "why?#", "+.", "+base64", "a\\b;c", "照片 +1"];

if (!NGINX) console.error("SKIP(nginx): nginx is not installed; on Debian, install nginx-light");

/** Uses each name as that of a step, a signal and a routing key, and queues and a schedule with a slash. */
async function checkNames(t, site, url) {
  const jobs = site.client({ url });
  const main = jobs.define("main", { queue: "team/mail", maxAttempts: 1 });
  jobs.limit("team/mail", { atOnce: 3 });
  jobs.schedule("team/nightly", main.job(), { every: "1d" });
  jobs.subscribe("#", { queue: "team/news" });
  await jobs.apply();
  assert.equal((await site.api("GET", "/schedules"))[0].name, "team/nightly");
  assert.ok(await jobs.deleteSchedule("team/nightly"));
  for (const name of NAMES) assert.equal((await jobs.publish(name)).queues, 1);
  assert.deepEqual((await site.list("queue:team/news")).map(({ kind }) => kind).sort(), NAMES.toSorted());
  assert.equal(await jobs.purge("team/news"), NAMES.length);

  const handle = await main.enqueue();
  for (const name of NAMES) await handle.signal(`${name} signal`, name);
  const worker = site.client({ url });
  const handler = worker.define("main", { queue: "team/mail" }).handle(async (_, job) => {
    const values = [];
    for (const name of NAMES) values.push([await job.step(name, () => name), await job.waitFor(`${name} signal`)]);
    return values;
  });
  startWorker(t, worker, [handler]);
  assert.deepEqual(
    await handle.result(WAIT),
    NAMES.map((name) => [name, name]),
  );
}

describe("behind nginx", { concurrency: 3, skip: !NGINX }, () => {
  it("names arrive unchanged", async (t) => {
    const site = await server(t);
    await checkNames(t, site, `${await nginx(t, site, DEFAULTS)}/queue`);
  });

  it("batches are halved until the default size limit lets them pass", async (t) => {
    const site = await server(t);
    const jobs = site.client({ url: `${await nginx(t, site, DEFAULTS)}/queue` });
    const row = jobs.define("row");
    const rows = () => range(100).map(() => row.job("x".repeat(25_000)));
    assert.equal((await jobs.enqueueMany(rows())).length, 100);
    const flow = jobs.workflow();
    const batch = flow.batch("rows");
    assert.equal(await (await flow.start()).fill(batch, rows()), 100);
    const outcomes = await Promise.allSettled([1, 2, 3, 1_500_000, 4].map((length) => row.enqueue("x".repeat(length))));
    assert.deepEqual(
      outcomes.map(({ reason }) => reason?.status),
      [undefined, undefined, undefined, 413, undefined],
    );
    assert.match(outcomes[3].reason.message, /client_max_body_size/);
    assert.equal(await jobs.count({ kind: "row" }), 204);
  });

  it("the manual's configuration also passes large payloads and steps", async (t) => {
    const site = await server(t);
    const jobs = site.client({ url: `${await nginx(t, site, MANUAL)}/queue` });
    const copy = jobs.define("copy", { maxAttempts: 1 });
    startWorker(t, jobs, [copy.handle(async (text, job) => (await job.step("copy photos/a.jpg", () => text)).length)]);
    assert.equal(await (await copy.enqueue("x".repeat(1_500_000))).result(WAIT), 1_500_000);
  });
});

describe("names in Base64", () => {
  it("keep any name", () => {
    const property = fc.property(fc.string({ unit: "grapheme" }), fc.constantFrom("/", "%", "?"), (text, fragile) => {
      const path = `/steps/${segment(text + fragile)}/wait`;
      assert.match(path, /^\/steps\/\+base64\/[\w-]+\/wait$/);
      assert.equal(Buffer.from(path.split("/")[3], "base64url").toString(), text + fragile);
    });
    fc.assert(property, { seed: 53 });
  });
});

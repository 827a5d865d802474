// Tests of namespaces, and of jobs that are spread over several. Separate servers play the namespaces, so that one can fail.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Unreachable, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { jobBytes, Rendezvous } from "../dist/client/rendezvous.js";
import { gate, problem, proxy, range, server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

const NAMES = ["orders-0", "orders-1"];
/** A group of each namespace. */
const GROUPS = ["globex", "acme"];
const WAIT = { timeout: TIMEOUT_MS };

/** Starts a server for each namespace, behind one proxy. The namespace `away` responds with status 503. */
async function cluster(t) {
  const sites = await Promise.all(NAMES.map(() => server(t)));
  const all = { sites, away: undefined, before: () => {} };
  const intercept = async (request, forward) => {
    await all.before(request);
    return request.path.startsWith(`/n/${all.away}/`) ? problem(503, "unavailable") : forward();
  };
  Object.assign(
    all,
    await proxy(t, { namespaces: Object.fromEntries(NAMES.map((name, index) => [name, sites[index]])) }, intercept),
  );
  all.client = (options) => sites[0].client({ url: all.url, spread: NAMES, ...options });
  return all;
}

describe("spread", { concurrency: 3 }, () => {
  it("chooses the namespaces of the shared test vectors", async () => {
    const { namespaces, cases } = JSON.parse(
      readFileSync(join(import.meta.dirname, "../../spread-vectors.json"), "utf8"),
    );
    const keys = await Promise.all(
      cases.map(({ job }) => jobBytes({ fields: job, payload: JSON.stringify(job.payload) }, job.id)),
    );
    for (const names of [namespaces, namespaces.toReversed()]) {
      const rendezvous = new Rendezvous(names);
      assert.deepEqual(
        keys.map((key) => names[rendezvous.choose(key)]),
        cases.map(({ namespace }) => namespace),
      );
    }
  });

  it("refuses invalid lists, and gives each namespace its token", () => {
    for (const [options, cause] of [
      [{ spread: [] }, /1 to 64/],
      [{ spread: range(65).map((n) => `n${n}`) }, /1 to 64/],
      [{ spread: 4 }, /array of strings/],
      [{ spread: "a, b, a" }, /a twice/],
      [{ spread: ["a", "../b"] }, /"..\/b"/],
      [{ spread: ["商店"] }, /商店/],
      [{ spread: "a,b", url: "http://127.0.0.1:7420/n/shop/" }, /cannot be combined/],
      [{ spread: "a,b", token: "wl_1_x.a, wl_2_y.c" }, /for the namespace b/],
    ]) {
      assert.throws(() => new Windlass(options).producer.members, cause);
    }
    const endpoints = (options) => new Windlass(options).producer.members.map(({ endpoint }) => endpoint);
    const three = endpoints({
      url: "a:1, b:1/",
      spread: "\ufeffx, y.x ,default,\n",
      token: "wl_1_s.y.x, wl_2_s, wl_3_s.x",
    });
    assert.deepEqual(
      three.map(({ headers }) => headers.authorization),
      ["Bearer wl_3_s.x", "Bearer wl_1_s.y.x", "Bearer wl_2_s"],
    );
    assert.deepEqual(three[1].urls, ["http://a:1/n/y.x", "http://b:1/n/y.x"]);
    assert.equal(endpoints({ spread: "x", token: "pass, word" })[0].headers.authorization, "Bearer pass, word");
  });

  it("uses a URL with a namespace for every request and node", async (t) => {
    const all = await cluster(t);
    // Only the second prefix reaches the second server, and the first node is away.
    all.away = NAMES[0];
    const jobs = all.client({ url: `${all.url}/n/orders-0/, ${all.url}/n/orders-1/api/v1`, spread: undefined });
    const double = jobs.define("double");
    jobs.limit("default", { atOnce: 3 });
    const stop = startWorker(t, jobs, [double.handle((n) => 2 * n)]);
    assert.equal(await (await double.enqueue(4)).result(WAIT), 8);
    await stop();
    assert.equal((await all.sites[1].list()).length, 1);
    assert.ok(all.requests.every(({ path }) => path.startsWith("/n/")));
  });

  it("does not take an unknown route for a missing job", async (t) => {
    const body = JSON.stringify({ code: "not_found", detail: "there is nothing here", reason: "unknown_route" });
    const { url } = await proxy(t, {}, () => ({ status: 404, body }));
    await assert.rejects(new Windlass({ url, spread: NAMES, giveUpAfter: TIMEOUT_MS }).define("ship").findByKey("a"), {
      code: "unsupported",
    });
  });

  it("keeps groups together and handles in order", async (t) => {
    const { sites, client } = await cluster(t);
    const jobs = client();
    const ship = jobs.define("ship");
    const handles = await jobs.enqueueMany(range(40).map((n) => ship.job(n, { group: GROUPS[n % 2] })));
    for (const [n, handle] of handles.entries()) assert.equal((await sites[n % 2].job(handle)).payload, n);
    await jobs.enqueueMany(range(100).map((n) => ship.job(n, { queue: "free" })));
    for (const site of sites) assert.ok((await site.list("queue:free")).length > 10);
    await ship.enqueue(1, { queue: "rare" });
    assert.deepEqual([await jobs.purge("free"), await jobs.purge("rare")], [100, 1]);
  });

  it("keeps unique keys and idempotency keys unique", async (t) => {
    const { sites, client } = await cluster(t);
    const reindex = client().define("reindex", { unique: { by: ["shop"] } });
    for (const shop of range(20)) {
      const [first, second] = [
        await reindex.enqueue({ shop, reason: "a" }),
        await reindex.enqueue({ shop, reason: "b" }),
      ];
      assert.deepEqual([second.duplicate, second.id, (await reindex.find({ shop })).id], [true, first.id, first.id]);
      const once = async () =>
        (await reindex.enqueue({ shop }, { unique: false, idempotencyKey: `shop-${shop}` })).duplicate;
      assert.deepEqual([await once(), await once()], [false, true]);
    }
    for (const site of sites) assert.ok((await site.list()).length > 0);
    assert.equal(await reindex.find({ shop: 99 }), undefined);
  });

  it("finds a job by its id in any namespace, and does not call it unknown during an outage", async (t) => {
    const all = await cluster(t);
    const ship = all.client().define("ship", { delay: "1h" });
    const ids = [];
    for (const n of range(12)) {
      const handle = await ship.enqueue(n, { group: GROUPS[n % 2], unique: { key: String(n) } });
      assert.equal((await ship.findByKey(String(n))).id, handle.id);
      const found = ship.byId(handle.id);
      await found.update({ priority: 3 });
      await found.cancel();
      await assert.rejects(found.cancel(), { code: "conflict" });
      await found.retry();
      assert.deepEqual([(await found.status()).state, (await all.sites[n % 2].job(handle)).priority], ["ready", 3]);
      ids.push(handle.id);
    }
    all.away = NAMES[0];
    const impatient = all.client({ giveUpAfter: "3s" }).define("ship");
    await assert.rejects(impatient.byId(ids[0]).status(), Unreachable);
    assert.equal((await impatient.byId(ids[1]).status()).state, "ready");
  });

  it("stores schedules once and other declarations everywhere", async (t) => {
    const { sites, client } = await cluster(t);
    const [jobs, received] = [client(), []];
    const orders = jobs.subscribe("orders.*", { queue: "billing" });
    jobs.schedule("nightly", jobs.define("report").job(), { cron: "0 3 1 1 *" });
    await jobs.apply();
    for (const n of range(2)) assert.equal((await jobs.publish("orders.paid", n, { group: GROUPS[n] })).queues, 1);
    await work(jobs, [orders.handle((n) => void received.push(n))], { untilEmpty: true, handleSignals: false });
    assert.deepEqual(received.sort(), [0, 1]);
    assert.deepEqual(
      await Promise.all(sites.map(async (site) => (await site.api("GET", "/schedules")).length)),
      [1, 0],
    );
    await assert.rejects(jobs.backup("unused"), /\/n\/orders-0/);
  });

  it("gives namespaces with a backlog their turns, also for handlers of many jobs", async (t) => {
    const jobs = (await cluster(t)).client();
    const [ship, double, order] = [jobs.define("ship"), jobs.define("double"), []];
    await jobs.enqueueMany(GROUPS.flatMap((group) => range(30).map((n) => ship.job(n, { group }))));
    const handles = await jobs.enqueueMany(range(40).map((n) => double.job(n, { group: GROUPS[n % 2] })));
    const handlers = [
      ship.handle((_, job) => (order.push(job.group), sleep(20))),
      double.handleMany((all) => all.map((n) => 2 * n), { maxJobs: 10 }),
    ];
    await work(jobs, handlers, { concurrency: 1, untilEmpty: true, handleSignals: false });
    assert.equal(order.length, 60);
    for (const group of GROUPS)
      assert.ok(order.slice(0, 30).filter((each) => each === group).length >= 8, order.join());
    for (const [n, handle] of handles.entries()) assert.equal(await handle.result(WAIT), 2 * n);
  });

  it("lets one namespace use all slots, and releases a job that gets none", async (t) => {
    const all = await cluster(t);
    const [jobs, started, isWaiting, isFull, mayEnd] = [all.client(), [], gate(), gate(), gate()];
    all.before = ({ path, body }) =>
      path === "/n/orders-1/fetch" && JSON.parse(body).wait_ms > 0 && (isWaiting.open(), isFull);
    const hold = jobs.define("hold");
    const stop = startWorker(
      t,
      jobs,
      [hold.handle((_, job) => (started.push(job.group), mayEnd.then(() => job.attempt)))],
      { concurrency: 4 },
    );
    await isWaiting;
    const handles = await jobs.enqueueMany(range(6).map((n) => hold.job(n, { group: GROUPS[0] })));
    await until(() => started.length === 4);
    handles.push(await hold.enqueue(6, { group: GROUPS[1] }));
    isFull.open();
    await until(() =>
      all.requests.some(({ path, body }) => path === "/n/orders-1/reports" && body.includes('"release"')),
    );
    assert.deepEqual(started, Array(4).fill(GROUPS[0]));
    mayEnd.open();
    for (const handle of handles) assert.equal(await handle.result(WAIT), 1);
    await stop();
    for (const site of all.sites) assert.deepEqual(await site.api("GET", "/workers"), []);
  });

  it("works in real namespaces with a token for each", async (t) => {
    const admin = "an-admin-token-for-this-test";
    const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: admin } });
    const api = (name, method, path, body) =>
      site
        .client({ url: `${site.url}/n/${name}`, token: admin })
        .producer.members[0].call(method, path, undefined, { body });
    for (const name of NAMES) await site.api("PUT", `/namespaces/${name}`);
    const tokens = await Promise.all(
      NAMES.map((name) => api(name, "POST", "/tokens", '{"name":"app","role":"admin"}')),
    );
    const jobs = site.client({ spread: NAMES, token: tokens.map(({ secret }) => secret).join(", ") });
    const double = jobs.define("double");
    const handles = await jobs.enqueueMany(range(5).map((n) => double.job(n, { group: GROUPS[n % 2] })));
    assert.deepEqual(
      await Promise.all(NAMES.map(async (name) => (await api(name, "GET", "/jobs")).jobs.length)),
      [3, 2],
    );
    const handlers = [double.handle((n) => 2 * n)];
    await work(jobs, handlers, { untilEmpty: true, handleSignals: false });
    assert.deepEqual(await Promise.all(handles.map(({ id }) => double.byId(id).result(WAIT))), [0, 2, 4, 6, 8]);
    const mistyped = site.client({ spread: [NAMES[0], "ordres-1"], token: admin });
    await assert.rejects(work(mistyped, handlers, { handleSignals: false }), /no namespace ordres-1/);
  });

  it("serves the other namespaces while one is away", async (t) => {
    const all = await cluster(t);
    const jobs = all.client();
    const ship = jobs.define("ship");
    const handles = await jobs.enqueueMany(GROUPS.map((group) => ship.job(group, { group })));
    jobs.limit("default", { atOnce: 5 });
    all.away = NAMES[0];
    startWorker(t, jobs, [ship.handle((group, job) => job.progress(50).then(() => group))], { concurrency: 1 });
    assert.equal(await handles[1].result(WAIT), GROUPS[1]);
    all.away = undefined;
    assert.equal(await handles[0].result(WAIT), GROUPS[0]);
  });
});

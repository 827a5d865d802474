// Checks the TypeScript client in unusual situations. Arguments: address, the client's file.

import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const { Client, ResultLost, WindlassError, Worker } = await import(pathToFileURL(process.argv[3]).href);
const url = process.argv[2];
const client = new Client(url);
const logged = [];
console.error = (line) => logged.push(line);

// Any text can be used as a key.
const keys = ["jürgen", "订单-7", "订单-8", "two\nlines", "x".repeat(300), "x".repeat(301), " "];
const withKey = (key) => client.enqueue("k", null, { queue: "keys", key });
const ids = await Promise.all(keys.map(withKey));
assert.equal(new Set(ids).size, keys.length);
assert.deepEqual(await Promise.all(keys.map(withKey)), ids);
assert.equal(await withKey("sha256:" + createHash("sha256").update("jürgen").digest("hex")), ids[0]);
assert.throws(() => new Client(url, { headers: { Authorization: "wl_…" } }), /Authorization/);
await assert.rejects(client.wait(ids[0], 50), { code: "timeout" });

// A call that would change or drop something is refused.
const lossy = [new Map(), new Set(), new Date(), new Uint8Array(1), new (class Order {})(), Number.NaN, 2 ** 53, () => {}, [undefined]];
for (const value of lossy) {
  await assert.rejects(client.enqueue("k", { value }), TypeError);
  await assert.rejects(client.publish("news", [value]), TypeError);
}
const plain = { text: "9007199254740993 \" 9007199254740993", id: 2 ** 53 - 1, large: 1e300, small: 0.1234567890123456 };
assert.deepEqual((await client.job(await client.enqueue("k", { ...plain, absent: undefined }))).payload, plain);
await assert.rejects(client.enqueue("k", null, { key: "" }), TypeError);
await assert.rejects(client.enqueue("k", null, { key: "a", id: randomUUID() }), TypeError);
const taken = await client.enqueue("k", null, { id: randomUUID() });
await assert.rejects(client.enqueue("other", null, { id: taken }), { code: "idempotency_key_reused" });

// Cloudflare's statuses for an outage, and the page of a proxy, are retried. A redirect does not count as an enqueue.
const responses = [[520, ""], [524, ""], [200, "<html>"], [201, '{"id":"stored"}'], [301, ""], [200, '{"jobs":[]}']];
const agents = new Set();
const proxy = createServer((request, response) => {
  const [status, body] = responses.shift();
  agents.add(request.headers["user-agent"]);
  response.writeHead(status, { location: "/moved", connection: "close" }).end(body);
}).listen(0, "127.0.0.1");
await once(proxy, "listening");
const proxied = new Client(`http://127.0.0.1:${proxy.address().port}`);
assert.equal(await proxied.enqueue("k"), "stored");
await assert.rejects(proxied.enqueue("k"), /redirects/);
assert.deepEqual([...agents], ["windlass-typescript/2"]);
proxy.close();

const order = [];
const slow = async (payload, job) => {
  order.push(`start ${payload}`);
  if (payload === 1) {
    await new Promise((stopped) => job.signal.addEventListener("abort", stopped));
    await sleep(300);
  }
  order.push(`end ${payload}`);
};
const worker = new Worker(url, { queues: "mail" })
  .handle("answer", () => 42)
  .handle("fails", () => assert.fail("broken handler"))
  .handle("unfinished", () => ({ sent: [1].map(async () => {}) }))
  .handle("returns error", () => new Error("returned"))
  .handle("large", () => "x".repeat(1_100_000))
  .handle("no json", () => new Map([[1, 2]]))
  .handle("slow", slow);
const running = worker.run();
const enqueue = (kind, payload, options) => client.enqueue(kind, payload, { queue: "mail", max_attempts: 1, ...options });

// The start and failures are logged.
await client.wait(await enqueue("fails"));
assert.match(logged[0], /queues: mail;/);
assert.match(logged[1], /broken handler\n +at /);

// A job does not succeed with work that has not ended, and a result that cannot be stored is not taken for `null`.
assert.match((await client.wait(await enqueue("unfinished"))).reason, /promise/);
assert.match((await client.wait(await enqueue("returns error"))).reason, /Error: returned/);
const unstored = await client.wait(await enqueue("no json"));
assert.throws(() => unstored.result, /not kept.*Map/);
await client.request("POST", "/workflows", { name: "w", nodes: { a: { kind: "large", queue: "mail" } } });
for (let tries = 0; (await client.jobs('state:dead error:"not kept"').next()).done; tries++) {
  assert.ok(tries < 3_000);
  await sleep(20);
}

// No handler and no caller gets a rounded integer.
const body = '{"kind":"answer","queue":"mail","max_attempts":1,"payload":{"id":9007199254740993}}';
const posted = await fetch(`${url}/api/v1/jobs`, { method: "POST", headers: { "content-type": "application/json" }, body });
const inexact = await client.wait((await posted.json()).id);
assert.match(inexact.reason, /beyond 2\^53/);
assert.throws(() => inexact.payload, /beyond 2\^53/);

// A result that is no longer kept is an error only for callers that read it.
const old = await client.wait(await enqueue("answer"));
assert.equal(old.result, 42);
await client.request("PUT", "/queues/mail/retention", { finished_max: 1, succeeded_ms: 0 });
await client.wait(await enqueue("answer"));
for (let tries = 0; (await client.job(old.id)).kind && tries < 3_000; tries++) await sleep(20);
const forgotten = await client.wait(old.id);
assert.equal(JSON.parse(JSON.stringify(forgotten)).state, "succeeded");
assert.throws(() => forgotten.result, ResultLost);

// The next job of an ordered group waits until the handler of a timed-out job has returned.
await client.request("PUT", "/queues/mail/groups", { groups: "*", in_order: true });
const first = await enqueue("slow", 1, { group: "g", timeout_ms: 200 });
await client.wait(await enqueue("slow", 2, { group: "g" }));
assert.deepEqual(order, ["start 1", "end 1", "start 2", "end 2"]);
assert.equal((await client.job(first)).state, "dead");
worker.stop();
await running;

// A stop repeats a job with one attempt only if it has `redeliver`.
const interrupted = await Promise.all([{}, { "windlass-redeliver": "1" }].map((headers) => enqueue("endless", null, { queue: "once", headers })));
let begun = 0;
const hasty = new Worker(url, { queues: "once", stopTimeoutMs: 0 });
await hasty.handle("endless", () => new Promise(() => ++begun === 2 && setTimeout(() => hasty.stop()))).run();
assert.deepEqual(await Promise.all(interrupted.map(async (id) => (await client.job(id)).state)), ["dead", "ready"]);

// A job that arrives after the stop is released without being started.
const late = await enqueue("slow", 3, { queue: "late" });
const stopping = new Worker(url, { queues: "late" }).handle("slow", slow);
stopping.client.request = (...request) => {
  if (request[1] === "/fetch") stopping.stop();
  return client.request(...request);
};
await stopping.run();
const { state, attempt } = await client.job(late);
assert.deepEqual([order.length, state, attempt], [4, "ready", 0]);

// An unreachable server is logged once.
const alone = new Worker(url);
let calls = 0;
alone.client.request = async () => {
  if (++calls === 3) alone.stop();
  throw new WindlassError(0, "unreachable", "connection refused", 10);
};
await alone.run();
assert.equal(logged.filter((line) => line.includes("connection refused")).length, 1);
console.log("all checks passed");

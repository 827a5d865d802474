// Tests of enqueues on upgraded connections: their results, the fallback to HTTP, and failures.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import fc from "fast-check";
import { Unreachable } from "windlass-queue";
import { Connection } from "../dist/transport.js";
import { HAPROXY, haproxy } from "./support/haproxy.js";
import { MANUAL, NGINX, nginx } from "./support/nginx.js";
import { node, project } from "./support/project.js";
import { enqueueUntil, httpRelay, REFUSAL, relay, untilUpgraded } from "./support/relay.js";
import { defer, gate, range, server, temporaryFolder, TIMEOUT_MS, until } from "./support/server.js";

const ADMIN = "an-admin-token-for-this-test";
const SWITCH = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: windlass\r\n\r\n";
const ACCEPTANCE = "\x02\0\0\0\x65\0";

/** Returns the sorted payloads of the jobs in the default queue. */
async function payloadsOf(jobs) {
  const payloads = [];
  for await (const { payload } of jobs.list({ queue: "default" })) payloads.push(payload);
  return payloads.sort((a, b) => a - b);
}

/** Starts a server, and a client that has an upgraded connection to it. */
async function upgraded(t, options) {
  const site = await server(t);
  const front = await relay(t, site);
  const jobs = site.client({ url: front.url, ...options });
  await untilUpgraded(jobs, front);
  return { site, front, jobs, send: jobs.define("send") };
}

/** Makes `fault` handle the next response to a frame. */
function onNextResponse(front, fault) {
  front.onResponse = (...args) => {
    front.onResponse = undefined;
    fault(...args);
  };
}

describe("an upgraded connection", { concurrency: 4 }, () => {
  it("is closed when it is idle, and a burst opens only a few", async (t) => {
    const { front, jobs } = await upgraded(t);
    let most = 0;
    for (let round = 0; round < 10 || (most < 4 && round < 200); round++) {
      await Promise.all(range(24).map((n) => jobs.define("send", { queue: `q${n}` }).enqueue(n)));
      most = Math.max(most, front.upgraded.size);
    }
    assert.ok(most === 4, `${most} connections`);
    await until(() => front.upgraded.size === 0);
    await untilUpgraded(jobs, front);
  });

  it("gives generated jobs the same results and errors as HTTP", async (t) => {
    const site = await server(t, { args: ["--test"] });
    const sides = [];
    for (const front of [await relay(t, site), await httpRelay(t, site)]) {
      const name = `side${sides.length}`;
      await site.api("PUT", `/namespaces/${name}`, {});
      const jobs = site.client({ url: `${front.url}/n/${name}` });
      jobs.limitLength("short", { maxLength: 2 });
      await jobs.apply();
      sides.push({ front, jobs });
    }
    const word = fc.constantFrom("a", "b", "照片");
    const options = fc.record(
      {
        queue: fc.constantFrom("short", "team/mail"),
        priority: fc.integer({ min: -128, max: 127 }),
        maxAttempts: fc.integer({ min: 1, max: 100 }),
        timeout: fc.integer({ min: 1_000, max: 1e6 }),
        delay: fc.nat(1e6),
        expiresIn: fc.constant("1d"),
        retention: fc.nat(1e6),
        redeliver: fc.boolean(),
        group: word,
        needs: fc.constant(["gpu"]),
        tags: fc.array(word, { maxLength: 2 }),
        // Only the server checks the value of this header.
        headers: fc.dictionary(fc.oneof(word, fc.constant("windlass-unique")), fc.string({ unit: "grapheme" })),
        idempotencyKey: fc.nat(12).map(String),
        unique: fc.record({ key: word, onConflict: fc.constantFrom("skip", "refuse", "replace") }),
      },
      { requiredKeys: [] },
    );
    const sparse = fc
      .tuple(options, fc.infiniteStream(fc.boolean()))
      .map(([all, coins]) => Object.fromEntries(Object.entries(all).filter(() => coins.next().value)));
    const payload = fc.oneof(word, fc.string({ unit: "grapheme" }), fc.jsonValue({ maxDepth: 2 }));
    const calls = fc.tuple(word, fc.array(payload, { minLength: 1, maxLength: 3 }), sparse);
    const outcomeOf = async ({ jobs }, [kind, payloads, own]) => {
      try {
        const handles = await jobs.enqueueMany(payloads.map((value) => jobs.define(kind).job(value, own)));
        const stored = handles.map(({ id, queue }) => jobs.producer.members[0].get(id, queue));
        return { duplicates: handles.map(({ duplicate }) => duplicate), stored: await Promise.all(stored) };
      } catch (error) {
        return { ...error, message: error.message };
      }
    };
    const withoutIds = (outcome) => JSON.parse(JSON.stringify(outcome).replace(/\w{8}(-\w{4}){3}-\w{12}/g, "ID"));
    await untilUpgraded(sides[0].jobs, sides[0].front);
    const [{ posts, frames }, seen] = [sides[0].front, new Set()];
    for (const call of fc.sample(calls, { seed: 109, numRuns: 150 })) {
      const [framed, posted] = (await Promise.all(sides.map((side) => outcomeOf(side, call)))).map(withoutIds);
      assert.deepEqual(framed, posted, JSON.stringify(call));
      seen.add(framed.code ?? framed.duplicates?.includes(true));
    }
    for (const expected of [false, true, "conflict", "queue_full", "idempotency_key_reused", "invalid"])
      assert.ok(seen.has(expected), `${expected} is not in ${[...seen]}`);
    assert.deepEqual([sides[0].front.posts, sides[1].front.frames], [posts, 0]);
    assert.ok(sides[0].front.frames > frames + 100);
  });

  it("takes merged enqueues and the largest frame, and leaves a larger body to HTTP", async (t) => {
    const { front, jobs, send } = await upgraded(t);
    await until(async () => {
      const { posts } = front;
      await Promise.all(range(32).map((n) => send.enqueue(n)));
      return front.posts === posts;
    });
    const envelope = JSON.stringify({ id: crypto.randomUUID(), queue: "large", kind: "send", payload: "" });
    const largest = "é".repeat(5_000).padEnd(16_384 - 5_000 - envelope.length, "x");
    const { posts } = front;
    await send.enqueue(largest, { queue: "large" });
    assert.equal(front.posts, posts);
    await send.enqueue(`${largest}x`, { queue: "large" });
    assert.deepEqual([front.posts, await jobs.count({ queue: "large" })], [posts + 1, 2]);
  });

  it("reads a response that arrives byte by byte", async (t) => {
    const { front, send } = await upgraded(t);
    const { posts } = front;
    // This job gets no copy over HTTP, however long its response takes.
    const unique = { onConflict: "replace" };
    onNextResponse(front, async (socket, bytes) => {
      for (const byte of bytes) await sleep(1).then(() => socket.write(Buffer.of(byte)));
    });
    await send.enqueue(1, { unique });
    assert.equal(front.posts, posts);
  });

  it("uses TLS, and lets the process exit", async (t) => {
    const folder = project(t, {
      "app.js": `import net from "node:net"; import { Windlass } from "windlass-queue";
        let frames = 0;
        const { write } = net.Socket.prototype;
        net.Socket.prototype.write = function (data) {
          if (this.encrypted && Buffer.isBuffer(data)) frames++;
          return write.apply(this, arguments);
        };
        const jobs = new Windlass({ giveUpAfter: "1m" });
        let sent = 0;
        while (frames < 3 && sent < 5_000) await jobs.define("send").enqueue(sent++);
        const resources = process.getActiveResourcesInfo().filter((type) => /TCP|Timeout/.test(type));
        console.log(JSON.stringify([frames, (await jobs.count()) - sent, resources]));`,
    });
    const request =
      "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
    execFileSync("openssl", request.split(" "), { cwd: folder, stdio: "ignore" });
    const site = await server(t, {
      args: ["--tls-cert", join(folder, "cert.pem"), "--tls-key", join(folder, "key.pem")],
    });
    const env = { WINDLASS_URL: site.url.replace("http:", "https:"), NODE_EXTRA_CA_CERTS: "cert.pem" };
    assert.deepEqual(await node(t, folder, ["app.js"], env), ["[3,0,[]]"]);
  });

  it("is not opened by a process that enqueues once, nor with the option fetch", async (t) => {
    const site = await server(t);
    const front = await relay(t, site);
    const folder = project(t, {
      "app.js": `import { Windlass } from "windlass-queue"; await new Windlass().define("send").enqueue();`,
    });
    await node(t, folder, ["app.js"], { WINDLASS_URL: front.url });
    await enqueueUntil(site.client({ url: front.url, fetch }), () => front.posts > 5);
    assert.equal(front.upgrades, 0);
  });

  it("stores jobs in the namespace of the URL or of the token", async (t) => {
    const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: ADMIN } });
    const front = await relay(t, site);
    const admin = (name, url = site.url) => site.client({ url: `${url}/n/${name}`, token: ADMIN });
    for (const name of ["by-url", "by-token"]) await site.api("PUT", `/namespaces/${name}`, {});
    const body = JSON.stringify({ name: "app", role: "producer" });
    const { secret } = await admin("by-token").producer.members[0].call("POST", "/tokens", undefined, { body });
    for (const [n, jobs] of [admin("by-url", front.url), site.client({ url: front.url, token: secret })].entries()) {
      await untilUpgraded(jobs, front);
      const { posts } = front;
      await jobs.define("send").enqueue(n);
      assert.equal(front.posts, posts);
    }
    const stored = await Promise.all(["by-url", "by-token", "default"].map((name) => payloadsOf(admin(name))));
    assert.deepEqual(stored, [[0], [1], []]);
  });
});

describe("a refused upgrade", { concurrency: 4 }, () => {
  for (const [name, onUpgrade] of Object.entries({
    "another status": (socket) => socket.write(REFUSAL),
    "a close": (socket) => socket.destroy(),
    "a close after the head": (socket) => socket.end(SWITCH),
    "another first frame": (socket) => socket.write(`${SWITCH}\x04\0\0\0\x91\x01{}`, "latin1"),
    "further bytes": (socket) => socket.write(`${SWITCH}${ACCEPTANCE}more`),
    "an endless head": (socket) => socket.write(`HTTP/1.1 101 ${"x".repeat(70_000)}`),
    silence: () => {},
  })) {
    it(`with ${name} keeps the client on HTTP, and is not repeated`, async (t) => {
      const site = await server(t);
      const front = await relay(t, site, { onUpgrade });
      const jobs = site.client({ url: front.url });
      await enqueueUntil(jobs, () => front.upgrades > 0);
      const { posts } = front;
      for (const n of range(20)) await jobs.define("send").enqueue(n);
      assert.deepEqual([front.upgrades, front.posts, site.logged], [1, posts + 20, []]);
    });
  }
});

it("an upgrade is tried again some minutes after a refusal", async (t) => {
  const site = await server(t);
  const closed = gate();
  const front = await relay(t, site, { onUpgrade: (socket) => socket.on("close", closed.open).write(REFUSAL) });
  const jobs = site.client({ url: front.url });
  await enqueueUntil(jobs, () => front.upgrades > 0);
  await closed;
  front.onUpgrade = undefined;
  const { now } = Date;
  t.mock.method(Date, "now", () => now() + 180_000);
  await untilUpgraded(jobs, front);
});

it("a connection is replaced although it is never idle, so that a proxy can end its old process", async (t) => {
  const { front, jobs, send } = await upgraded(t);
  const { now } = Date;
  let laterMs = 0;
  t.mock.method(Date, "now", () => now() + laterMs);
  for (; laterMs < 40_000; laterMs += 500) await send.enqueue(0);
  await untilUpgraded(jobs, front);
  assert.ok(front.upgrades > 1);
  await until(() => front.upgraded.size === 1);
});

it("a revoked token is refused, and its replacement gets a new connection", async (t) => {
  const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: ADMIN } });
  const front = await relay(t, site);
  const create = async (name) => (await site.api("POST", "/tokens", { name, role: "producer" })).secret;
  const [first, second] = [await create("first"), await create("second")];
  const file = (process.env.WINDLASS_ACCESS_TOKEN_FILE = join(temporaryFolder(t), "token"));
  defer(t, () => delete process.env.WINDLASS_ACCESS_TOKEN_FILE);
  writeFileSync(file, first);
  const [rotating, fixed] = [site.client({ url: front.url }), site.client({ url: front.url, token: first })];
  for (const jobs of [rotating, fixed]) await untilUpgraded(jobs, front);
  writeFileSync(file, second);
  await site.api("DELETE", `/tokens/${first.split("_")[1]}`);
  await until(() => front.upgraded.size === 0);
  await assert.rejects(fixed.define("send").enqueue(0), { code: "unauthenticated" });
  await rotating.define("send").enqueue(1);
  await untilUpgraded(rotating, front);
  assert.deepEqual(await payloadsOf(site.client({ token: ADMIN })), [1]);
});

describe("a frame without a response", { concurrency: 4 }, () => {
  for (const [name, fault] of Object.entries({
    "a close": (socket) => socket.destroy(),
    "half a response": (socket, bytes) => socket.end(bytes.subarray(0, 10)),
    "bytes that are no frame": (socket) => socket.write(REFUSAL),
    silence: () => {},
  })) {
    it(`is sent again over HTTP after ${name}, and makes one job`, async (t) => {
      const { site, front, send } = await upgraded(t);
      const { frames, posts } = front;
      onNextResponse(front, fault);
      const { duplicate } = await send.enqueue(0);
      assert.deepEqual([duplicate, front.frames, front.posts > posts], [false, frames + 1, true]);
      for (const n of range(9)) await send.enqueue(n + 1);
      assert.deepEqual([front.frames, await payloadsOf(site.client())], [frames + 1, range(10)]);
    });
  }

  it("leaves the effect unknown, although the later tries cannot connect", async (t) => {
    const { site, front, send } = await upgraded(t, { giveUpAfter: "3s" });
    onNextResponse(front, front.close);
    const error = await send.enqueue(7).then(assert.fail, (error) => error);
    assert.ok(error instanceof Unreachable);
    assert.match(error.message, /ECONNREFUSED/);
    assert.deepEqual([error.meaning.effect, await payloadsOf(site.client())], ["unknown", [7]]);
  });

  it("goes to the next URL, whose connections are then upgraded", async (t) => {
    const site = await server(t);
    const [first, second] = [await relay(t, site), await relay(t, site)];
    const jobs = site.client({ url: [first.url, second.url] });
    await untilUpgraded(jobs, first);
    onNextResponse(first, first.close);
    await jobs.define("send").enqueue(7);
    await untilUpgraded(jobs, second);
    assert.deepEqual(await payloadsOf(jobs), [7]);
  });

  it("closes its connection when the call is aborted, so that no other call gets the response", async (t) => {
    const front = await relay(t, await server(t));
    const connection = new Connection({ urls: [front.url], headers: {} });
    const enqueue = (id, signal) => {
      const body = JSON.stringify({ id, kind: "send" });
      return connection.call({ method: "POST", path: "/jobs", body, mayUpgrade: true, signal }, TIMEOUT_MS);
    };
    await until(() => enqueue(crypto.randomUUID()).then(() => front.frames > 0));
    const [stop, closed] = [new AbortController(), gate()];
    onNextResponse(front, (socket) => (socket.on("close", closed.open), stop.abort(new Error("enough"))));
    await assert.rejects(enqueue(crypto.randomUUID(), stop.signal), /enough/);
    const { frames } = front;
    const id = crypto.randomUUID();
    assert.deepEqual([await enqueue(id), front.frames], [{ id }, frames]);
    await closed;
  });
});

describe("kill -9 of the server during enqueues", { concurrency: true }, () => {
  for (const [name, start, counter] of [
    ["upgraded connections", relay, "frames"],
    ["HTTP", httpRelay, "posts"],
  ]) {
    it(`on ${name} loses and doubles no job`, async (t) => {
      const site = await server(t, { onDisk: true });
      let sent = 0;
      for (const callers of [1, 16]) {
        // A client stays on HTTP after a failure, so each round has its own.
        const front = await start(t, site);
        const send = site.client({ url: front.url }).define("send");
        let isDone = false;
        const loops = range(callers).map(async () => {
          while (!isDone) await send.enqueue(sent++);
        });
        try {
          await until(() => front[counter] > 20);
          site.child.kill("SIGKILL");
          await site.child.ended;
          await site.start();
        } finally {
          isDone = true;
        }
        await Promise.all(loops);
      }
      assert.deepEqual(await payloadsOf(site.client()), range(sent));
    });
  }
});

describe("behind a proxy", { concurrency: 3 }, () => {
  const inNginx = (block) => (t, site) => nginx(t, site, block).then((url) => `${url}/queue`);
  const DROPPING = MANUAL.replace(
    /proxy_set_header Upgrade [^]*?\$windlass_connection;/,
    'proxy_set_header Connection "";',
  );

  if (!HAPROXY) console.error("SKIP(haproxy): HAProxy is not installed; on Debian, install haproxy");

  for (const [name, program, start, upgrades] of [
    ["nginx with the manual's configuration passes frames", NGINX, inNginx(MANUAL), true],
    ["nginx that drops Upgrade passes HTTP", NGINX, inNginx(DROPPING), false],
    ["HAProxy in HTTP mode passes frames", HAPROXY, haproxy, true],
  ]) {
    it(name, { skip: !program }, async (t) => {
      const site = await server(t);
      const back = await relay(t, site);
      const jobs = site.client({ url: await start(t, back) });
      await enqueueUntil(jobs, () => (upgrades ? back.frames : back.upgrades) > 0);
      const { frames } = back;
      // The other requests show that no upgraded connection gets into the proxy's pool.
      for (const n of range(20)) assert.equal((await (await jobs.define("send").enqueue(n)).status()).state, "ready");
      assert.deepEqual([back.frames - frames, site.logged], [upgrades ? 20 : 0, []]);
      await Promise.all(range(80).map((n) => jobs.define("send").enqueue(20 + n)));
      assert.deepEqual(await payloadsOf(jobs), range(100));
    });
  }
});

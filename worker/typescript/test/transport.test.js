// The reader of responses, the meaning of errors, silent connections, and TLS.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import net from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import tls from "node:tls";
import fc from "fast-check";
import { Unreachable } from "windlass-queue";
import { startTimer } from "../dist/common/timer.js";
import { classify, Connection, responseError } from "../dist/transport.js";
import { ResponseReader } from "../dist/transport/response-reader.js";
import { node, project, REPOSITORY } from "./support/project.js";
import { WAIT } from "./support/rules.js";
import { defer, gate, proxy, server, startWorker } from "./support/server.js";

it("errors have the meanings of the shared vectors", () => {
  for (const { name, status, body, expect } of JSON.parse(
    readFileSync(join(REPOSITORY, "worker/conformance/errors.json")),
  )) {
    const meaning = classify(
      responseError("http://127.0.0.1", { status, text: typeof body === "string" ? body : JSON.stringify(body) }),
    );
    assert.deepEqual(meaning, { ...meaning, ...expect }, name);
  }
});

describe("the reader of responses", () => {
  const FRAMINGS = {
    length: (parts) => `Content-Length: ${Buffer.byteLength(parts.join(""))}\r\n\r\n${parts.join("")}`,
    chunks: (parts) =>
      `Transfer-Encoding: chunked\r\n\r\n${parts.map((part) => `${Buffer.byteLength(part).toString(16)};a=b\r\n${part}\r\n`).join("")}0\r\nTrailer: 1\r\n\r\n`,
    end: (parts) => `\r\n${parts.join("")}`,
  };
  const responses = fc
    .tuple(
      fc.constantFrom("", "HTTP/1.1 100 Continue\r\n\r\n"),
      fc.constantFrom(...Object.keys(FRAMINGS)),
      fc.array(fc.oneof(fc.string({ unit: "binary", minLength: 1 }), fc.constant("\r\n0\r\n\r\n"))),
    )
    .map(([interim, framing, parts]) => ({
      framing,
      text: parts.join(""),
      bytes: Buffer.from(`${interim}HTTP/1.1 201 Created\r\nX-Content-Length: 1\r\n${FRAMINGS[framing](parts)}`),
    }));
  const fuzz = (...args) => fc.assert(fc.property(responses, ...args), { seed: 1, numRuns: 500 });

  function read(bytes, size = Infinity) {
    const reader = new ResponseReader();
    let reply;
    for (let at = 0; !reply; at += size)
      reply = reader.push(at < bytes.length ? bytes.subarray(at, at + size) : undefined);
    return { ...reply, isReusable: reader.isReusable };
  }

  it("reads a response however it is split", () =>
    fuzz(fc.integer({ min: 1, max: 200 }), ({ framing, text, bytes }, size) =>
      assert.deepEqual(read(bytes, size), { status: 201, text, isReusable: framing !== "end" }),
    ));

  it("refuses a truncated response", () =>
    fuzz(
      fc.nat(),
      ({ framing, bytes }, at) =>
        framing === "end" || assert.throws(() => read(bytes.subarray(0, at % bytes.length)), /closed/),
    ));

  it("returns a response or its own error for damaged bytes", () =>
    fuzz(fc.nat(), fc.nat(255), ({ bytes }, at, byte) => {
      bytes[at % bytes.length] = byte;
      try {
        read(bytes, 7);
      } catch (error) {
        assert.match(error.message, /closed|not valid HTTP/);
      }
    }));

  it("limits the head, and reuses no connection that closes or has further bytes", () => {
    assert.throws(() => read(Buffer.alloc(70_000, "a"), 1_000), /too large/);
    const ends = ["1.1 204\r\n\r\n", "1.0 204\r\n\r\n", "1.1 204\r\nConnection: Close\r\n\r\n", "1.1 204\r\n\r\nmore"];
    assert.deepEqual(
      ends.map((end) => read(Buffer.from(`HTTP/${end}`)).isReusable),
      [true, false, false, false],
    );
  });
});

describe("a timer that follows a cancelled one", () => {
  it("runs in the context of its own caller, and is not stopped by a second cancellation", async () => {
    const caller = new AsyncLocalStorage();
    const cancel = caller.run("first", () => startTimer(assert.fail, 7));
    cancel();
    const fired = gate();
    caller.run("second", () => startTimer(() => fired.open(caller.getStore()), 7));
    cancel();
    assert.equal(await fired, "second");
  });

  it("gets its whole time", async () => {
    startTimer(assert.fail, 200)();
    await sleep(100);
    const [fired, start] = [gate(), performance.now()];
    startTimer(fired.open, 200);
    await fired;
    assert.ok(performance.now() - start > 190);
  });

  it("follows the fake timers of a test", (t) => {
    startTimer(assert.fail, 7)();
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const task = t.mock.fn();
    startTimer(task, 7);
    t.mock.timers.tick(7);
    assert.equal(task.mock.callCount(), 1);
  });
});

describe("a silent connection", { concurrency: true }, () => {
  it("is bypassed by the requests of a client and a worker, before they time out", async (t) => {
    const site = await server(t);
    const seen = new Set();
    const front = await proxy(t, site, ({ path }, forward) =>
      seen.has(path) || path.startsWith("/workers") ? forward() : (seen.add(path), gate()),
    );
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main", { maxAttempts: 1 });
    startWorker(t, jobs, [main.handle((_, job) => job.step("a", () => 7))]);
    const handle = await main.enqueue();
    await jobs.publish("news");
    await site.state(handle, "succeeded");
    assert.deepEqual([(await handle.status()).attempt, (await site.list()).length], [1, 1]);
  });

  it("costs a job no attempt if its fetch is answered after a copy", async (t) => {
    const site = await server(t);
    const [started, mayEnd] = [gate(), gate()];
    const front = await proxy(t, site, (request, forward) =>
      forward().finally(() => request === front.requests[0] && started),
    );
    const main = site.client().define("main", { maxAttempts: 1 });
    const [first] = [await main.enqueue(), await main.enqueue()];
    startWorker(t, site.client({ url: front.url }), [main.handle(() => (started.open(), mayEnd))], {
      concurrency: 1,
      lease: "5m",
    });
    await started;
    assert.equal((await site.state(first, "ready")).attempt, 0);
    mayEnd.open();
  });

  it("does not make an enqueue a duplicate of its own slow first try", async (t) => {
    const site = await server(t);
    const copied = gate();
    const front = await proxy(t, site, async (_, forward) => {
      const response = await forward();
      if (response.body.includes("duplicate_of")) copied.open();
      else await copied.then(() => sleep(100));
      return response;
    });
    const handle = await site.client({ url: front.url }).define("main").enqueue(1, { idempotencyKey: "a" });
    assert.deepEqual([handle.duplicate, (await site.list()).length], [false, 1]);
  });

  it("gets no copy of a request that replaces a value, and few copies of another", async (t) => {
    const front = await proxy(t, {}, gate);
    const main = (await server(t)).client({ url: front.url, giveUpAfter: "7s" }).define("main");
    const calls = [
      main.enqueue("debounced", { unique: { onConflict: "debounce" } }),
      main.byId("7").update({ priority: 1 }),
      main.enqueue("plain"),
    ];
    await Promise.all(calls.map((call) => assert.rejects(call, Unreachable)));
    assert.deepEqual(
      ["debounced", "priority", "plain"].map((word) => front.requests.filter(({ body }) => body.includes(word)).length),
      [1, 1, 5],
    );
  });

  it("is replaced for any request while it is still connecting", async (t) => {
    const cancel = t.mock.fn();
    const transport = async (_, flight) =>
      flight.isCopy
        ? { status: 200, text: '{"count":1}' }
        : (Object.assign(flight, { state: "connecting", cancel }), gate());
    await new Connection({ urls: ["http://stub.invalid"], headers: {} }, transport).call(
      { method: "POST", path: "/", isOnceOnly: true },
      60_000,
    );
    assert.equal(cancel.mock.callCount(), 1);
  });
});

it("the client and the worker trust the certificates of the main thread, and no others", async (t) => {
  const site = await server(t);
  const folder = project(t, {
    "app.js": `import fs from "node:fs"; import tls from "node:tls"; import { Windlass } from "windlass-queue"; import { work } from "windlass-queue/worker";
      tls.setDefaultCACertificates?.([fs.readFileSync("cert.pem", "utf8")]);
      const jobs = new Windlass({ giveUpAfter: "1m" });
      console.log((await jobs.define("main").enqueue()).id);
      await work(jobs, [jobs.define("main").handle(() => 7)], { untilEmpty: true });`,
  });
  const request =
    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
  execFileSync("openssl", request.split(" "), { cwd: folder, stdio: "ignore" });
  const [key, cert] = ["key.pem", "cert.pem"].map((name) => readFileSync(join(folder, name)));
  const listener = tls.createServer({ key, cert }, (socket) => {
    const upstream = net.connect(new URL(site.url).port, "127.0.0.1").on("error", () => {});
    socket
      .on("error", () => {})
      .pipe(upstream)
      .pipe(socket);
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  defer(t, () => void listener.close());
  const url = `https://127.0.0.1:${listener.address().port}`;
  await assert.rejects(site.client({ url }).purge("mail"), /self.signed/);
  const [id] = await node(t, folder, ["app.js"], {
    WINDLASS_URL: url,
    ...(!tls.setDefaultCACertificates && { NODE_EXTRA_CA_CERTS: "cert.pem" }),
  });
  assert.equal(await site.client().define("main").byId(id).result(WAIT), 7);

  // The file of authorities changes after the start of the process.
  const renewal = project(t, {
    "ca.pem": tls.rootCertificates[0],
    "app.js": `import fs from "node:fs"; import { Windlass } from "windlass-queue"; import { work } from "windlass-queue/worker";
      fs.writeFileSync("ca.pem", process.env.RENEWED);
      const jobs = new Windlass({ giveUpAfter: "1m" });
      console.log((await jobs.define("main").enqueue()).id);
      await work(jobs, [jobs.define("main").handle(() => 8)], { untilEmpty: true });`,
  });
  const [next] = await node(t, renewal, ["app.js"], {
    WINDLASS_URL: url,
    NODE_EXTRA_CA_CERTS: "ca.pem",
    RENEWED: String(cert),
  });
  assert.equal(await site.client().define("main").byId(next).result(WAIT), 8);
});

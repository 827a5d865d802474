// Length limits, retention and backups.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import http from "node:http";
import { join } from "node:path";
import { describe, it } from "node:test";
import { PartlyEnqueued, QueueFull, Windlass } from "windlass-queue";
import { defer, launch, proxy, range, server, temporaryFolder, TIMEOUT_MS, until } from "./support/server.js";

/** Starts an HTTP server that responds with these functions in turn, and returns a client for it. */
async function serve(t, ...responders) {
  const listener = http.createServer((_, response) => responders.shift()(response));
  await once(listener.listen(0, "127.0.0.1"), "listening");
  defer(t, () => listener.close().closeAllConnections());
  return new Windlass({ url: `127.0.0.1:${listener.address().port}`, giveUpAfter: TIMEOUT_MS });
}

const begin = (response) => response.writeHead(200, { "content-type": "application/octet-stream" });

describe("queues", { concurrency: 4 }, () => {
  it("throw at once when they are full, and name the limit", async (t) => {
    const site = await server(t);
    const { url, requests } = await proxy(t, site);
    const jobs = site.client({ url });
    const send = jobs.define("send", { queue: "mail" });
    jobs.subscribe("news", { queue: "mail" });
    jobs.limitLength("mail", { maxLength: 1 });
    await jobs.apply();
    await send.enqueue();
    for (const call of [() => send.enqueue(), () => jobs.enqueueMany([send.job()]), () => jobs.publish("news")]) {
      requests.length = 0;
      await assert.rejects(call, {
        name: "QueueFull",
        code: "queue_full",
        message: /mail/,
        queue: "mail",
        limit: "max_length",
        max: 1,
      });
      assert.equal(requests.length, 1);
    }
  });

  it("report the jobs that were enqueued before one of them was full", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const send = jobs.define("send", { queue: "mail" });
    jobs.limitLength("mail", { maxBytes: "2 KiB" });
    await jobs.apply();
    const [large, free] = [send.job("x".repeat(800)), send.job("", { queue: "free" })];
    await jobs.enqueueMany([large]);
    const error = await jobs.enqueueMany([free, large, free, large]).catch((thrown) => thrown);
    assert.ok(error instanceof PartlyEnqueued && error.cause instanceof QueueFull);
    assert.deepEqual([error.cause.limit, error.cause.max], ["max_bytes", 2048]);
    assert.deepEqual(
      error.handles.map((handle) => handle?.queue),
      ["free", undefined, "free", undefined],
    );
    assert.equal((await site.list()).length, 3);
  });

  it("take a part of a batch that exceeds their limit, and later the rest", async (t) => {
    const site = await server(t);
    const outcomes = [];
    const jobs = site.client({ afterEnqueue: (_, { handle }) => outcomes.push(handle) });
    const send = jobs.define("send", { queue: "mail" });
    jobs.limitLength("mail", { maxLength: 6, maxBytes: 1000 });
    await jobs.apply();
    let waiting = range(20).map((number) => send.job(number));
    const stored = [];
    for (let round = 0; round < 3; round++) {
      outcomes.length = 0;
      const { cause, handles } = await jobs.enqueueMany(waiting).catch((thrown) => thrown);
      assert.ok(cause instanceof QueueFull);
      assert.deepEqual(outcomes, handles);
      for (const handle of handles.filter(Boolean)) stored.push((await site.job(handle)).payload);
      assert.equal(await jobs.purge("mail"), handles.filter(Boolean).length);
      waiting = waiting.filter((_, index) => !handles[index]);
    }
    assert.deepEqual(stored, range(20 - waiting.length));
    await assert.rejects(jobs.enqueueMany([send.job("x".repeat(1000)), send.job(0)]), {
      code: "too_large",
      message: /max_bytes of queue mail/,
    });
  });

  it("have declarations that do not replace each other", async (t) => {
    const site = await server(t);
    const stored = (setting, ...names) =>
      site.api("GET", `/queues/a%2Fb/${setting}`).then((response) => names.map((name) => response[name]));
    const [jobs, later] = [site.client(), site.client()];
    jobs.retain("a/b", { succeeded: "7d", cancelled: 60_000, expired: "1h", maxBytes: "1GiB" });
    jobs.limitLength("a/b", { maxLength: 0, maxBytes: 5000 });
    jobs.limit("a/b", { atOnce: 3 });
    await jobs.apply();
    assert.deepEqual(await stored("length", "max_length", "max_bytes"), [0, 5000]);
    later.retain("a/b", { dead: "90d", expired: null, succeeded: undefined });
    later.limitLength("a/b", { maxLength: 9 });
    await later.apply();
    const retention = await stored("retention", "succeeded_ms", "cancelled_ms", "expired_ms", "dead_ms", "max_bytes");
    assert.deepEqual(retention, [7 * 86_400_000, 60_000, null, 90 * 86_400_000, 2 ** 30]);
    assert.deepEqual(
      [await stored("length", "max_length", "max_bytes"), await stored("limits", "at_once")],
      [[9, null], [3]],
    );
  });

  it("refuse an invalid setting where it is declared", () => {
    const jobs = new Windlass();
    assert.throws(() => jobs.limitLength("mail", { maxLength: -1 }), /maxLength must be a whole number from 0/);
    assert.throws(() => jobs.limitLength("mail", { atOnce: 1 }), /no option atOnce/);
    assert.throws(() => jobs.retain("mail", { maxBytes: "1,5GiB" }), /maxBytes is "1,5GiB"/);
    assert.throws(() => jobs.retain("mail", { dead: "3M" }), /dead is "3M"/);
    assert.throws(() => jobs.retain("mail", { dead: undefined }), /needs one of succeeded/);
  });
});

describe("a backup", { concurrency: 4 }, () => {
  it("becomes a data directory with the jobs", async (t) => {
    const jobs = (await server(t)).client();
    const text = randomBytes(400_000).toString("hex");
    const handle = await jobs.define("keep").enqueue(text);
    const folder = temporaryFolder(t);
    const [file, data] = [join(folder, "备份 1"), join(folder, "data")];
    writeFileSync(file, "an earlier backup");
    assert.equal(await jobs.backup(file), statSync(file).size);
    assert.deepEqual([readdirSync(folder), statSync(file).mode & 0o777], [["备份 1"], 0o600]);
    const command = launch(t, process.env.WINDLASS_BINARY, ["backup", data, "--from", file]);
    assert.deepEqual(await command.ended, [0, null], command.errors.join("\n"));
    assert.equal((await (await server(t, { dataDir: data })).job(handle)).payload, text);
  });

  it("keeps the earlier file if it fails or is aborted", async (t) => {
    const folder = temporaryFolder(t);
    const file = join(folder, "backup");
    writeFileSync(file, "old");
    const written = () =>
      until(() => readdirSync(folder).some((name) => readFileSync(join(folder, name), "utf8") === "new"));
    const stop = new AbortController();
    for (const [respond, error] of [
      [
        (response) => (begin(response).write("new"), written().then(() => response.destroy())),
        /^Unreachable: .*before it was complete/,
      ],
      [
        (response) => response.writeHead(200, { "content-type": "text/html" }).end("<p>Log in"),
        /not as a Windlass server does/,
      ],
      [(response) => response.writeHead(403).end('{"code":"denied","detail":"admins only"}'), { code: "denied" }],
      [(response) => (begin(response).write("new"), written().then(() => stop.abort())), { name: "AbortError" }],
    ]) {
      await assert.rejects((await serve(t, respond)).backup(file, { signal: stop.signal }), error);
      assert.deepEqual([readdirSync(folder), readFileSync(file, "utf8")], [["backup"], "old"]);
    }
  });

  it("is retried until it begins", async (t) => {
    const folder = temporaryFolder(t);
    const jobs = await serve(
      t,
      (response) => response.writeHead(503).end(),
      (response) => begin(response).end("new"),
    );
    for (const directory of [folder, `${folder}/new/`])
      await assert.rejects(jobs.backup(directory), /is a directory; name a file/);
    assert.deepEqual(
      [await jobs.backup(join(folder, "backup")), readFileSync(join(folder, "backup"), "utf8")],
      [3, "new"],
    );
  });
});

// Streams are managed and read through a real server, and `publishMany` publishes all messages or none.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { work } from "windlass-queue/worker";
import { gate, problem, proxy, range, server, startWorker, until } from "./support/server.js";

async function setUp(t, options) {
  const site = await server(t, options);
  const jobs = site.client();
  const orders = jobs.stream("orders");
  await orders.set({ topics: "orders.#" });
  const publish = (list, topic = "orders.eu") => jobs.publishMany(list.map((n) => jobs.message(topic, { n })));
  const createAgain = async () => {
    await orders.delete();
    await orders.set({ topics: "orders.#" });
    await publish([100, 101, 102]);
  };
  return { site, jobs, orders, publish, createAgain };
}

async function collect(reader, count = Infinity) {
  const messages = [];
  for await (const message of reader) if (messages.push(message) === count) break;
  return messages;
}

const numbers = async (reader, count) => (await collect(reader, count)).map(({ payload }) => payload.n);
const positions = async (stream) =>
  Object.fromEntries((await stream.get()).consumers.map(({ name, offset }) => [name, offset]));
const isLongPoll = ({ path }) => path.includes("wait_ms=20000");

describe("streams", { concurrency: 3 }, () => {
  it("changes only the given settings, and lists and deletes streams", async (t) => {
    const { jobs, orders, publish } = await setUp(t);
    const settings = ({ topics, maxAge, maxBytes }) => [topics, maxAge, maxBytes];
    assert.deepEqual(settings(await orders.set({ maxAge: "1h", maxBytes: undefined })), [
      ["orders.#"],
      3_600_000,
      2 ** 30,
    ]);
    assert.deepEqual(settings(await orders.set({ maxAge: null, maxBytes: "5MiB" })), [["orders.#"], null, 5 * 2 ** 20]);
    await publish([0, 1]);
    assert.deepEqual(settings(await orders.set({ topics: [], maxBytes: null })), [[], null, null]);
    assert.deepEqual(await jobs.streams(), [await orders.get()]);
    assert.equal(await orders.delete(), 2);
    assert.deepEqual(await jobs.streams(), []);
    await assert.rejects(collect(orders.read()), { code: "not_found" });
  });

  it("sets, keeps and removes the expiry of consumers", async (t) => {
    const { orders } = await setUp(t);
    assert.equal((await orders.get()).consumerExpiry, null);
    assert.equal((await orders.set({ consumerExpiry: "1h" })).consumerExpiry, 3_600_000);
    assert.equal((await orders.set({ maxAge: "2h" })).consumerExpiry, 3_600_000);
    assert.equal((await orders.set({ consumerExpiry: null })).consumerExpiry, null);
  });

  it("says why a subscription waits and what is wrong", async (t) => {
    const { jobs, orders, publish } = await setUp(t);
    jobs.limitLength("billing", { maxLength: 1 });
    await jobs.apply();
    await publish(range(3));
    await orders.subscribe("billing", { topics: "orders.eu", from: "first" });
    await until(async () => (await orders.get()).consumers[0].waitsBecause);
    assert.equal((await orders.get()).consumers[0].problem, undefined);
    assert.match((await orders.set({ topics: "refunds.#" })).consumers[0].problem, /does not receive/);
  });

  it("fails a worker at its start if the stream cannot receive its topic", async (t) => {
    const { jobs, orders } = await setUp(t);
    await orders.subscribe("billing");
    const running = work(jobs, [jobs.subscribe("refunds.*", { queue: "billing" }).handle(() => {})], {
      handleSignals: false,
      untilEmpty: true,
    });
    await assert.rejects(running, {
      code: "conflict",
      message: /the subscription of the queue billing.*stream orders.*refunds/,
    });
  });

  it("fails if the stream is created again, and stores no position in the new one", async (t) => {
    const { orders, publish, createAgain } = await setUp(t);
    await publish(range(2));
    const options = [{}, { consumer: "follows" }, { consumer: "ends", follow: false }, { consumer: "left" }];
    const readers = options.map((own) => orders.read({ from: "first", ...own }));
    for (const reader of readers) assert.equal((await reader.next().then(() => reader.next())).value.offset, 1);
    await createAgain();
    await assert.rejects(readers.pop().throw(new Error("the first error")), /the first error/);
    for (const reader of readers) await assert.rejects(reader.next(), { code: "conflict", message: /created again/ });
    assert.deepEqual(await positions(orders), {});
  });

  it("does not read its first page at a position of the deleted stream", async (t) => {
    const { site, orders, publish, createAgain } = await setUp(t);
    await publish(range(3));
    await orders.seek("audit", 2);
    const { url } = await proxy(t, site, ({ path }, forward) =>
      path.includes("/messages") ? createAgain().then(() => forward()) : forward(),
    );
    assert.deepEqual(
      await numbers(site.client({ url }).stream("orders").read({ consumer: "audit", from: "first", follow: false })),
      [100, 101, 102],
    );
  });

  for (const selection of [{ topics: "orders.rare" }, { where: "args.n>8" }]) {
    it(`stores its progress past the messages that ${Object.keys(selection)} leaves out`, async (t) => {
      const { orders, publish } = await setUp(t);
      const reading = numbers(orders.read({ consumer: "audit", from: "first", ...selection }), 1);
      for (const end of [3, 6]) {
        await publish(range(3));
        await until(async () => (await positions(orders)).audit === end);
      }
      await publish([9], "orders.rare");
      assert.deepEqual(await reading, [9]);
    });
  }

  it("starts at each kind of position, and selects messages", async (t) => {
    const { jobs, orders, publish } = await setUp(t);
    const { ids } = await publish(range(3));
    const { id } = await jobs.publish("orders.us", { n: 3 }, { headers: { tenant: "acme" } });
    const messages = await collect(orders.read({ from: "first", follow: false }));
    assert.deepEqual(
      messages.map((message) => message.id),
      [...ids, id],
    );
    const time = (await orders.get()).newestAt;
    const routing = { exchange: "amq.topic", topic: "orders.us", kind: "orders.us" };
    assert.deepEqual(messages[3], {
      offset: 3,
      id,
      time,
      ...routing,
      payload: { n: 3 },
      headers: { tenant: "acme" },
    });
    const starts = [
      [undefined, []],
      ["last", [3]],
      [2, [2, 3]],
      ["2h", range(4)],
      [messages[0].time, range(4)],
      [new Date(+time + 1), []],
    ];
    for (const [from, expected] of starts)
      assert.deepEqual(await numbers(orders.read({ from, follow: false })), expected);
    assert.deepEqual(await numbers(orders.read({ from: 0, follow: false, topics: ["*.us", "x"] })), [3]);
    assert.deepEqual(await numbers(orders.read({ from: 0, follow: false, topics: "*.eu", where: "args.n>0" })), [1, 2]);
    for (const wrong of [
      { from: 1.5 },
      { from: new Date(NaN) },
      { consumer: ".." },
      { follow: "no" },
      { filter: "a" },
    ]) {
      assert.throws(() => orders.read(wrong), TypeError);
    }
  });

  it("ends at the end of the first page if it does not follow", async (t) => {
    const { orders, publish } = await setUp(t);
    await publish(range(1_500));
    const options = { consumer: "audit", from: "first", follow: false };
    const reader = orders.read(options);
    await reader.next();
    await publish([1_500]);
    assert.deepEqual(await numbers(reader), range(1_500).slice(1));
    assert.deepEqual(await numbers(orders.read(options)), [1_500]);
  });

  it("reads a message again after an error or break, but not after an abort", async (t) => {
    const { orders, publish } = await setUp(t);
    await publish(range(6));
    const consume = async (body, signal) => {
      for await (const message of orders.read({ consumer: "audit", from: "first", signal })) await body(message);
    };
    await assert.rejects(
      consume(({ offset }) => assert.ok(offset < 2, "in the body")),
      /in the body/,
    );
    assert.deepEqual(await numbers(orders.read({ consumer: "audit" }), 2), [2, 3]);
    assert.deepEqual(await positions(orders), { audit: 3 });
    const stop = new AbortController();
    await assert.rejects(
      consume(() => stop.abort(), stop.signal),
      { name: "AbortError" },
    );
    assert.deepEqual(await positions(orders), { audit: 4 });
    // The position cannot be stored in a deleted stream, and that must not hide the error of the loop.
    await assert.rejects(
      consume(async ({ offset }) => offset === 5 && assert.fail(`deleted ${await orders.delete()}`)),
      /deleted 6/,
    );
  });

  it("stores the position while it is idle, and is aborted in a long poll that is never answered", async (t) => {
    const { site, orders, publish } = await setUp(t);
    await publish(range(3));
    const isIdle = (request) => isLongPoll(request) && request.path.includes("from=3");
    const { url, requests } = await proxy(t, site, (request, forward) => (isIdle(request) ? gate() : forward()));
    const stop = new AbortController();
    const reading = collect(
      site
        .client({ url, giveUpAfter: "1h" })
        .stream("orders")
        .read({ consumer: "audit", from: "first", signal: stop.signal }),
    );
    await until(() => requests.some(isIdle));
    assert.deepEqual(await positions(orders), { audit: 3 });
    stop.abort(new Error("enough"));
    await assert.rejects(reading, /enough/);
  });

  it("skips nothing when the response of a long poll is lost", async (t) => {
    const { site, publish } = await setUp(t);
    const faults = [(forward) => forward().then(() => null), () => problem(429, "busy")];
    const { url, requests } = await proxy(t, site, (request, forward) =>
      isLongPoll(request) && faults.length > 0 ? faults.pop()(forward) : forward(),
    );
    const reading = numbers(site.client({ url }).stream("orders").read(), 2);
    await until(() => faults.length === 0);
    await publish(range(2));
    assert.deepEqual(await reading, [0, 1]);
    assert.match(requests[0].path, /from=next&.*wait_ms=0&/);
  });

  for (const consumer of [undefined, "audit"]) {
    it(`survives a restart ${consumer ? "with" : "without"} a consumer`, async (t) => {
      const { site, publish } = await setUp(t, { onDisk: true });
      await publish(range(1_200));
      // The restarted server has another port, so the reader gets a fixed address.
      const { url } = await proxy(t, site);
      const stream = site.client({ url, giveUpAfter: "1s" }).stream("orders");
      const reader = stream.read({ consumer, from: "first" });
      await reader.next();
      site.logged.length = 0;
      site.child.kill("SIGKILL");
      await site.child.ended;
      const reading = numbers(reader, 1_200);
      await assert.rejects(collect(stream.read({ follow: false })), { name: "Unreachable" });
      await until(() => site.logged.some((line) => line.includes("keeps trying")));
      await site.start();
      await site.client().publish("orders.eu", { n: 1_200 });
      assert.deepEqual(await reading, range(1_201).slice(1));
    });
  }

  it("warns a consumer of deleted messages, and fails any other reader", async (t) => {
    const { site, orders, publish } = await setUp(t);
    await orders.seek("audit", "first");
    await publish(["x".repeat(5_000)]);
    await orders.set({ maxBytes: 1_024 });
    await until(async () => (await orders.get()).first === 1);
    await publish([1]);
    assert.deepEqual(await numbers(orders.read({ consumer: "audit", follow: false })), [1]);
    assert.match(site.logged.join(), /deleted 1 messages/);
    await assert.rejects(collect(orders.read({ from: 0 })), { code: "conflict" });
  });

  it("handles odd names, and payloads that are not JSON", async (t) => {
    const { site, jobs, publish } = await setUp(t);
    const [stream, name, topic] = [jobs.stream("shop/eu:orders"), "a b/c+%?#é", 'a b/"é"&+'];
    await stream.set({ topics: "#" });
    await fetch(`${site.url}/api/v1/publish/note`, {
      method: "POST",
      headers: { "content-type": "text/plain" },
      body: "hello",
    });
    await publish([1], topic);
    const [note] = await collect(stream.read({ consumer: name, from: "first", topics: "note", follow: false }));
    assert.deepEqual(note.payload, { content_type: "text/plain", base64: "aGVsbG8=" });
    assert.deepEqual(await numbers(stream.read({ from: 0, topics: topic, follow: false })), [1]);
    assert.deepEqual(await positions(stream), { [name]: 2 });
    assert.deepEqual(await stream.seek(name, 1), { name, isQueue: false, offset: 1, lag: 1, missed: 0 });
    await stream.deleteConsumer(name);
    assert.deepEqual(await positions(stream), {});
    await assert.rejects(jobs.stream("a b").set(), { code: "invalid" });
  });

  it("gives a subscribed queue old messages as jobs", async (t) => {
    const { jobs, orders, publish } = await setUp(t);
    await publish([9], "orders.us");
    await publish(range(3));
    await orders.subscribe("billing", { topics: "*.eu", filter: "args.n>0", from: "first" });
    const seen = [];
    startWorker(t, jobs, [jobs.define("orders.eu", { queue: "billing" }).handle(({ n }) => void seen.push(n))], {
      concurrency: 1,
    });
    await until(() => seen.length === 2);
    assert.deepEqual(seen, [1, 2]);
  });

  it("publishes all messages or none", async (t) => {
    const { jobs, orders, publish } = await setUp(t);
    const two = (options) => [jobs.message("orders.eu", 1, options), jobs.message("other", 2, options)];
    await assert.rejects(jobs.publishMany(two({ mustRoute: true })), { name: "WindlassError" });
    await assert.rejects(publish(range(10_001)), /at most 10,000/);
    await assert.rejects(publish(range(5).fill("x".repeat(3_500_000))), /16 MiB/);
    await assert.rejects(jobs.publishMany([...two(), ...two({ exchange: "amq.fanout" })]), /same exchange/);
    await assert.rejects(jobs.publishMany([...two(), jobs.define("job").job()]), /takes messages/);
    await assert.rejects(jobs.publishMany(two(), { tx: {} }), /no options/);
    assert.deepEqual(await jobs.publishMany([]), { ids: [], routed: 0, unrouted: 0 });
    assert.equal((await orders.get()).end, 0);
    assert.deepEqual({ ...(await jobs.publishMany(two())), ids: [] }, { ids: [], routed: 1, unrouted: 1 });
    assert.equal((await jobs.publishMany(two({ exchange: "amq.fanout" }))).unrouted, 2);
    assert.equal((await publish(range(10_000))).routed, 10_000);
  });

  it("stores a repeated publishMany once, and runs the hooks once", async (t) => {
    const { site, orders } = await setUp(t);
    const { url, requests } = await proxy(t, site, (_, forward) =>
      requests.length === 1 ? forward().then(() => null) : forward(),
    );
    const confirmed = [];
    const jobs = site.client({
      url,
      beforeEnqueue: (job) => void (job.headers.tenant = "acme"),
      afterEnqueue: (_, { handle }) => confirmed.push(handle.id),
    });
    const { ids } = await jobs.publishMany(range(2).map((n) => jobs.message("orders.eu", { n })));
    assert.deepEqual([requests.length, confirmed], [2, ids]);
    const keyed = [2, 3].map((n) => jobs.message("orders.eu", { n }, { idempotencyKey: String(n) }));
    await jobs.publishMany(keyed);
    await jobs.publishMany(keyed);
    assert.deepEqual(
      await numbers(orders.read({ from: "first", follow: false, where: "header.tenant:acme" })),
      range(4),
    );
  });

  it("is refused by a client that spreads its jobs", async (t) => {
    const jobs = (await server(t)).client({ spread: ["a", "b"] });
    for (const call of [
      () => jobs.streams(),
      () => jobs.stream("s").get(),
      () => jobs.stream("s").read(),
      () => jobs.publishMany([]),
    ]) {
      await assert.rejects(async () => call(), /spread over several/);
    }
  });
});

// The fake redirects every client of the process, so this test runs after the others.
it("the fake records publishMany and refuses streams", async (t) => {
  const [jobs, recorder] = [new Windlass(), fake()];
  t.after(recorder.restore);
  assert.equal((await jobs.publishMany([jobs.message("orders.eu", 1), jobs.message("orders.us", 2)])).routed, 2);
  assert.deepEqual(recorder.published("orders.*"), [1, 2]);
  await assert.rejects(jobs.stream("orders").get(), /startServer/);
  await assert.rejects(collect(jobs.stream("orders").read()), /startServer/);
});

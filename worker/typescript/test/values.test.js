// Tests that a value arrives equal or is refused, and that a job succeeds only if its work has ended.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { PassThrough, Readable } from "node:stream";
import { after, describe, it } from "node:test";
import fc from "fast-check";
import { Dead, Windlass } from "windlass-queue";
import { z } from "zod";
import { parseResponse, parseValue, toJson } from "../dist/common/json.js";
import { incidents } from "./support/incidents.js";
import { proxy, server, startWorker } from "./support/server.js";

const SEED = 53;
const LARGE = "1234567890123456789";
const KEPT = { maxAttempts: 1, retention: "1h" };

class Order {
  id = 7;
}

const text = fc.oneof(
  fc.string({ unit: "binary" }),
  fc.constantFrom("\ud800", "a\udc00", "\0", `": ${LARGE}`, "\\", '\\"', "__proto__"),
);
const number = fc.oneof(fc.double(), fc.integer(), fc.constantFrom(2 ** 53, -(2 ** 60), 1e20, 1e21, -0));
const odd = fc.constantFrom(
  undefined,
  new Date(0),
  new Map(),
  new Set([1]),
  new Order(),
  new Uint8Array(1),
  Object(1),
  Symbol("a"),
  { [Symbol("a")]: 1 },
  /a/,
  "ab".match(/a/),
);
const { value: anyValue } = fc.letrec((tie) => ({
  value: fc.oneof(
    { maxDepth: 3 },
    fc.oneof(text, number, fc.boolean(), fc.constant(null), fc.bigInt()),
    tie("list"),
    tie("object"),
    odd,
  ),
  list: fc.array(tie("value"), { maxLength: 3 }),
  object: fc.dictionary(
    text,
    tie("value").filter((member) => member !== undefined),
    { maxKeys: 3, noNullPrototype: true },
  ),
}));

/** Returns the JSON of a value, or undefined if it is refused. */
function encoded(value, options) {
  try {
    return value === undefined ? undefined : toJson("value", value, options);
  } catch (error) {
    assert.match(`${error}`, /^TypeError: value/);
    return undefined;
  }
}

const errorOf = async (site, handle) => (await site.state(handle, "dead")).attempts.at(-1).error;

/** Sends JSON as another language would write it. */
async function post(site, path, body) {
  const response = await fetch(`${site.url}/api/v1${path}`, { method: "POST", headers: { connection: "close" }, body });
  assert.ok(response.ok);
  return response.json();
}

describe("a value", { concurrency: 3 }, () => {
  for (const bigint of [false, true]) {
    const options = { strictJson: true, bigint };

    it(`is decoded equal or is refused, with bigint: ${bigint}`, () => {
      const holds = (value) => {
        const json = encoded(value, options);
        if (json !== undefined) assert.deepEqual(parseValue("value", json, options), value);
      };
      fc.assert(fc.property(anyValue, holds), { seed: SEED, numRuns: 3_000 });
    });

    it(`arrives equal as a payload, a saved step, a signal and a result, with bigint: ${bigint}`, async (t) => {
      const jobs = (await server(t)).client(options);
      const values = fc
        .sample(anyValue, { seed: SEED, numRuns: 200 })
        .filter((value) => encoded(value, options) !== undefined);
      assert.ok(values.length > 40);
      const echo = jobs.define("echo", KEPT);
      const handler = echo.handle(async (payload, job) => {
        const saved = await job.step("copy", () => payload);
        await job.sleep("reload", 1);
        return [payload, saved, await job.waitFor("go")];
      });
      const handles = await jobs.enqueueMany(values.map((value) => echo.job(value)));
      await Promise.all(handles.map((handle, index) => handle.signal("go", values[index])));
      startWorker(t, jobs, [handler]);
      assert.deepEqual(
        await Promise.all(handles.map((handle) => handle.result())),
        values.map((value) => [value, value, value]),
      );
    });
  }

  it("is decoded as JSON.parse does it, apart from large integers, also from damaged text", () => {
    const damaged = fc.tuple(
      fc.json(),
      fc.nat(30),
      fc.constantFrom("", '"', "\\", "-", "0", ".", "e", LARGE, `,${LARGE}`, `${LARGE}:1,`),
    );
    const outcome = (parse) => {
      try {
        return parse();
      } catch (error) {
        return error.name;
      }
    };
    const holds = ([json, at, inserted]) => {
      const whole = `[${LARGE},${json.slice(0, at)}${inserted}${json.slice(at)}]`;
      const rounded = (value) =>
        JSON.stringify(value, (_, member) => (typeof member === "bigint" ? Number(member) : member));
      assert.equal(
        outcome(() => rounded(parseResponse(whole))),
        outcome(() => rounded(JSON.parse(whole))),
      );
    };
    fc.assert(fc.property(damaged, holds), { seed: SEED, numRuns: 3_000 });
  });

  it("is converted as the manual states, unless strictJson is set", () => {
    const converted = [
      [new Date(0), '"1970-01-01T00:00:00.000Z"'],
      [new Order(), '{"id":7}'],
      [-0, "0"],
      [{ [Symbol("a")]: 1 }, "{}"],
      ["\ud800", '"\\ud800"'],
      [2 ** 60, "1152921504606847000"],
    ];
    const strict = new Windlass({ strictJson: true }).define("strict");
    for (const [value, json] of converted) {
      assert.equal(toJson("value", value), json);
      assert.throws(() => strict.job({ field: value }), /^TypeError: strict: payload\.field .* strictJson/);
    }
    assert.equal(
      toJson("value", [2 ** 53, 1e18, 1e21], { strictJson: true }),
      "[9007199254740992,1000000000000000000,1e+21]",
    );
  });

  for (const isolate of [false, true]) {
    it(`with an integer that a number would round fails the attempt and names the field, with isolate: ${isolate}`, async (t) => {
      const { site, start } = await incidents(t, { isolate });
      const handle = await post(site, "/jobs", `{"kind":"act","max_attempts":1,"payload":["pid",{"id":${LARGE}}]}`);
      start();
      assert.match(
        await errorOf(site, { ...handle, queue: "default" }),
        /^RangeError: payload\.1\.id is an integer that a number cannot hold exactly; .* bigint/,
      );
    });
  }

  it("with such an integer is an error in a signal and in a result", async (t) => {
    const site = await server(t);
    const [jobs, exact] = [site.client(), site.client({ bigint: true })];
    const waiter = jobs.define("waiter", KEPT);
    startWorker(t, jobs, [waiter.handle((_, job) => job.waitFor("go"))]);
    const handle = await waiter.enqueue();
    await post(site, `/jobs/${handle.id}/signals/go`, `{"id":${LARGE}}`);
    assert.match(await errorOf(site, handle), /^RangeError: go: value\.id is an integer that/);

    startWorker(t, exact, [exact.define("count").handle(() => ({ id: BigInt(LARGE) }))]);
    const counted = await jobs.define("count").enqueue();
    await assert.rejects(counted.result(), /^RangeError: .*result\.id is an integer that/);
    assert.deepEqual(await exact.define("count").byId(counted.id).result(), { id: BigInt(LARGE) });
  });

  it("that is absent gives a parameter its default value", async (t) => {
    const jobs = (await server(t)).client();
    const runs = {
      pattern: ({ limit = 10 } = {}) => limit,
      named: async (limit = 10) => limit,
      plain: (payload) => typeof payload,
      rest: (...all) => typeof all[0],
    };
    startWorker(
      t,
      jobs,
      Object.entries(runs).map(([kind, run]) => jobs.define(kind).handle(run)),
    );
    assert.deepEqual(
      await Promise.all(Object.keys(runs).map(async (kind) => (await jobs.define(kind).enqueue()).result())),
      [10, 10, "object", "object"],
    );
  });

  it("that misses its schema makes the job dead, and has no key that the schema removes", async (t) => {
    const site = await server(t);
    const [jobs, strict] = [site.client(), site.client({ strictJson: true })];
    const dated = jobs.define("dated", { result: z.object({ at: z.date() }) });
    const user = strict.define("user", { result: z.object({ name: z.string(), at: z.coerce.date() }) });
    const doubled = strict.define("doubled", { result: z.number().transform((n) => 2 * n) });
    startWorker(t, jobs, [dated.handle(() => ({ at: new Date() }))]);
    startWorker(t, strict, [
      user.handle(() => ({ name: "ada", at: new Date(0), password: "secret" })),
      doubled.handle(() => 1),
    ]);
    const dead = await site.state(await dated.enqueue(), "dead");
    assert.deepEqual([dead.attempt, /not kept.*result\.at/.test(dead.reason)], [1, true]);
    assert.deepEqual((await site.state(await user.enqueue(), "succeeded")).result, {
      name: "ada",
      at: new Date(0).toJSON(),
    });
    assert.equal(await (await doubled.enqueue()).result(), 2);
  });

  it("that cannot be stored makes a job of a workflow dead at once, so that a retry can repair it", async (t) => {
    const site = await server(t);
    const front = await proxy(t, site, ({ body }, forward) =>
      body.includes("refused text") ? { status: 413 } : forward(),
    );
    const jobs = site.client({ url: front.url });
    const [first, second] = [jobs.define("first"), jobs.define("second")];
    let result;
    startWorker(t, jobs, [first.handle(() => result), second.handle((value) => value)]);
    for (result of [NaN, new Map(), "x".repeat(1024 * 1024), "refused text"]) {
      const run = await jobs.chain(first.job(), second).start();
      await assert.rejects(run.result(), { node: "first", state: "dead", reason: /the result was not kept/ });
      result = "repaired";
      await run.retry();
      assert.equal(await run.result(), "repaired");
    }
  });
});

describe("unfinished work", { concurrency: 2 }, () => {
  const never = () => new Promise(() => {});
  const timers = [];
  let client, child, sent;
  after(() => timers.forEach(clearTimeout));
  const unfinished = {
    "result.0 is a promise": () => [never()],
    "result.sent.1.mail is a promise": () => ({ sent: [1, { mail: never() }] }),
    "result.ada is a promise": () => new Map([["ada", never()]]),
    "result.query is a promise": () => ({ query: { then() {} } }),
    "result is a generator": function* () {},
    "result.rows is a generator": () => ({ rows: (async function* () {})() }),
    "result is a stream": () => Readable.from(["a"]).pipe(new PassThrough()),
    "result.body is a generator or stream": () => ({ body: new ReadableStream() }),
    "result is a function": () => never,
    "result.0.0 is a function": () => [[never]],
    "result is a running subprocess": () => spawn("true"),
    "result.sent.0 is a promise": () => Object.assign(new (class extends Order {})(), { sent: [never()] }),
    "result.1 is a promise": () =>
      new Map([
        ["ada", 1],
        ["bob", never()],
      ]).values(),
    "result is a workflow that was not started; await its start()": () => client.chain(child.job()),
    "result is a node of a workflow that was not started": () => client.workflow().add(child),
    "result.0 is a job that was not sent; call enqueue()": () => [child.job()],
    "result.news is a message that was not sent; call publish()": () => ({ news: client.message("news") }),
    "result is a timer": () => (timers[timers.length] = setTimeout(() => {}, 600_000)),
  };
  const finished = {
    "a stream that has ended": async () => {
      const stream = Readable.from(["a"]).resume();
      await once(stream, "end");
      return stream;
    },
    "the response of an HTTP client": () => ({ status: 200, config: { transformRequest: [never] } }),
    "an instance with a function in a field": () => Object.assign(new Order(), { total: () => 1 }),
    "an instance with methods": () =>
      Object.assign(
        new (class {
          close() {}
        })(),
        { closed: never() },
      ),
    "a timer that was cleared": () => setTimeout(() => {}, 600_000).close(),
    "a timer without a reference": () => setTimeout(() => {}, 600_000).unref(),
    "a workflow, jobs and messages that were sent": () => sent,
    "a circular value": () => {
      const list = [];
      return Object.assign(list, [list]);
    },
  };

  it("fails the attempt in handle, handleMany and steps", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    [client, child] = [jobs, jobs.define("child", { queue: "children" })];
    const [flow, requests, messages] = [jobs.workflow(), [child.job()], [jobs.message("news")]];
    sent = [flow, flow.add(child), requests, messages];
    await Promise.all([flow.start(), jobs.enqueueMany(requests), jobs.publishMany(messages)]);
    const run = (name) => (unfinished[name] ?? finished[name])();
    const [single, many, stepped] = ["single", "many", "stepped"].map((kind) => jobs.define(kind, KEPT));
    startWorker(t, jobs, [
      single.handle(run),
      many.handleMany((names) => Promise.all(names.map(run))),
      stepped.handle((name, job) => job.step("a", () => run(name))),
    ]);
    const [bad, good] = [Object.keys(unfinished), Object.keys(finished)];
    for (const type of [single, many, stepped]) {
      const names = type === stepped ? bad : [...bad, ...good];
      for (const [index, handle] of (await jobs.enqueueMany(names.map((name) => type.job(name)))).entries()) {
        const error = await handle.result().then(
          () => "",
          (thrown) => thrown.reason ?? "",
        );
        const expected = type === stepped ? names[index].replace("result", "a: value") : names[index];
        assert.ok(index < bad.length ? error.includes(expected) : error === "", `${type.kind}, ${expected}: ${error}`);
      }
    }
  });

  it("is not left to a transaction or an option that a step would ignore", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main", KEPT);
    const calls = [(job) => job.step("a", () => 1, { retries: 3 }), (job) => job.addToBatch([], { tx: () => {} })];
    startWorker(t, jobs, [main.handle((index, job) => calls[index](job))]);
    assert.match(await errorOf(site, await main.enqueue(0)), /^TypeError: step\(\) has no options/);
    assert.match(
      await errorOf(site, await main.enqueue(1)),
      /^TypeError: addToBatch\(\) cannot be part of a transaction/,
    );
  });

  it("is not counted as done for the wrong job after handleMany has sorted its payloads", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const outcome = (id) => (id === 3 ? new Dead("bad") : "ok");
    const runs = {
      sorted: [(ids) => ids.sort().map(outcome), [/reordered/, /reordered/, /reordered/]],
      alike: [(ids) => ids.sort().map(() => "ok"), []],
      nothing: [(ids) => void ids.sort(), []],
      drained: [(ids) => ids.splice(0).map(outcome), [/bad/]],
    };
    const handles = await jobs.enqueueMany(
      Object.keys(runs).flatMap((kind) => [3, 2, 1].map((id) => jobs.define(kind, KEPT).job(id))),
    );
    startWorker(
      t,
      jobs,
      Object.entries(runs).map(([kind, [run]]) => jobs.define(kind).handleMany(run, { maxJobs: 3, maxWait: "1m" })),
    );
    for (const [index, handle] of handles.entries()) {
      const error = Object.values(runs)[Math.floor(index / 3)][1][index % 3];
      if (error) assert.match(await errorOf(site, handle), error);
      else await site.state(handle, "succeeded");
    }
  });
});

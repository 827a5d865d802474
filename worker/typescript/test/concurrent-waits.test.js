// Waits in the combinators of JavaScript, and the calls that the shared scenarios cannot express.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Windlass } from "windlass-queue";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { range } from "./support/server.js";

const main = new Windlass({ logger: quiet, strictJson: true }).define("main", { maxAttempts: 1 });
const FORMS = {
  direct: (wait) => wait,
  "with then": (wait) => wait.then((value) => value),
  wrapped: async (wait) => await wait,
};
const signal = (name) => (handle) => handle.signal(name, name);
const send = (value) => (handle) => handle.send("m", value);

/** Runs the job before and after each event, and returns its result. */
async function play(t, run, ...events) {
  const { runAll } = await HELPERS.fake(t);
  const handle = await main.enqueue();
  for (const event of [[], ...events]) {
    for (const part of [event].flat()) await part(handle);
    await runAll([main.handle((_, job) => run(job))]);
  }
  return handle.result(WAIT);
}

for (const [name, form] of Object.entries(FORMS)) {
  describe(`waits (${name})`, () => {
    const both = (job) => ["a", "b"].map((name) => form(job.waitFor(name)));
    const message = (job, other) => Promise.race([job.waitFor(other), job.receive("m")].map(form));

    for (const method of ["all", "allSettled"]) {
      it(`all return in Promise.${method}`, async (t) => {
        assert.deepEqual(
          await play(t, (job) => Promise[method](both(job)), signal("b"), signal("a")),
          await Promise[method](["a", "b"]),
        );
      });
    }
    for (const method of ["race", "any"]) {
      it(`let the handler work after Promise.${method}`, async (t) => {
        const run = async (job) => sleep(20, await Promise[method](both(job)));
        assert.equal(await play(t, run, signal("b")), "b");
      });
    }
    it("let the handler work after a failure", async (t) => {
      const run = (job) => Promise.all([...both(job), job.step("x", assert.fail)]).catch(() => sleep(20, "undone"));
      assert.equal(await play(t, run), "undone");
    });
    it("can be awaited after they have lost", async (t) => {
      const run = async (job, waits = both(job)) => [await Promise.race(waits), await waits[0]];
      assert.deepEqual(await play(t, run, signal("b"), signal("a")), ["b", "a"]);
    });
    it("leave the loser's message for the next turn", async (t) => {
      const turn = (job) => async (all) => {
        if (all.length === 3) return null;
        const value = await message(job, "a");
        return [...all, await job.step("work", () => sleep(10, value))];
      };
      assert.deepEqual(await play(t, (job) => job.loop("l", turn(job), []), [signal("a"), send(1)], send(2)), [
        "a",
        1,
        2,
      ]);
    });
    it("leave the loser's message for the next receive", async (t) => {
      const run = async (job) => [await message(job, "a"), await message(job, "b"), await job.receive("m")];
      assert.deepEqual(await play(t, run, signal("a"), send(1), send(2)), ["a", 1, 2]);
    });
    it("get one message each", async (t) => {
      const run = (job) => Promise.all(range(3).map(() => form(job.receive("m"))));
      assert.deepEqual(await play(t, run, send(1), [send(2), send(3)]), [1, 2, 3]);
    });
  });
}

it("a loser takes no message during a later wait", async (t) => {
  const run = async (job) => [
    await Promise.race([job.waitFor("a"), job.receive("m").then(String)]),
    await job.waitFor("b"),
    await job.receive("m"),
  ];
  assert.deepEqual(await play(t, run, signal("a"), send(1), signal("b")), ["a", "b", 1]);
});

describe("at the handler's return", () => {
  const remind = (job) => async (count) => (await job.sleep("pause", "1d"), count + 1);
  const retry = (job) => job.tryStep("a", assert.fail, { attempts: 9, backoff: "1h" });
  const LEFT = {
    "a loop that has lost a race": (job) => Promise.race([job.waitFor("paid"), job.loop("l", remind(job), 0)]),
    "a tryStep that has lost a race": (job) => Promise.race([job.waitFor("paid"), retry(job)]),
    "a wait that has only listeners": (job) => (job.waitFor("stop").then(String).then(Number), job.waitFor("paid")),
  };
  for (const [name, first] of Object.entries(LEFT)) {
    it(`${name} is abandoned`, async (t) => {
      const run = async (job) => [await first(job), await job.step("ship", () => "shipped")];
      assert.deepEqual(await play(t, run, signal("paid")), ["paid", "shipped"]);
    });
  }
  it("a listener is abandoned while the handler has only steps", async (t) => {
    const run = (job) => (job.waitFor("stop").then(String), job.step("ship", () => "shipped"));
    assert.equal(await play(t, run), "shipped");
  });

  const FORGOTTEN = {
    step: (job) => job.step("a", () => sleep(10)),
    loop: (job) => job.loop("a", remind(job), 0),
    tryStep: retry,
    waitFor: (job) => job.waitFor("a"),
  };
  for (const [method, call] of Object.entries(FORGOTTEN)) {
    it(`a ${method} in forEach makes the job dead`, async (t) => {
      const run = async (job) => [job].forEach(async () => await call(job).catch(() => {}));
      await assert.rejects(play(t, run), new RegExp(`without waiting for ${method}\\("a"\\)`));
    });
  }
});

describe("slow work outside of steps after a race", () => {
  const SLOW_MS = 300;
  const race = (job, loser) => Promise.race([job.waitFor("a"), loser].map(FORMS.wrapped));

  it("does not let the losing receive take a message", async (t) => {
    const run = async (job) => [await sleep(SLOW_MS, await race(job, job.receive("m"))), await job.receive("m")];
    assert.deepEqual(await play(t, run, [signal("a"), send(1)]), ["a", 1]);
  });
  it("is not aborted by a suspension", async (t) => {
    const run = async (job) => sleep(SLOW_MS, await race(job, job.waitFor("b")), { signal: job.signal });
    assert.equal(await play(t, run, signal("a")), "a");
  });
  it("runs once", async (t) => {
    let effects = 0;
    const run = async (job) => (await race(job, job.waitFor("b")), effects++, sleep(SLOW_MS, effects));
    assert.equal(await play(t, run, signal("a")), 1);
  });
});

it("300 waits can be awaited one after the other", async (t) => {
  const names = range(300).map(String);
  const run = async (job, values = []) => {
    for (const wait of names.map((name) => job.waitFor(name))) values.push(await wait);
    return values;
  };
  assert.deepEqual(await play(t, run, signal("0"), names.map(signal)), names);
});

it("a loop converts its state despite strictJson, and a step saves the result of Promise.all", async (t) => {
  const { runAll } = await HELPERS.server(t);
  const handle = await main.enqueue();
  await runAll([
    main.handle(async (_, job) => [
      await job.loop("once", (state) => (state ? undefined : new Date(0)), 0),
      await job.step("all", () => Promise.all([Promise.resolve(), 1])),
    ]),
  ]);
  assert.deepEqual(await handle.result(), ["1970-01-01T00:00:00.000Z", [null, 1]]);
});

it("a step converts its value despite strictJson, and aborts its signal at its timeout", async (t) => {
  const { runAll } = await HELPERS.fake(t);
  const handle = await main.enqueue();
  let given;
  const handler = main.handle(async (_, job) => {
    await job.step("cut", () => ["\\ud83d 😀".slice(0, -1), new Date(0)]);
    await job.step("slow", (signal) => sleep(60_000, null, { signal: (given = signal) }), { timeout: 1 });
  });
  await assert.rejects(runAll([handler]), (error) => error === given.reason);
  assert.deepEqual(await handle.steps(), [
    { name: "cut", state: "saved", value: ["\\ud83d \ufffd", new Date(0).toJSON()] },
  ]);
});

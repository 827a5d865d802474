// Caught errors, races and timeouts of steps, as far as they depend on JavaScript.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Retry, RunEnded, Snooze, StepFailed, Throttle, TimeoutError, Windlass } from "windlass-queue";
import { z } from "zod";
import { node, PACKAGE } from "./support/project.js";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { gate, server, startWorker } from "./support/server.js";

const main = new Windlass({ logger: quiet }).define("main", { maxAttempts: 1 });
const FORMS = { direct: (call) => call(), wrapped: async (call) => await call(), late: (call) => sleep(1).then(call) };

it("a new process gets a caught error with its class and members, and without its credentials", async (t) => {
  const site = await server(t);
  const handle = await site.client().define("main").enqueue();
  const run = () => node(t, PACKAGE, ["test/programs/declined.js"], { WINDLASS_URL: site.url });
  const caught = "declined funds TimeoutError true true";
  assert.deepEqual(await run(), ["card", caught, "invoice"]);
  assert.doesNotMatch(JSON.stringify(await handle.steps()), /secret/);
  await handle.signal("paid");
  assert.deepEqual(await run(), [caught]);
});

for (const [helper, start] of Object.entries(HELPERS)) {
  /** Runs the job before and after each event, and returns its result. */
  async function play(t, run, ...events) {
    const { runAll } = await start(t);
    const handle = await main.enqueue();
    for (const event of [() => {}, ...events]) {
      await event(handle);
      await runAll([main.handle((_, job) => run(job))], /down|another branch/);
    }
    return handle.result(WAIT);
  }
  const [go, retry] = [(handle) => handle.signal("go", "go"), (handle) => handle.retry()];

  describe(`a caught failure in the ${helper}`, () => {
    it("is replayed if it is no Error", async (t) => {
      const [thrown, seen] = [["text", { code: 7 }, undefined], []];
      const run = async (job) => {
        for (const [index, value] of thrown.entries())
          await job.step(`s${index}`, () => Promise.reject(value)).catch((error) => seen.push(error));
        await job.waitFor("go");
      };
      await play(t, run, go);
      assert.deepEqual(seen, [...thrown, ...thrown]);
    });

    for (const [name, wrap] of Object.entries({
      cause: (cause) => new Retry("down", { cause }),
      member: (error) => new AggregateError([new Error("other"), error], "down"),
    })) {
      it(`runs again if it is the ${name} of the handler's error`, async (t) => {
        let calls = 0;
        const run = (job) =>
          job
            .step("card", () => (assert.ok(++calls > 1), calls))
            .catch((error) => job.step("notify", () => {}).then(() => Promise.reject(wrap(error))));
        assert.equal(await play(t, run, retry), 2);
      });
    }

    const fail = (message) => Promise.reject(new Error(message));
    const wrapped = (error) => fail(`down: ${error.message}`);
    for (const [name, runsAgain, then] of [
      ["an error quotes it", true, wrapped],
      ["Retry has its message", true, (error) => Promise.reject(new Retry(error.message, { after: "1h" }))],
      ["Snooze has it as its cause", true, (cause) => Promise.reject(new Snooze("1h", { cause }))],
      ["Throttle has it as its cause", true, (cause) => Promise.reject(new Throttle("1h", { cause }))],
      ["other code fails in the same way", false, (error) => fail(error.message)],
      ["its message is only part of a word", false, () => fail("downstream is down2")],
      ["an error quotes a later step", false, (_, job) => job.step("ship", () => fail("down")).catch(wrapped)],
      ["an error quotes it after a wait", false, (error, job) => job.waitFor("go").then(() => wrapped(error))],
    ]) {
      it(`${runsAgain ? "runs again" : "stays"} if, after another step, ${name}`, async (t) => {
        const { runAll, advance } = await start(t);
        const handle = await main.enqueue();
        await go(handle);
        let runs = 0;
        const handler = main.handle((_, job) => {
          const isFirst = ++runs === 1;
          return job
            .step("card", () => (isFirst ? fail("down") : "card"))
            .catch((error) => job.step("notify", () => {}).then(() => (isFirst ? then(error, job) : "kept")));
        });
        await runAll([handler], /down|runs again/);
        await ((await handle.status()).state === "dead" ? retry(handle) : advance("2h"));
        await runAll([handler]);
        assert.equal(await handle.result(WAIT), runsAgain ? "card" : "kept");
      });
    }

    it("keeps its class if that has a namesake or a test of its own", async (t) => {
      const [A, B] = [0, 1].map(() => class ApiError extends Error {});
      const mark = Symbol.for("marked error");
      const seen = [];
      const run = async (job) => {
        class Local extends Error {}
        const errors = [
          new A(),
          new B(),
          new Local(),
          z.string().safeParse(1).error,
          Object.assign(new Error(), { [mark]: true }),
        ];
        const caught = [];
        for (const [index, thrown] of errors.entries()) {
          const error = await job.step(`s${index}`, () => Promise.reject(thrown)).catch((error) => error);
          caught.push(
            [...[A, B, Local, z.ZodError].map((type) => error instanceof type), mark in error].map(Number).join(""),
          );
        }
        seen.push(caught.join());
        await job.waitFor("go");
      };
      await play(t, run, go);
      assert.deepEqual(seen, Array(2).fill("10000,01000,00100,00010,00001"));
    });

    it("runs again with the others of its join", async (t) => {
      let isDown = true;
      const run = async (job) => {
        const work = (name) => (name === "slow" ? sleep(20) : assert.ok(!isDown));
        const outcomes = await Promise.allSettled(["a", "b", "slow"].map((name) => job.step(name, () => work(name))));
        if (outcomes.some(({ reason }) => reason)) throw ((isDown = false), new Error("down"));
        return "done";
      };
      assert.equal(await play(t, run, retry), "done");
    });

    it("stops a replay that takes another branch", async (t) => {
      const [declined, effects] = [new Error("declined"), []];
      const run = async (job) => {
        const error = await job.step("card", () => Promise.reject(declined)).catch((error) => error);
        const name = error === declined ? "invoice" : "cancel";
        await job.step(name, () => effects.push(name));
        if (error === declined) await job.waitFor("go");
      };
      await assert.rejects(play(t, run, go), /another branch/);
      assert.deepEqual(effects, ["invoice"]);
    });
  });

  describe(`a race in the ${helper}`, () => {
    for (const [name, form] of Object.entries(FORMS)) {
      for (const where of ["handler", "turn"]) {
        it(`of ${name} steps may end a ${where}, which waits for the loser`, async (t) => {
          const ended = [];
          const race = async (job) => {
            const [begun, won] = [gate(), gate()];
            const slow = () => (begun.open(), won.then(() => sleep(20)).then(() => ended.push("slow")));
            const calls = [() => job.step("slow", slow), () => job.step("fast", () => begun.then(() => "fast"))];
            ended.push(await Promise.race(calls.map(form)).finally(won.open));
          };
          const turns = (job) => job.loop("l", (n) => race(job).then(() => (n < 1 ? n + 1 : null)), 0);
          await play(t, where === "turn" ? turns : race);
          assert.deepEqual(ended, where === "turn" ? ["fast", "slow", "fast", "slow"] : ["fast", "slow"]);
        });
      }
    }

    it("keeps a winner that is behind a lock, also if the branches converge", async (t) => {
      const run = async (job) => {
        const winner = await Promise.race([sleep(50).then(() => job.step("check", () => "check")), job.waitFor("go")]);
        await job.waitFor("end");
        return winner;
      };
      // The first run must not be suspended before the step begins.
      let isFirst = true;
      const first = (job) => Promise.race([FORMS.wrapped(() => job.step("check", () => "check")), job.waitFor("go")]);
      const handler = (job) => (isFirst ? first(job).then(() => job.waitFor("end")) : run(job));
      const wake = (handle) => (
        (isFirst = false),
        sleep(5, handle)
          .then(go)
          .then(() => handle.signal("end"))
      );
      assert.equal(await play(t, handler, wake), "check");
    });
  });

  it(`no step begins after the handler has returned in the ${helper}`, async (t) => {
    const [reported, effects] = [gate(), []];
    let late;
    await play(t, (job) => void (late = reported.then(() => job.step("charge", () => effects.push("charge")))));
    reported.open();
    await assert.rejects(late, RunEnded);
    assert.deepEqual(effects, []);
  });

  it(`a step between the handler's return and the report fails the job in the ${helper}`, async (t) => {
    const { runAll } = await start(t);
    let context;
    // The result is checked after the handler has returned.
    const validate = (value) => (void context?.step("ship", () => {}), (context = undefined), { value });
    const checked = new Windlass({ logger: quiet }).define("checked", { result: { "~standard": { validate } } });
    const handle = await checked.enqueue();
    await runAll([checked.handle((_, job) => ((context = job), "done"))]);
    await assert.rejects(handle.result(WAIT), /step\("ship"\) does not run, because the handler has returned/);
  });

  it(`a step that ignores its timeout is saved instead of being undone in the ${helper}`, async (t) => {
    const effects = [];
    const run = async (job) => {
      const charge = (isDeclined) => () => sleep(50).then(() => (effects.push("end"), assert.ok(!isDeclined)));
      await job.step("late", charge(false), { timeout: 1 });
      await job
        .step("failed", charge(true), { timeout: 1 })
        .catch((error) => effects.push(error instanceof TimeoutError));
    };
    await play(t, run);
    assert.deepEqual(effects, ["end", "end", true]);
  });

  it(`parallel loops keep the keys and error names of their steps in the ${helper}`, async (t) => {
    const seen = [];
    const turn = (job) => async () => {
      const error = await job
        .tryStep("pay", () => assert.fail(job.stepKey.replace(job.id, "")))
        .catch((error) => error);
      assert.ok(error instanceof StepFailed);
      seen.push(`${error.step} ${error.error.split(" ").at(-1)}`);
    };
    await play(t, (job) => Promise.all(["a", "b"].map((name) => job.loop(name, turn(job), 0))));
    assert.deepEqual(seen.sort(), ["pay :pay@a:0", "pay :pay@b:0"]);
  });
}

it("a run that only replays a kept failure says how to retry the step", async (t) => {
  const site = await server(t);
  const warnings = [];
  const jobs = site.client({ logger: { ...quiet, warn: (text) => warnings.push(text) } });
  const kept = jobs.define("kept", { maxAttempts: 1 });
  let runs = 0;
  const handler = kept.handle(async (_, job) => {
    await job.step("card", () => assert.fail("declined")).catch(() => job.step("notify", () => {}));
    throw ++runs < 3 ? new Snooze(1) : new Error("no money");
  });
  startWorker(t, jobs, [handler]);
  const handle = await kept.enqueue();
  await site.state(handle, "dead");
  assert.match(JSON.stringify(await site.job(handle)), /stays failed.*as the cause/);
  assert.match(warnings.join(), /step\("card"\) stays failed/);
});

it("the timer of a timeout helper does not delay a suspension as work does", async (t) => {
  const { runAll } = await HELPERS.fake(t);
  const handle = await main.enqueue();
  // Work would keep the slot for 30 s.
  const timer = new Promise((resolve) => t.after(clearTimeout.bind(null, setTimeout(resolve, 25_000, "kept"))));
  const branch = (job) => job.step("a", () => {}).then(() => Promise.race([sleep(1), new Promise(() => {})]));
  let ending;
  const handler = main.handle(async (_, job) => {
    ending = await Promise.all([job.waitFor("go"), branch(job)]).catch((error) => error);
    throw ending;
  });
  assert.notEqual(await Promise.race([runAll([handler]), timer]), "kept");
  assert.deepEqual([ending instanceof RunEnded, (await handle.status()).state], [true, "scheduled"]);
});

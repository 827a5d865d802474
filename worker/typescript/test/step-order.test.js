// Waits beside running steps, the stored order, and calls that come after a suspension.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Snooze, Windlass } from "windlass-queue";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { gate, problem, proxy, range, seeded, server, startWorker, until } from "./support/server.js";

const RESULT = { timeout: "60s" };

/** A race in which the second step is saved first. It records the winner of each run. */
function raceOfSteps(winners) {
  return async (_, job) => {
    const slow = job.step("a", () => until(() => job.saved("b")).then(() => sleep(5, "slow")));
    winners.push(await Promise.race([slow, job.step("b", () => "fast")]));
    await slow;
    await job.waitFor("go");
  };
}

describe("the stored order", () => {
  for (const [hasOrder, second] of [
    [true, "fast"],
    [false, "slow"],
  ]) {
    it(`is ${hasOrder ? "kept by a job that has" : "not forced on a job that has not"} begun with it`, async (t) => {
      const [site, winners] = [await server(t), []];
      const main = site.client().define("main");
      const run = raceOfSteps(winners);
      const handle = await main.enqueue();
      const handler = main.handle(async (_, job) => {
        if (hasOrder || "windlass-steps" in job.headers) return run(_, job);
        // A save without a time stores no order.
        await site.api("PUT", `/jobs/${job.id}/steps/first`, { lease: job.lease, value: 1 });
        throw new Snooze(1);
      });
      startWorker(t, site.client(), [handler]);
      await until(async () => winners.length > 0 && (await site.job(handle)).state === "scheduled");
      await handle.signal("go");
      await handle.result(RESULT);
      assert.deepEqual(winners, ["fast", second]);
    });
  }

  it("costs consecutive steps and a lone wait no further request", async (t) => {
    const site = await server(t);
    const front = await proxy(t, site);
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main");
    const handler = main.handle(async (_, job) => {
      for (const name of ["a", "b"]) await job.step(name, () => sleep(20));
      await job.waitFor("go");
    });
    startWorker(t, jobs, [handler]);
    const handle = await main.enqueue();
    await site.state(handle, "scheduled");
    const own = front.requests.flatMap(({ path }) => /\/(steps\/.*|waits)$/.exec(path)?.[1] ?? []);
    assert.deepEqual(own, ["steps/a", "steps/b", "waits"]);
  });

  for (const [helper, start] of Object.entries(HELPERS)) {
    const main = new Windlass({ logger: quiet }).define("main", { maxAttempts: 1 });

    it(`lets a signal stop consecutive steps in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const handle = await main.enqueue();
      const handler = main.handle(async (_, job) => {
        let [done, isStopped] = [0, false];
        job.waitFor("stop").then(() => (isStopped = true));
        for (; done < 10 && !isStopped; done++)
          await job.step(`part-${done}`, () => done === 2 && handle.signal("stop"));
        return done;
      });
      await runAll([handler]);
      assert.equal(await handle.result(WAIT), 3);
    });

    it(`lets a failure pass the steps of another loop, which later runs skip, in the ${helper}`, async (t) => {
      const [{ runAll }, begun, caught] = [await start(t), gate(), gate()];
      const handle = await main.enqueue();
      const handler = main.handle(async (_, job) => {
        const pay = job.tryStep("pay", () => begun.then(() => Promise.reject(new Error("declined"))));
        const page = () => (begun.open(), Promise.race([caught, sleep(20_000, "held", { ref: false })]));
        let outcome;
        const turn = async () => void (outcome = await job.step("page", page));
        await Promise.all([pay.catch(() => caught.open("passed")), job.loop("pages", turn, 0)]);
        return outcome;
      });
      await runAll([handler]);
      assert.equal(await handle.result(WAIT), "passed");
    });

    it(`lets a replay return before the saved loser of a race in the ${helper}`, async (t) => {
      const { runAll } = await start(t);
      const handle = await main.enqueue();
      let runs = 0;
      const handler = main.handle(async (_, job) => {
        const steps = ["a", "b", "c"].map((name, index) => job.step(name, () => sleep(index * 30, name)));
        if (runs++ === 0) await Promise.all([...steps, job.waitFor("go")]);
        return Promise.race(steps);
      });
      await runAll([handler]);
      await handle.signal("go");
      await runAll([handler]);
      assert.equal(await handle.result(WAIT), "a");
    });
  }

  it("lets a step that finishes during a stop lose against an earlier signal", async (t) => {
    const site = await server(t);
    const [jobs, begun, left, winners] = [site.client(), gate(), gate(), []];
    const main = jobs.define("main");
    const handler = main.handle(async (_, job) => {
      const slow = job.step(
        "slow",
        () => (begun.open(), left.then(() => handle.signal("stop", "stop")).then(() => "slow")),
      );
      const late = once(job.stopping, "abort").then(() => [job.step("next", () => {}), left.open()][0]);
      const race = Promise.race([slow, job.waitFor("stop")]).then((winner) => winners.push(winner));
      await Promise.all([race, late]);
    });
    const handle = await main.enqueue();
    const stop = startWorker(t, jobs, [handler], { stopTimeout: "60s" });
    await begun.then(stop);
    assert.deepEqual(winners, ["stop"]);
  });

  it("keeps the messages of a series that arrive while the steps of a turn run", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const main = jobs.define("main", { maxAttempts: 1 });
    const handler = main.handle((_, job) => {
      const turn = async (messages) => {
        const work = job.step("work", () => sleep(2));
        const message = await Promise.race([job.receive("m"), work.then(() => undefined)]);
        await work;
        if (message !== undefined) messages.push(message);
        return messages.length < 20 ? messages : undefined;
      };
      return job.loop("turns", turn, []);
    });
    startWorker(t, jobs, [handler]);
    const handle = await main.enqueue();
    for (const number of range(20)) await handle.send("m", number).then(() => sleep(number % 7));
    assert.deepEqual(await handle.result(RESULT), range(20));
  });
});

describe("generated handlers", () => {
  /** Returns a tree of steps, waits, sequences, joins and races. */
  function generate(next, depth, name = "n") {
    const kind =
      depth === 0 ? ["step", "step", "tryStep", "signal", "sleep"][next(5)] : ["do", "all", "race", "race"][next(4)];
    const parts = depth === 0 ? [] : range(2 + next(2)).map((index) => generate(next, next(depth), `${name}${index}`));
    return { kind, name, parts, ms: next(25) };
  }
  const leavesOf = (node) => (node.parts.length > 0 ? node.parts.flatMap(leavesOf) : [node]);

  /** Records what returns, in its order. Losers go on, so the handler must await all of `started`. */
  async function evaluate(job, { kind, name, parts, ms }, run) {
    const start = (part) => run.started[run.started.push(evaluate(job, part, run)) - 1];
    if (kind === "do") for (const part of parts) await start(part);
    else if (kind === "all" || kind === "race") await Promise[kind](parts.map(start));
    else if (kind === "signal") await job.waitFor(name);
    else if (kind === "sleep") await job.sleep(name, ms * 4);
    else await job[kind](name, () => sleep(ms));
    run.trace.push(name);
  }

  /** Returns the jobs in which a run has contradicted an earlier one, and the number of lost leases. */
  async function contradictions(t) {
    const [site, faults] = [await server(t), seeded(7)];
    let kills = 0;
    // To the job, this is a crash of its worker before or after the server has stored the request.
    const front = await proxy(t, site, async ({ path, body }, forward) => {
      const [, id] = /^\/jobs\/([^/]+)\/(steps\/|waits)/.exec(path) ?? [];
      if (!id || faults(12) > 0) return forward();
      if (faults(2) > 0) await forward();
      kills++;
      await site.api("POST", `/jobs/${id}/snooze`, { lease: JSON.parse(body).lease, delay_ms: 1 }).catch(() => {});
      return problem(409, "stale_lease");
    });
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main", { retention: "1h" });
    const programs = range(20).map((seed) => generate(seeded(seed * 7919 + 1), 3));
    const traces = programs.map(() => []);
    const handler = main.handle(async (index, job) => {
      const run = { trace: [], started: [] };
      traces[index].push(run.trace);
      await evaluate(job, programs[index], run);
      for (const branch of run.started) await branch;
      await job.sleep("replay", 1);
    });
    startWorker(t, jobs, [handler], { concurrency: 20 });
    const finish = async (program, index) => {
      const handle = await main.enqueue(index);
      for (const { kind, name, ms } of leavesOf(program))
        if (kind === "signal") await sleep(ms).then(() => handle.signal(name));
      await handle.result({ timeout: "120s" });
    };
    await Promise.all(programs.map(finish));
    const isContradicted = (runs) => runs.some((trace) => trace.some((name, place) => name !== runs.at(-1)[place]));
    return { kills, contradicted: traces.filter(isContradicted) };
  }

  it("take the same branches in every run", async (t) => {
    const { kills, contradicted } = await contradictions(t);
    assert.deepEqual(contradicted, []);
    assert.ok(kills > 0);
  });
});

it("a step does not overtake a wait whose end was lost with the lease", async (t) => {
  const [site, asked, saved, lost] = [await server(t), gate(), gate(), gate()];
  const front = await proxy(t, site, async ({ path }, forward) => {
    if (path.endsWith("/waits")) return (asked.open(), saved.then(() => problem(409, "stale_lease")));
    const response = await forward();
    return path.endsWith("/steps/b") ? (saved.open(), lost.then(() => response)) : response;
  });
  const jobs = site.client({ url: front.url });
  const main = jobs.define("main");
  let outcomes;
  const handler = main.handle(async (_, job) => {
    const calls = [job.waitFor("a").finally(lost.open), job.step("b", () => asked.then(() => 1))];
    outcomes ??= (await Promise.allSettled(calls)).map(({ status }) => status);
  });
  startWorker(t, jobs, [handler]);
  await main.enqueue();
  assert.deepEqual(await until(() => outcomes), ["rejected", "rejected"]);
});

describe("a late call", { concurrency: true }, () => {
  /** Runs one job for each payload, and returns their handles and the runs of the handler. */
  async function play(t, count, run) {
    const site = await server(t);
    const [jobs, runs] = [site.client(), []];
    const main = jobs.define("main", { maxAttempts: 1, retention: "1h" });
    startWorker(t, jobs, [main.handle((index, job) => (runs.push(index), run(job, index)))], { concurrency: count });
    return { site, runs, handles: await Promise.all(range(count).map((index) => main.enqueue(index))) };
  }

  it("wakes the jobs behind a shared limiter", async (t) => {
    let queue = Promise.resolve();
    const limit = (work) => {
      const result = queue.then(work);
      queue = result.catch(() => {});
      return result;
    };
    const asked = [];
    const { handles } = await play(t, 5, (job, index) =>
      Promise.all([
        job.waitFor("approved", { timeout: "1d" }),
        limit(() => job.step("draft", () => sleep(100))).then(() => job.step("ask", () => void asked.push(index))),
      ]),
    );
    await until(() => asked.length === 5);
    for (const handle of handles) await handle.signal("approved", true).then(() => handle.result(RESULT));
    assert.deepEqual(asked.sort(), range(5));
  });

  it("wakes the job if it is made while the suspending request is in flight", async (t) => {
    const [site, sent, called, asked] = [await server(t), gate(), gate(), gate()];
    const front = await proxy(t, site, ({ path }, forward) =>
      /wait/.test(path) ? (sent.open(), called.then(forward)) : forward(),
    );
    const jobs = site.client({ url: front.url });
    const main = jobs.define("main");
    const ask = (job) => [job.step("ask", asked.open), called.open()][0];
    startWorker(t, jobs, [main.handle((_, job) => Promise.all([job.waitFor("ok"), sent.then(() => ask(job))]))]);
    await main.enqueue();
    await asked;
    assert.equal(front.requests.filter(({ path }) => path.endsWith("/wake")).length, 1);
  });

  for (const [hasIo, expected] of [
    [false, 1],
    [true, 2],
  ]) {
    it(`in finally causes ${expected - 1} replays ${hasIo ? "after" : "without"} I/O`, async (t) => {
      let ends = 0;
      const { site, runs, handles } = await play(t, 1, async (job) => {
        try {
          await job.waitFor("ok");
        } finally {
          if (hasIo) await sleep(20);
          await job.step("clean up", () => {}).finally(() => ends++);
        }
      });
      await until(() => ends === expected);
      await sleep(300);
      assert.deepEqual([(await site.job(handles[0])).state, runs.length], ["scheduled", expected]);
    });
  }
});

// Tests the parts of `runAll` without a conformance scenario: its errors, its option `signal`, and changed children.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { ChildFailed, Dead, RunEnded, Windlass, WindlassError } from "windlass-queue";
import { digestOf, digestsAgree } from "../dist/workflow/digest.js";
import { HELPERS, quiet, WAIT } from "./support/rules.js";
import { gate, problem, proxy, range, server, startWorker, until } from "./support/server.js";

const jobs = new Windlass({ logger: quiet });
const [main, child] = [jobs.define("main"), jobs.define("child")];
const sleeper = child.handle((_, job) => job.sleep("pause", "2h").then(() => "paid"));
const statesOfChildren = async (client = jobs) => {
  const states = [];
  for await (const { state } of client.list({ kind: "child" })) states.push(state);
  return states;
};
const nameOf = (error) => (error instanceof RunEnded ? Promise.reject(error) : error.name);

for (const [helper, start] of Object.entries(HELPERS)) {
  describe(`runAll with the ${helper}`, () => {
    it("throws ChildFailed with the child and its error, which earlier catch blocks recognise", async (t) => {
      const { runAll } = await start(t);
      let [failed, childId] = [];
      const parent = main.handle((_, job) =>
        job.runAll("all", [child.job()], { on: "first_failure" }).catch((error) => Promise.reject((failed = error))),
      );
      const handle = await main.enqueue();
      await runAll([parent, child.handle((_, job) => ((childId = job.id), new Dead("no paper")))], /no paper/);
      assert.ok(failed instanceof ChildFailed && failed instanceof WindlassError);
      assert.deepEqual([failed.code, failed.cause, failed.jobId], ["batch_failed", "dead", childId]);
      assert.match(failed.error, /no paper/);
      const { state, reason } = await handle.status();
      assert.equal(state, "dead");
      assert.match(reason, new RegExp(`windlass job reset ${handle.id} --wait all`));

      await handle.resetWait("all");
      await handle.retry();
      await runAll([parent, child.handle(() => "printed")]);
      assert.deepEqual(await handle.result(WAIT), ["printed"]);
    });

    it("shows its children and their timeout in waitingFor", async (t) => {
      const { runAll, advance } = await start(t);
      const parent = main.handle((_, job) =>
        job.runAll("all", [child.job(0), child.job(1)], { timeout: "1h" }).catch(({ cause }) => cause),
      );
      const handlers = [parent, child.handle((number, job) => (number ? job.waitFor("never") : new Dead("broken")))];
      const handle = await main.enqueue();
      await runAll(handlers);
      const [{ type, name, pending, dead, until, workflow }] = (await handle.status()).waitingFor;
      assert.deepEqual([type, name, pending, dead], ["children", "all", 1, 1]);
      assert.ok(Math.abs(until.getTime() - Date.now() - 3_600_000) < 60_000);
      assert.equal((await jobs.getWorkflow(workflow).status()).state, "running");
      await advance("1h");
      await runAll(handlers);
      assert.equal(await handle.result(WAIT), "deadline");
      assert.deepEqual(await statesOfChildren(), ["cancelled", "cancelled"]);
    });

    it("rejects in every run after an abort that only the first run has seen", async (t) => {
      const { runAll, advance } = await start(t);
      const outcomes = [];
      const parent = main.handle(async (_, job) => {
        const stop = new AbortController();
        const children = job.runAll("all", [child.job()], { signal: stop.signal });
        const check = job.sleep("nap", "1h").then(() => job.step("check", () => stop.abort()));
        outcomes.push((await Promise.all([children.catch(nameOf), check]))[0]);
        await job.sleep("later", "2h");
      });
      const handle = await main.enqueue();
      for (const time of ["0s", "1h", "2h"]) await advance(time).then(() => runAll([parent, sleeper]));
      await handle.result(WAIT);
      assert.deepEqual([outcomes, await statesOfChildren()], [["AbortError", "AbortError"], ["cancelled"]]);
    });

    it("keeps its results in a replay whose signal is already aborted", async (t) => {
      const { runAll, advance } = await start(t);
      const stop = new AbortController();
      const parent = main.handle(async (_, job) => {
        const results = await job.runAll("all", [child.job()], { signal: stop.signal });
        await job.sleep("later", "1d");
        return results;
      });
      const handle = await main.enqueue();
      await runAll([parent, child.handle(() => 7)]);
      stop.abort();
      await advance("1d").then(() => runAll([parent]));
      assert.deepEqual(await handle.result(WAIT), [7]);
    });

    it("starts no child with a signal that is already aborted", async (t) => {
      const { runAll } = await start(t);
      const parent = main.handle(async (_, job) => {
        const name = await job.runAll("all", [child.job()], { signal: AbortSignal.abort() }).catch(nameOf);
        return job.step("next", () => name);
      });
      const handle = await main.enqueue();
      await runAll([parent]);
      assert.deepEqual([await handle.result(WAIT), await statesOfChildren()], ["AbortError", []]);
    });

    it("keeps its children if the handler aborts the signal on its way to a failure", async (t) => {
      const { runAll, advance } = await start(t);
      let failures = 0;
      const parent = main.handle(async (_, job) => {
        const stop = new AbortController();
        const busy = job.sleep("nap", "1h").then(() => assert.ok(failures++ > 0, "busy"));
        try {
          return (await Promise.all([job.runAll("all", [child.job()], { signal: stop.signal }), busy]))[0];
        } finally {
          stop.abort();
          await sleep(20);
        }
      });
      const handle = await main.enqueue(undefined, { maxAttempts: 1 });
      for (const time of ["0s", "1h"]) await advance(time).then(() => runAll([parent, sleeper], /busy/));
      await handle.retry();
      await advance("1h").then(() => runAll([parent, sleeper]));
      assert.deepEqual(await handle.result(WAIT), ["paid"]);
    });

    it("cancels its children before the job is suspended at a wait that was already open", async (t) => {
      const { runAll, advance } = await start(t);
      const parent = main.handle(async (_, job) => {
        const stop = new AbortController();
        const approved = job.waitFor("approved");
        await Promise.race([job.runAll("all", [child.job()], { signal: stop.signal }), job.sleep("nap", "1h")]);
        stop.abort();
        return approved;
      });
      await main.enqueue();
      for (const time of ["0s", "1h"]) await advance(time).then(() => runAll([parent, sleeper]));
      assert.deepEqual(await statesOfChildren(), ["cancelled"]);
    });

    it("cancels its children if the abort is the last act of a turn, and leaves no record", async (t) => {
      const { runAll, advance } = await start(t);
      const turn = (job) => async (number) => {
        if (number > 0) return job.waitFor("never");
        const stop = new AbortController();
        await Promise.race([job.runAll("all", [child.job()], { signal: stop.signal }), job.sleep("nap", "1h")]);
        stop.abort();
        return 1;
      };
      const parent = main.handle((_, job) => job.loop("turns", turn(job), 0));
      const handle = await main.enqueue();
      for (const time of ["0s", "1h"]) await advance(time).then(() => runAll([parent, sleeper]));
      assert.deepEqual(await statesOfChildren(), ["cancelled"]);
      assert.ok((await handle.steps()).every(({ name }) => !name.startsWith("windlass:aborted:")));
    });

    it("fails the attempt if a replay has the groups in another order", async (t) => {
      const { runAll, advance } = await start(t);
      const tenants = ["acme", "bolt"];
      const parent = main.handle((_, job) =>
        job.runAll(
          "all",
          tenants.reverse().map((group) => child.job(undefined, { group })),
        ),
      );
      const handle = await main.enqueue(undefined, { maxAttempts: 1 });
      for (const time of ["0s", "2h"]) await advance(time).then(() => runAll([parent, sleeper], /other jobs/));
      await assert.rejects(handle.result(WAIT), { reason: /has them in another order/ });
    });

    it("makes the job dead for an invalid timeout or signal", async (t) => {
      const { runAll } = await start(t);
      for (const [name, value] of Object.entries({ timeout: "soon", signal: new AbortController() })) {
        const handle = await main.enqueue();
        await runAll([main.handle((_, job) => job.runAll("all", [child.job()], { [name]: value }))]);
        await assert.rejects(handle.result(WAIT), { reason: new RegExp(`the option ${name} of runAll`) });
      }
    });
  });
}

describe("an aborted runAll in a worker", () => {
  const isCancel = ({ path }) => path.endsWith("/children/all/cancel");

  /** Runs a parent behind a proxy. `run` gets the job and a function that calls `runAll` with a signal. */
  async function startParent(t, run, intercept, options) {
    const site = await server(t);
    const front = await proxy(t, site, intercept);
    const client = site.client({ url: front.url });
    const [main, child] = [client.define("main", { backoff: "fixed:10ms" }), client.define("child")];
    const parent = main.handle((_, job) => run(job, (signal) => job.runAll("all", [child.job()], { signal })));
    const stop = startWorker(t, client, [parent], options);
    return { site, client, front, stop, handle: await main.enqueue() };
  }

  it("cancels its children after their start, although the handler makes no further call", async (t) => {
    const [abort, done] = [new AbortController(), gate()];
    const { client, front, handle } = await startParent(
      t,
      (_, runAll) => runAll(abort.signal).catch(() => done),
      ({ path }, forward) => (path === "/workflows" ? (abort.abort(), sleep(2_300).then(forward)) : forward()),
    );
    await until(async () => (await statesOfChildren(client))[0] === "cancelled");
    assert.equal((await handle.status()).state, "running");
    assert.equal(front.requests.filter(isCancel).length, 1);
    done.open();
  });

  it("repeats the cancellation in a replay if the request has failed", async (t) => {
    const abort = new AbortController();
    const refusals = [problem(422, "invalid")];
    const { client, handle } = await startParent(
      t,
      async (job, runAll) => {
        const name = await runAll(job.attempt === 1 && refusals.length ? abort.signal : undefined).catch(nameOf);
        return job.waitFor("approved").then(() => name);
      },
      (request, forward) => {
        if (request.path.endsWith("/close")) abort.abort();
        return (isCancel(request) && refusals.pop()) || forward();
      },
    );
    await until(async () => (await statesOfChildren(client))[0] === "cancelled");
    await handle.signal("approved");
    assert.deepEqual([await handle.result(WAIT), refusals], ["AbortError", []]);
  });

  it("keeps its children if the stop of the worker has aborted the signal", async (t) => {
    const [started, released] = [gate(), gate()];
    const { client, front, handle, stop } = await startParent(
      t,
      (job, runAll) =>
        Promise.all([runAll(job.stopping).catch(() => job.sleep("nap", 1)), job.step("slow", () => released)]),
      ({ path }, forward) => forward().finally(() => path.endsWith("/close") && started.open()),
      { stopTimeout: "1m" },
    );
    await started;
    await Promise.all([stop(), sleep(100).then(released.open)]);
    assert.deepEqual([(await handle.status()).state, await statesOfChildren(client)], ["ready", ["ready"]]);
    assert.ok(!front.requests.some(isCancel));
  });
});

describe("the digest of children", () => {
  const digest = (...options) => digestOf(options.map((own) => child.job(1, own).asChild()));

  it("differs if two children swap an option", () => {
    for (const [one, other] of [
      [{ group: "acme" }, { group: "bolt" }],
      [{ group: null }, {}],
      [{ subject: "user/1" }, { subject: "user/2" }],
      [{ tags: ["a", "b"] }, { tags: ["a"] }],
      [{ needs: ["gpu"] }, {}],
      [{ priority: 1 }, { priority: 2 }],
      [{ headers: { tenant: "acme" } }, { headers: { tenant: "bolt" } }],
    ]) {
      assert.ok(digestsAgree(digest(one, other), digest(one, other)));
      assert.ok(!digestsAgree(digest(one, other), digest(other, one)), JSON.stringify(one));
    }
  });

  it("ignores a header that is new in each run, but not the headers beside it", () => {
    const traced = (...tenants) =>
      digest(...tenants.map((tenant) => ({ headers: { tenant, id: crypto.randomUUID() } })));
    assert.ok(digestsAgree(traced("acme", "bolt"), traced("acme", "bolt")));
    assert.ok(!digestsAgree(traced("acme", "bolt"), traced("bolt", "acme")));
  });

  it("is compared with one that an earlier version has stored", () => {
    const stored = "7457a2:13ed9571,f93ca6:a0a124b3,c3ed9e:f89683f2,bb22f4:0df39445,a91e22:79706c74";
    const [acme, bolt] = ["acme", "bolt"].map((group) => ({ group, subject: group, tags: [group] }));
    assert.deepEqual(
      [digestsAgree(stored, digest(acme, bolt)), digestsAgree(stored, digest(bolt, acme))],
      [true, false],
    );
  });

  it("fits into the server's limit", () => {
    const wide = (number) => Object.fromEntries(range(100).map((key) => [`${number}-${key}`, "value"]));
    const drafts = range(2).map((number) =>
      child.job(wide(number), { headers: wide(number), group: "a", subject: "b" }),
    );
    assert.ok(digestOf(drafts).length <= 2_048);
  });
});

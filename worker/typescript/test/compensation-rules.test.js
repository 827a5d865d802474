// The rules of cancelled jobs and failed workflows, which must be the same in the fake and on a real server.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead, RunEnded, Windlass } from "windlass-queue";
import { z } from "zod";
import { HELPERS, quiet, statesOf, WAIT } from "./support/rules.js";
import { gate, until } from "./support/server.js";

const CANCELLED = { name: "JobFailed", state: "cancelled" };

for (const [helper, start] of Object.entries(HELPERS)) {
  const jobs = new Windlass({ logger: quiet });
  const [echo, fail, main, undo] = ["echo", "fail", "main", "undo"].map((kind) => jobs.define(kind));
  const basics = [
    echo.handle((payload) => payload),
    fail.handle(() => new Dead("broken")),
    undo.handle((payload) => payload),
  ];

  /** Returns a handler that charges, waits and ships, and notes its effects in `effects`. */
  const saga = (effects) =>
    main.handle(async (_, job) => {
      await job.onCancel(() => job.step("refund", () => effects.push("refund")));
      await job.step("charge", () => effects.push("charge"));
      await job.waitFor("approved");
      await job.step("ship", () => effects.push("ship"));
      return "shipped";
    });

  describe(`onCancel in the ${helper}`, () => {
    it("runs steps, waits and children once, and nothing else of the handler", async (t) => {
      const { runAll, advance } = await start(t);
      const effects = [];
      let isBroken = true;
      const compensate = async (job) => {
        await job.step("refund", () => effects.push("refund"));
        await job.sleep("pause", "1h");
        if (isBroken) throw new Dead("broken");
        effects.push(...(await job.runAll("notify", [echo.job("notified")])));
      };
      const handler = main.handle(async (_, job) => {
        try {
          await Promise.all([
            job.onCancel(() => compensate(job)),
            job.waitFor("approved").then(() => job.step("ship", () => effects.push("ship"))),
          ]);
          effects.push("after");
        } catch (error) {
          if (!(error instanceof RunEnded)) effects.push("catch");
          throw error;
        }
      });
      const handle = await main.enqueue();
      await runAll([handler]);
      await handle.signal("approved");
      await handle.cancel();
      await runAll([handler]);
      await handle.cancel();
      await advance("1h");
      await runAll([handler]);
      await assert.rejects(handle.result(WAIT), { state: "dead", reason: /broken/ });
      isBroken = false;
      await handle.retry();
      await runAll([...basics, handler]);
      await assert.rejects(handle.result(WAIT), CANCELLED);
      assert.deepEqual(effects, ["refund", "notified"]);
    });

    it("lets the running steps finish, and is a success for hooks, schemas and the log", async (t) => {
      const { runAll } = await start(t);
      const [effects, ends, logged] = [[], [], []];
      const log = (line) => logged.push(line);
      const around = (_, next) =>
        next().then(
          () => ends.push("returned"),
          (error) => ends.push(error.name),
        );
      const typed = new Windlass({ logger: { info() {}, warn: log, error: log }, around }).define("typed", {
        result: z.string(),
      });
      const charged = gate();
      const handler = typed.handle(async (_, job) => {
        await job.onCancel(async () => effects.push(`refund ${await job.saved("charge")}`));
        const charge = job.step("charge", () =>
          typed
            .byId(job.id)
            .cancel()
            .then(() => (charged.open(), "r-1")),
        );
        const slow = () => charged.then(() => until(() => job.saved("charge")));
        await Promise.all([
          charge,
          job.step("stock", () => slow().then(() => effects.push(`stock ${job.signal.aborted}`))),
        ]).catch((error) => effects.push(error.name));
        await job.step("ship", () => effects.push("ship"));
      });
      const handle = await typed.enqueue();
      await runAll([handler]);
      await assert.rejects(handle.result(WAIT), CANCELLED);
      assert.deepEqual(
        [effects, ends, logged],
        [["stock false", "RunEnded", "refund r-1"], ["Released", "returned"], []],
      );
    });
  });

  describe(`failed workflows in the ${helper}`, () => {
    it("start the failure node, name their cause, and cannot be revived", async (t) => {
      const { runAll } = await start(t);
      const flow = jobs.workflow("order");
      const last = flow.add(echo, flow.add(fail));
      flow.add(main).after(last.on("end"));
      const refund = flow.onFailure(undo);
      const run = await flow.start();
      await runAll(basics);
      const status = await run.wait(WAIT);
      assert.deepEqual(
        [status.state, statesOf(status)],
        ["cancelled", { fail: "cancelled", echo: "cancelled", main: "cancelled", undo: "succeeded" }],
      );
      const { error, ...rest } = await run.result(refund);
      assert.deepEqual([rest, /broken/.test(error)], [{ cause: "dead", node: "fail" }, true]);
      for (const node of ["fail", last, "main"])
        await assert.rejects(run.result(node), { name: "WorkflowFailed", node: "fail", reason: /broken/ });
      await assert.rejects(run.retry(), { code: "conflict" });
      await assert.rejects(fail.byId(status.nodes.fail.job).retry(), { code: "conflict" });
      await run.delete();
      assert.equal((await flow.start()).duplicate, false);
      await assert.rejects(jobs.getWorkflow("order").delete(), { code: "conflict" });
      for (const method of ["cancel", "terminate", "delete", "retry", "status"])
        await assert.rejects(run[method](), { code: "not_found" });
      assert.equal((await jobs.getWorkflow("order").status()).state, "running");
    });

    it("do not wait for parallel nodes, unless an edge handles the death", async (t) => {
      const { runAll } = await start(t);
      const runs = [];
      for (const on of ["success", "end", "death"]) {
        const flow = jobs.workflow();
        flow.add(main);
        flow.add(echo).after(flow.add(fail).on(on));
        flow.onFailure(undo);
        runs.push(await flow.start());
      }
      await runAll([...basics, main.handle((_, job) => job.waitFor("approved"))]);
      assert.deepEqual(await Promise.all(runs.map(async (run) => (await run.status()).state)), [
        "cancelled",
        "running",
        "running",
      ]);
    });

    it("skip the failure node after a success with an early signal, and after terminate", async (t) => {
      const { runAll } = await start(t);
      const effects = [];
      const begin = () => {
        const flow = jobs.workflow();
        flow.add(main).after(flow.add(echo));
        flow.onFailure(undo, "own");
        return flow.start();
      };
      const [approved, terminated, cancelled] = [await begin(), await begin(), await begin()];
      assert.deepEqual(
        [await approved.signal("main", "approved"), await approved.signal("main", "approved")],
        [{ duplicate: false }, { duplicate: true }],
      );
      await runAll([...basics, saga(effects)]);
      await terminated.terminate();
      await cancelled.cancel();
      await runAll([...basics, saga(effects)]);
      assert.deepEqual(
        [await approved.result("main", WAIT), statesOf(await approved.status()).undo],
        ["shipped", "skipped"],
      );
      assert.deepEqual(
        [(await terminated.wait(WAIT)).nodes.undo.job, await cancelled.result("undo", WAIT)],
        [undefined, "own"],
      );
      assert.deepEqual(effects.sort(), ["charge", "charge", "charge", "refund", "ship"]);
    });

    it("end at their deadline, and are dead while the failure node is", async (t) => {
      const { runAll, advance } = await start(t);
      const [plain, guarded] = [
        jobs.workflow(undefined, { deadline: "1h" }),
        jobs.workflow(undefined, { deadline: "1h" }),
      ];
      for (const flow of [plain, guarded]) flow.add(main);
      guarded.onFailure(fail);
      const runs = [await plain.start(), await guarded.start()];
      await advance("59m");
      assert.equal((await runs[0].status()).state, "running");
      await advance("1m");
      await runAll(basics);
      await assert.rejects(runs[0].result("main", WAIT), { state: "cancelled", message: /deadline/ });
      assert.equal((await runs[1].wait(WAIT)).state, "dead");
      assert.equal(await runs[1].retry(), 1);
      await runAll([fail.handle(({ cause }) => cause)]);
      assert.deepEqual([await runs[1].result("fail", WAIT), (await runs[1].status()).state], ["deadline", "cancelled"]);
    });
  });
}

describe("onFailure", () => {
  it("refuses a second node, and edges to or from it", () => {
    const jobs = new Windlass();
    const [flow, echo] = [jobs.workflow(), jobs.define("echo")];
    const [first, last] = [flow.add(echo), flow.onFailure(echo)];
    assert.throws(() => flow.onFailure(echo), /already has echo-2/);
    assert.throws(() => last.after(first), /cannot wait for a node/);
    assert.throws(() => flow.add(echo, last), /no node can wait for it/);
    assert.throws(() => jobs.workflow(undefined, { deadline: 0 }), /deadline/);
  });
});

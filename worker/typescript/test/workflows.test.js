// Tests of building and sending workflows. Their rules are tested in workflow-rules.test.js.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { Dead, QueueFull, Windlass } from "windlass-queue";
import { z } from "zod";
import { PYTHON } from "./support/project.js";
import { launch, proxy, range, server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

const WAIT = { timeout: TIMEOUT_MS };

describe("workflows", { concurrency: 3 }, () => {
  it("explain mistakes before anything is sent", async (t) => {
    const front = await proxy(t, {}, () => null);
    const jobs = new Windlass({ url: front.url });
    const [echo, single] = [jobs.define("echo"), jobs.define("single", { unique: true })];
    const ship = jobs.define("ship", { payload: z.object({ parcel: z.number(), to: z.string() }) });
    const foreign = jobs.workflow("other").add(echo);
    for (const [message, build] of [
      [/no nodes/, () => {}],
      [/already has a node named a/, (flow) => [flow.batch("a"), flow.add(echo, 1, { name: "a" })]],
      [/belongs to another workflow \(other\)/, (flow) => flow.add(echo, { foreign })],
      [/belongs to another workflow/, (flow) => flow.add(echo).after(foreign.on("end"))],
      [/payload\.list\.0 is a node of a workflow/, (flow) => flow.add(echo, { list: [flow.add(echo)] })],
      [/payload\.foreign is a node of a workflow/, () => echo.enqueue({ foreign })],
      [/gets its whole payload from echo/, (flow) => flow.add(echo, flow.add(echo)).after(flow.add(echo))],
      [/after\(\) takes nodes/, (flow) => flow.add(echo).after(foreign.name)],
      [/on\(\) takes/, (flow) => flow.add(echo).on("failure")],
      [/takes a job type/, (flow) => flow.add(echo.job())],
      [/a job followed by job types/, (flow) => flow.chain(echo.job(), echo.job())],
      [/a workflow takes jobs/, (flow) => flow.chain(jobs.message("news"), echo)],
      [/remove the name other/, () => jobs.schedule("a", jobs.workflow("other"), { every: "1h" })],
      [/no nodes/, (flow) => jobs.schedule("a", flow, { every: "1h" })],
      [/unique: false/, () => jobs.schedule("a", jobs.chain(single.job()), { every: "1h" })],
      [/after schedule\(\)/, (flow) => [flow.add(echo), jobs.schedule("a", flow, { every: "1h" }), flow.add(echo)]],
      [/unique: false/, (flow) => flow.add(single)],
      [/cannot have an idempotencyKey/, (flow) => flow.chain(echo.job(1, { idempotencyKey: "a" }))],
      [/must not be a number/, (flow) => flow.batch("7")],
      [/name of a workflow/, () => jobs.workflow("a/b")],
      [/1000 nodes/, (flow) => range(1_001).map(() => flow.add(echo))],
      [/^ship: payload\.to: [^;]*$/, (flow) => flow.add(ship, { parcel: flow.add(echo), to: 7 })],
      [/needs the node/, () => jobs.getWorkflow("a").result()],
      [/belongs to another workflow/, () => jobs.getWorkflow("a").result(foreign)],
      [/array or another iterable/, () => jobs.getWorkflow("a").fill("all", echo.job())],
      [/payload\.parcel/, () => jobs.getWorkflow("a").fill("all", [ship.job({ to: "Ada" })])],
    ]) {
      const flow = jobs.workflow();
      await assert.rejects(
        async () => (await build(flow), flow.start()),
        (error) => error instanceof TypeError && message.test(error.message),
        String(message),
      );
    }
    assert.deepEqual(front.requests, []);
  });

  it("run the hooks once for each job, and add nothing twice when responses are lost", async (t) => {
    const site = await server(t);
    const answered = new Set();
    const front = await proxy(t, site, async ({ path }, forward) => {
      const response = await forward();
      return answered.has(path) ? response : (answered.add(path), null);
    });
    const events = [];
    const beforeEnqueue = (job) => void (job.headers.tenant = "acme");
    const jobs = site.client({
      url: front.url,
      beforeEnqueue,
      afterEnqueue: ({ payload }, { handle }) => events.push([payload, handle.id]),
    });
    const echo = jobs.define("echo");
    const flow = jobs.workflow();
    const all = flow.batch("all", { results: true });
    const last = flow.add(echo, { all, own: 1 });
    const run = await flow.start();
    await run.add(all, [echo.job(2)]);
    await assert.rejects(run.wait({ timeout: 50 }), { name: "TimeoutError" });
    await run.close(all);
    assert.throws(() => flow.add(echo), /cannot be changed after start/);
    startWorker(t, site.client(), [echo.handle((payload, job) => [payload, job.headers.tenant])]);
    assert.deepEqual(await run.result(last, WAIT), [{ own: 1, all: [[2, "acme"]] }, "acme"]);
    assert.deepEqual(
      [run.duplicate, events],
      [
        false,
        [
          [{ own: 1 }, run.name],
          [2, run.name],
        ],
      ],
    );
  });

  it("fill a batch through a queue whose length limit is smaller than a request", async (t) => {
    const jobs = (await server(t)).client();
    const echo = jobs.define("echo");
    jobs.limitLength("default", { maxLength: 30 });
    await jobs.apply();
    const flow = jobs.workflow();
    const all = flow.batch("all", { results: true });
    const run = await flow.start();
    const fill = () =>
      run.fill(
        all,
        range(100).map((n) => echo.job(n)),
      );
    await assert.rejects(fill(), QueueFull);
    startWorker(t, jobs, [echo.handle((n) => n)]);
    await until(() => fill().catch((error) => (error instanceof QueueFull ? false : Promise.reject(error))));
    assert.deepEqual(await run.result(all, WAIT), range(100));
  });

  it(
    "can be started in Python, and run by workers in both languages",
    { skip: !existsSync(PYTHON) && "run worker/python/check first" },
    async (t) => {
      const site = await server(t);
      const jobs = site.client();
      const [charge, pack, ship, inspect] = ["shop/charge", "pack", "ship", "inspect"].map((kind) => jobs.define(kind));
      const label = jobs.define("label", { queue: "python" });
      startWorker(t, jobs, [
        charge.handle(({ order }) => ({ id: `receipt-${order}` })),
        pack.handle(({ item }) => item.length),
        inspect.handle(() => new Dead("damaged")),
        ship.handle(async ({ receipt, weights }, job) => {
          const { by } = await job.waitFor("approved");
          return job.runAll(
            "labels",
            weights.map((weight) => label.job({ text: `${receipt.id} ${weight} kg ${by}` })),
          );
        }),
      ]);
      const python = launch(t, PYTHON, [join(import.meta.dirname, "programs/workflow.py")], {
        env: { WINDLASS_URL: site.url },
      });
      assert.equal((await python.ended)[0], 0, python.errors.join("\n"));
      const labels = ["RECEIPT-7 3 KG ADA", "RECEIPT-7 4 KG ADA"];
      assert.deepEqual(JSON.parse(python.lines[0]), { labels, failure: ["inspect", "dead"] });
      const run = jobs.getWorkflow("order-7");
      assert.deepEqual(await run.result("ship"), labels);
      // Both packages derive the same name from a kind.
      assert.deepEqual(await run.result(jobs.workflow("order-7").add(charge)), { id: "receipt-7" });
    },
  );

  it("stay in the namespace of their name, and steps in that of their job", async (t) => {
    const sites = { a: await server(t), b: await server(t) };
    const jobs = sites.a.client({ url: (await proxy(t, { namespaces: sites })).url, spread: ["a", "b"] });
    const [parent, echo] = [jobs.define("parent"), jobs.define("echo")];
    const names = range(8).map((n) => `order-${n}`);
    for (const name of names) {
      const flow = jobs.workflow(name);
      flow.add(parent);
      await (await flow.start()).signal("parent", "go", name);
    }
    for (const site of Object.values(sites)) assert.notEqual((await site.list()).length, 0);
    startWorker(t, jobs, [
      echo.handle((text) => text),
      parent.handle(async (_, job) => job.runAll("all", [echo.job(await job.waitFor("go"))])),
    ]);
    for (const name of names) assert.deepEqual(await jobs.getWorkflow(name).result("parent", WAIT), [name]);
  });
});

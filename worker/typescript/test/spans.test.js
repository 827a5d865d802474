// All tests share the global tracer provider, so each uses its own job kinds.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import * as opentelemetry from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { Dead, Retry, Snooze, Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { PYTHON } from "./support/project.js";
import { launch, server, startWorker, until } from "./support/server.js";

const [TRACE_ID, SPAN_ID] = ["0af7651916cd43dd8448eb211c80319c", "b9c7c989f97918e1"];
const PARENT = { traceparent: `00-${TRACE_ID}-${SPAN_ID}-01`, tracestate: "rojo=1" };

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();

const inSpan = (name, run) =>
  opentelemetry.trace.getTracer("shop").startActiveSpan(name, (span) => run().finally(() => span.end()));
const summary = (span) => ({
  ...{ name: span.name, kind: span.kind, status: span.status, attributes: span.attributes },
  ...{
    trace: span.spanContext().traceId,
    id: span.spanContext().spanId,
    state: span.spanContext().traceState?.serialize(),
  },
  ...{ parent: span.parentSpanContext?.spanId, links: span.links.map(({ context }) => context.spanId) },
});
const all = (name) =>
  exporter
    .getFinishedSpans()
    .filter((span) => span.name === name)
    .map(summary);
const one = (name) => until(() => all(name)[0]);

function assertChain(spans) {
  assert.deepEqual(
    spans.slice(1).map(({ trace, parent }) => [trace, parent]),
    spans.slice(0, -1).map(({ trace, id }) => [trace, id]),
  );
}

describe("spans", () => {
  it("join the jobs of a workflow to the trace of its start, and end without an error at a suspension", async (t) => {
    const jobs = (await server(t)).client({ opentelemetry });
    const [first, second] = [jobs.define("first_link"), jobs.define("second_link")];
    await inSpan("checkout", () => jobs.chain(first.job(), second).start());
    startWorker(t, jobs, [first.handle(() => 1), second.handle((_, job) => job.sleep("week", "7d"))]);
    const chain = await Promise.all(["checkout", "enqueue second_link", "process second_link"].map(one));
    assertChain(chain);
    assert.equal(chain[2].status.code, 0);
  });

  it("join a request, its job and a child job into one trace", async (t) => {
    const jobs = (await server(t)).client({ opentelemetry });
    const [order, receipt] = [jobs.define("order", { queue: "shop" }), jobs.define("receipt")];
    const handle = await inSpan("request", () => order.enqueue());
    const render = () => inSpan("render", () => Promise.reject(new Dead("no font")));
    startWorker(t, jobs, [order.handle(async () => void (await receipt.enqueue())), receipt.handle(render)]);
    const chain = await Promise.all(
      ["request", "enqueue order", "process order", "enqueue receipt", "process receipt", "render"].map(one),
    );
    assertChain(chain);
    const [[, enqueue, process, , failed], wait] = [chain, await one("wait order")];
    assert.deepEqual([enqueue.kind, process.kind], [opentelemetry.SpanKind.PRODUCER, opentelemetry.SpanKind.CONSUMER]);
    assert.deepEqual([process.links, wait.parent], [[enqueue.id], enqueue.id]);
    for (const { attributes, status } of [enqueue, wait, process]) {
      assert.deepEqual(
        [attributes["messaging.message.id"], attributes["messaging.destination.name"], status.code],
        [handle.id, "shop", 0],
      );
    }
    assert.deepEqual([failed.status, failed.attributes["error.type"]], [{ code: 2, message: "no font" }, "Dead"]);
  });

  it(
    "continue a trace through a Python worker and back",
    { skip: !existsSync(PYTHON) && "run worker/python/check first" },
    async (t) => {
      const site = await server(t);
      const jobs = site.client({ opentelemetry });
      const python = launch(t, PYTHON, [join(import.meta.dirname, "programs/traced.py")], {
        env: { WINDLASS_URL: site.url },
      });
      startWorker(t, jobs, [jobs.define("notify").handle(() => {})]);
      await inSpan("upload", () => jobs.define("resize", { queue: "python" }).enqueue({}));
      assert.equal((await python.ended)[0], 0, python.errors.join("\n"));
      const inPython = (name) => python.lines.map((line) => JSON.parse(line)).find((span) => span.name === name);
      assertChain([
        await one("upload"),
        await one("enqueue resize"),
        inPython("process resize"),
        inPython("enqueue notify"),
        await one("process notify"),
      ]);
    },
  );

  it("keep a job's own trace context, and begin a linked trace for a retry", async (t) => {
    const jobs = (await server(t)).client({ opentelemetry });
    const flaky = jobs.define("flaky");
    startWorker(t, jobs, [
      flaky.handle((_, job) => (job.attempt === 1 ? new Retry("busy", { after: 0 }) : job.headers)),
    ]);
    assert.deepEqual(await (await flaky.enqueue(undefined, { headers: PARENT })).result(), PARENT);
    const [first, second] = await until(() => all("process flaky").length === 2 && all("process flaky"));
    assert.deepEqual([first.trace, first.parent, first.state], [TRACE_ID, SPAN_ID, "rojo=1"]);
    assert.deepEqual(
      [second.parent, second.links, second.attributes["windlass.job.attempt"]],
      [undefined, [SPAN_ID], 2],
    );
    assert.deepEqual([all("wait flaky").length, all("enqueue flaky")], [1, []]);
  });

  it("begin a linked trace for a job that has waited for more than a minute", async (t) => {
    const jobs = (await server(t)).client({ opentelemetry });
    const late = jobs.define("late");
    await late.enqueue();
    const { now } = Date;
    Date.now = () => now() + 61_000;
    t.after(() => (Date.now = now));
    startWorker(t, jobs, [late.handle(() => new Snooze("1h"))]);
    const { parent, links, status } = await one("process late");
    assert.deepEqual(
      [parent, links, status.code, all("wait late")],
      [undefined, [(await one("enqueue late")).id], 0, []],
    );
  });

  it("ignore a traceparent that is not valid", async (t) => {
    const memory = fake();
    t.after(memory.restore);
    const valid = PARENT.traceparent;
    const broken = [...valid].flatMap((_, at) =>
      ["", "g", "00", "--"].map((wrong) => valid.slice(0, at) + wrong + valid.slice(at + 1)),
    );
    broken.push("", `${valid}-00`, `ff${valid.slice(2)}`, valid.toUpperCase(), valid.replace(SPAN_ID, "0".repeat(16)));
    const odd = new Windlass({ opentelemetry }).define("odd");
    for (const traceparent of [...broken, ` ${valid}\n`, `01${valid.slice(2)}-later`])
      await odd.enqueue(undefined, { headers: { traceparent } });
    await memory.runAll([odd.handle(() => {})]);
    await until(() => all("process odd").length === broken.length + 2);
    assert.deepEqual(
      all("process odd").map(({ parent }) => parent),
      [...broken.map(() => undefined), SPAN_ID, SPAN_ID],
    );
  });

  it("run a handler of many jobs in a span that links to each job", async (t) => {
    const jobs = (await server(t)).client({ opentelemetry });
    const index = jobs.define("index");
    await jobs.enqueueMany([index.job(0), index.job(1)]);
    const run = (items) => inSpan("bulk index", async () => items.map((item) => (item ? new Dead("too large") : null)));
    startWorker(t, jobs, [index.handleMany(run, { maxJobs: 2, maxWait: "1m" })]);
    const [batch, processed] = [
      await one("batch index"),
      await until(() => all("process index").length === 2 && all("process index")),
    ];
    assert.deepEqual(
      processed.map(({ parent }) => parent),
      all("enqueue index").map(({ id }) => id),
    );
    assert.deepEqual(
      [batch.parent, batch.links, (await one("bulk index")).parent],
      [undefined, processed.map(({ id }) => id), batch.id],
    );
    assert.deepEqual(
      [...processed, batch].map(({ status }) => status.code),
      [0, 2, 2],
    );
  });

  it("cover messages, outbox rows and refused jobs", async (t) => {
    const jobs = (await server(t)).client({ opentelemetry });
    const billing = jobs.subscribe("orders.*", { queue: "billing" });
    jobs.limitLength("default", { maxLength: 0 });
    await jobs.apply();
    await jobs.publish("orders.created", 7);
    startWorker(t, jobs, [billing.handle(() => {})]);
    assertChain([await one("enqueue orders.created"), await one("process orders.created")]);
    const row = await jobs.row(jobs.message("orders.paid", 7));
    const { trace, id } = await one("enqueue orders.paid");
    assert.deepEqual(JSON.parse(row.job).headers, { traceparent: `00-${trace}-${id}-01` });
    await assert.rejects(jobs.define("report").enqueue());
    assert.equal((await one("enqueue report")).attributes["error.type"], "QueueFull");
  });

  it("add no headers without the option, or to a job that has no room for them", async () => {
    const headersOf = async (jobs, headers) =>
      JSON.parse((await jobs.row(jobs.message("full", 1, { headers }))).job).headers;
    const full = Object.fromEntries(Array.from({ length: 32 }, (_, n) => [`h${n}`, ""]));
    assert.deepEqual(await headersOf(new Windlass({ opentelemetry }), full), full);
    assert.deepEqual(await headersOf(new Windlass(), { a: "b" }), { a: "b" });
    assert.throws(() => new Windlass({ opentelemetry: opentelemetry.trace }), /must be the whole module/);
  });
});

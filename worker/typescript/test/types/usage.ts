// Must pass the type check. A line below a directive that expects an error must be refused.

import * as opentelemetry from "@opentelemetry/api";
import * as sentry from "@sentry/node";
import type pg from "pg";
import { Dead, defineSignal, type Delivered, type JobHandle, Retry, Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { work } from "windlass-queue/worker";
import { z } from "zod";

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function typeOf<Actual>(value: Actual): {
  is<Expected>(...proof: Same<Actual, Expected> extends true ? [] : [never]): void;
};
declare const pool: pg.Pool;

const jobs = new Windlass({ beforeEnqueue: (job) => (job.headers.tenant = job.group = "acme") });
const payload = z.object({ order: z.number(), copies: z.number().default(1) });
const send = jobs.define("send", { payload, result: z.object({ id: z.string() }), unique: { by: ["order"] } });
const resize = jobs.define<{ image: number }, string>("resize");
const cleanUp = jobs.define("clean_up");

const handle = await send.enqueue({ order: 7 }, { delay: "1m", tx: await pool.connect() });
typeOf(await handle.result()).is<{ id: string }>();
typeOf(await jobs.enqueueMany([resize.job({ image: 1 })])).is<JobHandle<string, { image: number }>[]>();
typeOf(await resize.find({ image: 1 }, { unique: true })).is<JobHandle<string, { image: number }> | undefined>();
await handle.update({ payload: { order: 8 }, priority: 1 });
export const untyped: JobHandle<{ id: string }>[] = [handle, send.byId(handle.id)];
typeOf(fake().enqueued(resize)).is<{ image: number }[]>();
await jobs.enqueueMany([resize.job({ image: 1 }), send.job({ order: 7 }), cleanUp.job()]);
await cleanUp.enqueue();
await work(jobs, [
  send.handle(async (parsed) => (typeOf(parsed).is<{ order: number; copies: number }>(), { id: "a" })),
  resize.handleMany((images) => images.map(({ image }) => (image > 0 ? "done" : new Dead("no image")))),
  resize.handleMany(async () => {}),
  resize.handleMany((images) => Promise.allSettled(images.map(async () => "done"))),
  resize.handle(({ image }) => (image > 0 ? "done" : new Dead("no image"))),
  cleanUp.handle(() => Promise.reject(new Retry({ after: "1m" }))),
  jobs.subscribe("orders.#", { queue: "billing", payload }).handle(({ copies }) => typeOf(copies).is<number>()),
]);

// @ts-expect-error: a field has the wrong type
await send.enqueue({ order: "7" });
// @ts-expect-error: a field is missing
await resize.enqueue({});
// @ts-expect-error: the payload is missing
await resize.enqueue();
// @ts-expect-error: this type has no payload
await cleanUp.enqueue({ all: true });
// @ts-expect-error: there is no such option
await send.enqueue({ order: 7 }, { attempts: 3 });
// @ts-expect-error: an option has the wrong type
await send.enqueue({ order: 7 }, { priority: "high" });
// @ts-expect-error: the new payload has the wrong type
await handle.update({ payload: { order: "8" } });
// @ts-expect-error: the payload to look for has the wrong type
await send.find({ order: "7" });
// @ts-expect-error: the job may not exist
await (await send.findByKey("a")).cancel();
// @ts-expect-error: a pool is not a transaction
await send.enqueue({ order: 7 }, { tx: pool });
// @ts-expect-error: the result has no such field
console.log((await handle.result()).number);
// @ts-expect-error: the payload has no such path
jobs.define("a", { payload, unique: { by: ["ordre"] } });
// @ts-expect-error: only a single job can have this option
jobs.define("a", { idempotencyKey: "a" });
// @ts-expect-error: the handler returns the wrong type
send.handle(async () => ({ id: 7 }));
// @ts-expect-error: the handler returns nothing
resize.handle(async () => {});
// @ts-expect-error: the outcomes have the wrong type
resize.handleMany(async (images) => images.map(({ image }) => image));
// @ts-expect-error: a job type is not a handler
await work(jobs, [send]);
// @ts-expect-error: a schedule has either cron or every
jobs.schedule("a", cleanUp.job(), { cron: "* * * * *", every: "1m" });
// @ts-expect-error: a message has no queue
await jobs.publish("orders.created", {}, { queue: "billing" });
// @ts-expect-error: a hook cannot change the payload
new Windlass({ beforeEnqueue: (job) => (job.payload = 1) });
new Windlass({ opentelemetry });
// @ts-expect-error: the option is the whole module
new Windlass({ opentelemetry: opentelemetry.trace });
// @ts-expect-error: there is no such level
cleanUp.handle((_, job) => job.log("text", "verbose"));

new Windlass({ sentry, strictJson: true, bigint: true });
const meeting = new Windlass().define<{ at: Date; guests: Date[]; note?: string }, { until: Date }>("meeting").asJson();
meeting.handle((payload) => {
  typeOf(payload).is<{ at: string; guests: string[]; note?: string }>();
  return { until: new Date() };
});
typeOf(await (await meeting.enqueue({ at: new Date(), guests: [] })).result()).is<{ until: string }>();
declare const delivered: Delivered<{
  id: bigint;
  seen: Set<string>;
  pair: [number, Date];
  any: unknown;
  total(): number;
}>;
typeOf(delivered).is<{ id: number | bigint; seen: never; pair: [number, string]; any: unknown }>();

type Json = string | number | null | Json[] | { [key: string]: Json };
jobs
  .define<{ value: Json }, Json>("recursive")
  .asJson()
  .handle(({ value }) => value);
jobs.define<{ value: Json }, Json>("recursive").handle(({ value }, job) => job.step("copy", () => value));
declare const lists: Delivered<{ fixed: readonly Date[]; open: [Date?, ...number[]] }>;
typeOf(lists).is<{ fixed: readonly string[]; open: [string?, ...number[]] }>();

const paid = defineSignal("paid", z.object({ cents: z.string().transform(Number) }));
const [note, closed] = [defineSignal<string>("note"), defineSignal("closed")];
await handle.signal(paid, { cents: "5" });
await handle.signal(closed);
await send.byKey("17").send(note, "thanks", { idempotencyKey: "a" });
// @ts-expect-error: the value has the wrong type
await handle.signal(paid, { cents: 5 });
// @ts-expect-error: the value is missing
await send.byIdempotencyKey("17").signal(paid);
// @ts-expect-error: the value has the wrong type
await jobs.getWorkflow("a").signal("node", note, 5);
cleanUp.handle(async (_, job) => {
  typeOf(await job.waitFor(paid)).is<{ cents: number }>();
  typeOf(await job.receive(note, { timeout: "1h" })).is<string | undefined>();
  const first = await job.waitForFirst("first", [paid, closed, "veto"]);
  if (first.name === "paid") typeOf(first.value).is<{ cents: number }>();
  const images = [resize.job({ image: 1 })];
  typeOf(await job.runAll("a", images, { on: "first_failure", timeout: "1h", signal: job.signal })).is<string[]>();
  typeOf(await job.runAll("b", images, { on: "end", timeout: "1h" })).is<(string | null)[]>();
});
send.onFailure(({ copies }, job) => typeOf([copies, job.ended.id] as const).is<readonly [number, string]>());
send.onFailure((stored) => typeOf(stored).is<unknown>(), { validate: false });
resize.job({ image: 1 }, { group: null });
for (const wait of (await handle.status()).waitingFor ?? [])
  if (wait.type === "children") typeOf(wait.dead).is<number>();

// Must pass the type check. A line below a directive that expects an error must be refused.

import {
  type BatchCounts,
  type DeadJob,
  type Job,
  type StepMethods,
  Windlass,
  type WorkflowFailure,
} from "windlass-queue";
import { z } from "zod";

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function typeOf<Actual>(value: Actual): {
  is<Expected>(...proof: Same<Actual, Expected> extends true ? [] : [never]): void;
};

const jobs = new Windlass();
const count = jobs.define<string, number>("count");
const show = jobs.define<number, string>("show");
const ship = jobs.define<{ parcel: number; note?: string; size: { cm: number } }, boolean>("ship");
const alarm = jobs.define<{ cause: DeadJob; counts?: BatchCounts; parcel?: number | null; all?: number[] }>("alarm");
const stamp = jobs.define("stamp", { result: z.string().transform((text) => new Date(text)) });
const cleanUp = jobs.define("clean_up");

const flow = jobs.workflow("order-7");
const parcel = flow.add(count, "a");
const note = flow.add(show, parcel);
const sent = flow.add(ship, { parcel, note, size: { cm: 1 } }, { name: "sent", priority: 1 }).after(note.on("end"));
const stamped = flow.add(stamp);
const [mails, counts] = [flow.batch("mails"), flow.batch("counts", { results: count })];
flow.add(alarm, { cause: sent.on("death"), counts: mails.on("death"), parcel: parcel.on("end"), all: counts });
flow.add(cleanUp).after(mails, sent);
// A later node gets the result as the handler has returned it, and `result()` the output of the schema.
flow.add(count, stamped);

const run = await flow.start();
typeOf(await run.result(stamped)).is<Date>();
typeOf(await run.result(sent, { timeout: "1m" })).is<boolean>();
typeOf(await run.result(mails)).is<BatchCounts>();
typeOf(await run.result(counts)).is<number[]>();
typeOf(await run.result("sent")).is<unknown>();
await run.fill(counts, [count.job("a")]);
await run.fill(mails, [count.job("a"), show.job(1)]);
await run.fill("mails", [count.job("a"), show.job(1)]);
typeOf(await (await jobs.chain(count.job("a"), show, count, show).start()).result()).is<string>();
typeOf(await (await jobs.chain(count.job("a")).start()).result({ timeout: 1 })).is<number>();
typeOf(await run.result(flow.chain(stamp.job(), count))).is<number>();

cleanUp.handle(async (_, job) => {
  typeOf(await job.step("a", async () => ({ at: new Date(), sizes: [1] }))).is<{ at: string; sizes: number[] }>();
  typeOf(await job.step("b", () => {})).is<null>();
  typeOf(await job.saved<number>("c")).is<number | undefined>();
  typeOf(await job.waitFor<number>("d")).is<number>();
  typeOf(await job.waitFor("e", { timeout: "1d", schema: z.string() })).is<string | undefined>();
  typeOf(await job.runAll("f", [count.job("a"), show.job(1)])).is<[number, string]>();
  typeOf(
    await job.runAll(
      "g",
      ["a"].map((text) => count.job(text)),
      { on: "end" },
    ),
  ).is<(number | null)[]>();
  typeOf(await job.runAll("h", [count.job("a")], { on: "end", results: false })).is<void>();
  typeOf(await job.tryStep("i", async () => new Date(), { attempts: 3, backoff: "1s" })).is<string>();
  typeOf((await job.waitForFirst("j", ["yes", "no"])).name).is<"yes" | "no">();
  typeOf((await job.waitForFirst("k", ["yes"], { timeout: 1, schema: z.number() }))?.value).is<number | undefined>();
  typeOf(await job.receive<string>("l")).is<string>();
  typeOf(await job.receive("m", { timeout: "1d", schema: z.string() })).is<string | undefined>();
  typeOf(await job.loop("n", async (page) => (page < 3 ? page + 1 : undefined), 0)).is<number>();
  typeOf(await job.loop("o", ({ at }) => (at.length > 0 ? null : { at: new Date() }), { at: new Date() })).is<{
    at: string;
  }>();
  typeOf(await job.loop("q", async (seen: number[]) => (seen.length < 3 ? [...seen, 1] : undefined), [])).is<
    number[]
  >();
  // @ts-expect-error: a date arrives as a string
  await job.loop("r", (seen: Date[]) => [...seen, new Date()], []);
  // @ts-expect-error: a turn returns the next state
  await job.loop("p", () => "text", 0);
  // @ts-expect-error: a step takes a function
  await job.step("h", Promise.resolve(1));
  // @ts-expect-error: a sleep has a name
  await job.sleep("1d");
});

// A mock that was written for version 0.1.1 has only these members, and still fits a handler of that time.
type Released =
  | "id"
  | "queue"
  | "kind"
  | "attempt"
  | "maxAttempts"
  | "enqueuedAt"
  | "group"
  | "tags"
  | "headers"
  | "token"
  | "signal"
  | "progress"
  | "log";
typeOf({} as keyof StepMethods).is<"step" | "save" | "saved" | "sleep" | "waitFor" | "runAll" | "addToBatch">();
typeOf({} as keyof Job).is<Released | keyof StepMethods>();
cleanUp.handle((_, job: Job) => job.id);

flow.onFailure(jobs.define<WorkflowFailure>("undo"));
flow.onFailure(cleanUp, undefined, { name: "undo" });
typeOf(await run.result(flow.onFailure(show, 7))).is<string>();
// @ts-expect-error: the job does not accept the description of the failure
flow.onFailure(show);

// @ts-expect-error: the result has the wrong type for the field
flow.add(ship, { parcel: note, size: { cm: 1 } });
// @ts-expect-error: the result has the wrong type for the payload
flow.add(count, parcel);
// @ts-expect-error: the result may be null
flow.add(show, parcel.on("end"));
// @ts-expect-error: a dead job gives its error
flow.add(show, parcel.on("death"));
// @ts-expect-error: a node cannot be nested
flow.add(ship, { parcel, size: { cm: parcel } });
// @ts-expect-error: a field is missing
flow.add(ship, { parcel });
// @ts-expect-error: the payload is missing
flow.add(ship);
// @ts-expect-error: a job of a workflow has no unique key
flow.add(count, "a", { unique: true });
// @ts-expect-error: a batch waits for nothing
mails.after(sent);
// @ts-expect-error: the second link does not accept a number
jobs.chain(count.job("a"), count);
// @ts-expect-error: the third link does not accept a string
jobs.chain(count.job("a"), show, show);
// @ts-expect-error: the batch has results of another type
await run.fill(counts, [show.job(1)]);
// @ts-expect-error: a job is not a batch
await run.fill(sent, []);

jobs.schedule("nightly", jobs.chain(count.job("a"), show), { cron: "0 2 * * *", overlap: "skip" });

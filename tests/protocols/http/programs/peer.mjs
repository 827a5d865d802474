// The JavaScript side of packages.rs. peer.py does the same in Python.

import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

const jobs = new Windlass();
const define = (kind) => jobs.define(kind, { queue: "typescript" });
const greet = define("greet");

await work(jobs, [
  greet.handle(({ name }) => `typescript greets ${name}`),
  define("call").handle(async ({ queue }) => {
    const job = await greet.enqueue({ name: "typescript" }, { queue });
    return job.result({ timeout: "1m" });
  }),
  define("use_key").handle(async ({ key }) => {
    const job = await greet.enqueue({ name: "once" }, { queue: "unserved", idempotencyKey: key });
    const message = await jobs.publish("unserved.topic", { name: "once" }, { idempotencyKey: key });
    return [job.id, message.id];
  }),
  define("announce").handle(async () => {
    await jobs.publish("news.typescript", { sender: "typescript" });
  }),
  jobs.subscribe("news.*", { queue: "typescript" }).handle(async ({ sender }) => {
    await greet.enqueue({ name: `${sender} to typescript` }, { queue: "receipts" });
  }),
]);

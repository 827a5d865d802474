// The shop's worker for Node. `shop.py` describes the jobs and the ledger.

import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

const jobs = new Windlass();
const record = (job, effect) => appendFileSync(process.env.SHOP_LEDGER, `${job.id} ${effect} ${process.pid}\n`);
const handlers = {
  async send({ ms }, job) {
    record(job, "begin");
    await sleep(ms);
    record(job, "send");
    job.emit("sent");
  },
  async order({ ms }, job) {
    for (const name of ["reserve", "charge", "ship"]) await job.step(name, () => sleep(ms / 3).then(() => record(job, name)));
  },
  block({ ms }, job) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
    record(job, "block");
  },
  async crash({ ms }, job) {
    await sleep(ms);
    record(job, "crash");
    process.abort();
  },
};

await work(jobs, Object.entries(handlers).map(([kind, handler]) => jobs.define(kind, { queue: "typescript" }).handle(handler)));

// The handlers of `suspended_jobs.py` in TypeScript.

import { appendFileSync, existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { StepFailed, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { z } from "zod";

const { DEFAULTS, QUEUE } = process.env;
const jobs = new Windlass(DEFAULTS ? { defaults: Number(DEFAULTS) } : {});
const handler = (kind, run) => jobs.define(kind, { queue: QUEUE }).handle((_, job) => run(job));

// The parent omits `separator` and adds a key. The transform gives another number if it is applied twice.
const person = z.object({
  name: z.string(),
  number: z.number().transform((index) => index + 1),
  separator: z.string().default(" "),
});
const child = jobs.define("child", { queue: QUEUE, payload: person });

class Declined extends Error {}

const record = (job) => appendFileSync("ledger", `${job.stepKey}\n`);
const effect = (job, name) => job.step(name, () => record(job));
const race = (calls) => Promise.race(Object.entries(calls).map(([name, call]) => call.then(() => name)));

async function follow(job, branch) {
  await effect(job, `took-${branch}`);
  await job.waitFor("go");
  await effect(job, `finish-${branch}`);
  return branch;
}

async function subscription(job, item) {
  const turn = async (month) => {
    await effect(job, `charge-${item}`);
    await job.waitFor(`paid-${item}-${month}`);
    await effect(job, `ship-${item}`);
    return month < 2 ? month + 1 : undefined;
  };
  return String(await job.loop(item, turn, 0));
}

async function pay(job, charge, Failure) {
  try {
    await charge;
  } catch (error) {
    if (!(error instanceof Failure)) throw error;
    return follow(job, "invoice");
  }
  return follow(job, "card");
}

function decline() {
  throw new Declined("declined");
}

await work(jobs, [
  handler("race_step", async (job) => {
    const check = job.step("check", async () => {
      record(job);
      while (!existsSync(`gate-${job.id}`)) await sleep(50);
    });
    return follow(job, await race({ check, approved: job.waitFor("approved") }));
  }),
  handler("race_waits", async (job) => {
    await effect(job, "ask");
    return follow(job, await race({ no: job.waitFor("no"), yes: job.waitFor("yes") }));
  }),
  handler("loop", (job) => subscription(job, "a")),
  handler("loops", async (job) => (await Promise.all([subscription(job, "a"), subscription(job, "b")])).join(" ")),
  // A release may have stored nothing about this failure, so the step can run again.
  handler("caught", (job) => pay(job, job.step("charge", decline), Declined)),
  handler("tried", (job) => {
    const charge = job.tryStep("charge", () => {
      record(job);
      decline();
    });
    return pay(job, charge, StepFailed);
  }),
  child.handle(async ({ name, number, separator }, job) => {
    await effect(job, "work");
    if (name === "eve") await job.waitFor("go");
    return `${name}${separator}${number}`;
  }),
  handler("parent", async (job) => {
    const children = ["ada", "bob", "eve"].map((name, number) => child.job({ name, number, passwordHash: name }));
    const first = await job.runAll("first", children.slice(0, 1));
    await effect(job, "between");
    const second = await job.runAll("second", children.slice(1));
    await effect(job, "finish");
    return [...first, ...second].join(", ");
  }),
]);

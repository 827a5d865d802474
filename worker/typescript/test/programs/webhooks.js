// The worker of webhooks.test.js.

import { setTimeout as sleep } from "node:timers/promises";
import { Dead, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

async function log() {
  process.stdout.write("sending\n");
  await sleep(50);
}

async function send(n, signal) {
  if (n === 1) throw new Dead("the endpoint is gone");
  if (n === 2) await sleep(600_000, undefined, { signal });
}

const jobs = new Windlass();
const digest = jobs
  .define("digest")
  .handleMany((payloads, all) => payloads.map((n, index) => send(n, all[index].signal)));
await work(jobs, [jobs.define("log").handle(log), digest], { concurrency: 1, isolate: process.argv[2] === "isolated" });

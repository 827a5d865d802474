// A worker for tests of signals and crashes. Its argument is the options of `work` as JSON.

import { setTimeout as sleep } from "node:timers/promises";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

const jobs = new Windlass();

// Sleeps for the time of its attempt, and ignores `job.signal`.
const sleeper = jobs.define("sleep").handle(async (times, job) => {
  console.log(`started ${job.attempt}`);
  await sleep(times[Math.min(job.attempt, times.length) - 1]);
  return `attempt ${job.attempt}`;
});

// Blocks the event loop as a computation does, but without using a processor.
const blocker = jobs.define("block").handle(async (ms) => {
  // The worker sends its next fetch meanwhile.
  await sleep(50);
  console.log("blocking");
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  return "done";
});

await work(jobs, [sleeper, blocker], JSON.parse(process.argv[2]));
console.log("stopped");

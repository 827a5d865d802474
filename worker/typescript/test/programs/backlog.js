// Works through a backlog, and prints how many bytes the garbage collector has promoted for each job.

import { setImmediate as nextTurn } from "node:timers/promises";
import { GCProfiler } from "node:v8";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

const [warmUp, measured] = process.argv.slice(2).map(Number);
const jobs = new Windlass({ giveUpAfter: "1m" });
const profiler = new GCProfiler();
const oldBytes = ({ heapSpaceStatistics }) =>
  heapSpaceStatistics.find(({ spaceName }) => spaceName === "old_space").spaceUsedSize;

let [count, finish] = [0];
const finished = new Promise((resolve) => (finish = resolve));

const handler = jobs.define("noop").handle(async () => {
  // The calls overlap, as those of a handler with I/O do.
  await nextTurn();
  // The first job runs until the end, so the worker is never idle.
  if (++count === 1) return finished;
  if (count === warmUp) {
    // This moves the worker's collections to the old generation, as any pause of a real worker does.
    globalThis.gc();
    globalThis.gc();
    profiler.start();
  }
  if (count !== warmUp + measured) return;
  const minor = profiler.stop().statistics.filter(({ gcType }) => gcType === "Scavenge");
  const bytes = minor.reduce((sum, { beforeGC, afterGC }) => sum + oldBytes(afterGC) - oldBytes(beforeGC), 0);
  console.log(JSON.stringify({ collections: minor.length, bytesPerJob: Math.round(bytes / measured) }));
  finish();
});
await work(jobs, [handler], { concurrency: 50, untilEmpty: true });

// Tests of workers that run for a short time: until the queues are empty, or until the code changes.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { work } from "windlass-queue/worker";
import { project } from "./support/project.js";
import { launch, server, until } from "./support/server.js";

describe("a worker", { concurrency: 3 }, () => {
  it("with untilEmpty waits for the jobs that a rate limit holds back, but not for those of other workers", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const limits = { whole: {}, kind: { kind: "sync" }, group: { group: "*" } };
    const sync = jobs.define("sync", { group: "acme" });
    for (const [queue, limit] of Object.entries(limits)) jobs.limit(queue, { ...limit, rate: "2/s" });
    await jobs.define("other", { queue: "others" }).enqueue();
    for (const queue of Object.keys(limits)) {
      await jobs.apply();
      await jobs.enqueueMany([1, 2, 3].map((n) => sync.job(n, { queue })));
      const run = t.mock.fn();
      await work(jobs, [sync.handle(run)], {
        queues: [queue, "others", "absent"],
        untilEmpty: true,
        handleSignals: false,
      });
      assert.equal(run.mock.callCount(), 3, queue);
    }
  });

  for (const isolate of [false, true]) {
    it(`under node --watch runs an interrupted job with the changed code, with isolate: ${isolate}`, async (t) => {
      const site = await server(t);
      const folder = project(t, {
        "task.js": 'export const run = () => (console.log("old"), new Promise(() => {}));',
        "worker.js": `import { Windlass } from "windlass-queue";
          import { work } from "windlass-queue/worker";
          import { run } from "./task.js";
          const jobs = new Windlass();
          await work(jobs, [jobs.define("task").handle(run)], { stopTimeout: 100, isolate: ${isolate} });`,
      });
      const handle = await site.client().define("task").enqueue();
      const watcher = launch(t, process.execPath, ["--watch", "worker.js"], {
        cwd: folder,
        env: { WINDLASS_URL: site.url },
        killSignal: "SIGTERM",
      });
      await until(() => watcher.lines.some((line) => line.endsWith("old")));
      writeFileSync(join(folder, "task.js"), 'export const run = () => "new";');
      assert.deepEqual([await handle.result(), (await site.job(handle)).attempt], ["new", 1]);
    });
  }
});

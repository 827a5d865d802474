// Tests that Sentry and OpenTelemetry see each failed attempt exactly once, however it ends.

import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, it } from "node:test";
import { launch, server } from "./support/server.js";

const TIMED_OUT = "the job timed out after 1000 ms";

describe("each failed attempt", { concurrency: 2 }, () => {
  for (const tool of ["sentry", "opentelemetry"]) {
    for (const isolate of [false, true]) {
      it(`reaches ${tool} once, with isolate: ${isolate}`, async (t) => {
        const site = await server(t);
        const jobs = site.client();
        const cases = [
          ["succeed"],
          ["snooze"],
          ["fail", "failed"],
          ["constant", "constant"],
          ["constant", "constant"],
          ["rejection", "no await"],
          ["late", TIMED_OUT],
        ];
        cases.push(isolate ? ["crash", "its process was ended by signal SIGKILL"] : ["hang", TIMED_OUT]);
        const act = jobs.define("act", { maxAttempts: 1 });
        const handles = await jobs.enqueueMany(
          cases.map(([action, error]) => act.job([action], error === TIMED_OUT ? { timeout: 1_000 } : {})),
        );
        const options = {
          isolate,
          untilEmpty: true,
          concurrency: isolate ? 1 : 10,
          stuckTimeout: isolate ? "1m" : 100,
        };
        const worker = launch(
          t,
          process.execPath,
          [join(import.meta.dirname, "programs/observed.js"), JSON.stringify(options), tool],
          { env: { WINDLASS_URL: site.url } },
        );
        assert.deepEqual(await worker.ended, [0, null], worker.errors.join("\n"));

        const expected = cases.flatMap(([action, error], index) => {
          const job = handles[index].id;
          const own =
            tool === "sentry"
              ? { ...(action !== "crash" && { user: job }), kind: "act" }
              : { server: new URL(site.url).host };
          return error ? { job, ...own, error } : [];
        });
        const inOrder = (all) => all.toSorted((a, b) => String(a.job).localeCompare(b.job));
        assert.deepEqual(inOrder(worker.lines.map((line) => JSON.parse(line))), inOrder(expected));
      });
    }

    it(`reaches ${tool} once if an isolated handler hangs after an uncaught exception`, async (t) => {
      const site = await server(t);
      const { id } = await site.client().define("act", { maxAttempts: 1 }).enqueue(["exceptionAndHang"]);
      const options = { isolate: true, untilEmpty: true, stuckTimeout: "5s" };
      const worker = launch(
        t,
        process.execPath,
        [join(import.meta.dirname, "programs/observed.js"), JSON.stringify(options), tool],
        { env: { WINDLASS_URL: site.url } },
      );
      assert.deepEqual(await worker.ended, [0, null], worker.errors.join("\n"));
      assert.deepEqual(
        worker.lines.map((line) => JSON.parse(line)).map(({ job, error }) => [job, error]),
        [[id, "in a timer"]],
      );
    });
  }
});

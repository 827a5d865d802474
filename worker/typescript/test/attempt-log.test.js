import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Dead } from "windlass-queue";
import { server, startWorker, until } from "./support/server.js";

/** Returns the stored text of a job's error, the error in it, and its log lines without their times. */
async function failure(site, handle) {
  const stored = (await site.state(handle, "dead")).attempts[0].error;
  const [error, lines = ""] = stored.split("\n--- log ---\n");
  return {
    stored,
    error,
    lines: lines.split("\n").map((line) => line.replace(/^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z /, "@")),
  };
}

describe("log lines of an attempt", { concurrency: 4 }, () => {
  it("do not mix between concurrent handlers, and stay out of the worker's log", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const charge = jobs.define("charge");
    let started = 0;
    const handler = charge.handle(async (n, { log }) => {
      log(`before ${n}`);
      started++;
      await until(() => started === 2);
      log(`after ${n}`, "warn");
      throw new Dead("refused");
    });
    const handles = await jobs.enqueueMany([charge.job(0), charge.job(1)]);
    startWorker(t, jobs, [handler]);
    for (const [n, handle] of handles.entries())
      assert.deepEqual((await failure(site, handle)).lines, [`@INFO before ${n}`, `@WARN after ${n}`]);
    assert.match(site.logged.join("\n"), /refused/);
    assert.doesNotMatch(site.logged.join("\n"), /--- log ---/);
  });

  it("keep their end and both ends of a long error, within the server's limit", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const noisy = jobs.define("noisy", { maxAttempts: 1 });
    const handler = noisy.handle((_, job) => {
      for (let n = 0; n < 1000; n++) job.log(`第 ${n} 行`);
      job.log(`start${"é".repeat(9000)}\n--- log ---\nend \ud800`);
      throw `first${"错".repeat(7000)}\n--- log ---\nquoted`;
    });
    startWorker(t, jobs, [handler]);
    const { stored, error, lines } = await failure(site, await noisy.enqueue());
    const bytes = Buffer.byteLength(stored);
    assert.ok(bytes > 16_000 && bytes <= 16_384 && bytes - Buffer.byteLength(error) <= 4096 + 13, `${bytes}`);
    assert.match(error, /^first错+\n {2}… \(cut\) …\n {2}错+\n --- log ---\nquoted$/);
    assert.match(
      lines.join("\n"),
      /^(@INFO 第 \d+ 行\n)+@INFO 第 999 行\n@INFO starté+\n.*cut.*\n {2}é+\n {2}--- log ---\n {2}end \ufffd$/,
    );
  });

  it("refuse wrong arguments, and add no mark when there are none", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const wrong = jobs.define("wrong", { maxAttempts: 1 });
    startWorker(t, jobs, [wrong.handle((args, job) => job.log(...args))]);
    for (const args of [[{}], ["text", "verbose"]]) {
      const { stored } = await failure(site, await wrong.enqueue(args));
      assert.ok(stored.startsWith("TypeError: log() takes a text") && !stored.includes("--- log ---"), stored);
    }
  });
});

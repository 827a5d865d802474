// The `finally` blocks of a handler whose run ends first.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { RunEnded, Windlass } from "windlass-queue";
import { server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

const WAIT = { timeout: TIMEOUT_MS };

/** Runs one job, whose handler holds something around `work`. */
async function start(t, work) {
  const site = await server(t);
  const events = [];
  const jobs = site.client({ around: (_, next) => next().finally(() => events.push("end")) });
  const main = jobs.define("main", { maxAttempts: 1 });
  const handler = main.handle(async (_, job) => {
    try {
      return await work(job, (event) => void events.push(event));
    } finally {
      await sleep(5);
      events.push("released");
    }
  });
  const handle = await main.enqueue();
  const reaches = (state) => until(async () => (await handle.status()).state === state && events.at(-1) === "end");
  return { site, events, handle, reaches, stop: startWorker(t, jobs, [handler], { concurrency: 1 }) };
}

async function acrossStop(job, note) {
  await job.step("first", () => (note("first"), once(job.stopping, "abort").then(() => {})));
  await job.step("second", () => note("second"));
}

describe("the end of a run", { concurrency: 3 }, () => {
  it("releases what the handler holds at a suspension and after a compensation", async (t) => {
    const { events, handle, reaches } = await start(t, async (job, note) => {
      await job.onCancel(() => job.step("undo", () => note("undo")));
      await job.loop("days", () => job.sleep("day", "1d").finally(() => note("turn")), 0);
    });
    await reaches("scheduled");
    await handle.cancel();
    await reaches("cancelled");
    assert.deepEqual(events, ["turn", "released", "end", "undo", "released", "end"]);
  });

  it("runs no step in a catch block, and ignores the handler's result", async (t) => {
    const { events, handle, reaches } = await start(t, (job, note) =>
      job
        .waitFor("paid")
        .catch(() => job.step("refund", () => note("refund")))
        .catch((error) => note(error instanceof RunEnded)),
    );
    await reaches("scheduled");
    assert.deepEqual(events, [true, "released", "end"]);
    await handle.signal("paid", 7);
    assert.equal(await handle.result(WAIT), 7);
  });

  it("does not save a step that has caught the end of the run", async (t) => {
    let calls = 0;
    const { events, handle, reaches } = await start(t, (job) =>
      job.step("outer", () => (++calls > 1 ? "whole" : job.sleep("misused", 1).catch(() => "part"))),
    );
    await reaches("dead");
    assert.deepEqual(events, ["released", "end"]);
    await handle.retry();
    assert.equal(await handle.result(WAIT), "whole");
  });

  it("saves the steps beside a misused one first", async (t) => {
    let pdf = Buffer.from("pdf");
    const { events, handle, reaches } = await start(t, (job, note) =>
      Promise.all([
        job.step("charge", () => sleep(100).then(() => note("charge"))),
        sleep(1).then(() => job.save("pdf", pdf)),
      ]),
    );
    await reaches("dead");
    pdf = "pdf";
    await handle.retry();
    await reaches("succeeded");
    assert.deepEqual(events, ["charge", "released", "end", "released", "end"]);
  });

  it("rejects a step that is called after the worker has stopped waiting", async (t) => {
    const { events, site } = await start(t, (job) =>
      job.sleep("day", "1d").catch(() => until(() => events.includes("end")).then(() => job.step("late", () => {}))),
    );
    await until(() => events.includes("released"));
    assert.match(site.logged.join(), /has not ended 5000 ms after its run/);
  });

  it("frees the slot of a handler that tries again for ever", async (t) => {
    const { events, reaches } = await start(t, async (job) => {
      for (;;) await job.sleep("day", "1d").catch(() => sleep(20));
    });
    await reaches("scheduled");
    assert.deepEqual(events, ["end"]);
  });

  it("begins no further step in a stopping worker", async (t) => {
    const { events, stop } = await start(t, acrossStop);
    await until(() => events.length > 0);
    await stop();
    assert.deepEqual(events, ["first", "released", "end"]);
  });

  it("cannot be turned off", () => {
    const main = new Windlass().define("main");
    main.handle(() => {}, { unwind: true });
    assert.throws(() => main.handle(() => {}, { unwind: false }), /unwind cannot be false/);
  });
});

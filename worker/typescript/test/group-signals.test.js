// Signals that reach more processes than the worker's own, and a worker that is killed.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { gone, incidents, subprocessOf } from "./support/incidents.js";

describe("a signal to all processes", { concurrency: 2 }, () => {
  /** systemd signals each process of a service, and Ctrl-C the process group. */
  const SEND = {
    systemd: (worker, pid) => (worker.kill("SIGTERM"), process.kill(pid, "SIGTERM")),
    "Ctrl-C": (worker) => process.kill(-worker.pid, "SIGINT"),
  };
  const cases = [
    ["Ctrl-C", "act", "encode"],
    ["Ctrl-C", "act", "blockInSubprocess"],
    ["systemd", "act", "encodeInTryStep"],
    ["systemd", "isolated", "encode"],
    ["systemd", "isolated", "blockInSubprocess"],
    ["systemd", "isolated", "exitAtSignal"],
  ];
  for (const [sender, kind, action] of cases) {
    it(`by ${sender} costs no attempt (${kind}, ${action})`, async (t) => {
      const { site, jobs, job, start } = await incidents(t);
      const [handle] = await jobs.enqueueMany([job(kind, action, { maxAttempts: 2, backoff: "fixed:1h" })]);
      const worker = start({ detached: true });
      SEND[sender](worker, Number(await subprocessOf(worker)));
      await worker.ended;
      const { state, attempt } = await site.job(handle);
      assert.deepEqual([state, attempt, (await site.api("GET", `/jobs/${handle.id}/steps`)).steps], ["ready", 0, []]);
      assert.match(
        [...worker.lines, ...worker.errors].join("\n"),
        /was interrupted by the worker's stop and returns to the queue/,
      );
    });
  }

  it("does not run the program's listener in the process of an isolated job", async (t) => {
    const { jobs, job, start } = await incidents(t, {}, "exitInJobProcess");
    const [handle] = await jobs.enqueueMany([job("isolated", "finishAfterStop")]);
    const worker = start();
    SEND.systemd(worker, Number(await subprocessOf(worker)));
    assert.equal(await handle.result({ timeout: "30s" }), "done");
  });

  it("does not excuse a subprocess that SIGKILL has ended", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t, { releaseOnStop: true });
    const [handle] = await jobs.enqueueMany([job("act", "encode")]);
    const worker = start();
    process.kill(Number(await subprocessOf(worker)), "SIGKILL");
    worker.kill("SIGTERM");
    assert.match(await errorOf(handle), /^Error: status null/);
  });

  it("is not assumed if only a subprocess gets one", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t);
    const [handle] = await jobs.enqueueMany([job("act", "encode")]);
    process.kill(Number(await subprocessOf(start())), "SIGTERM");
    assert.match(await errorOf(handle), /^Error: status 255/);
  });
});

it(
  "kill -9 of the worker ends the subprocesses of its jobs, except a detached one in its own process",
  { skip: process.platform !== "linux" },
  async (t) => {
    const { jobs, job, start } = await incidents(t);
    const worker = start();
    const pids = [];
    for (const [kind, prefix] of [
      ["act", ""],
      ["act", "timeout 600"],
      ["isolated", ""],
      ["isolated", "timeout 600"],
      ["isolated", "setsid"],
    ]) {
      await jobs.enqueueMany([job(kind, ["leaveGroup", [prefix, "stop"]])]);
      pids.push(Number(await subprocessOf(worker, pids.length)));
    }
    const spared = pids.shift();
    worker.kill("SIGKILL");
    try {
      await Promise.all(pids.map(gone));
    } finally {
      // This throws if the process has ended.
      process.kill(spared, "SIGKILL");
    }
  },
);

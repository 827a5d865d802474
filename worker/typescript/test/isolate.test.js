// Tests of jobs that run in processes of their own.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import { work } from "windlass-queue/worker";
import { count, gone, incidents, subprocessOf } from "./support/incidents.js";
import { defer, server, temporaryFolder, until } from "./support/server.js";

describe("isolate", { concurrency: 2 }, () => {
  it("ends only the job that crashes or exceeds a limit, together with its subprocesses", async (t) => {
    const { site, jobs, job, start, errorOf } = await incidents(t, {
      isolate: true,
      concurrency: 2,
      maxMemory: "300MiB",
      stuckTimeout: 200,
    });
    const enqueue = async (...given) => (await jobs.enqueueMany([job("act", ...given)]))[0];
    const healthy = await enqueue("healthy");
    const worker = start();
    await until(() => count(worker, "healthy") === 1);

    assert.equal(await errorOf(await enqueue("crash")), "its process was ended by signal SIGALRM");
    await gone(await subprocessOf(worker, 0));
    const cancelled = await enqueue("hang");
    const pid = await subprocessOf(worker, 1);
    await cancelled.cancel();
    await site.state(cancelled, "cancelled");
    await gone(pid);
    assert.match(
      await errorOf(await enqueue(["block", 600_000], { timeout: 100 })),
      /^the job ran longer than its timeout of 100 ms; .* signal SIGKILL$/,
    );
    assert.match(await errorOf(await enqueue("allocate")), /memory limit of 314572800 bytes; .* signal SIGKILL$/);
    assert.equal(await errorOf(await enqueue("exit")), "its process exited with status 0");
    assert.match(await errorOf(await enqueue("exceptionAndHang")), /^Error: before resolve/);

    worker.kill("SIGTERM");
    assert.deepEqual(
      [await healthy.result(), await worker.ended, count(worker, "healthy"), count(worker, "stopped")],
      ["done", [0, null], 1, 1],
    );
  });

  it(
    "kills the subprocesses in other process groups after a crash or a stop",
    { skip: process.platform !== "linux" },
    async (t) => {
      const { jobs, job, start } = await incidents(t, { isolate: true, concurrency: 1 });
      const worker = start();
      for (const [index, [prefix, end]] of [
        ["timeout 600", "crash"],
        ["", "crash"],
        ["timeout 600", "stop"],
        ["setsid", "stop"],
      ].entries()) {
        const [handle] = await jobs.enqueueMany([job("act", ["leaveGroup", [prefix, end]])]);
        const pid = await subprocessOf(worker, index);
        // A cancellation stops a job as its timeout does, but cannot come before the subprocess has started.
        if (end === "stop") await handle.cancel();
        await gone(pid);
      }
    },
  );

  it("keeps a handler's failure if its process then outlasts the timeout or exits", async (t) => {
    const { site, jobs, job, start } = await incidents(t, { isolate: true, concurrency: 1, stuckTimeout: 200 });
    const worker = start();
    for (const leftover of ["block", "exit"]) {
      const [handle] = await jobs.enqueueMany([
        job("act", ["deadWithLeftover", leftover], { maxAttempts: 2, timeout: "2s", backoff: "fixed:1ms" }),
      ]);
      assert.deepEqual(
        (await site.state(handle, "dead")).attempts.map(({ error }) => /hopeless/.test(error) || error),
        [true],
      );
    }
    assert.doesNotMatch(worker.errors.join("\n"), /timed out/);
  });

  it("logs a slow start, and ends a process that has not reached work with its worker", async (t) => {
    const { jobs, job, start } = await incidents(t, { isolate: true, concurrency: 1 }, "slowStart");
    await jobs.enqueueMany([job("act", "pid")]);
    const worker = start();
    const pid = await subprocessOf(worker);
    await until(() => worker.errors.some((line) => /has not reached work\(\).* after 10000 ms/.test(line)));
    worker.kill("SIGKILL");
    await gone(pid);
  });

  it("ignores the handler's own messages, and replaces a process if a failure has left work in it", async (t) => {
    const { jobs, job, start, errorOf } = await incidents(t, { isolate: true, concurrency: 1 });
    const enqueue = async (action) => (await jobs.enqueueMany([job("act", action)]))[0];
    const run = async (action) => (await enqueue(action)).result();
    const worker = start();
    assert.equal(await run("message"), "done");
    const first = await run("pid");
    await errorOf(await enqueue("fail"));
    assert.equal(await run("pid"), first);
    assert.match(await errorOf(await enqueue("leftovers")), /^Error: failed/);
    await Promise.all([gone(first), gone(await subprocessOf(worker)), until(() => count(worker, "aborted") === 1)]);
    const second = await run("pid");
    await errorOf(await enqueue("timer"));
    await gone(second);
  });

  it("does not reuse a process in which a successful job has left work, except for a connection", async (t) => {
    const { jobs, job, start } = await incidents(t, { isolate: true, concurrency: 1 });
    const listener = createServer((socket) => socket.on("error", () => {}).pipe(socket));
    await once(listener.listen(0, "127.0.0.1"), "listening");
    defer(t, () => void listener.close());
    const run = async (action) => (await jobs.enqueueMany([job("act", action)]))[0].result();
    start();
    const first = await run("pid");
    await run(["query", listener.address().port]);
    const [timer, exit, last] = [await run("leaveTimer"), await run("leaveExit"), await run("pid")];
    assert.deepEqual([timer === first, exit === timer, last === exit], [true, false, false]);
  });

  it("applies to one kind of job, reuses the process, and supports steps", async (t) => {
    const { jobs, job, start } = await incidents(t, { concurrency: 1 });
    const handles = await jobs.enqueueMany([job("act", "pid"), job("isolated", "pid"), job("isolated", "steps")]);
    const worker = start();
    const [shared, first, second] = await Promise.all(handles.map((handle) => handle.result()));
    assert.deepEqual([shared === worker.pid, first === worker.pid, second], [true, false, first]);
  });

  it("runs a call of handleMany in one process, which ends with a killed worker even while it is blocked", async (t) => {
    const { jobs, job, start } = await incidents(t, { isolate: true });
    const handles = await jobs.enqueueMany(["pid", "pid", "hang", "pid"].map((action) => job("many", action)));
    const worker = start();
    const [first, second] = [await handles[0].result(), await handles[1].result()];
    assert.deepEqual([first === worker.pid, second], [false, first]);
    const pid = await subprocessOf(worker);
    worker.kill("SIGKILL");
    await Promise.all([gone(first), gone(pid)]);
  });

  it("goes on, and uses no attempt, if the first process fails to start", async (t) => {
    const flag = join(temporaryFolder(t), "ready");
    const { jobs, job, start } = await incidents(t, { concurrency: 1 }, `needs=${flag}`);
    const [isolated, other] = await jobs.enqueueMany([job("isolated", "pid"), job("act", "pid")]);
    const worker = start();
    await until(() => worker.errors.some((line) => /cannot run an isolated job.*exited with status 1/.test(line)));
    assert.equal(await other.result({ timeout: "30s" }), worker.pid);
    writeFileSync(flag, "");
    await isolated.result();
  });

  it("rejects and uses no attempt if the program does not call work", async (t) => {
    const site = await server(t);
    const jobs = site.client();
    const isolateProgram = join(temporaryFolder(t), "empty.mjs");
    writeFileSync(isolateProgram, "");
    const main = jobs.define("main");
    const [handle, handlers] = [await main.enqueue(), [main.handle(() => {})]];
    await assert.rejects(
      work(jobs, handlers, { isolate: true, isolateProgram, handleSignals: false }),
      /empty\.mjs must call work\(\).* exited with status 0/,
    );
    const { state, attempt } = await site.job(handle);
    assert.deepEqual([state, attempt], ["ready", 0]);
    await assert.rejects(work(jobs, handlers, { maxMemory: "1GiB" }), /apply only to isolated jobs/);
    assert.throws(() => main.handle(() => {}, { isolated: true }), /no option isolated/);
  });
});

// Tests of a worker that shares its process with a framework or a process manager.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { project } from "./support/project.js";
import { gate, launch, proxy, server, until, workerProcess } from "./support/server.js";

const PRELUDE = `
  import { Windlass } from "windlass-queue";
  import { work } from "windlass-queue/worker";
  const jobs = new Windlass();
  const main = jobs.define("main");
`;

/** Enqueues a job, and runs `file`. The file `app.js` consists of the prelude and `code`. */
async function application(t, code, { file = "app.js", files, env, maxAttempts = 1 } = {}) {
  const site = await server(t);
  const main = site.client().define("main", { maxAttempts, retention: "1h" });
  const handle = await main.enqueue();
  const cwd = project(t, { "app.js": PRELUDE + code, ...files });
  const worker = launch(t, process.execPath, [file], { cwd, env: { WINDLASS_URL: site.url, ...env } });
  const logged = (pattern) => until(() => worker.errors.some((line) => pattern.test(line)));
  return { site, main, handle, worker, logged };
}

describe("a process for isolated jobs", { concurrency: 3 }, () => {
  it("keeps its job during a slow start", async (t) => {
    const { site, handle } = await application(
      t,
      `
      if (process.send) await new Promise((resolve) => setTimeout(resolve, 5_000));
      await work(jobs, [main.handle(() => {})], { isolate: true });`,
    );
    assert.equal((await site.state(handle, "succeeded")).attempts.length, 1);
  });

  it("runs the worker's release after a link has moved, and warns if the file itself changes", async (t) => {
    const { main, handle, logged } = await application(
      t,
      `
      import fs from "node:fs";
      if (!process.send) fs.symlinkSync("app.js", "current.js");
      const deploy = () => {
        fs.rmSync("current.js");
        fs.appendFileSync("app.js", " ");
        process.exit();
      };
      await work(jobs, [main.handle((n) => n ?? deploy())], { isolate: true, isolateProgram: "current.js" });`,
    );
    await assert.rejects(handle.result());
    assert.equal(await (await main.enqueue(7)).result({ timeout: "1m" }), 7);
    await logged(/app.js has changed/);
  });

  it("runs the application instead of the wrapper of pm2's cluster mode", async (t) => {
    // The real wrapper also removes a variable that it needs, and so cannot run again in a child process.
    const wrapper = "JSON.parse(process.env.pm2_env); delete process.env.pm2_env; await import('./app.js');";
    const options = {
      file: "ProcessContainer.js",
      files: { "ProcessContainer.js": wrapper },
      env: { pm2_env: "{}", pm_exec_path: "app.js" },
    };
    const { handle, worker } = await application(
      t,
      "await work(jobs, [main.handle(() => 7)], { isolate: true });",
      options,
    );
    assert.equal(await Promise.race([handle.result(), worker.ended]), 7);
  });

  it("names isolateProgram if the rest of the program ends it", async (t) => {
    const { logged } = await application(
      t,
      "work(jobs, [main.handle(() => {})], { isolate: true }); if (process.send) process.exit(1);",
    );
    await logged(/and keep running, but its process exited with status 1; .*isolateProgram/);
  });

  it("takes no job if the program alone exceeds maxMemory", async (t) => {
    const { site, handle, worker, logged } = await application(
      t,
      "await work(jobs, [main.handle(() => {})], { isolate: true, maxMemory: '10MiB' });",
    );
    await logged(/before its first job, so maxMemory must be higher/);
    await worker.ended;
    assert.equal((await site.state(handle, "ready")).attempt, 0);
  });

  it("costs the next job no attempt if it is killed while idle", async (t) => {
    const { main, handle } = await application(
      t,
      `
      const dieAtNextCall = () => process.prependListener("message", () => process.kill(process.pid, "SIGKILL"));
      await work(jobs, [main.handle(() => (dieAtNextCall(), 7))], { isolate: true, concurrency: 1 });`,
    );
    await handle.result();
    assert.equal(await (await main.enqueue()).result(), 7);
  });
});

/** Code for a job that runs until the test writes to stdin or its signal is aborted. A timer keeps the process alive. */
const WAITING = `
  setInterval(() => {}, 1_000);
  const wait = main.handle((_, job) => new Promise((resolve, reject) => {
    process.stdin.once("data", () => resolve("done"));
    job.signal.addEventListener("abort", reject);
    console.error("begun");
  }));
`;

describe("a worker in an application", { concurrency: 3 }, () => {
  it("lets the code after work() take its time", async (t) => {
    const { handle, worker } = await application(
      t,
      `await work(jobs, [main.handle(() => {})]); setTimeout(console.log, 6_000, "flushed");`,
    );
    await handle.result();
    worker.kill("SIGTERM");
    assert.deepEqual([await worker.ended, worker.lines], [[0, null], ["flushed"]]);
  });

  it("says what keeps the process alive, and ends it later", async (t) => {
    const { handle, worker, logged } = await application(
      t,
      `setInterval(() => {}, 1_000); await work(jobs, [main.handle(() => {})]); setTimeout(console.log, 8_000, "flushed");`,
    );
    await handle.result();
    worker.kill("SIGTERM");
    await logged(/still running 5000 ms after its worker has stopped, because of its timers \(2\)/);
    assert.deepEqual([await worker.ended, worker.lines], [[null, "SIGTERM"], ["flushed"]]);
  });

  it("announces its stop, so that a later SIGKILL is no crash of its job", async (t) => {
    const site = await server(t);
    const announced = gate();
    const front = await proxy(t, site, ({ path }, forward) =>
      forward().finally(() => path.endsWith("/stopping") && announced.open()),
    );
    const handle = await site.client().define("sleep").enqueue([600_000]);
    const worker = workerProcess(t, front.url, { lease: "3s" });
    await until(() => worker.lines.includes("started 1"));
    worker.kill("SIGTERM");
    await announced;
    worker.kill("SIGKILL");
    await until(async () => (await site.job(handle)).state !== "running");
    assert.equal((await site.job(handle)).crashes, 0);
  });

  it("finishes its jobs when the application raises the signal again, and then ends the process", async (t) => {
    const { handle, worker, logged } = await application(
      t,
      `${WAITING}
      process.once("SIGTERM", () => setTimeout(() => {
        process.kill(process.pid, "SIGTERM");
        setTimeout(() => console.error("raised"), 500);
      }, 1_000));
      await work(jobs, [wait], { stopTimeout: "never" });`,
    );
    await logged(/begun/);
    worker.kill("SIGTERM");
    await logged(/raised/);
    worker.stdin.write("end");
    assert.deepEqual([await handle.result(), await worker.ended], ["done", [null, "SIGTERM"]]);
  });

  for (const [maxAttempts, state, attempt] of [
    [2, "ready", 0],
    [1, "dead", 1],
  ]) {
    it(`leaves its job ${state} when the application exits during the stop, and logs the remedy`, async (t) => {
      const { site, handle, worker, logged } = await application(
        t,
        `${WAITING} process.on("SIGTERM", () => process.exit(143)); await work(jobs, [wait]);`,
        { maxAttempts },
      );
      await logged(/begun/);
      worker.kill("SIGTERM");
      await logged(/status 143 while the worker was stopping; await work\(\)/);
      assert.equal((await site.state(handle, state)).attempt, attempt);
    });
  }

  it("stops gracefully at SIGHUP", async (t) => {
    const { handle, worker, logged } = await application(
      t,
      `${WAITING} await work(jobs, [wait], { stopTimeout: "never" }); process.exit(0);`,
    );
    await logged(/begun/);
    worker.kill("SIGHUP");
    await logged(/stopping/);
    worker.stdin.write("end");
    assert.deepEqual([await handle.result(), await worker.ended], ["done", [0, null]]);
  });

  it("leaves SIGHUP to a listener of the application", async (t) => {
    const { main, handle, worker, logged } = await application(
      t,
      `process.on("SIGHUP", () => console.error("reloaded")); await work(jobs, [main.handle(() => 7)]);`,
    );
    await handle.result();
    worker.kill("SIGHUP");
    await logged(/reloaded/);
    assert.equal(await Promise.race([(await main.enqueue()).result(), worker.ended]), 7);
  });

  it("warns if all its slots await results of jobs in its own queues", async (t) => {
    const { logged } = await application(
      t,
      `await work(jobs, [main.handle(async () => (await main.enqueue()).result())], { concurrency: 2 });`,
    );
    await logged(/all 2 slots await result\(\) .*job\.runAll/);
  });

  it("runs beside a worker from another copy of the package while the application listens for rejections", async (t) => {
    const { worker } = await application(
      t,
      `
      const folder = new URL("cjs/", import.meta.resolve("windlass-queue"));
      const [other, otherWorker] = [await import(folder + "index.js"), await import(folder + "worker.js")];
      const otherJobs = new other.Windlass();
      let changes = 0;
      // An endless exchange of microtasks would block every timer.
      process.on("newListener", (event) => event === "unhandledRejection" && ++changes > 100 && process.exit(1));
      process.on("unhandledRejection", () => {});
      await Promise.all([
        work(jobs, [main.handle(() => {})], { untilEmpty: true }),
        otherWorker.work(otherJobs, [otherJobs.define("other").handle(() => {})], { untilEmpty: true }),
      ]);`,
    );
    assert.deepEqual([await worker.ended, worker.errors], [[0, null], []]);
  });

  it("causes no warning about listeners together with ten others", async (t) => {
    const { worker } = await application(
      t,
      `
      const all = Array.from({ length: 11 }, () => work(jobs, [main.handle(() => {})], { untilEmpty: true }));
      await Promise.all(all);
      console.log(process.listenerCount("SIGTERM"));`,
    );
    await worker.ended;
    assert.deepEqual([worker.errors, worker.lines], [[], ["0"]]);
  });
});

it("the client and the fake work without structuredClone, as in Jest's jsdom environment", async (t) => {
  const { worker } = await application(
    t,
    `
    import { fake } from "windlass-queue/testing";
    delete globalThis.structuredClone;
    const queue = fake();
    await main.enqueue({ seat: 7 }, { unique: { by: ["seat"] } });
    await queue.runAll([main.handle(({ seat }) => console.log(String(seat)))]);`,
  );
  await worker.ended;
  assert.deepEqual([worker.errors, worker.lines], [[], ["7"]]);
});

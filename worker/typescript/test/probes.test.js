// Tests of the probes of a worker, and of a blocked event loop.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { project } from "./support/project.js";
import { freePort, launch, server, startWorker, until } from "./support/server.js";

const APP = `
  import { existsSync } from "node:fs";
  import { Windlass } from "windlass-queue";
  import { work } from "windlass-queue/worker";
  const jobs = new Windlass();
  jobs.limit("default", { atOnce: 5 });
  function spin() { while (!existsSync("gate")) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20); }
  await work(jobs, [jobs.define("spin").handle(spin)]);
`;

async function start(t, url, address) {
  address ??= `127.0.0.1:${await freePort()}`;
  const cwd = project(t, { "app.js": APP });
  const worker = launch(t, process.execPath, ["app.js"], { cwd, env: { WINDLASS_URL: url, WINDLASS_PROBE: address } });
  const status = (path) =>
    fetch(`http://${address}/${path}`).then(
      ({ status }) => status,
      () => 0,
    );
  const shows = (live, ready) =>
    until(async () => (await status("healthz")) === live && (await status("readyz")) === ready);
  return { cwd, worker, shows };
}

describe("the probes of a worker", () => {
  it("fail while the event loop is blocked, which is logged and listed", async (t) => {
    const site = await server(t);
    const { cwd, worker, shows } = await start(t, site.url);
    await shows(200, 200);
    await site.client().define("spin").enqueue();
    await shows(503, 503);
    await until(async () => (await site.api("GET", "/workers"))[0].status === "blocked");
    await until(() => worker.errors.some((line) => /at .*spin/.test(line)));
    writeFileSync(join(cwd, "gate"), "");
    await shows(200, 200);
    site.child.kill("SIGKILL");
    await shows(200, 503);
  });

  it("show a worker as live before it has reached a server", async (t) => {
    const { worker, shows } = await start(t, `http://127.0.0.1:${await freePort()}`);
    await shows(200, 503);
    worker.kill("SIGTERM");
    assert.deepEqual(await worker.ended, [0, null]);
  });

  it("share their port with the other workers of the process", async (t) => {
    const site = await server(t);
    const probe = `127.0.0.1:${await freePort()}`;
    const isReady = (expected) =>
      until(async () => (await fetch(`http://${probe}/readyz`).catch(() => ({}))).status === (expected ? 200 : 503));
    const [first, , away] = [site.url, site.url, `http://127.0.0.1:${await freePort()}`].map((url) => {
      const jobs = site.client({ url });
      return startWorker(t, jobs, [jobs.define("main").handle(() => {})], { probe });
    });
    await isReady(false);
    await away();
    await isReady(true);
    await first();
    await isReady(true);
  });

  it("end the worker if their port is in use", async (t) => {
    const site = await server(t);
    const { worker } = await start(t, site.url, new URL(site.url).host);
    assert.deepEqual(await worker.ended, [1, null]);
    assert.match(worker.errors.join(), /cannot serve probes/);
  });
});

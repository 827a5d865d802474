// Lets the built package in RELEASED_PACKAGE suspend a job, and finishes it with this one under the newest defaults.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { launch, server, startWorker, until } from "../support/server.js";

/** The released worker gets the text of this function. */
async function order(job, ledger) {
  const effect = (name) => (ledger(name), name);
  await Promise.all([job.step("hotel", () => sleep(100, "hotel").then(effect)), job.step("car", () => effect("car"))]);
  await job.sleep("pause", 10);
  const answer = await job.waitFor("approved");
  await Promise.all(["hotel", "car"].map((name) => job.step(`pay-${name}`, () => effect(`pay ${name} ${answer}`))));
  return "windlass-step-order" in job.headers;
}

it("a job that a released package has suspended finishes with an exact ledger", async (t) => {
  const site = await server(t);
  const program = `
    import { setTimeout as sleep } from "node:timers/promises";
    import { Windlass } from "windlass-queue";
    import { work } from "windlass-queue/worker";
    const jobs = new Windlass();
    await work(jobs, [jobs.define("order").handle((_, job) => (${order})(job, (line) => console.log("effect " + line)))]);`;
  const options = { cwd: process.env.RELEASED_PACKAGE, env: { WINDLASS_URL: site.url } };
  assert.ok(options.cwd, "set RELEASED_PACKAGE");
  const file = `${options.cwd}/suspend.mjs`;
  writeFileSync(file, program);
  const old = launch(t, process.execPath, [file], options);
  const jobs = site.client({ defaults: 2028 });
  const main = jobs.define("order");
  const handle = await main.enqueue();
  const oldLedger = () => old.lines.flatMap((line) => /^effect (.*)/.exec(line)?.[1] ?? []);
  await until(async () => (await handle.steps()).some(({ name }) => name === "approved") && oldLedger().length > 1);
  old.kill("SIGKILL");
  await once(old, "exit");
  const ledger = oldLedger();
  startWorker(t, jobs, [main.handle((_, job) => order(job, (line) => ledger.push(line)))]);
  await handle.signal("approved", "yes");
  assert.equal(await handle.result({ timeout: "60s" }), false);
  assert.deepEqual(ledger.sort(), ["car", "hotel", "pay car yes", "pay hotel yes"]);
});

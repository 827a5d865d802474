// The worker of an agent. It appends each call of a tool to a file, and kills itself once in some turns.

import { appendFileSync, readFileSync } from "node:fs";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

const { ledger, turns, fatalTurns } = JSON.parse(process.argv[2]);
const jobs = new Windlass();
const agent = jobs.define("agent");

function callTool(key, approval, isFatal) {
  const dies = isFatal && !readFileSync(ledger, "utf8").includes(`${key} `);
  appendFileSync(ledger, `${key} ${approval}\n`);
  if (dies) process.kill(process.pid, "SIGKILL");
}

const handler = agent.handle((_, job) => {
  async function use(tool, number) {
    const approval = number % 10 === 0 ? await job.waitFor(tool) : "free";
    await job.step(tool, () => callTool(job.stepKey, approval, tool === "mail" && fatalTurns.includes(number)));
  }
  async function turn(number) {
    if (number % 10 === 0) await job.step("ask", () => console.log(job.turn));
    await Promise.all(["refund", "mail"].map((tool) => use(tool, number)));
    return number + 1 < turns ? number + 1 : null;
  }
  return job.loop("turns", turn, 0);
});
await work(jobs, [handler], { concurrency: 1, lease: "3s" });

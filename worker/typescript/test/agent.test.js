// An agent with parallel tools and approvals, whose worker is killed.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { WAIT } from "./support/rules.js";
import { launch, range, server, temporaryFolder, until } from "./support/server.js";

it("an agent keeps an exact ledger through 300 turns and two kills", async (t) => {
  const site = await server(t);
  const options = { ledger: join(temporaryFolder(t), "ledger"), turns: 300, fatalTurns: [100, 205] };
  const handle = await site.client().define("agent").enqueue(null, { backoff: "fixed:1ms" });
  const args = [join(import.meta.dirname, "programs/agent.js"), JSON.stringify(options)];
  const start = () => launch(t, process.execPath, args, { env: { WINDLASS_URL: site.url } });
  let worker = start();
  for (const turn of range(30).map((n) => `turns:${n * 10}`)) {
    await until(async () => {
      if (worker.signalCode) worker = start();
      return worker.lines.includes(turn);
    });
    for (const tool of ["refund", "mail"]) await handle.signal(tool, turn, { turn });
  }
  assert.equal(await handle.result(WAIT), 299);

  const calls = readFileSync(options.ledger, "utf8").trim().split("\n");
  const line = (tool, n) => `${handle.id}:${tool}@turns:${n} ${n % 10 ? "free" : `turns:${n}`}`;
  assert.deepEqual(new Set(calls), new Set(range(300).flatMap((n) => [line("refund", n), line("mail", n)])));
  const repeated = calls.filter((call, index) => calls.indexOf(call) < index);
  assert.deepEqual(new Set(repeated.map((call) => Number(/@turns:(\d+)/.exec(call)[1]))), new Set(options.fatalTurns));
});

// Runs a handler that loads `pg` itself, and has a step inside a transaction.

import { createRequire } from "node:module";
import { Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";

const [way, connectionString] = process.argv.slice(2);
const queue = fake();
const main = new Windlass().define("main");
const handler = main.handle(async (_, job) => {
  const { Client } = way === "import" ? await import("pg") : createRequire(import.meta.url)("pg");
  const client = new Client({ connectionString });
  await client.connect();
  try {
    await client.query("BEGIN");
    await job.step("a", async () => void (await client.query("SELECT 1")));
  } finally {
    await client.end();
  }
});
await main.enqueue();
await queue.runAll([handler]);

// Runs the NestJS example with its own dependencies, and so the CommonJS build under Jest.

import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { node, PACKAGE, REPOSITORY } from "../support/project.js";
import { launch, server, temporaryFolder, TIMEOUT_MS, until } from "../support/server.js";

it("the NestJS example passes its tests in Jest, runs a job, and stops at SIGTERM", async (t) => {
  const folder = temporaryFolder(t);
  cpSync(process.env.NESTJS_EXAMPLE ?? join(REPOSITORY, "examples/nestjs"), folder, {
    recursive: true,
    dereference: true,
    filter: (path) => !/nestjs.(node_modules|dist)$/.test(path),
  });
  const npm = launch(t, "npm", ["ci", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"], {
    cwd: folder,
  });
  assert.deepEqual(await npm.ended, [0, null], npm.errors.join("\n"));
  for (const name of ["package.json", "dist"])
    cpSync(join(PACKAGE, name), join(folder, "node_modules/windlass-queue", name), { recursive: true });
  await Promise.all([
    node(t, folder, ["node_modules/typescript/bin/tsc"]),
    node(t, folder, ["node_modules/jest/bin/jest.js", "--no-cache"], { TMPDIR: folder }),
  ]);

  const site = await server(t);
  const app = launch(t, process.execPath, ["dist/main.js"], {
    cwd: folder,
    env: { WINDLASS_URL: site.url, PORT: "0" },
  });
  const url = await until(() => /listening on (\S+)/.exec(app.lines.join("\n"))?.[1]);
  const { job } = await (await fetch(`${url}/orders/7/receipt`, { method: "POST" })).json();
  assert.equal(await site.client().define("send_receipt").byId(job).result({ timeout: TIMEOUT_MS }), "sent receipt 7");
  app.kill("SIGTERM");
  assert.deepEqual([await app.ended, await site.api("GET", "/workers")], [[null, "SIGTERM"], []]);
});

// Tests of the work that a busy worker causes for the garbage collector.

import assert from "node:assert/strict";
import { it } from "node:test";
import { RenewedMap } from "../dist/common.js";
import { node, PACKAGE } from "./support/project.js";
import { range, seeded, server } from "./support/server.js";

it("a worker that is never idle promotes few bytes for each job", async (t) => {
  const [warmUp, measured] = [1_000, 4_000];
  const site = await server(t);
  const jobs = site.client();
  await jobs.enqueueMany(range(warmUp + measured).map((n) => jobs.define("noop").job(n)));
  // The size of the young generation would otherwise depend on the machine and on the version of Node.
  const flags = ["--expose-gc", "--min-semi-space-size=8", "--max-semi-space-size=8"];
  const [line] = await node(t, PACKAGE, [...flags, "test/programs/backlog.js", warmUp, measured], {
    WINDLASS_URL: site.url,
  });
  const { collections, bytesPerJob } = JSON.parse(line);
  t.diagnostic(line);
  assert.ok(collections >= 5 && bytesPerJob < 200, line);
});

it("a renewed map keeps the entries and the order of a Map", () => {
  const [renewed, plain, random] = [new RenewedMap(), new Map(), seeded(109)];
  for (const value of range(5_000)) {
    const key = random(50);
    if (random(2)) assert.equal(renewed.delete(key), plain.delete(key));
    else for (const map of [renewed, plain]) map.set(key, value);
    assert.deepEqual(
      [renewed.size, renewed.get(key), renewed.values()],
      [plain.size, plain.get(key), [...plain.values()]],
    );
  }
});

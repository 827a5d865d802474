// The imports between the modules, and the functions that a production worker replaces.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { build } from "esbuild";
import { node, PACKAGE, REPOSITORY } from "./support/project.js";
import { server } from "./support/server.js";

it("the modules have no import cycle", async () => {
  const entryPoints = ["dist/index.js", "dist/worker.js", "dist/testing.js"];
  const { metafile } = await build({
    absWorkingDir: PACKAGE,
    entryPoints,
    bundle: true,
    platform: "node",
    metafile: true,
    write: false,
    outdir: "unused",
  });
  const visited = new Set();
  const visit = (file, path) => {
    assert.ok(!path.includes(file), [...path, file].join(" imports "));
    if (visited.has(file)) return;
    visited.add(file);
    for (const next of metafile.inputs[file].imports)
      if (!next.external && next.kind !== "dynamic-import") visit(next.path, [...path, file]);
  };
  for (const entry of entryPoints) visit(entry, []);
});

const section = /^## Patches\n[^]*?^## /m.exec(
  readFileSync(join(REPOSITORY, "docs/reference/typescript-worker.md"), "utf8"),
)[0];
const listed = [...section.matchAll(/^\| `(\S+)`/gm)].map(([, name]) => name);

for (const [name, options, env, replaced, state] of [
  ["replaces exactly the functions that the manual lists", {}, {}, listed, "succeeded"],
  ["replaces nothing without patches", { patches: false }, {}, [], "succeeded"],
]) {
  it(`a worker ${name}`, async (t) => {
    const site = await server(t);
    const handle = await site.client().define("main").enqueue(null, { maxAttempts: 1, timeout: "1m" });
    const lines = await node(t, PACKAGE, ["test/programs/replaced.js", JSON.stringify(options)], {
      WINDLASS_URL: site.url,
      ...env,
    });
    assert.deepEqual([lines.sort(), (await site.job(handle)).state], [replaced.sort(), state]);
  });
}

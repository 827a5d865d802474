// Builds the package into dist/: ES modules, and in dist/cjs/ CommonJS and the declarations.

import { execFileSync } from "node:child_process";
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";
import { buildSync } from "esbuild";

process.chdir(import.meta.dirname);
rmSync("dist", { recursive: true, force: true });
execFileSync(process.execPath, ["node_modules/typescript/bin/tsc"], { stdio: "inherit" });

// A thread that is started from a file breaks when an application is bundled, because bundlers do not copy that file.
// The worker therefore starts its network thread from a string.
const { version } = JSON.parse(readFileSync("package.json", "utf8"));
const [thread] = buildSync({
  entryPoints: ["dist/worker/thread/main.js"],
  bundle: true,
  platform: "node",
  write: false,
  define: { PACKAGE_VERSION: JSON.stringify(version) },
}).outputFiles;
writeFileSync("dist/worker/thread-source.js", `export const THREAD_SOURCE = ${JSON.stringify(thread.text)};\n`);
rmSync("dist/worker/thread", { recursive: true });

// Node itself loads the ES modules even with `require`, so that a process has one copy. The CommonJS build is for Jest.
const files = readdirSync("dist", { recursive: true }).map((file) => join("dist", file));
buildSync({
  entryPoints: files.filter((file) => file.endsWith(".js")),
  outbase: "dist",
  outdir: "dist/cjs",
  format: "cjs",
  platform: "node",
  supported: { "dynamic-import": false },
});
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs", "sideEffects": false }\n');

// Both builds have the same declarations, because tsc takes two copies of a class with private members for different
// types.
for (const file of files.filter((file) => file.endsWith(".d.ts"))) {
  const moved = file.replace("dist", "dist/cjs");
  mkdirSync(dirname(moved), { recursive: true });
  renameSync(file, moved);
}
for (const entry of ["index", "worker", "testing"])
  writeFileSync(`dist/${entry}.d.ts`, `export * from "./cjs/${entry}.js";\n`);

// The licences are in the root of the repository, unless this folder was copied together with them.
for (const licence of ["LICENSE-APACHE", "LICENSE-MIT"]) {
  if (existsSync(`../../${licence}`)) copyFileSync(`../../${licence}`, licence);
}

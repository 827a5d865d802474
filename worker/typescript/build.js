// Builds the package into dist/.

import { execFileSync } from "node:child_process";
import { copyFileSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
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

// The licences are in the root of the repository, unless this folder was copied together with them.
for (const licence of ["LICENSE-APACHE", "LICENSE-MIT"]) {
  if (existsSync(`../../${licence}`)) copyFileSync(`../../${licence}`, licence);
}

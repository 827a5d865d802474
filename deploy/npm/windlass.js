#!/usr/bin/env node
// Runs the server binary from the package of this platform, and passes on signals and the exit status.
import { spawn } from "node:child_process";
import { createRequire } from "node:module";
import { constants } from "node:os";

const FORWARDED_SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"];
const PARENT_CHECK_MS = 250;

const require = createRequire(import.meta.url);
const { version, optionalDependencies } = require("./package.json");

function fail(message) {
  console.error(`windlass: ${message}`);
  process.exit(1);
}

function findBinary() {
  const isMusl = process.platform === "linux" && !process.report.getReport().header.glibcVersionRuntime;
  const platform = `${process.platform}-${process.arch}${isMusl ? "-musl" : ""}`;
  const name = `@windlass-queue/server-${platform}`;
  if (!(name in optionalDependencies)) {
    const advice = process.platform === "win32" ? "use WSL or the container image" : "build it from source";
    fail(`this package has no server for ${platform}; ${advice}`);
  }
  try {
    return require.resolve(`${name}/windlass`);
  } catch {
    fail(
      `the package ${name}@${version}, which contains the server, is not installed.\n` +
        "Install it, or delete node_modules and the lock file and install again without --omit=optional.\n" +
        "A lock file that was written on another platform may leave it out.",
    );
  }
}

// npx passes a signal only to the shell in which it runs this program. Debian's shell then exits without passing it on.
function stopWithParent(server) {
  const parent = process.ppid;
  setInterval(() => {
    // A second signal would cut a graceful stop short.
    if (process.ppid !== parent && !server.killed) server.kill("SIGTERM");
  }, PARENT_CHECK_MS).unref();
}

const binary = findBinary();
// The listeners come first, because a signal without one would end the launcher and leave the server running.
// Ctrl-C reaches the server twice, directly and from here; it ignores the duplicate.
for (const signal of FORWARDED_SIGNALS) process.on(signal, () => server.kill(signal));
const server = spawn(binary, process.argv.slice(2), { stdio: "inherit" });
// Any other parent, such as a script, may leave the server in the background on purpose.
const { npm_lifecycle_event: event, npm_lifecycle_script: script } = process.env;
if (event === "npx" && /^["']?windlass["']?$/.test(script)) stopWithParent(server);

server.on("error", (error) => fail(`cannot run ${binary}: ${error.message}`));
server.on("exit", (code, signal) => {
  // The second value is the shell's convention, for signals that do not end Node, such as SIGPIPE.
  process.exitCode = code ?? 128 + constants.signals[signal];
  if (signal) {
    process.removeAllListeners(signal);
    process.kill(process.pid, signal);
  }
});

// Kills a job process that loses its worker before it has reached `work`, and so has no watchdog yet.

import { spawn } from "node:child_process";

/** `read` returns when the worker has ended, because that closes the pipe. */
const SCRIPT = 'read line; kill -s KILL -- "-$1"';

/**
 * Guards the process group of `pid` until the returned function is called. The guard is a shell, because the program may hang
 * before it imports this package, and a preloaded module would change how the runtime loads the program.
 */
export function guardStart(pid: number): () => void {
  // It is detached so that a signal to the worker's process group does not end it too.
  const guard = spawn("/bin/sh", ["-c", SCRIPT, "windlass-start-guard", String(pid)], { detached: true, stdio: ["pipe", "ignore", "ignore"] });
  // An image without a shell runs its jobs without the guard.
  guard.on("error", () => {});
  return () => void guard.kill("SIGKILL");
}

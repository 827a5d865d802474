// Kills job processes and the subprocesses of handlers if the worker's process ends without doing so, as
// after `kill -9`. Their jobs run again on other workers, and must not run twice at the same time.

import { type ChildProcess, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { type CallContext, currentCall } from "../call-context.js";

/**
 * The guard's shell script. Each line of its input lists all guarded process ids, and the input ends when the
 * worker does. The script then uses Linux's /proc to add their descendants and the members of their sessions,
 * and kills them all. In `/proc/PID/stat`, the parent and the session are the second and fourth fields after
 * the name.
 */
const SCRIPT = `
  trap '' TERM INT HUP
  while read -r line; do roots=$line; done
  all=" $roots "
  grown=$roots
  while [ -n "$grown" ]; do
    grown=
    for file in /proc/[0-9]*/stat; do
      read -r stat <"$file" || continue
      set -- \${stat##*) }
      case $all in
        *" \${stat%% *} "*) ;;
        *" $2 "* | *" $4 "*) all="$all\${stat%% *} " grown=yes ;;
      esac
    done
  done
  for id in $all; do kill -s KILL -- "$id"; done
  for id in $roots; do kill -s KILL -- "-$id"; done
`;

const guarded = new Set<number>();
let shell: ChildProcess | undefined;

/** Guards a child process until it exits. */
export function guard(child: ChildProcess): void {
  const { pid } = child;
  // Windows itself ends the children of a process.
  if (pid === undefined || process.platform === "win32") return;
  guarded.add(pid);
  sendIds();
  child.once("exit", () => {
    guarded.delete(pid);
    sendIds();
  });
}

function sendIds(): void {
  // The shell and its pipe must not count as those of the handler that is running.
  currentCall.run(undefined as unknown as CallContext, () =>
    (shell ??= startShell()).stdin?.write(`${[...guarded].join(" ")}\n`),
  );
}

/**
 * The guard is a shell, because it stays for the life of the process, and a second runtime would need far more memory.
 */
function startShell(): ChildProcess {
  // It is detached so that a signal to the worker's process group does not end it too.
  const started = spawn("/bin/sh", ["-c", SCRIPT, "windlass-guard"], {
    cwd: "/",
    detached: true,
    stdio: ["pipe", "ignore", "ignore"],
  });
  // An image without a shell runs its jobs without the guard.
  started.on("error", () => {}).on("exit", () => (shell = undefined));
  (started.stdin as Socket | null)?.on("error", () => {}).unref?.();
  started.unref();
  return started;
}

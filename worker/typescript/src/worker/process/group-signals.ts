// Recognises failures that are caused by a stop signal. Ctrl-C and systemd send the signal to the
// subprocesses of handlers too, which then fail.

import type { ChildProcess } from "node:child_process";
import { STOP_SIGNALS } from "../protocol.js";

/**
 * How long to wait for a stop signal after a subprocess has failed, or for that failure after the signal. The
 * worker may notice the two in either order.
 */
export const SIGNAL_LAG_MS = 100;

let failures = 0;

/**
 * Returns the number of failed subprocesses. The count is global, because jobs can share a subprocess that a
 * library has started.
 */
export function failedSubprocesses(): number {
  return failures;
}

/**
 * Counts the subprocess if it fails without having been killed by SIGKILL or by the application. Any status
 * other than 0 counts, because a program that handles a stop signal chooses its own status, such as 255 for
 * ffmpeg.
 */
export function countIfFailed(child: ChildProcess): void {
  child.once(
    "exit",
    (status, signal) => void (status !== 0 && !isKilled(status, signal) && !child.killed && failures++),
  );
}

/**
 * Returns whether this is the error of a synchronous call such as `execSync` whose subprocess has failed.
 * `countIfFailed` never sees those subprocesses, but the errors have their process id and status.
 */
export function isErrorOfSubprocess(error: unknown): boolean {
  const { pid, status, signal, code } = Object(error) as Record<string, unknown>;
  return (
    typeof pid === "number" &&
    code !== "ETIMEDOUT" &&
    !isKilled(status, signal) &&
    (typeof status === "number" || STOP_SIGNALS.some((name) => name === signal))
  );
}

/**
 * Returns whether SIGKILL has ended a subprocess, which a shell reports as status 137. That is not attributed
 * to a stop, because the usual cause is a lack of memory, which would recur if the job were released.
 */
const isKilled = (status: unknown, signal: unknown): boolean => signal === "SIGKILL" || status === 137;

// Recognises the failures that a stop signal has caused by reaching the subprocesses too, as with Ctrl-C and systemd.

import type { ChildProcess } from "node:child_process";
import { STOP_SIGNALS } from "../protocol.js";

/** How much later than a subprocess the worker may notice the signal, and how much later than the handler its end. */
export const SIGNAL_LAG_MS = 100;

let failures = 0;

/** Counts for the whole process, because a library may have started one subprocess for all jobs. */
export function failedSubprocesses(): number {
  return failures;
}

/**
 * Any status other than 0 counts, because a program that handles the signal chooses its own, such as 255 for ffmpeg.
 */
export function countIfFailed(child: ChildProcess): void {
  child.once(
    "exit",
    (status, signal) => void (status !== 0 && !isKilled(status, signal) && !child.killed && failures++),
  );
}

/** Synchronous calls such as `execSync` announce no subprocess, but their errors have its process id and its end. */
export function isErrorOfSubprocess(error: unknown): boolean {
  const { pid, status, signal, code } = Object(error) as Record<string, unknown>;
  return (
    typeof pid === "number" &&
    code !== "ETIMEDOUT" &&
    !isKilled(status, signal) &&
    (typeof status === "number" || STOP_SIGNALS.some((name) => name === signal))
  );
}

/** SIGKILL usually means a lack of memory, which a released job would cause again. A shell reports it as 137. */
const isKilled = (status: unknown, signal: unknown): boolean => signal === "SIGKILL" || status === 137;

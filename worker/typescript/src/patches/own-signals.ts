// Lets running jobs finish when a framework ends the process.

import { constants } from "node:os";
import type { Log } from "../common.js";
import { hasOtherListener } from "../worker/process/process-events.js";
import { STOP_SIGNALS } from "../worker/protocol.js";
import { patch } from "./install.js";

/** For each worker that a signal is stopping: the function to call if the application tries to end the process. */
export const stoppingWorkers = new Set<() => void>();

/**
 * A framework such as NestJS ends the process after its shutdown hooks: it removes its listener and raises the signal
 * again. That must not count as a second signal, and Node does not report a signal's sender, so `process.kill` is
 * wrapped. The worker raises the signal itself when it has stopped.
 */
export function postponeOwnSignals(log: Log): void {
  patch(process, "kill", log, (original) => (pid, signal = "SIGTERM") => {
    const name = STOP_SIGNALS.find((known) => known === signal || constants.signals[known] === signal);
    if (pid !== process.pid || !name || stoppingWorkers.size === 0 || hasOtherListener(name))
      return original.call(process, pid, signal);
    for (const notify of stoppingWorkers) notify();
    return true;
  });
}

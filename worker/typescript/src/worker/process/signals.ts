// Stops a worker at SIGTERM, SIGINT and SIGHUP.

import { IS_BUN, type Log } from "../../common.js";
import { postponeOwnSignals, stoppingWorkers } from "../../patches/own-signals.js";
import { SIGNAL_REPEAT_MS, STOP_SIGNALS } from "../protocol.js";
import type { Worker } from "../worker.js";
import { addSharedListener, hasOtherListener } from "./process-events.js";
import { hasLeftSubprocesses, killLeftSubprocesses } from "./subprocesses.js";

/**
 * How long the process may stay alive after a signal has stopped its worker, so that the code after `work` can clean
 * up.
 */
const EXIT_DELAY_MS = 5_000;

/** Node resets an ignored SIGHUP at its start. Bun does not, so a listener would undo `nohup` there. */
const SIGNALS = IS_BUN ? STOP_SIGNALS : ([...STOP_SIGNALS, "SIGHUP"] as const);

/**
 * The first signal stops the worker gracefully. The second interrupts its jobs at once. Call the returned function when
 * the worker has stopped: it lets the signal end a process that would not end by itself.
 */
export function listenForSignals(worker: Worker, log: Log): () => void {
  let last: { signal: NodeJS.Signals; at: number } | undefined;
  let isForced = false;
  let isHandledByApplication = false;
  let wasRaisedAgain = false;
  const onApplicationDone = (): void => void (wasRaisedAgain = true);
  const listener = (signal: NodeJS.Signals): void => {
    // An application may use SIGHUP to reload its settings. A closing terminal and systemd send it in addition to other
    // signals.
    if (signal === "SIGHUP" && (last || hasOtherListener(signal))) return;
    if (last && performance.now() - last.at < SIGNAL_REPEAT_MS) return;
    isForced = last !== undefined;
    last = { signal, at: performance.now() };
    isHandledByApplication = hasOtherListener(signal);
    stoppingWorkers.add(onApplicationDone);
    if (isHandledByApplication) postponeOwnSignals(log);
    if (isForced) worker.stopNow();
    else worker.stop();
  };
  const removers = SIGNALS.map((signal) => addSharedListener(signal, () => listener(signal)));
  return () => {
    for (const remove of removers) remove();
    stoppingWorkers.delete(onApplicationDone);
    // The application's own shutdown may take any time, but cannot end the handlers that are left.
    const mustEnd = isForced || wasRaisedAgain || worker.hasReleasedJobs;
    if (!last || (isHandledByApplication && !mustEnd)) return;
    const { signal } = last;
    // A listener of the application or of another worker decides for itself when the process ends.
    const raise = (): void => {
      if (process.listenerCount(signal) > 0) return;
      // The code after `work` may take any time, but a port or a job's subprocess would keep the process for ever.
      const mayListen = IS_BUN || process.getActiveResourcesInfo().includes("TCPServerWrap");
      if (!mustEnd && !mayListen && !hasLeftSubprocesses()) return;
      log("info", `ending the process; listen for ${signal} if its shutdown needs more time`);
      // A signal ends the process without the event `exit`.
      killLeftSubprocesses();
      process.kill(process.pid, signal);
    };
    setTimeout(raise, isForced ? 0 : EXIT_DELAY_MS).unref();
  };
}

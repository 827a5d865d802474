// Stops a worker at SIGTERM, SIGINT and SIGHUP.

import { constants } from "node:os";
import { addSharedListener, hasOtherListener } from "./process-events.js";
import { SIGNAL_REPEAT_MS, STOP_SIGNALS } from "./protocol.js";
import { killLeftSubprocesses } from "./subprocesses.js";

/** How long the process may stay alive after a signal has stopped its worker, so that the code after `work` can clean up. */
const EXIT_DELAY_MS = 5_000;

/** Node resets an ignored SIGHUP at its start. Bun does not, so a listener would undo `nohup` there. */
const SIGNALS = "bun" in process.versions ? STOP_SIGNALS : ([...STOP_SIGNALS, "SIGHUP"] as const);

/** For each worker that a signal is stopping: the function to call if the application tries to end the process. */
const stoppingWorkers = new Set<() => void>();
let isKillWrapped = false;

interface Stoppable {
  stop(): void;
  /** Interrupts the running jobs without waiting for the stop timeout. */
  stopNow(): void;
  readonly hasReleasedJobs: boolean;
}

/**
 * The first signal stops the worker gracefully. The second interrupts its jobs at once. Call the returned function when
 * the worker has stopped: it lets the signal end the process, as it would have without the worker.
 */
export function listenForSignals(worker: Stoppable): () => void {
  let last: { signal: NodeJS.Signals; at: number } | undefined;
  let isForced = false;
  let isHandledByApplication = false;
  const onApplicationDone = (): void => void (isHandledByApplication = false);
  const listener = (signal: NodeJS.Signals): void => {
    // An application may use SIGHUP to reload its settings. A closing terminal and systemd send it in addition to other signals.
    if (signal === "SIGHUP" && (last || hasOtherListener(signal))) return;
    if (last && performance.now() - last.at < SIGNAL_REPEAT_MS) return;
    isForced = last !== undefined;
    last = { signal, at: performance.now() };
    isHandledByApplication = hasOtherListener(signal);
    stoppingWorkers.add(onApplicationDone);
    if (isHandledByApplication) postponeOwnSignals();
    if (isForced) worker.stopNow();
    else worker.stop();
  };
  const removers = SIGNALS.map((signal) => addSharedListener(signal, () => listener(signal)));
  return () => {
    for (const remove of removers) remove();
    stoppingWorkers.delete(onApplicationDone);
    // The application's own shutdown may take any time, but cannot end the handlers that are left.
    if (!last || (isHandledByApplication && !isForced && !worker.hasReleasedJobs)) return;
    const { signal } = last;
    // A listener of the application or of another worker decides for itself when the process ends.
    const raise = (): void => {
      if (process.listenerCount(signal) > 0) return;
      // A signal ends the process without the event `exit`.
      killLeftSubprocesses();
      process.kill(process.pid, signal);
    };
    setTimeout(raise, isForced ? 0 : EXIT_DELAY_MS).unref();
  };
}

/**
 * A framework such as NestJS ends the process after its shutdown hooks: it removes its listener and raises the signal again. That
 * must not count as a second signal, and Node does not report a signal's sender, so `process.kill` is wrapped. The worker raises the
 * signal itself when it has stopped. The wrapper stays, because another library may wrap it in turn.
 */
function postponeOwnSignals(): void {
  if (isKillWrapped) return;
  isKillWrapped = true;
  const original = process.kill;
  process.kill = (pid, signal = "SIGTERM") => {
    const name = STOP_SIGNALS.find((known) => known === signal || constants.signals[known] === signal);
    if (pid !== process.pid || !name || stoppingWorkers.size === 0 || hasOtherListener(name)) return original.call(process, pid, signal);
    for (const notify of stoppingWorkers) notify();
    return true;
  };
}

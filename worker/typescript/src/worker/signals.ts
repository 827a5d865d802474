// Stops a worker at SIGTERM and SIGINT.

import { SIGNAL_REPEAT_MS, STOP_SIGNALS } from "./protocol.js";
import { killLeftSubprocesses } from "./subprocesses.js";

/** How long the process may stay alive after a signal has stopped its worker, so that the code after `work` can clean up. */
const EXIT_DELAY_MS = 5_000;

/** The listeners of all workers, which do not count as the application's. */
const workerListeners = new WeakSet<object>();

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
  const listener = (signal: NodeJS.Signals): void => {
    if (last && performance.now() - last.at < SIGNAL_REPEAT_MS) return;
    isForced = last !== undefined;
    last = { signal, at: performance.now() };
    isHandledByApplication = process.listeners(signal).some((other) => !workerListeners.has(other));
    if (isForced) worker.stopNow();
    else worker.stop();
  };
  workerListeners.add(listener);
  // It runs first, so that it still sees a listener that the application has added with `once`.
  STOP_SIGNALS.forEach((signal) => process.prependListener(signal, listener));
  return () => {
    STOP_SIGNALS.forEach((signal) => process.off(signal, listener));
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

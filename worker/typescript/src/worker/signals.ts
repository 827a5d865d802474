// Stops a worker at SIGTERM and SIGINT.

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** Signals within this time count as one, because tools that forward a signal can make it arrive twice. */
const REPEAT_MS = 500;
/** How long the process may stay alive after its worker has released jobs, whose handlers may never return. */
const EXIT_DELAY_MS = 5_000;

interface Stoppable {
  stop(): void;
  /** Releases the running jobs without waiting for the stop timeout. */
  stopNow(): void;
  readonly hasReleasedJobs: boolean;
}

/**
 * The first signal stops the worker gracefully. The second releases its jobs, so that they use no attempt, and then ends
 * the process. Call the returned function when the worker has stopped.
 */
export function listenForSignals(worker: Stoppable): () => void {
  let last: { signal: NodeJS.Signals; at: number } | undefined;
  let isForced = false;
  const listener = (signal: NodeJS.Signals): void => {
    if (last && performance.now() - last.at < REPEAT_MS) return;
    isForced = last !== undefined;
    last = { signal, at: performance.now() };
    if (isForced) worker.stopNow();
    else worker.stop();
  };
  SIGNALS.forEach((signal) => process.on(signal, listener));
  return () => {
    SIGNALS.forEach((signal) => process.off(signal, listener));
    if (!last || !(isForced || worker.hasReleasedJobs)) return;
    const { signal } = last;
    // A listener of the application or of another worker decides for itself when the process ends.
    const raise = (): void => void (process.listenerCount(signal) === 0 && process.kill(process.pid, signal));
    setTimeout(raise, isForced ? 0 : EXIT_DELAY_MS).unref();
  };
}

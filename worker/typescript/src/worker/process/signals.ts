// Stops a worker at SIGTERM, SIGINT and SIGHUP.

import { IS_BUN, type Log } from "../../common.js";
import { postponeOwnSignals, stoppingWorkers } from "../../patches/own-signals.js";
import { SIGNAL_REPEAT_MS, STOP_SIGNALS } from "../protocol.js";
import type { Worker } from "../worker.js";
import { addSharedListener, hasOtherListener } from "./process-events.js";
import { killLeftSubprocesses } from "./subprocesses.js";

/**
 * How long after a signal has stopped the worker the process logs what keeps it alive. If that is a handler
 * that was interrupted, the process then ends.
 */
const CHECK_DELAY_MS = 5_000;
/** The process ends after this time in any case, unless the application listens for the signal. */
const EXIT_DELAY_MS = 20_000;

/** The entries of `getActiveResourcesInfo` in plain words. */
const RESOURCE_NAMES: Record<string, string> = {
  Timeout: "timers",
  TCPSocketWrap: "open connections",
  TCPServerWrap: "listening ports",
  ProcessWrap: "subprocesses",
  MessagePort: "threads",
};

/**
 * The signals that stop a worker. Bun leaves out SIGHUP, because a listener would undo `nohup` there. Node
 * undoes it at its start in any case.
 */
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
    // Ignore SIGHUP if the application handles it, for example to reload its settings. Also ignore it as a
    // second signal, because a closing terminal and systemd send it in addition to the first.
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
    if (!last) return;
    const { signal } = last;
    const raise = (): void => {
      // A listener of the application or of another worker decides for itself when the process ends.
      if (process.listenerCount(signal) > 0) return;
      log("info", `ending the process; listen for ${signal} if its shutdown needs more time`);
      // Kill the subprocesses now, because a signal ends the process without the event `exit`.
      killLeftSubprocesses();
      process.kill(process.pid, signal);
    };
    const check = (): void => {
      const alive = IS_BUN ? [] : process.getActiveResourcesInfo();
      log("info", `the process is still running ${CHECK_DELAY_MS} ms after its worker has stopped${causes(alive)}`);
      // The application's own shutdown may take any time. The process still ends if that shutdown has raised
      // the signal again, or if handlers of released jobs are running, which the application cannot stop.
      if (wasRaisedAgain || worker.hasReleasedJobs) return raise();
      if (!isHandledByApplication) setTimeout(raise, EXIT_DELAY_MS - CHECK_DELAY_MS).unref();
    };
    setTimeout(isForced ? raise : check, isForced ? 0 : CHECK_DELAY_MS).unref();
  };
}

/**
 * Describes the resources that keep the process alive. Pipes and terminals are left out, because Node also
 * lists those of stdout and stderr.
 */
function causes(resources: string[]): string {
  const names = resources.filter((type) => !/^(Pipe|TTY)Wrap$/.test(type)).map((type) => RESOURCE_NAMES[type] ?? type);
  const counted = [...new Set(names)].map((name) => `${name} (${names.filter((other) => other === name).length})`);
  return counted.length > 0 ? `, because of its ${counted.join(", ")}; close them after work()` : "";
}

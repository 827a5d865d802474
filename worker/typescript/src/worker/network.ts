// The main thread's handle for the worker's network thread.

import tls from "node:tls";
import { Worker as Thread } from "node:worker_threads";
import type { Log } from "../common.js";
import { shareProbes } from "./probes.js";
import type { Calls, FromThread, LeaseState, Report, ThreadSettings, ToThread } from "./protocol.js";
import { Replies } from "./replies.js";
import { THREAD_SOURCE } from "./thread-source.js";

/** How long an exiting process waits for its last requests. */
const EXIT_WAIT_MS = 1_000;

const NETWORK_FLAG = /^--(no-)?(use-env-proxy$|tls-m(in|ax)-|network-family-autoselection($|.*=)|dns-result-order=)/;

interface NetworkEvents {
  log: Log;
  onLease(lease: string, state: LeaseState): void;
  /** The namespace with this index does not exist. If it is created again, it is empty. */
  onDeleted(namespace: number): void;
  /** The stop timeout has passed since a signal, which a blocked event loop may have received late. */
  onOverdue(): void;
  /** The thread has ended, so leases are no longer renewed. */
  onCrash(error: unknown): void;
}

/**
 * A separate thread makes all requests of a worker. While a handler blocks the event loop, that thread still renews the
 * leases, including those that a pending fetch receives meanwhile, and sends the reports of jobs that have ended.
 */
export class Network {
  readonly #thread: Thread;
  readonly #replies = new Replies();
  readonly #leaveProbes: (() => void) | undefined;
  #crash: unknown;

  constructor(settings: ThreadSettings, events: NetworkEvents) {
    const { probe: address } = settings;
    const readiness = new Int32Array(new SharedArrayBuffer(4));
    this.#thread = startThread({ ...settings, readiness });
    if (address) {
      const serve = (others: Int32Array[]): void => this.#post({ type: "probes", address, others });
      this.#leaveProbes = shareProbes(address, { readiness, serve });
    }
    this.#thread.on("message", (message: FromThread) => {
      if (message.type === "log") return events.log(message.level, message.message);
      if (message.type === "lease") return events.onLease(message.lease, message.state);
      if (message.type === "deleted") return events.onDeleted(message.namespace);
      if (message.type === "reply") return this.#replies.settle(message);
      if (message.type === "ping") return this.#post({ type: "pong" });
      // Ignore unknown messages, which Node sends under `node --watch`.
      if (message.type !== "overdue") return;
      this.#post({ type: "alive" });
      events.onOverdue();
    });
    this.#thread.on("error", (error) => {
      this.#crash = error;
      events.onCrash(error);
      this.#replies.rejectAll(error);
    });
  }

  call<Name extends keyof Calls>(name: Name, ...args: Parameters<Calls[Name]>): ReturnType<Calls[Name]> {
    const send = (call: number): void => this.#post({ type: "call", call, name, args });
    return (this.#crash ? Promise.reject(this.#crash) : this.#replies.expect(send)) as ReturnType<Calls[Name]>;
  }

  #post(message: ToThread): void {
    this.#thread.postMessage(message);
  }

  emit(lease: string, event: string | undefined): void {
    this.#post({ type: "emit", lease, event });
  }

  /** The thread sends the report, and retries it until the server has responded. */
  report(lease: string, report: Report): void {
    this.#post({ type: "report", lease, ...report });
  }

  /**
   * Sends the pending reports, and reports the running jobs as lost for this reason. With `isInterruption`
   * they are released instead, as after the stop timeout. It blocks the thread, because a listener of `exit`
   * cannot wait for a promise.
   */
  reportExit(reason: string, { isInterruption = false } = {}): void {
    if (this.#crash) return;
    const done = new Int32Array(new SharedArrayBuffer(4));
    this.#post({ type: "exit", reason, isInterruption, done });
    Atomics.wait(done, 0, 0, EXIT_WAIT_MS);
  }

  async close(): Promise<void> {
    // In Bun 1.3, a thread that is terminating does not keep the process alive. Without this timer, the
    // process would exit before `work` has resolved.
    const keepAlive = setInterval(() => {}, 1_000);
    await this.#thread.terminate().finally(() => clearInterval(keepAlive));
    this.#leaveProbes?.();
  }
}

function startThread(workerData: ThreadSettings): Thread {
  if (workerData.endpoints.some(({ urls }) => urls.join().includes("https:")))
    workerData.certificates = Object(tls).getCACertificates?.();
  const flags = process.execArgv.filter((flag) => NETWORK_FLAG.test(flag));
  // The thread gets only the network flags. The others, such as `--import tsx` or `--input-type`, are meant
  // for the application's code.
  const start = (execArgv: string[]): Thread => new Thread(THREAD_SOURCE, { eval: true, execArgv, workerData });
  try {
    // The thread needs this flag to receive signals. It does not affect the application.
    return start(workerData.stopTimeoutMs === undefined ? flags : [...flags, "--expose-internals"]);
  } catch {
    return start([]);
  }
}

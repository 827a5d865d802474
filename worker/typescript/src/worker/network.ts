// The worker's end of its network thread.

import { Worker as Thread } from "node:worker_threads";
import type { Endpoint } from "../endpoint.js";
import { QueueFull, WindlassError } from "../errors.js";
import type { Log } from "../log.js";
import type { Calls, FromThread, LeaseState, Report, ToThread } from "./protocol.js";
import { THREAD_SOURCE } from "./thread-source.js";

export interface NetworkEvents {
  log: Log;
  onLease(lease: string, state: LeaseState): void;
  /** The thread has ended, so leases are no longer renewed. */
  onCrash(error: unknown): void;
}

/**
 * A separate thread makes all requests of a worker. While a handler blocks the event loop, that thread still renews the
 * leases, including those that a pending fetch receives meanwhile, and sends the reports of jobs that have ended.
 */
export class Network {
  readonly #thread: Thread;
  readonly #pending = new Map<number, { resolve(value: unknown): void; reject(error: unknown): void }>();
  #calls = 0;
  #crash: unknown;

  constructor(endpoints: Endpoint[], events: NetworkEvents) {
    // The flags of the process, such as `--import tsx` or `--input-type`, are meant for the application's code.
    this.#thread = new Thread(THREAD_SOURCE, { eval: true, execArgv: [], workerData: endpoints });
    this.#thread.on("message", (message: FromThread) => {
      if (message.type === "log") return events.log(message.level, message.message);
      if (message.type === "lease") return events.onLease(message.lease, message.state);
      const { call, value, error } = message;
      if (error) this.#pending.get(call)?.reject(error.full ? new QueueFull(error.message, error.full) : new WindlassError(error.code, error.message, { status: error.status }));
      else this.#pending.get(call)?.resolve(value);
      this.#pending.delete(call);
    });
    this.#thread.on("error", (error) => {
      this.#crash = error;
      events.onCrash(error);
      for (const { reject } of this.#pending.values()) reject(error);
    });
  }

  call<Name extends keyof Calls>(name: Name, ...args: Parameters<Calls[Name]>): ReturnType<Calls[Name]> {
    return new Promise((resolve, reject) => {
      if (this.#crash) return reject(this.#crash);
      this.#pending.set(++this.#calls, { resolve, reject });
      this.#thread.postMessage({ type: "call", call: this.#calls, name, args } satisfies ToThread);
    }) as ReturnType<Calls[Name]>;
  }

  /** The thread sends the report, and retries it until the server has responded. */
  report(lease: string, { action, body }: Report): void {
    this.#thread.postMessage({ type: "report", lease, action, body } satisfies ToThread);
  }

  async close(): Promise<void> {
    await this.#thread.terminate();
  }
}

// The worker's end of its network thread.

import { Worker as Thread } from "node:worker_threads";
import type { Endpoint } from "../endpoint.js";
import type { Log } from "../log.js";
import type { Calls, FromThread, LeaseState, Report, ToThread } from "./protocol.js";
import { Replies } from "./replies.js";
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
  readonly #replies = new Replies();
  #crash: unknown;

  constructor(endpoints: Endpoint[], events: NetworkEvents) {
    // The flags of the process, such as `--import tsx` or `--input-type`, are meant for the application's code.
    this.#thread = new Thread(THREAD_SOURCE, { eval: true, execArgv: [], workerData: endpoints });
    this.#thread.on("message", (message: FromThread) => {
      if (message.type === "log") return events.log(message.level, message.message);
      if (message.type === "lease") return events.onLease(message.lease, message.state);
      this.#replies.settle(message);
    });
    this.#thread.on("error", (error) => {
      this.#crash = error;
      events.onCrash(error);
      this.#replies.rejectAll(error);
    });
  }

  call<Name extends keyof Calls>(name: Name, ...args: Parameters<Calls[Name]>): ReturnType<Calls[Name]> {
    const send = (call: number): void => this.#thread.postMessage({ type: "call", call, name, args } satisfies ToThread);
    return (this.#crash ? Promise.reject(this.#crash) : this.#replies.expect(send)) as ReturnType<Calls[Name]>;
  }

  /** The thread sends the report, and retries it until the server has responded. */
  report(lease: string, { action, body }: Report): void {
    this.#thread.postMessage({ type: "report", lease, action, body } satisfies ToThread);
  }

  async close(): Promise<void> {
    await this.#thread.terminate();
  }
}

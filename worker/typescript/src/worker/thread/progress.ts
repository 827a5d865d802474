// Limits each job to one progress request at a time. A handler may report thousands of values without awaiting them,
// and a connection for each would starve the heartbeats. This runs in the network thread, so that a blocked handler's
// values arrive.

import type { LeaseState } from "../protocol.js";

/** Sends one value. It must not reject. */
type Send = () => Promise<LeaseState>;

/** The latest unsent value, and the response that its caller shares with the callers of the replaced values. */
interface Waiting {
  send: Send;
  response: Promise<LeaseState>;
}

interface Sending {
  current: Promise<LeaseState>;
  next?: Waiting;
}

export class ProgressRequests {
  readonly #byLease = new Map<string, Sending>();

  /** Sends now, or after the lease's current request unless a later value replaces this one. */
  submit(lease: string, send: Send): Promise<LeaseState> {
    const sending = this.#byLease.get(lease);
    if (!sending) return this.#start(lease, send);
    const next: Waiting = (sending.next ??= {
      send,
      response: sending.current.then(() => this.#start(lease, next.send)),
    });
    next.send = send;
    return next.response;
  }

  #start(lease: string, send: Send): Promise<LeaseState> {
    const sending: Sending = { current: send().finally(() => !sending.next && this.#byLease.delete(lease)) };
    this.#byLease.set(lease, sending);
    return sending.current;
  }
}

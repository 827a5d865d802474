// The messages between a worker and its network thread.

import type { Request } from "../connection.js";
import type { Endpoint } from "../endpoint.js";
import type { Logger } from "../log.js";
import type { Reply } from "./replies.js";

/** The start of the note that is stored in place of a result. */
export const RESULT_NOT_KEPT = "the result was not kept";

export const STOP_SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** Signals within this time count as one, because tools that forward a signal can make it arrive twice. */
export const SIGNAL_REPEAT_MS = 500;

export interface ThreadSettings {
  endpoints: Endpoint[];
  /** Undefined if the worker does not handle signals. */
  stopTimeoutMs: number | undefined;
  releaseOnStop: boolean;
  stopUnconfirmed: boolean;
}

/** A job in the response to a fetch. */
export interface Delivery {
  id: string;
  queue: string;
  kind: string;
  payload: unknown;
  lease: string;
  token: { epoch: number; delivery: number };
  attempt: number;
  max_attempts: number;
  enqueued_at: number;
  timeout_ms: number | null;
  tags: string[];
  headers: Record<string, string>;
}

export interface FetchRequest {
  worker: string;
  count: number;
  wait_ms: number;
}

export interface FetchOptions {
  /** How long the jobs may wait on purpose for a call with many jobs. */
  gatherMs: number;
  /** Whether a server has responded to this worker. Until then, a response of another program means a wrong URL. */
  hasBeenServed: boolean;
}

/** The body of the response to a fetch, and the cell of each job's `Claim`. */
export interface FetchResult {
  text: string;
  cells: Uint8Array;
}

/** The outcome of an attempt: the last segment of its route, and its body as JSON without the lease. */
export interface Report {
  action: "ack" | "fail" | "snooze" | "release";
  body: string;
}

export const RELEASE: Report = { action: "release", body: "{}" };

/** The state `unconfirmed` does not come from the server, but from its silence. */
export type LeaseState = "held" | "cancel_requested" | "lost" | "unconfirmed";

export type Backlog = "none" | "ready" | "rate_limited";

/** The operations of the network thread that have a reply. */
export interface Calls {
  /** Returns undefined after a transient error and a pause. `namespace` is an index. */
  fetch(request: FetchRequest, options: FetchOptions, namespace: number): Promise<FetchResult | undefined>;
  progress(lease: string, percent: number, message: string): Promise<LeaseState>;
  /** Sends a request of a running job to its namespace, and retries it while the lease lasts. Returns the body of the response. */
  request(lease: string, request: Request): Promise<string>;
  /** Returns whether these queues have ready jobs. A token that may not see this gets `none`. */
  backlog(queues: string[]): Promise<Backlog>;
  /** Stops renewing a lease that the server has ended. */
  forget(lease: string): Promise<void>;
  /** Resolves when no report is waiting to be sent. */
  flush(): Promise<void>;
  /** Unregisters from the server, which releases any remaining leases. */
  leave(): Promise<void>;
}

export type ToThread =
  | ({ type: "report"; lease: string } & Report)
  | { type: "call"; call: number; name: keyof Calls; args: unknown[] }
  /** The answer to `overdue`. */
  | { type: "alive" }
  /** The process is exiting, and waits until the thread notifies `done`. */
  | { type: "exit"; reason: string; isInterruption: boolean; done: Int32Array };

export type FromThread =
  | Reply
  | { type: "lease"; lease: string; state: LeaseState }
  /** The stop timeout has passed since a signal. */
  | { type: "overdue" }
  /** The server has said that the namespace with this index does not exist. */
  | { type: "deleted"; namespace: number }
  | { type: "log"; level: keyof Logger; message: string };

// The reasons with which `job.signal` is aborted. After an uncaught error of the handler, the reason is that
// error.

import { Snooze, TimeoutError, WindlassError } from "../common.js";

export class TimedOut extends TimeoutError {
  readonly timeoutMs: number;

  constructor(timeoutMs: number) {
    super(`the job timed out after ${timeoutMs} ms`);
    this.timeoutMs = timeoutMs;
  }
}

export class Cancelled extends WindlassError {
  constructor() {
    super("cancelled", "the job was cancelled");
  }
}

/** The job may already be running elsewhere, and the outcome of this attempt does not count. */
export class LeaseLost extends WindlassError {
  constructor(message: string) {
    super("stale_lease", message);
  }
}

/** The stop timeout has passed, and the worker is about to give up the lease. */
export class Interrupted extends LeaseLost {
  /** Why the job has not finished. */
  readonly why: string = "the worker stopped before the job finished";
  /** What the log says about the job. */
  readonly event: string = "has not finished in time";

  constructor(message = "the worker is stopping and has released the job") {
    super(message);
  }
}

/** The handler has failed because of the stop, as when the signal has also reached its subprocess. */
export class EndedByStop extends Interrupted {
  override readonly event = "was interrupted by the worker's stop";
}

/**
 * With `stopUnconfirmed`, the server has not renewed the lease in time, and may soon give the job to another worker.
 */
export class Unconfirmed extends Interrupted {
  override readonly why = "the worker could not renew the job's lease and interrupted it";
  override readonly event = "was interrupted without a confirmed lease";

  constructor() {
    super("the worker cannot renew the job's lease");
  }
}

/** Hooks and spans treat a suspension as they treat a snooze: the job runs again later, and has not failed. */
export class Suspended extends Snooze {
  override name = "Suspended";
  override message = "the job was suspended";

  constructor() {
    super(0);
  }
}

/**
 * The job returns to its queue, because the worker is stopping or the job's compensation must run. As with
 * `Suspended`, the job has not failed.
 */
export class Released extends Snooze {
  override name = "Released";
  override message = "the worker has released the job between two steps";

  constructor() {
    super(0);
  }
}

/** Returns whether a job was stopped by an uncaught error of its handler. */
export function isUncaught(reason: Error | undefined): boolean {
  return reason !== undefined && ![TimedOut, Cancelled, LeaseLost, Snooze].some((known) => reason instanceof known);
}

// The errors that callers of the client catch.

import { brand } from "./brand.js";
import type { JobHandle, JobState } from "./handle.js";
import type { NodeStatus } from "./workflow/handle.js";

/** The base class of this package's errors. Invalid arguments are a `TypeError` instead. */
export class WindlassError extends Error {
  static { brand(this, "WindlassError"); }
  override name = "WindlassError";
  /** A stable code, such as `denied` or `conflict`. The manual of the HTTP API lists those of the server. */
  readonly code: string;
  /** The HTTP status, or 0 if the error is not a response of the server. */
  readonly status: number;

  constructor(code: string, message: string, options: { status?: number; cause?: unknown } = {}) {
    super(message, options);
    this.code = code;
    this.status = options.status ?? 0;
  }
}

/** No server accepted the request in time. A job may have been stored nevertheless, if only the response was lost. */
export class Unreachable extends WindlassError {
  static { brand(this, "Unreachable"); }
  override name = "Unreachable";

  constructor(message: string, cause?: unknown) {
    super("unreachable", message, { cause });
  }
}

/**
 * The server has no room for new work, and has stored nothing of the request. The namespace has reached its quota, the
 * disk is low, or the database takes no writes. It extends `Unreachable` and has its code, because earlier versions threw that.
 */
export class StoreFull extends Unreachable {
  static { brand(this, "StoreFull"); }
  override name = "StoreFull";
  /** Whether the cause is an outage of the database, which ends without anyone making room. */
  readonly isOutage: boolean;

  constructor(message: string, cause?: unknown, isOutage = false) {
    super(message, cause);
    this.isOutage = isOutage;
  }
}

/** A queue has reached a length limit, and has refused the request. The client does not retry it. */
export class QueueFull extends WindlassError {
  static { brand(this, "QueueFull"); }
  override name = "QueueFull";
  readonly queue: string;
  /** The limit that was reached, as the HTTP API names it. */
  readonly limit: "max_length" | "max_bytes";
  /** The value of that limit. */
  readonly max: number;

  constructor(message: string, { queue, limit, max }: Pick<QueueFull, "queue" | "limit" | "max">) {
    super("queue_full", message, { status: 429 });
    this.queue = queue;
    this.limit = limit;
    this.max = max;
  }
}

/** The job ended as `dead`, `cancelled` or `expired`. */
export class JobFailed extends WindlassError {
  static { brand(this, "JobFailed"); }
  override name = "JobFailed";
  readonly id: string;
  readonly state: JobState;
  /** The server's explanation, usually the last error. */
  readonly reason: string;

  constructor(id: string, state: JobState, reason: string) {
    super("job_failed", `job ${id} is ${state}${reason && `: ${reason}`}`);
    this.id = id;
    this.state = state;
    this.reason = reason;
  }
}

/** A node of a workflow has no result. */
export class WorkflowFailed extends WindlassError {
  static { brand(this, "WorkflowFailed"); }
  override name = "WorkflowFailed";
  /** The workflow's name. */
  readonly workflow: string;
  /** The dead, cancelled or skipped node that is the cause. It may be an earlier one than the node that was asked for. */
  readonly node: string;
  readonly state: NodeStatus["state"];
  /** The server's explanation, usually the last error of the node's job. */
  readonly reason: string;

  constructor(workflow: string, node: string, state: NodeStatus["state"], reason: string) {
    super("workflow_failed", `the node ${node} of the workflow ${workflow} is ${state}${reason && `: ${reason}`}`);
    this.workflow = workflow;
    this.node = node;
    this.state = state;
    this.reason = reason;
  }
}

/** The server does not have the job's result. The option `retention` keeps results for longer. */
export class ResultGone extends WindlassError {
  static { brand(this, "ResultGone"); }
  override name = "ResultGone";

  constructor(message: string) {
    super("result_gone", message);
  }
}

/** The job did not end in time. `result()` throws it, and it is the `reason` of `job.signal` after a timeout. */
export class TimeoutError extends WindlassError {
  static { brand(this, "TimeoutError"); }
  override name = "TimeoutError";

  constructor(message: string) {
    super("timeout", message);
  }
}

/** `enqueueMany` failed after it had enqueued some of the jobs. `cause` is the error. */
export class PartlyEnqueued extends WindlassError {
  static { brand(this, "PartlyEnqueued"); }
  override name = "PartlyEnqueued";
  /** The handle of each enqueued job, at the job's position in the input. */
  readonly handles: (JobHandle | undefined)[];

  constructor(handles: (JobHandle | undefined)[], cause: unknown) {
    const count = handles.filter(Boolean).length;
    super("partly_enqueued", `${count} jobs were enqueued before this error: ${messageOf(cause)}`, { cause });
    this.handles = handles;
  }
}

/** Returns the message of any thrown value. */
export function messageOf(thrown: unknown): string {
  return isError(thrown) ? thrown.message : String(thrown);
}

/** Unlike `instanceof`, this also recognises errors of another realm, as test runners create them. */
export function isError(value: unknown): value is Error {
  return value instanceof Error || Object.prototype.toString.call(value) === "[object Error]";
}

/** Returns whether `error` is a `WindlassError` with this code. */
export function hasCode(error: unknown, code: string): error is WindlassError {
  return error instanceof WindlassError && error.code === code;
}

/** Returns whether another program has responded in place of the server, and may pass the request later. A size limit stays. */
export function isForeign(error: unknown): error is WindlassError {
  return hasCode(error, "http") && error.status !== 413;
}

/** Returns whether the server or a proxy has refused a request for its size. */
export function isTooLarge(error: unknown): boolean {
  return error instanceof WindlassError && (error.code === "too_large" || error.status === 413);
}

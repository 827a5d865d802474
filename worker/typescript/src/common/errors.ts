// The errors that callers of the client catch.

import type { JobHandle, JobState } from "../client/handle.js";
import type { NodeStatus } from "../workflow/handle.js";
import { brand } from "./brand.js";
import { tagOf } from "./json.js";

/**
 * The base class of the errors that a call of the client throws, and the error for a request that the server has
 * refused. Invalid arguments are a `TypeError` instead. For all errors of this package, `instanceof` also recognises
 * those of another copy of the package, as a bundler may create one.
 */
export class WindlassError extends Error {
  static {
    brand(this, "WindlassError");
  }
  /** The name of the error's class. */
  override name = "WindlassError";
  /**
   * A stable code, such as `denied`, `not_found` or `conflict`. The manual's page on the HTTP API lists those of the
   * server. Each subclass names its own. The package also uses `http` for a response that is not from a Windlass
   * server, `unsupported` if the server lacks a route, `other_kind` in `update`, and `batch_failed` in `runAll`.
   */
  readonly code: string;
  /** The HTTP status, or 0 if the error is not a response of the server. */
  readonly status: number;
  /**
   * The server's stable name for the cause, which is often the same as `code`. A signal that its job will never read
   * has the code `conflict` and the reason `ended`, `timed_out`, `cancelled` or `already_signalled`.
   */
  declare readonly reason?: string;
  /** With the codes `idempotency_key_reused` and `own_unique_key`: the job that has the key. */
  declare readonly handle?: JobHandle;
  /** @internal Read it with `classify`, which derives it if it is absent. */
  declare meaning?: Meaning;

  constructor(code: string, message: string, options: { status?: number; reason?: string; cause?: unknown } = {}) {
    super(message, options);
    this.code = code;
    this.status = options.status ?? 0;
    if (options.reason !== undefined) this.reason = options.reason;
  }
}

/**
 * No server accepted the request within `giveUpAfter`. The code is `unreachable`. A job may have been stored
 * nevertheless, if only the response was lost, so use an `idempotencyKey` if you try again. The client's own retries
 * never create a second job.
 *
 * Some requests are not resent once they may have reached the server: `update`, `retry`, `purge`, the resets,
 * `triggerSchedule`, the start of a change by filter, and the deletion of a job, workflow, stream or consumer. They
 * throw this error at once, and may or may not have taken effect.
 */
export class Unreachable extends WindlassError {
  static {
    brand(this, "Unreachable");
  }
  override name = "Unreachable";

  constructor(message: string, cause?: unknown) {
    super("unreachable", message, { cause });
  }
}

/**
 * The server has no room for new work, and has stored nothing of the request. The namespace has reached its quota, the
 * disk is low, or the database takes no writes. The client retries for `giveUpAfter` only for the database, or
 * with `failIfFull: false`. The code is `unreachable`.
 *
 * If this error or {@link QueueFull} escapes from a handler, the job is snoozed for a quarter of its age, from 5 s to
 * 10 minutes, and uses no attempt. That includes an `AggregateError` of only such errors, and the `cause` of
 * {@link PartlyEnqueued} and of your own errors, but not that of an error that chooses an outcome, such as
 * {@link Dead}. The attempt fails instead if the job has `maxAttempts: 1`, or if the handler has enqueued other jobs
 * since its last step, because it would enqueue them again.
 */
export class StoreFull extends Unreachable {
  static {
    brand(this, "StoreFull");
  }
  override name = "StoreFull";
  /** Whether the cause is an outage of the database, which ends without anyone making room. */
  readonly isOutage: boolean;

  constructor(message: string, cause?: unknown, isOutage = false) {
    super(message, cause);
    this.isOutage = isOutage;
  }
}

/**
 * A queue has reached a length limit, and has refused the request. The code is `queue_full`. `enqueue`, `enqueueMany`
 * and `publish` throw it at once, without a retry. If `enqueueMany` has already stored some jobs, it is the `cause` of
 * {@link PartlyEnqueued}. With `tx` there is no error, and the row waits in the outbox until the queue has room. If it
 * escapes from a handler, the job is snoozed as with {@link StoreFull}.
 */
export class QueueFull extends WindlassError {
  static {
    brand(this, "QueueFull");
  }
  override name = "QueueFull";
  /** The queue that is full. */
  readonly queue: string;
  /** The limit that was reached, as the HTTP API names it. */
  readonly limit: "max_length" | "max_bytes";
  /** The value of that limit, in jobs or bytes. */
  readonly max: number;

  constructor(message: string, { queue, limit, max }: Pick<QueueFull, "queue" | "limit" | "max">) {
    super("queue_full", message, { status: 429 });
    this.queue = queue;
    this.limit = limit;
    this.max = max;
  }
}

/** `result()` has found that the job ended without success. The code is `job_failed`. */
export class JobFailed extends WindlassError {
  static {
    brand(this, "JobFailed");
  }
  override name = "JobFailed";
  /** The id of the job. */
  readonly id: string;
  /** `"dead"`, `"cancelled"` or `"expired"`. */
  readonly state: JobState;
  /** The server's explanation, usually the last error. */
  override readonly reason: string;

  constructor(id: string, state: JobState, reason: string) {
    super("job_failed", `job ${id} is ${state}${reason && `: ${reason}`}`);
    this.id = id;
    this.state = state;
    this.reason = reason;
  }
}

/**
 * The children of a `runAll` were cancelled, in this run or an earlier one. The code is `batch_failed`. If the handler
 * does not catch this error, the job is dead, because a retry would get it again.
 */
export class ChildFailed extends WindlassError {
  static {
    brand(this, "ChildFailed");
  }
  override name = "ChildFailed";
  /** Whether a child is dead, a child or the whole batch was cancelled, or the option `timeout` has passed. */
  override readonly cause: "dead" | "cancelled" | "deadline";
  /** With `on: "first_failure"`, the id of the child that has failed first. */
  readonly jobId: string | undefined;
  /** The last error of that child, or the server's explanation. */
  readonly error: string;

  constructor(message: string, { cause, jobId, error }: Pick<ChildFailed, "cause" | "jobId" | "error">) {
    super("batch_failed", message);
    this.cause = cause;
    this.jobId = jobId;
    this.error = error;
  }
}

/** `result()` of a workflow has found that the node has not succeeded. The code is `workflow_failed`. */
export class WorkflowFailed extends WindlassError {
  static {
    brand(this, "WorkflowFailed");
  }
  override name = "WorkflowFailed";
  /** The workflow's name. */
  readonly workflow: string;
  /**
   * The dead, cancelled or skipped node that is the cause. It may be an earlier one than the node that was asked for.
   */
  readonly node: string;
  /** The state of `node`. */
  readonly state: NodeStatus["state"];
  /** The server's explanation, usually the last error of the node's job. */
  override readonly reason: string;

  constructor(workflow: string, node: string, state: NodeStatus["state"], reason: string) {
    super("workflow_failed", `the node ${node} of the workflow ${workflow} is ${state}${reason && `: ${reason}`}`);
    this.workflow = workflow;
    this.node = node;
    this.state = state;
    this.reason = reason;
  }
}

/**
 * The server does not have the job's result. The code is `result_gone`. There are three causes:
 *
 * - The job ended too long ago. The option `retention` keeps results for longer.
 * - The job has no `result` schema, and its result was over 1 MiB or was not JSON.
 * - The handle is from `byId`, and the job has not arrived from the outbox in time.
 */
export class ResultGone extends WindlassError {
  static {
    brand(this, "ResultGone");
  }
  override name = "ResultGone";

  constructor(message: string) {
    super("result_gone", message);
  }
}

/**
 * A time limit has passed. The code is `timeout`. `result()` and `wait()` throw it after their option `timeout`, and
 * the job or workflow continues. It is also the `reason` of `job.signal` after the timeout of an attempt.
 */
export class TimeoutError extends WindlassError {
  static {
    brand(this, "TimeoutError");
  }
  override name = "TimeoutError";

  constructor(message: string) {
    super("timeout", message);
  }
}

/**
 * `enqueueMany` failed after it had enqueued some of the jobs. The code is `partly_enqueued`, and `cause` is the
 * original error.
 */
export class PartlyEnqueued extends WindlassError {
  static {
    brand(this, "PartlyEnqueued");
  }
  override name = "PartlyEnqueued";
  /** An entry for each job that was read from the input, in order: its handle if it was enqueued, or else undefined. */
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
  return value instanceof Error || tagOf(value) === "Error";
}

/** Returns whether `error` is a `WindlassError` with one of these codes. */
export function hasCode(error: unknown, ...codes: string[]): error is WindlassError {
  return error instanceof WindlassError && codes.includes(error.code);
}

/** Returns a handler of rejections that gives `value` for an error with this code, and throws any other. */
export function ifCode<Value = undefined>(code: string, value?: Value): (error: unknown) => Value {
  return (error) => {
    if (hasCode(error, code)) return value as Value;
    throw error;
  };
}

/** The members with which the HTTP API explains an error. */
export interface Meaning {
  reason: string;
  effect: "none" | "unknown";
  retry: "soon" | "after_outage" | "after_room" | "never";
}

/** Returns the value of `read`, or `fallback` if it throws. */
export function orElse<Value>(read: () => Value, fallback: Value): Value {
  try {
    return read();
  } catch {
    return fallback;
  }
}

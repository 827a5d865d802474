// The errors with which a handler chooses what happens to its job.

import { brand } from "./brand.js";
import { checkKeys, quote } from "./check.js";
import { type Duration, milliseconds, parseDuration } from "./duration.js";
import { ChildFailed, isError } from "./errors.js";
import { tagOf } from "./json.js";
import { DELAY_MS_MAX } from "./limits.js";

/** Replaces a delay with which a job would run again at once, without end. */
const FALLBACK_DELAY_MS = 1_000;

/**
 * Throw this in a handler to fail the job permanently, without further attempts: `throw new Dead("no such customer")`.
 */
export class Dead extends Error {
  static {
    brand(this, "Dead");
  }
  /** The name of the error's class. */
  override name = "Dead";
}

/**
 * Returns whether an error makes its job dead at once.
 * @internal
 */
export const isFatal = (error: unknown): boolean => error instanceof Dead || error instanceof ChildFailed;

/**
 * Quotes a name for a command in a message.
 * @internal
 */
export function shellWord(name: string): string {
  return /^\w[\w.:@/-]*$/.test(name) ? name : `'${name.replaceAll("'", "'\\''")}'`;
}

/**
 * The last attempt of a `tryStep` has failed, in this run or an earlier one. If the handler does not catch it, the job
 * is dead.
 */
export class StepFailed extends Dead {
  static {
    brand(this, "StepFailed");
  }
  override name = "StepFailed";
  /** The name of the step. */
  readonly step: string;
  /**
   * The name and message of the step's last error, as in `"TypeError: fetch failed"`. It has up to 2,000 characters.
   */
  readonly error: string;

  constructor(step: string, error: string, jobId = "ID") {
    super(
      `the step ${quote(step)} has failed: ${error}; to run it again, use \`windlass job retry ${jobId} --reset-failure\`, or use \`windlass job reset ${jobId} --step ${shellWord(step)}\` and retry the job`,
    );
    this.step = step;
    this.error = error;
  }
}

/**
 * The function of a step has returned a value that cannot be saved, in this run or an earlier one. The step does not
 * run again. If the handler does not catch this error, the job is dead.
 */
export class ValueNotSaved extends Dead {
  static {
    brand(this, "ValueNotSaved");
  }
  override name = "ValueNotSaved";
  /** The name of the step. */
  readonly step: string;

  constructor(step: string, reason: string) {
    super(`the step ${quote(step)} has run, but its value was not saved: ${reason}`);
    this.step = step;
  }
}

/**
 * Throw this in a handler to choose the time of the next attempt: `throw new Retry("busy", { after: "30s" })`. It fails
 * the attempt like any other error, but `after` replaces the job's backoff.
 */
export class Retry extends Error {
  static {
    brand(this, "Retry");
  }
  /** The name of the error's class. */
  override name = "Retry";
  /** The option `after` in milliseconds, or undefined if the job's backoff applies. */
  readonly afterMs: number | undefined;

  constructor(options?: RetryOptions);
  constructor(message: string, options?: RetryOptions);
  constructor(first?: string | RetryOptions, second?: RetryOptions) {
    if (typeof first === "number") throw new TypeError(`write new Retry({ after: ${first} })`);
    const options = typeof first === "string" ? second : first;
    if (typeof second === "number" || typeof second === "string")
      throw new TypeError(`write new Retry(message, { after: ${JSON.stringify(second)} })`);
    // Beside `after`, other members do no harm, and a subclass may pass on its own. Without it, they are probably meant
    // as the delay.
    if (options && options.after === undefined && tagOf(options) === "Object")
      checkKeys("Retry", options, ["after", "cause"]);
    super(typeof first === "string" ? first : "the handler asked for a retry", options);
    this.afterMs = options?.after === undefined ? undefined : delayOf("after", options.after);
  }
}

/** @inline */
interface RetryOptions {
  /** The time until the next attempt. Defaults to the job's backoff. */
  after?: Duration;
  /** The original error. */
  cause?: unknown;
}

/** Throw this in a handler to run the job again after a delay, without using an attempt: `throw new Snooze("5m")`. */
export class Snooze extends Error {
  static {
    brand(this, "Snooze");
  }
  /** The name of the error's class. */
  override name = "Snooze";
  /** The delay in milliseconds. */
  readonly delayMs: number;

  constructor(delay: Duration, options?: { cause?: unknown }) {
    // A subclass may pass on its own options.
    if ([Snooze, Throttle].includes(new.target) && tagOf(options) === "Object")
      checkKeys(new.target === Snooze ? "Snooze" : "Throttle", options as object, ["cause"]);
    super(`the job runs again after ${typeof delay === "number" ? `${delay} ms` : delay}`, options);
    // A missing `Retry-After` easily becomes 0, and the job would then call the overloaded service in a tight loop.
    this.delayMs = delayOf("the delay", delay) || (this instanceof Throttle ? FALLBACK_DELAY_MS : 0);
  }
}

/**
 * Like {@link Snooze}, but the job's whole group starts no jobs for that time, and for at most a day. Use it when a
 * service rate-limits a customer. A job without a group is snoozed. A delay of 0 or less counts as 1 s.
 *
 * The delay may also be the value of a `Retry-After` header: seconds as text, a date, or `null`, which counts as 1 s.
 * The job's history shows the option `cause`, and {@link JobContext.throttles} counts the throttles.
 */
export class Throttle extends Snooze {
  static {
    brand(this, "Throttle");
  }
  override name = "Throttle";

  constructor(delay: Duration | null, options?: { cause?: unknown }) {
    super(typeof delay === "string" ? retryAfterMs(delay) : (delay ?? 0), options);
  }
}

/** Returns the error that a handler's return value stands for, or undefined if the value is a result. */
export function errorIn(returned: unknown): Error | undefined {
  if (isError(returned)) return returned;
  if (typeof returned !== "function" || !(returned === Error || returned.prototype instanceof Error)) return undefined;
  return new TypeError(`the handler returned the class ${returned.name}; write new ${returned.name}(…)`);
}

/**
 * Steps and waits reject with this error when the run has ended: the job was suspended or compensated, the worker is
 * stopping, or a step was misused. Nothing has failed, so a `catch` block should throw it again. Whatever the handler
 * does, no further step runs, and the job's outcome stays the same. A step in `finally` throws it too. The worker waits
 * up to 5 s for `finally` blocks and `using` to release their resources.
 *
 * A branch that the handler is not yet awaiting rejects with it as well. The worker ignores that, and so should a
 * listener of your own for `unhandledRejection`.
 */
export class RunEnded extends Error {
  static {
    brand(this, "RunEnded");
  }
  /** The name of the error's class. */
  override name = "RunEnded";

  constructor() {
    super("this run of the handler has ended");
  }
}

/**
 * A delay until a date, as from `Retry-After`, is negative once that date has passed. It becomes 1 s, so that the job
 * cannot spin.
 */
function delayOf(name: string, delay: Duration): number {
  return typeof delay === "number" && Number.isFinite(delay) && delay < 0
    ? FALLBACK_DELAY_MS
    : milliseconds(name, delay);
}

/** Another service has written the text, so an invalid one must not fail the attempt. */
function retryAfterMs(text: string): number {
  const ms = [parseDuration(text), Number(text) * 1_000, Date.parse(text) - Date.now()].find(Number.isFinite);
  return Math.min(ms ?? 0, DELAY_MS_MAX);
}

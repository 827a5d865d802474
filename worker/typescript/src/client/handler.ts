// Defines handlers, and the running job that they receive.

import {
  brand,
  checkKeys,
  type Duration,
  errorIn,
  flag,
  type Logger,
  milliseconds,
  optional,
  type Schema,
  wholeNumber,
} from "../common.js";
import type { RunningJob } from "../worker/running-job.js";
import type { UsedAmounts } from "./budget.js";
import type { JobRequest } from "./draft.js";
import type { EndedJob } from "./failure-hooks.js";
import type { Producer } from "./producer.js";
import type { SignalType } from "./signals.js";
import type { FlowMethods, Results, RunAllOptions, StepMethods, StepOptions, Stored, WaitOptions } from "./steps.js";

/**
 * The basic members of a running job. A handler gets a {@link JobContext}, which adds `stopping` and the
 * {@link FlowMethods}. This interface gains no new members, so that mocks of it keep compiling.
 */
export interface Job extends StepMethods {
  /** The job's id, which is the same in every attempt. */
  readonly id: string;
  /** The queue from which the job was fetched. */
  readonly queue: string;
  /** The job's kind, or the routing key of a message. */
  readonly kind: string;
  /** The number of this attempt, beginning with 1. */
  readonly attempt: number;
  /** The number of attempts that the job may use, including the first. */
  readonly maxAttempts: number;
  /** When the job was enqueued, by the server's clock. */
  readonly enqueuedAt: Date;
  /** The job's group, or undefined if it has none. */
  readonly group: string | undefined;
  /** The tags with which the job was enqueued. */
  readonly tags: readonly string[];
  /** The job's headers, including those of Windlass, whose names begin with `windlass-`. */
  readonly headers: Readonly<Record<string, string>>;
  /**
   * The fencing token. It increases with every delivery, so another system can refuse writes of an older attempt.
   * Compare `epoch` first, and then `delivery`.
   */
  readonly token: { readonly epoch: number; readonly delivery: number };
  /**
   * Aborted when the job is cancelled, times out, causes an uncaught error, loses its lease, is suspended, or is
   * released or interrupted by a stopping worker. A handler that has used it and returns after that has not succeeded.
   * It is also aborted after the handler has failed, so that the other branches of a `Promise.all` do not run beside
   * the retry.
   */
  readonly signal: AbortSignal;
  /**
   * Shows a whole percentage from 0 to 100, and up to 500 characters of text, on the dashboard and in `status()`.
   * Rejects if the worker has lost the job's lease. You need not await it: while one value is being sent, only the
   * latest further one is kept. `data` is a JSON value of up to 1,024 bytes; any other is left out with a warning.
   * A report that a later run only replays is ignored.
   *
   * @throws `TypeError` at once if `percent` is not a number or `message` is not a string. Pass an object as `data`.
   */
  progress(percent: number, message?: string, data?: unknown): Promise<void>;
  /**
   * Adds a line with the current time and a level, by default `"info"`, to the log of this attempt. If the attempt
   * fails, the last 4 KiB of that log are stored with its error. With the job option `liveLog`, the line also goes to
   * the followers of the job. It is not written anywhere else.
   */
  log(message: string, level?: keyof Logger): void;
}

/**
 * A running job, as handlers and hooks get it. {@link StepMethods} has the rules that apply to all its steps and waits.
 */
export interface JobContext extends Job, FlowMethods {
  /**
   * Aborted as soon as the worker begins to stop. The job may still finish; throw a `Snooze` to leave the rest to
   * another worker.
   */
  readonly stopping: AbortSignal;
  /** How often the job has ended a run with {@link Throttle}. */
  readonly throttles: number;
  /** The person whom the job's data is about. The jobs that the handler enqueues inherit it. */
  readonly subject: string | undefined;
  /** In a failure hook, the job that has ended. It is undefined in any other job. */
  readonly ended: EndedJob | undefined;
  /**
   * Appends a JSON value to the job's output, which {@link JobHandle.follow} reads. It neither waits nor throws, and
   * the value is stored before the job's next step, wait or end. A value is dropped with a warning if it cannot be
   * encoded, exceeds 64 KiB, or follows 8 MiB that are still unsent.
   *
   * A value belongs to the step in whose async context it is emitted, and is dropped if that step has ended. Wrap the
   * callbacks of a limiter or a shared connection in `AsyncResource.bind`.
   */
  emit(value: unknown): void;
  /**
   * Returns whether a failure now makes the job dead. A new step restores the job's attempts, so the result can change
   * during a run. Once it has been true, it stays true: later steps and waits of the run, such as a refund, no longer
   * restore the attempts.
   */
  isLastAttempt(): boolean;
  /** The running turn, such as `"turns:3"` or `"shops:1@pages:7"`, or undefined outside of loops. */
  readonly turn: string | undefined;
  /** Inside a step, an idempotency key for other services: `"JOB:STEP@LOOP:TURN"`. Every try has the same one. */
  readonly stepKey: string | undefined;
  /**
   * Reports what the running step has used. The amounts replace the estimates of its option `cost`, and those of
   * several calls are added. A refund lets waiting steps run earlier. Without a call, the estimates count.
   */
  used(amounts: UsedAmounts): void;
  /** With a timeout, the function gets a signal that is aborted at that timeout, or together with `job.signal`. */
  step<Value>(
    name: string,
    run: (signal: AbortSignal) => Value,
    options: StepOptions & { timeout: Duration },
  ): Promise<Stored<Awaited<Value>>>;
  /** See {@link StepMethods.step}. */
  step<Value>(name: string, run: () => Value, options?: StepOptions): Promise<Stored<Awaited<Value>>>;
  /** See {@link StepMethods.waitFor}. A signal from {@link defineSignal} gives the value its type. */
  waitFor<Value = unknown>(
    signal: string | SignalType<unknown, Value>,
    options: WaitOptions<Value> & { timeout: Duration },
  ): Promise<Value | undefined>;
  /** Without a timeout, the job waits until the signal arrives, so the result is never undefined. */
  waitFor<Value = unknown>(
    signal: string | SignalType<unknown, Value>,
    options?: WaitOptions<Value> & { timeout?: undefined },
  ): Promise<Value>;
  /** The form for options that may or may not have a timeout. */
  waitFor<Value = unknown>(
    signal: string | SignalType<unknown, Value>,
    options: WaitOptions<Value>,
  ): Promise<Value | undefined>;
  /**
   * Like {@link StepMethods.runAll}, with further options. With `on: "first_failure"`, the first child that is dead or
   * cancelled cancels the others. The call throws {@link ChildFailed} when they have stopped.
   */
  runAll<const Jobs extends readonly JobRequest[]>(
    name: string,
    jobs: Jobs,
    options?: RunAllOptions & { on?: "success" | "first_failure" | undefined; results?: true },
  ): Promise<Results<Jobs, never>>;
  /** With `results: false`, it only waits for the jobs. */
  runAll(name: string, jobs: readonly JobRequest[], options: RunAllOptions & { results: false }): Promise<void>;
  /** With `on: "end"`, a job that has not succeeded gives `null`. */
  runAll<const Jobs extends readonly JobRequest[]>(
    name: string,
    jobs: Jobs,
    options: RunAllOptions & { results?: true },
  ): Promise<Results<Jobs, null>>;
  /**
   * Returns false if the job had passed this point before the call was deployed. Use it to add a step or wait that such
   * jobs must skip, outside of concurrent branches. The answer is saved, and each turn of a loop gets its own.
   */
  patched(name: string): Promise<boolean>;
  /** Makes the server refuse further values of a series. `receive` returns those that are left, and then undefined. */
  closeSeries(series: string | SignalType): Promise<void>;
  /** Suspends the job until this time. The first call for this name fixes it. */
  sleepUntil(name: string, date: Date): Promise<void>;
  /** Returns the server's time, which follows the test clock. It is not saved. */
  now(): Promise<Date>;
}

/** A running failure hook, as the function of {@link JobType.onFailure} gets it. */
export interface HookContext extends JobContext {
  /** The job that has ended. */
  readonly ended: EndedJob;
}

/** The options that {@link JobType.handle} and {@link JobType.handleMany} share. */
export interface HandlerOptions {
  /** Runs each call in a process that runs nothing else meanwhile. Defaults to the option `isolate` of `work`. */
  isolate?: boolean | undefined;
}

/** The options of {@link JobType.handle}. */
export interface SingleOptions extends HandlerOptions {
  /** @hidden It is accepted and has no effect. */
  unwind?: true | undefined;
}

/** The options of {@link JobType.onFailure}. */
export interface HookOptions extends HandlerOptions {
  /**
   * With `false`, the hook gets the stored payload without the schema, so it also runs if an invalid payload has made
   * the job dead. By default such a payload fails the hook's attempts too.
   */
  validate?: boolean | undefined;
}

/** The options of {@link JobType.handleMany}. */
export interface ManyOptions extends HandlerOptions {
  /** The maximum number of jobs in one call, up to 1,000. Defaults to 100. */
  maxJobs?: number | undefined;
  /** How long the worker waits for more jobs, counted from the first. Defaults to 100 ms. */
  maxWait?: Duration | undefined;
  /**
   * The number of calls that may run at once, up to 1,000. They do not count towards the worker's `concurrency`.
   * Defaults to 1.
   */
  concurrency?: number | undefined;
}

/** @internal The jobs that a handler runs. */
export interface Source {
  /** The kind and its aliases, or the topics of a subscription. */
  kinds: string[];
  queue: string;
  isSubscription: boolean;
  /** For a failure hook: the kinds of the jobs that it follows. */
  hookOf?: string[];
  payloadSchema: Schema | undefined;
  resultSchema?: Schema | undefined;
  /** The client on which the jobs were defined. */
  producer: Producer;
}

/** @internal */
export interface ManyLimits {
  maxJobs: number;
  maxWaitMs: number;
  concurrency: number;
}

/** A function together with the jobs that it runs. `handle`, `handleMany` and `onFailure` create one for `work`. */
export class Handler {
  static {
    brand(this, "Handler");
  }
  /** @internal */
  readonly source: Source;
  /** @internal Undefined for a handler of single jobs. */
  readonly many: ManyLimits | undefined;
  /** @internal */
  readonly isolate: boolean | undefined;
  readonly #run: (payload: unknown, job: Job | Job[]) => unknown;
  readonly #hasDefaultPayload: boolean;

  /** @internal */
  constructor(
    source: Source,
    run: (payload: never, job: never) => unknown,
    method: "handle" | "handleMany",
    options: ManyOptions & SingleOptions,
  ) {
    if (typeof run !== "function") throw new TypeError(`the handler of ${source.kinds[0]} must be a function`);
    this.source = source;
    checkKeys(
      `${method}()`,
      options,
      method === "handle" ? ["isolate", "unwind"] : ["maxJobs", "maxWait", "concurrency", "isolate"],
    );
    if (!flag("unwind", options.unwind ?? true))
      throw new TypeError(
        "unwind cannot be false, because a suspended handler would keep its locks; remove the option",
      );
    this.many = method === "handle" ? undefined : manyLimits(options);
    this.isolate = optional(flag, "isolate", options.isolate);
    this.#run = run as (payload: unknown, job: Job | Job[]) => unknown;
    const text = Function.prototype.toString.call(run);
    // A length of 0 means a default value, unless the function has no parameters or passes them on with `...`.
    this.#hasDefaultPayload = run.length === 0 && /^[^(]*\(\s*[{[\w$]/.test(text);
  }

  /**
   * @internal Calls the function inside its `around` hook. Without `many`, there is exactly one job. `asReported`
   * replaces the outcome of a run with the one that counts.
   */
  call(payloads: unknown[], jobs: RunningJob[], asReported: (run: Promise<unknown>) => Promise<unknown>): unknown {
    const { around, aroundMany } = this.source.producer.options;
    const own = this.#run;
    // A returned error is thrown here, so that the hook sees it as an error too.
    const run = async (payload: unknown, job: Job | Job[]): Promise<unknown> => {
      const returned = await own(payload, job);
      const error = errorIn(returned);
      if (error) throw error;
      return returned;
    };
    const runMany = async (): Promise<unknown> => {
      const [ownPayloads, ownJobs] = [[...payloads], [...jobs]];
      let returned = await run(ownPayloads, ownJobs);
      if (Array.isArray(returned) && returned.some(isThenable)) returned = await settleEach(returned, jobs);
      // The order does not matter if all jobs have the same outcome.
      if (
        Array.isArray(returned) &&
        returned.some((entry) => entry !== returned[0]) &&
        (isReordered(ownPayloads, payloads) || isReordered(ownJobs, jobs))
      ) {
        throw new TypeError(
          "the handler has reordered its payloads or jobs, so its outcomes could reach the wrong jobs; sort a copy, and return the outcomes in the original order",
        );
      }
      return returned;
    };
    if (this.many) return wrap(aroundMany, [...jobs], runMany);
    // An absent payload arrives as null, to which a default value would not apply.
    const payload =
      payloads[0] === null && this.#hasDefaultPayload && !this.source.payloadSchema ? undefined : payloads[0];
    const supervised = (): Promise<unknown> => jobs[0].supervise(this.source.producer, () => run(payload, jobs[0]));
    return wrap(around, jobs[0], around ? () => asReported(supervised()) : supervised);
  }
}

/**
 * @internal Returns whether a job of `handleMany` gets a call of its own. The jobs of a failed call are retried at the
 * same time, so one bad job would otherwise make all of them dead.
 */
export function runsAlone({ attempt, maxAttempts }: { attempt: number; maxAttempts: number }): boolean {
  return attempt > 1 && attempt >= maxAttempts;
}

function isThenable(value: unknown): boolean {
  return typeof (value as Partial<PromiseLike<unknown>> | undefined)?.then === "function";
}

/**
 * Awaits the promise of each job. The outcomes are reported together, because the hook `aroundMany` may still replace
 * them.
 */
function settleEach(entries: unknown[], jobs: RunningJob[]): Promise<unknown[]> {
  const settle = async (entry: unknown, index: number): Promise<unknown> => {
    try {
      return await entry;
    } catch (reason) {
      return { status: "rejected", reason };
    } finally {
      jobs[index]?.markSettled();
    }
  };
  return Promise.all(Array.from(entries, settle));
}

/** A handler may also take elements out of its array or replace them, which changes no order. */
function isReordered(changed: unknown[], original: unknown[]): boolean {
  if (changed.length !== original.length || changed.every((element, index) => element === original[index]))
    return false;
  const surplus = new Map<unknown, number>();
  for (const element of changed) surplus.set(element, (surplus.get(element) ?? 0) + 1);
  for (const element of original) surplus.set(element, (surplus.get(element) ?? 0) - 1);
  return [...surplus.values()].every((count) => count === 0);
}

/** The handler's outcome counts even if the hook does not return it. The hook can replace it only by throwing. */
function wrap<Jobs>(
  hook: ((jobs: Jobs, next: () => Promise<unknown>) => unknown) | undefined,
  jobs: Jobs,
  run: () => unknown,
): unknown {
  if (!hook) return run();
  let running: Promise<unknown> | undefined;
  const next = (): Promise<unknown> => {
    running = (async () => run())();
    // The hook may not await it, and an unhandled rejection would end the process.
    running.catch(() => {});
    return running;
  };
  return (async () => {
    await hook(jobs, next);
    if (!running) throw new Error("the around hook returned without calling next()");
    return running;
  })();
}

function manyLimits(options: ManyOptions): ManyLimits {
  return {
    maxJobs: wholeNumber("maxJobs", options.maxJobs ?? 100, 1, 1_000),
    maxWaitMs: milliseconds("maxWait", options.maxWait ?? 100),
    concurrency: wholeNumber("concurrency", options.concurrency ?? 1, 1, 1_000),
  };
}

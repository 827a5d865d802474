// The methods with which a handler saves its progress and waits.

import type { Duration, Schema } from "../common.js";
import type { JobSource } from "../workflow/additions.js";
import type { Cost } from "./budget.js";
import type { JobRequest } from "./draft.js";
import type { SignalType } from "./signals.js";

/**
 * The type of a step's value after it has passed through JSON. For example, a `Date` becomes a `string`, and
 * `undefined` becomes `null`.
 */
export type Stored<Value> = 0 extends 1 & Value ? Value : Value extends void ? null : Encoded<Value>;

type Encoded<Value> = Value extends { toJSON(): infer Json }
  ? Json
  : Value extends string | number | boolean
    ? Value
    : IsList<Value> extends true
      ? Value extends unknown[]
        ? Encoded<Value[number]>[]
        : readonly Encoded<ItemOf<Value>>[]
      : Value extends object
        ? { [Key in keyof Value]: Encoded<Value[Key]> }
        : Value;

/**
 * An array that is no tuple. tsc expands a mapped array at once, which never ends for a recursive type such as that of
 * JSON.
 */
type IsList<Value> = Value extends readonly unknown[]
  ? Value[number][] extends Value
    ? "0" extends keyof Value
      ? false
      : true
    : false
  : false;
type ItemOf<Value> = Value extends readonly (infer Item)[] ? Item : never;

/**
 * The type with which a value arrives. Unlike `Stored`, it has no methods, and is `never` where the value would be
 * refused. A `bigint` needs the option `bigint`, and arrives as a `number` if it is small.
 */
export type Delivered<Value> = unknown extends Value ? Value : Value extends void ? null : Json<Value>;

type NotJson =
  | ((...args: never) => unknown)
  | symbol
  | ReadonlyMap<unknown, unknown>
  | ReadonlySet<unknown>
  | PromiseLike<unknown>
  | ArrayBufferView
  | RegExp;

type Json<Value> = Value extends NotJson
  ? never
  : Value extends { toJSON(): infer Converted }
    ? Json<Converted>
    : Value extends string | number | boolean
      ? Value
      : Value extends bigint
        ? number | bigint
        : Value extends readonly unknown[]
          ? IsList<Value> extends true
            ? Value extends unknown[]
              ? Json<Value[number]>[]
              : readonly Json<Value[number]>[]
            : { [Index in keyof Value]: Json<Value[Index]> }
          : Value extends object
            ? {
                [
                  Key in keyof Value as Key extends symbol ? never : IsMethod<Value[Key]> extends true ? never : Key
                ]: Json<Value[Key]>;
              }
            : Value;

type IsMethod<Member> = 0 extends 1 & Member ? false : [Member] extends [(...args: never) => unknown] ? true : false;

/** The options of `waitFor`, `waitForFirst` and `receive`. */
export interface WaitOptions<Value = unknown> {
  /** Counts from the first call for this name, in any run of the job. By default there is no limit. */
  timeout?: Duration | undefined;
  /**
   * Checks the signal's value. The wait throws a {@link SchemaError} if it does not fit. By default nothing is checked.
   */
  schema?: Schema<unknown, Value> | undefined;
}

/** The options of {@link JobContext.step}. */
export interface StepOptions {
  /**
   * The time after which the function's signal is aborted. The call fails with {@link TimeoutError} when the function
   * has ended, or after the worker's `stuckTimeout`. If the function has never used the signal and succeeds until then,
   * its value is saved instead. By default there is no limit.
   */
  timeout?: Duration | undefined;
  /**
   * The amounts that each call of the function draws from a budget, so a retry pays again and a saved step does not.
   * While the budget has no room, the job is suspended without using an attempt. A cost that can never fit makes the
   * job dead, and so does such a step inside another step. An unknown budget or unit fails the attempt.
   */
  cost?: Cost | undefined;
}

/** The options of {@link FlowMethods.tryStep}. */
export interface TryStepOptions extends StepOptions {
  /** How often the function is called before `tryStep` throws. Defaults to 1. */
  attempts?: number | undefined;
  /**
   * How long the job is suspended after the first failure. It doubles after each further one, up to an hour; a longer
   * backoff stays the same. Defaults to 1 s.
   */
  backoff?: Duration | undefined;
}

/** The options of {@link JobContext.runAll}. */
export interface RunAllOptions {
  /** The outcome to wait for. Defaults to `"success"`, with which a dead child keeps the job waiting for its repair. */
  on?: "success" | "end" | "first_failure" | undefined;
  /**
   * The time after which the remaining children are cancelled, counted from their start. The call throws
   * {@link ChildFailed} when they have stopped. By default there is no limit.
   */
  timeout?: Duration | undefined;
  /**
   * Aborting it rejects the call with the signal's reason, and cancels the children before the handler's next step,
   * wait or suspension, or after 2 s. Every later run then rejects the call too. The children go on if the handler
   * fails first, or if the run is ending, as at a suspension, a timeout or a stop of the worker.
   */
  signal?: AbortSignal | undefined;
}

/** The signal that has ended `waitForFirst`. */
export interface FirstSignal<Name extends string = string, Value = unknown> {
  /** Which of the awaited signals it is. */
  name: Name;
  /** The signal's value, or `null` if it was sent without one. */
  value: Value;
}

/** The result of `waitForFirst` for one of its signals. A plain name has a value of the type `Plain`. */
type FirstOf<Signal, Plain> =
  Signal extends SignalType<unknown, infer Parsed, infer Name>
    ? FirstSignal<Name, Parsed>
    : FirstSignal<Signal & string, Plain>;

type NextState<State> = State | Stored<State> | null | undefined | void;

/** `never` unless the type is known, and stays the same when it passes through JSON. */
type Unchanged<State> = unknown extends State ? never : [Stored<State>] extends [State] ? State : never;

export type Results<Jobs, Failed> = {
  -readonly [Index in keyof Jobs]: Jobs[Index] extends JobRequest<infer Result> ? Result | Failed : never;
};

/**
 * The methods with which a handler saves its progress, and waits without holding a slot. After a wait or a crash the
 * handler begins again from the top, and the steps that have finished return their saved values. A name has 1 to 128
 * bytes.
 *
 * - **A suspension ends the run.** The wait rejects with {@link RunEnded}, so `catch` and `finally` blocks around it
 *   run. `job.signal` is aborted, and the slot is free.
 * - **Waits may run concurrently,** and any of them wakes the job. A race of waits has the same winner in every run.
 *   Race against `sleep`, because a timer ends with the run.
 * - **A step whose value cannot be saved** throws {@link ValueNotSaved} in every run, and does not run again.
 * - **Steps may run concurrently,** as with `Promise.all`. A suspension lets the running steps finish first, and so
 *   does a failure. `Promise.all` rejects while the other steps still run, so use `Promise.allSettled` if the handler
 *   catches the error.
 * - **After a cancellation or a timeout,** the next step or wait throws the reason of `job.signal`. If the handler uses
 *   `job.signal`, the step that was running throws it too and is not saved, because it may have stopped early.
 * - **A stopping worker begins no further step.** It lets the running steps finish, including the steps inside them,
 *   and releases the job without using an attempt. The run ends as at a suspension.
 * - **Open a transaction inside a step,** and commit it there. A rollback around a step would undo its work but not its
 *   record. The worker refuses such a step for `pg` and for `sql.begin` of postgres.js 4, also through a library. Other
 *   drivers, and a `pg` inside a bundle, cannot be observed.
 *
 * The following mistakes make the job dead at once, with an error that explains them, because further attempts would
 * only repeat its side effects. Correct the handler and retry the job; its steps are kept.
 *
 * | mistake | instead |
 * |---|---|
 * | one name for two steps, or for two waits, in a run | use `loop`, or put a number into the names |
 * | a step or wait without `await` | await it before the handler or the turn of a loop returns |
 * | a wait, or a `tryStep` with several attempts, inside a step | wait between the steps |
 * | `onCancel` twice, or inside a step or loop | call it once, at the start of the handler |
 * | an unfinished step or wait before `onCancel` after a cancellation | call `onCancel` first |
 * | over 10,000 steps or 64 MiB in a job, not counting the unread signals of a series | use `loop` |
 * | a wait in a turn with the name of one that began or timed out before the turn | use another name, or reset the wait |
 * | `waitForFirst` takes a signal that has the name of a wait outside of the turn, and the loop goes on | use a series, or another name |
 * | a step or wait that has lost its async context, during a loop beside other steps | wrap the callback of the limiter in `AsyncResource.bind` |
 * | a step or turn that uses a transaction which began outside of it | open the transaction inside its function |
 * | a child job with `unique` or `idempotencyKey` | remove the option |
 * | a value that is unfinished work | await the work |
 *
 * @example
 * ```ts
 * // onboarding.ts
 * import { jobs } from "./jobs.ts";
 *
 * export const onboard = jobs.define<{ email: string }, string>("onboard");
 *
 * export const onboarding = onboard.handle(async ({ email }, job) => {
 *   const account = await job.step("account", () => ({ id: crypto.randomUUID(), email }));
 *   const confirmed = await job.waitFor<{ by: string }>("confirmed", { timeout: "3d" });
 *   if (confirmed !== undefined) return `confirmed by ${confirmed.by}`;
 *
 *   await job.step("remind", () => console.log(`reminding ${account.email}`));
 *   await job.sleep("grace", "4d");
 *   return "never confirmed";
 * });
 *
 * // In the web application:
 * export const confirm = (id: string) => onboard.byId(id).signal("confirmed", { by: "ada" });
 * ```
 */
export interface StepMethods {
  /**
   * Returns the value that is saved under `name`, or calls `run` and saves its value durably. The value always passes
   * through JSON, so a `Date` becomes a string, and functions inside it are left out.
   *
   * If the handler catches an error of `run` and goes on to other steps or waits, the error is saved, and later runs
   * get a copy of it. The step runs again if the handler throws that error, or another one with it as its `cause`.
   */
  step<Value>(name: string, run: () => Value): Promise<Stored<Awaited<Value>>>;
  /**
   * Saves a value, such as a cursor, durably, and replaces an earlier one. Unlike a step, it may be repeated in a run.
   */
  save(name: string, value: unknown): Promise<void>;
  /** Returns the value that is saved under `name`, the state of a loop with that name, or undefined. */
  saved<Value = unknown>(name: string): Promise<Value | undefined>;
  /** Suspends the job for this time, counted from the first call for this name. A negative number counts as 0. */
  sleep(name: string, duration: Duration): Promise<void>;
  /**
   * Suspends the job until it has the signal `name`, which {@link JobHandle.signal} sends. Returns the signal's value,
   * or undefined after the timeout. A signal without a value gives `null`.
   *
   * A wait that loses a race inside an async function stays open, and takes its signal if the handler reaches another
   * wait in the same turn. Work outside of steps delays its suspension by up to 30 s, or by 2 s if that work began
   * before the race or runs in Bun.
   */
  waitFor<Value = unknown>(
    name: string,
    options: WaitOptions<Value> & { timeout: Duration },
  ): Promise<Value | undefined>;
  /** Without a timeout, the job waits until the signal arrives, so the result is never undefined. */
  waitFor<Value = unknown>(name: string, options?: WaitOptions<Value> & { timeout?: undefined }): Promise<Value>;
  /** The form for options that may or may not have a timeout. */
  waitFor<Value = unknown>(name: string, options: WaitOptions<Value>): Promise<Value | undefined>;
  /**
   * Runs jobs as a batch, suspends this job, and returns their results in order, as in `job.runAll("thumbnails",
   * [shrink.job(a), shrink.job(b)])`. A dead job keeps it waiting. Throws an error with the code `batch_failed` if
   * there will be no results; after a cancellation of the batch it is a {@link ChildFailed}.
   * {@link JobContext.runAll} has further options.
   *
   * Pass the same jobs in the same order in every run, or the attempt fails. If they depend on data that may change,
   * read that data in a step. A deployment may add or remove a member of the payloads, rename a kind, or change a
   * queue, but must not change the groups, the subjects or the values that the jobs get.
   */
  runAll<const Jobs extends readonly JobRequest[]>(
    name: string,
    jobs: Jobs,
    options?: { on?: "success" | undefined },
  ): Promise<Results<Jobs, never>>;
  /**
   * With `results: false`, it only waits for the jobs. Their results are neither collected nor checked, so one that is
   * too large, is not JSON or does not fit its schema does not fail this job.
   */
  runAll(
    name: string,
    jobs: readonly JobRequest[],
    options: { on?: "success" | "end" | undefined; results: false },
  ): Promise<void>;
  /** With `on: "end"`, a job that has not succeeded gives `null`, and does not keep this job waiting. */
  runAll<const Jobs extends readonly JobRequest[]>(
    name: string,
    jobs: Jobs,
    options: { on: "success" | "end" },
  ): Promise<Results<Jobs, null>>;
  /**
   * Adds jobs to the batch of which this job is a member, even if it is closed, and returns their number. The same call
   * in a later attempt adds only the jobs that are missing, as {@link WorkflowHandle.fill} does.
   */
  addToBatch(jobs: JobSource): Promise<number>;
}

/**
 * The methods of a running job for retries, compensation, loops and several signals. The rules of {@link StepMethods}
 * apply to them too.
 */
export interface FlowMethods {
  /**
   * Like `step`, but retries the function without using the job's attempts, and saves its last error. This run and
   * every later one then throw {@link StepFailed}, which makes the job dead unless it is caught.
   *
   * A {@link Dead} error from the function ends the retries, and the `after` of a {@link Retry} replaces the backoff. A
   * {@link Snooze} or a timeout of the job is not saved as a failure, nor is a {@link StoreFull} or {@link QueueFull}
   * that snoozes the job. The job snoozes even if the handler catches such an error, and later steps and waits throw it
   * again.
   */
  tryStep<Value>(name: string, run: () => Value, options?: TryStepOptions): Promise<Stored<Awaited<Value>>>;
  /** With a timeout, the function gets a signal, as in {@link JobContext.step}. */
  tryStep<Value>(
    name: string,
    run: (signal: AbortSignal) => Value,
    options: TryStepOptions & Required<StepOptions>,
  ): Promise<Stored<Awaited<Value>>>;
  /**
   * Asks to be woken if the job is cancelled. Await it once, before the first step that may have to be undone. In the
   * run after a cancellation it calls `undo` and never resolves: the job then ends as cancelled, or the attempt fails
   * with the error of `undo`. The run ends as at a suspension.
   *
   * A cancellation lets the running steps finish, and ends the run at the next step or wait. It also aborts
   * `job.signal` if no step is running.
   *
   * That run is a new one, and calls `undo` at the place of this call, once the job's earlier children have ended. A
   * list of compensations that the handler fills later is therefore empty; read the steps with `saved` instead. A step
   * whose name the handler has already saved does not run again. With `ownNames`, the names of the steps, loops,
   * sleeps and `runAll` in `undo` get the prefix `undo:`.
   *
   * @example
   * ```ts
   * // fulfil.ts
   * import { StepFailed } from "windlass-queue";
   * import { jobs } from "./jobs.ts";
   *
   * // The first two pass the order as idempotency key. The third asks both services what has happened.
   * declare function charge(order: number): Promise<void>;
   * declare function ship(order: number): Promise<void>;
   * declare function refundUnlessShipped(order: number): Promise<void>;
   *
   * export const fulfil = jobs.define<number, string>("fulfil").handle(async (order, job) => {
   *   const undo = () => job.step("refund", () => refundUnlessShipped(order));
   *   await job.onCancel(undo);
   *   try {
   *     await job.tryStep("charge", () => charge(order), { attempts: 3 });
   *     const answer = await job.waitForFirst("decision", ["approved", "rejected"], { timeout: "3d" });
   *     if (answer?.name === "approved") {
   *       await job.tryStep("ship", () => ship(order), { attempts: 5 });
   *       return "shipped";
   *     }
   *   } catch (error) {
   *     if (!(error instanceof StepFailed)) throw error;
   *   }
   *   await undo();
   *   return "refunded";
   * });
   * ```
   */
  onCancel(undo: () => unknown, options?: { ownNames?: boolean | undefined }): Promise<void>;
  /**
   * Suspends the job until it has one of up to 16 signals, and returns the name and value of the one that came first.
   * `name` is the name of the wait itself.
   */
  waitForFirst<Name extends string, Value = unknown>(
    name: string,
    signals: readonly Name[],
    options?: WaitOptions<Value> & { timeout?: undefined },
  ): Promise<FirstSignal<Name, Value>>;
  /**
   * With a timeout, it returns undefined if no signal has come in time. A signal that arrives after that is kept for a
   * later wait.
   */
  waitForFirst<Name extends string, Value = unknown>(
    name: string,
    signals: readonly Name[],
    options: WaitOptions<Value>,
  ): Promise<FirstSignal<Name, Value> | undefined>;
  /** With signals from {@link defineSignal}, a test of the result's `name` narrows its `value`. */
  waitForFirst<const Signal extends string | SignalType, Value = unknown>(
    name: string,
    signals: readonly Signal[],
    options?: WaitOptions<Value> & { timeout?: undefined },
  ): Promise<FirstOf<Signal, Value>>;
  /** The form for such signals with a timeout. */
  waitForFirst<const Signal extends string | SignalType, Value = unknown>(
    name: string,
    signals: readonly Signal[],
    options: WaitOptions<Value>,
  ): Promise<FirstOf<Signal, Value> | undefined>;
  /**
   * Returns the oldest unread value that {@link JobHandle.send} has appended to a series, and suspends the job until
   * there is one. This also holds after a deployment has renamed a loop or added a call, and after the reset of a loop.
   */
  receive<Value = unknown>(
    series: string | SignalType<unknown, Value>,
    options?: WaitOptions<Value> & { timeout?: undefined },
  ): Promise<Value>;
  /** With a timeout, it returns undefined if no value has come in time. Each call has its own timeout. */
  receive<Value = unknown>(
    series: string | SignalType<unknown, Value>,
    options: WaitOptions<Value>,
  ): Promise<Value | undefined>;
  /**
   * Calls `turn` with a state until it returns undefined or null, and returns the last state. After each turn it saves
   * the new state and deletes the turn's steps, waits and signals, up to 1,000. The next turn can use the same names.
   *
   * `start` is saved before the first turn. A turn ignores a step that was saved before it began, and runs it again. A
   * loop in the function of `onCancel` therefore does not inherit the steps of the interrupted turn. If it has the name
   * of the interrupted loop, it continues that loop and its turn.
   *
   * A turn may call its steps through a limiter such as p-queue or Bottleneck, which runs them in the async context of
   * an earlier call. They then count as part of the running turn. If the handler also uses the limiter outside of the
   * loop, or has other branches beside the loop, wrap each callback in `AsyncResource.bind`. Otherwise a step may be
   * taken for one of another branch; where the worker notices the doubt, it logs a warning or makes the job dead.
   */
  loop<State>(
    name: string,
    turn: (state: Stored<State>) => NoInfer<NextState<State> | PromiseLike<NextState<State>>>,
    start: State,
  ): Promise<Stored<State>>;
  /**
   * Takes the type of the state from the parameter of `turn`, for a `start` such as `[]`. That type must be plain JSON.
   */
  loop<State>(
    name: string,
    turn: (state: State) => NoInfer<NextState<State> | PromiseLike<NextState<State>>>,
    start: NoInfer<Unchanged<State>>,
  ): Promise<State>;
}

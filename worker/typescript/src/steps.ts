// The methods with which a handler saves its progress and waits.

import type { Duration } from "./duration.js";
import type { JobRequest } from "./job-type.js";
import type { Schema } from "./schema.js";
import type { JobSource } from "./workflow/additions.js";

/** The type of a value after it has passed through JSON. */
export type Stored<Value> = 0 extends 1 & Value ? Value : Value extends void ? null : Encoded<Value>;

type Encoded<Value> = Value extends { toJSON(): infer Json }
  ? Json
  : Value extends string | number | boolean
    ? Value
    : IsList<Value> extends true
      ? Value extends unknown[] ? Encoded<Value[number]>[] : readonly Encoded<ItemOf<Value>>[]
      : Value extends object
        ? { [Key in keyof Value]: Encoded<Value[Key]> }
        : Value;

/** An array that is no tuple. tsc expands a mapped array at once, which never ends for a recursive type such as that of JSON. */
type IsList<Value> = Value extends readonly unknown[] ? (Value[number][] extends Value ? ("0" extends keyof Value ? false : true) : false) : false;
type ItemOf<Value> = Value extends readonly (infer Item)[] ? Item : never;

/**
 * The type with which a value arrives. Unlike `Stored`, it has no methods, and is `never` where the value would be refused.
 * A `bigint` needs the option `bigint`, and arrives as a `number` if it is small.
 */
export type Delivered<Value> = unknown extends Value ? Value : Value extends void ? null : Json<Value>;

type NotJson = ((...args: never) => unknown) | symbol | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | PromiseLike<unknown> | ArrayBufferView | RegExp;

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
            ? Value extends unknown[] ? Json<Value[number]>[] : readonly Json<Value[number]>[]
            : { [Index in keyof Value]: Json<Value[Index]> }
          : Value extends object
            ? { [Key in keyof Value as Key extends symbol ? never : IsMethod<Value[Key]> extends true ? never : Key]: Json<Value[Key]> }
            : Value;

type IsMethod<Member> = 0 extends 1 & Member ? false : [Member] extends [(...args: never) => unknown] ? true : false;

export interface WaitOptions<Value = unknown> {
  /** Counts from the first call for this name, in any run of the job. By default there is no limit. */
  timeout?: Duration | undefined;
  /** Checks the signal's value. `waitFor` throws a `SchemaError` if it does not fit. */
  schema?: Schema<unknown, Value> | undefined;
}

export interface TryStepOptions {
  /** How often the function is called before `tryStep` throws. Defaults to 1. */
  attempts?: number | undefined;
  /** How long the job is suspended after the first failure. It doubles after each further one, up to an hour. Defaults to 1 s. */
  backoff?: Duration | undefined;
}

/** The signal that has ended `waitForFirst`. */
export interface FirstSignal<Name extends string = string, Value = unknown> {
  name: Name;
  value: Value;
}

type NextState<State> = State | Stored<State> | null | undefined | void;

/** `never` unless the type is known, and stays the same when it passes through JSON. */
type Unchanged<State> = unknown extends State ? never : [Stored<State>] extends [State] ? State : never;

type Results<Jobs, Failed> = { -readonly [Index in keyof Jobs]: Jobs[Index] extends JobRequest<infer Result> ? Result | Failed : never };

/**
 * A name has 1 to 128 bytes, and may be used once in a run. A wait that suspends the job never settles: the handler later
 * begins from the top. A misuse, such as a missing `await` or two waits at once, makes the job dead.
 */
export interface StepMethods {
  /** Returns the value that is saved under `name`, or calls `run` and saves its value durably. An error is not saved; see `tryStep`. */
  step<Value>(name: string, run: () => Value): Promise<Stored<Awaited<Value>>>;
  /** Saves a value durably, and replaces an earlier one. Unlike a step, it may be repeated in a run. */
  save(name: string, value: unknown): Promise<void>;
  /** Returns the value that is saved under `name`, or undefined. */
  saved<Value = unknown>(name: string): Promise<Value | undefined>;
  /** Suspends the job for this time, counted from the first call for this name. */
  sleep(name: string, duration: Duration): Promise<void>;
  /** Suspends the job until it has the signal `name`. Returns the signal's value, or undefined after the timeout. */
  waitFor<Value = unknown>(name: string, options: WaitOptions<Value> & { timeout: Duration }): Promise<Value | undefined>;
  waitFor<Value = unknown>(name: string, options?: WaitOptions<Value> & { timeout?: undefined }): Promise<Value>;
  waitFor<Value = unknown>(name: string, options: WaitOptions<Value>): Promise<Value | undefined>;
  /**
   * Runs jobs as a batch, suspends this job, and returns their results in order. A dead job keeps it waiting, or gives null
   * with `on: "end"`. Throws an error with the code `batch_failed` if there will be no results. Other jobs than in an earlier
   * run fail the attempt.
   */
  runAll<const Jobs extends readonly JobRequest[]>(name: string, jobs: Jobs, options?: { on?: "success" | undefined }): Promise<Results<Jobs, never>>;
  runAll<const Jobs extends readonly JobRequest[]>(name: string, jobs: Jobs, options: { on: "success" | "end" }): Promise<Results<Jobs, null>>;
  /** Adds jobs to the batch of this job, and returns their number. The same call in a later attempt adds nothing. */
  addToBatch(jobs: JobSource): Promise<number>;
}

/** Further methods with the rules of `StepMethods`. All except `tryStep` need a server of version 0.1.2. */
export interface FlowMethods {
  /**
   * Like `step`, but retries the function without using the job's attempts, and saves its last error. This run and every
   * later one then get a `StepFailed`. A `Dead` error ends the retries, and the `after` of a `Retry` replaces the backoff.
   */
  tryStep<Value>(name: string, run: () => Value, options?: TryStepOptions): Promise<Stored<Awaited<Value>>>;
  /**
   * Asks to be woken if the job is cancelled. Await it once, before the first step that may have to be undone. In the run
   * after a cancellation it calls `undo` and never settles: the job then ends as cancelled, or the attempt fails with the error.
   *
   * That run is a new one, and calls `undo` at the place of this call, once the job's earlier children have ended. A list of
   * compensations that the handler fills later is therefore empty. A step whose name the handler has already saved does not
   * run again, so give the steps of `undo` names of their own.
   */
  onCancel(undo: () => unknown): Promise<void>;
  /**
   * Suspends the job until it has one of up to 16 signals. Returns the one that came first, or undefined after the timeout.
   * A signal that arrives after the timeout is kept for a later wait.
   */
  waitForFirst<Name extends string, Value = unknown>(
    name: string,
    signals: readonly Name[],
    options?: WaitOptions<Value> & { timeout?: undefined },
  ): Promise<FirstSignal<Name, Value>>;
  waitForFirst<Name extends string, Value = unknown>(name: string, signals: readonly Name[], options: WaitOptions<Value>): Promise<FirstSignal<Name, Value> | undefined>;
  /** Returns the next value that `send` of the job's handle has appended to a series, or undefined after the timeout of this call. */
  receive<Value = unknown>(series: string, options?: WaitOptions<Value> & { timeout?: undefined }): Promise<Value>;
  receive<Value = unknown>(series: string, options: WaitOptions<Value>): Promise<Value | undefined>;
  /**
   * Calls `turn` with a state until it returns undefined or null, and returns the last state. After each turn it saves the
   * new state and deletes the turn's steps, waits and signals, up to 1,000. The next turn can use the same names.
   */
  loop<State>(name: string, turn: (state: Stored<State>) => NoInfer<NextState<State> | PromiseLike<NextState<State>>>, start: State): Promise<Stored<State>>;
  /** Takes the type of the state from the parameter of `turn`, for a `start` such as `[]`. That type must be plain JSON. */
  loop<State>(name: string, turn: (state: State) => NoInfer<NextState<State> | PromiseLike<NextState<State>>>, start: NoInfer<Unchanged<State>>): Promise<State>;
}

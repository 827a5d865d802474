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
    : Value extends object
      ? { [Key in keyof Value]: Encoded<Value[Key]> }
      : Value;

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
          ? { [Index in keyof Value]: Json<Value[Index]> }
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

type Results<Jobs, Failed> = { -readonly [Index in keyof Jobs]: Jobs[Index] extends JobRequest<infer Result> ? Result | Failed : never };

/**
 * A name has 1 to 128 bytes, and may be used once in a run. A wait that suspends the job never settles: the handler later
 * begins from the top. A misuse, such as a missing `await` or two waits at once, makes the job dead.
 */
export interface StepMethods {
  /** Returns the value that is saved under `name`, or calls `run` and saves its value durably. An error is not saved. */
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
   * with `on: "end"`. Throws an error with the code `batch_failed` if there will be no results.
   */
  runAll<const Jobs extends readonly JobRequest[]>(name: string, jobs: Jobs, options?: { on?: "success" | undefined }): Promise<Results<Jobs, never>>;
  runAll<const Jobs extends readonly JobRequest[]>(name: string, jobs: Jobs, options: { on: "success" | "end" }): Promise<Results<Jobs, null>>;
  /** Adds jobs to the batch of this job, and returns their number. The same call in a later attempt adds nothing. */
  addToBatch(jobs: JobSource): Promise<number>;
}

// The handle of an enqueued job.

import type { JobJson } from "./backend.js";
import { checkKeys, flag, noMoreOptions, noOptions, trimmedName } from "./check.js";
import { isTransient, pauseMs } from "./connection.js";
import { type Duration, milliseconds, sleep } from "./duration.js";
import { hasCode, JobFailed, messageOf, ResultGone, TimeoutError, WindlassError } from "./errors.js";
import { derivedId } from "./ids.js";
import { type JsonOptions, parseValue, received, toJson } from "./json.js";
import { seriesName, stepName, stepValue } from "./limits.js";
import { encodeOptions } from "./options.js";
import { type Schema, validate } from "./schema.js";
import type { AnyNamespace } from "./spread.js";

/** How long the methods other than `result()` wait for a job to arrive from the outbox. */
const ARRIVAL_MS_MAX = 3_000;
const NOT_ARRIVED =
  "it has not arrived from the outbox; was the transaction committed? `windlass outbox list` shows waiting and refused rows";

export type JobState = "scheduled" | "ready" | "running" | "retrying" | "succeeded" | "dead" | "cancelled" | "expired" | "held";

export interface JobStatus {
  state: JobState;
  /** The number of attempts used, including a running one. */
  attempt: number;
  /** Why the job is in its state, for example its last error. */
  reason: string;
  /** The last progress that the running attempt has reported. */
  progress: { percent: number; message: string } | undefined;
}

export interface ResultOptions {
  /** By default there is no limit, and the wait also outlasts an outage of the server. */
  timeout?: Duration | undefined;
  /** Ends the wait, but not the job. */
  signal?: AbortSignal | undefined;
}

/** The changes to a waiting or dead job. An absent or undefined one stays as it is. */
export interface JobChanges<Payload = unknown> {
  payload?: Payload | undefined;
  priority?: number | undefined;
  /** The time from now until the job is due. */
  delay?: Duration | undefined;
  runAt?: Date | undefined;
  maxAttempts?: number | undefined;
}

const CHANGE_KEYS = ["payload", "priority", "delay", "runAt", "maxAttempts"];

/** The properties of a job type that its handles need. */
export interface HandleType {
  /** The kind and its aliases. */
  kinds: readonly string[];
  payloadSchema?: Schema | undefined;
  resultSchema?: Schema | undefined;
}

/** @internal */
export interface HandleSource {
  backend: AnyNamespace;
  type: HandleType;
  /** The client's options for values. */
  rules?: JsonOptions;
  /** Whether the job is a row of the outbox, which the server may not have read yet. */
  isInOutbox: boolean;
  /** Whether the queue of the handle is only the most likely one. */
  searchesAllQueues?: boolean;
}

/** @internal */
export function statusOf({ state, attempt, reason, progress }: JobJson): JobStatus {
  return { state, attempt, reason, progress: progress ? { percent: progress[0], message: progress[1] } : undefined };
}

/** Refers to an enqueued job. To keep it, store its `id` and call `byId` of the job's type later. */
export class JobHandle<Result = unknown, Payload = unknown> {
  readonly id: string;
  readonly queue: string;
  /** Whether a job with the same idempotency key or unique key already existed. Always false with `tx`. */
  readonly duplicate: boolean;
  readonly #source: HandleSource;

  /** @internal */
  constructor(source: HandleSource, id: string, queue: string, duplicate = false) {
    this.id = id;
    this.queue = queue;
    this.duplicate = duplicate;
    this.#source = source;
  }

  /** Waits until the job has ended and returns its result. Throws `JobFailed`, `TimeoutError` or `ResultGone`. */
  async result(options: ResultOptions = {}): Promise<Result> {
    checkKeys("result()", options, ["timeout", "signal"]);
    const timeoutMs = options.timeout === undefined ? Infinity : milliseconds("timeout", options.timeout);
    const { state, kind, reason, result } = await this.#ended(timeoutMs, options.signal);
    if (state !== "succeeded") throw new JobFailed(this.id, state, reason);
    // A job has no kind once the server keeps only its final state.
    if (kind === "") throw new ResultGone(`job ${this.id} succeeded, but its result is gone; the option retention keeps it longer`);
    // A job that has succeeded has a reason only if its result could not be stored.
    if (result === null && reason !== "") throw new ResultGone(`job ${this.id} succeeded, but ${reason}`);
    const schema = this.#source.type.resultSchema;
    const value = received(`${kind}: result`, result, this.#source.rules);
    return (schema ? await validate(schema, value, kind, "result") : value) as Result;
  }

  /** Returns the job's current state. Throws an error with the code `not_found` if the server does not know the job. */
  status(): Promise<JobStatus>;
  async status(extra?: unknown): Promise<JobStatus> {
    noOptions("status()", extra);
    return statusOf(await this.#onceArrived((queue) => this.#source.backend.get(this.id, queue)));
  }

  /**
   * Cancels a waiting job, or aborts `job.signal` of a running one. A job that has called `onCancel` is woken instead.
   * A producer's token may cancel only jobs that never ran.
   */
  cancel(): Promise<void>;
  async cancel(extra?: unknown): Promise<void> {
    noOptions("cancel()", extra);
    return this.#onceArrived((queue) => this.#source.backend.cancel(this.id, queue));
  }

  /** Like `cancel`, but the function of `onCancel` does not run, or is stopped. */
  terminate(): Promise<void>;
  async terminate(extra?: unknown): Promise<void> {
    noOptions("terminate()", extra);
    return this.#onceArrived((queue) => this.#source.backend.terminate(this.id, queue));
  }

  /** Changes a waiting or dead job, which keeps its steps. Throws an error with the code `conflict` in any other state. */
  update(changes: JobChanges<Payload>): Promise<void>;
  async update(changes: JobChanges<Payload>, extra?: unknown): Promise<void> {
    noOptions("update()", extra);
    checkKeys("update()", changes, CHANGE_KEYS);
    if (Object.values(changes).every((value) => value === undefined)) throw new TypeError(`update() needs one of ${CHANGE_KEYS.join(", ")}`);
    const fields = encodeOptions(changes);
    const payload = changes.payload === undefined ? undefined : await this.#checkedPayload(changes.payload);
    await this.#onceArrived((queue) => this.#source.backend.update(this.id, queue, { fields, payload }));
  }

  /** Makes a dead, cancelled or expired job, or one that waits for its time, ready now. `resetAttempts` restores all of its attempts. */
  async retry(options: { resetAttempts?: boolean | undefined } = {}): Promise<void> {
    checkKeys("retry()", options, ["resetAttempts"]);
    const resetAttempts = flag("resetAttempts", options.resetAttempts ?? false);
    await this.#onceArrived((queue) => this.#source.backend.retry(this.id, queue, resetAttempts));
  }

  /**
   * Sends the signal that the handler awaits with `waitFor(name)`, now or later. The first value stays, and a further one
   * is a `duplicate`. Throws an error with the code `conflict` if `waitFor` has timed out or the job has ended. A signal
   * that is late for `waitForFirst` is kept for a later wait.
   */
  signal(name: string, value?: unknown): Promise<{ duplicate: boolean }>;
  async signal(name: string, value?: unknown, extra?: unknown): Promise<{ duplicate: boolean }> {
    noOptions("signal()", extra);
    const json = stepValue(stepName(name), value, this.#source.rules);
    return this.#onceArrived((queue) => this.#source.backend.signal(this.id, queue, name, json));
  }

  /**
   * Appends a value to a series, which the handler reads with `receive(series)`. A second call with the same
   * `idempotencyKey` is a `duplicate`. Throws an error with the code `conflict` if the job cannot run again.
   */
  send(series: string, value?: unknown, options?: { idempotencyKey?: string | undefined }): Promise<{ duplicate: boolean }>;
  async send(series: string, value?: unknown, options: { idempotencyKey?: string | undefined } = {}, extra?: unknown): Promise<{ duplicate: boolean }> {
    noMoreOptions("send(series, value, options)", extra);
    checkKeys("send()", options, ["idempotencyKey"]);
    const json = stepValue(seriesName(series), value, this.#source.rules);
    // A header cannot carry every text.
    const key = options.idempotencyKey === undefined ? crypto.randomUUID() : await derivedId(trimmedName("idempotencyKey", options.idempotencyKey));
    return this.#onceArrived((queue) => this.#source.backend.send(this.id, queue, series, json, key));
  }

  /** Deletes a step of a dead or waiting job, so that it runs again. Throws an error with the code `conflict` in any other state. */
  resetStep(name: string): Promise<void>;
  async resetStep(name: string, extra?: unknown): Promise<void> {
    noOptions("resetStep()", extra);
    return this.#onceArrived((queue) => this.#source.backend.reset(this.id, queue, "steps", stepName(name)));
  }

  /**
   * Like `resetStep`, for a wait or a signal. For the name of a `runAll`, all children run again. With a signal it also
   * deletes the `waitForFirst` that has taken it. A signal of a series is a `conflict`.
   */
  resetWait(name: string): Promise<void>;
  async resetWait(name: string, extra?: unknown): Promise<void> {
    noOptions("resetWait()", extra);
    return this.#onceArrived((queue) => this.#source.backend.reset(this.id, queue, "signals", stepName(name)));
  }

  async #checkedPayload(payload: Payload): Promise<string> {
    const { kinds, payloadSchema } = this.#source.type;
    const json = toJson(`${kinds[0]}: payload`, payload, this.#source.rules);
    if (payloadSchema) await validate(payloadSchema, parseValue(`${kinds[0]}: payload`, json, this.#source.rules), kinds[0], "payload");
    // The id or the unique key may belong to a job of another kind, whose handler could not read this payload.
    const { kind } = await this.#onceArrived((queue) => this.#source.backend.get(this.id, queue));
    if (kind !== "" && !kinds.includes(kind)) throw new WindlassError("other_kind", `job ${this.id} has the kind ${kind}, not ${kinds[0]}`);
    return json;
  }

  /** Sends a request about the job to its queue, and then to all queues if it may be in another. */
  async #find<Response>(request: (queue: string | undefined) => Promise<Response>): Promise<Response> {
    try {
      return await request(this.queue);
    } catch (error) {
      if (!hasCode(error, "not_found") || !this.#source.searchesAllQueues) throw error;
      return request(undefined).catch((second) => Promise.reject(hasCode(second, "denied") ? error : second));
    }
  }

  async #onceArrived<Response>(request: (queue: string | undefined) => Promise<Response>): Promise<Response> {
    const deadline = performance.now() + ARRIVAL_MS_MAX;
    for (let failures = 1; ; failures++) {
      try {
        return await this.#find(request);
      } catch (error) {
        if (!hasCode(error, "not_found") || !this.#source.isInOutbox) throw error;
        if (performance.now() >= deadline) {
          throw new WindlassError(error.code, `cannot find job ${this.id}: ${NOT_ARRIVED}`, { status: error.status });
        }
        await sleep(pauseMs(failures));
      }
    }
  }

  async #ended(timeoutMs: number, signal: AbortSignal | undefined): Promise<JobJson> {
    const deadline = performance.now() + timeoutMs;
    const leftMs = (): number => Math.max(0, Math.ceil(deadline - performance.now()));
    for (let failures = 1; ; failures++) {
      try {
        return await this.#find((queue) => this.#source.backend.wait(this.id, queue, leftMs(), signal));
      } catch (error) {
        signal?.throwIfAborted();
        const isUnknown = hasCode(error, "not_found");
        if (isUnknown && !this.#source.isInOutbox) {
          throw new ResultGone(
            `cannot find job ${this.id} of the queue ${this.queue}: it has not arrived from the outbox, is in another queue, ` +
              "or ended too long ago (the option retention keeps ended jobs longer)",
          );
        }
        if (hasCode(error, "timeout")) failures = 0;
        else if (!isUnknown && !isTransient(error)) throw error;
        // The server's message begins with the id and the time of its own wait.
        const why = isUnknown ? NOT_ARRIVED : messageOf(error).replace(/^job \S+ has not ended within \d+ ms; /, "");
        if (leftMs() === 0) throw new TimeoutError(`job ${this.id} has no result after ${timeoutMs} ms: ${why}`);
        await sleep(Math.min(pauseMs(failures), leftMs()), signal);
      }
    }
  }
}

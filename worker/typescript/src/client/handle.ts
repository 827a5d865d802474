// The handle of an enqueued job.

import {
  checkKeys,
  deadlineIn,
  type Duration,
  flag,
  hasCode,
  ifCode,
  JobFailed,
  type JsonOptions,
  messageOf,
  milliseconds,
  optional,
  optionsLast,
  received,
  ResultGone,
  type Schema,
  stepName,
  TimeoutError,
  Unreachable,
  validate,
  WindlassError,
  withoutOptions,
} from "../common.js";
import { isRetryable, noteResultWait, retry } from "../transport.js";
import type { Backend, JobJson } from "./backend.js";
import { Draft } from "./draft.js";
import {
  currentValues,
  type EventOffset,
  type EventPage,
  type FollowOptions,
  isKnown,
  type JobEvent,
  type JobProgress,
  offsetOf,
  serverSentEvents,
} from "./events.js";
import { type EndedJob, endedOf } from "./failure-hooks.js";
import { encodeOptions, mergeOptions } from "./options.js";
import { encodeNext, encodeSignal, type SendOptions, type SignalOptions, type SignalType } from "./signals.js";
import type { Namespaces } from "./spread.js";
import { type WaitingFor, waitingOf } from "./waiting.js";

/** How long the methods other than `result()` wait for a job to arrive from the outbox. */
export const ARRIVAL_MS_MAX = 3_000;
const NOT_ARRIVED =
  "it has not arrived from the outbox; was the transaction committed? `windlass outbox list` shows waiting and refused rows";

/**
 * The state of a job. A `scheduled` job waits for its start time, is snoozed or is suspended. A `ready` job waits for a
 * worker, and a `retrying` one for its next attempt. A `dead` job has no attempts left or has failed permanently.
 * `held` is reserved, and no job has it.
 */
export type JobState =
  "scheduled" | "ready" | "running" | "retrying" | "succeeded" | "dead" | "cancelled" | "expired" | "held";

/**
 * The state of a job at one moment, as {@link JobHandle.status} returns it. There, `reason`, `waitingFor`, `payload`,
 * `group`, `attempts` and `ended` are not enumerable, so a route that responds with a status reveals neither data nor
 * errors. The last four are undefined once the server keeps only the job's final state.
 */
export interface JobStatus {
  /** Whether the job waits, runs or has ended. */
  state: JobState;
  /** The number of attempts used, including a running one. */
  attempt: number;
  /** Why the job is in its state, for example its last error. */
  reason: string;
  /** The last `percent` (0 to 100) and `message` that the running attempt has reported, or undefined. */
  progress: { percent: number; message: string } | undefined;
  /** The last report of any run. It lasts across waits and retries. */
  lastProgress?: JobProgress;
  /** No schema has checked it. Reading it throws a `RangeError` if an integer would be rounded. */
  readonly payload?: unknown;
  /** The job's group, or undefined if it has none. */
  group?: string | undefined;
  /** The runs in the job's history, oldest first. `list` does not return them, and the fake records none. */
  attempts?: JobAttempt[];
  /** The waits at which the job is suspended. It is absent if there is none, and `list` does not return it. */
  waitingFor?: WaitingFor[];
  /** The id of the job's latest failure hook, which is in the same queue. It is absent if the job has none. */
  hook?: string;
  /** In a failure hook, the job that has ended. `list` does not return it. */
  ended?: EndedJob | undefined;
}

/** One run in the history of a job. */
export interface JobAttempt {
  /** The id of its worker. */
  worker: string;
  /** When the job was delivered, by the server's clock. */
  startedAt: Date;
  /** Undefined while it runs. */
  outcome: "succeeded" | "failed" | "snoozed" | "released" | "lost" | "cancelled" | undefined;
  /** Empty if there was no error. */
  error: string;
}

/** The options of a wait for a job or a workflow. */
export interface ResultOptions {
  /**
   * The time after which the wait throws {@link TimeoutError}. By default there is no limit, and the wait also outlasts
   * an outage of the server.
   */
  timeout?: Duration | undefined;
  /** Ends the wait, which then throws the signal's reason. The job continues. */
  signal?: AbortSignal | undefined;
}

/** The changes to a waiting or dead job. An absent or undefined one stays as it is. */
export interface JobChanges<Payload = unknown> {
  /** Replaces the whole payload. It is checked as in `enqueue`, and must give the same unique key. */
  payload?: Payload | undefined;
  /** From -128 to 127; higher runs first. */
  priority?: number | undefined;
  /** The time from now until the job is due. */
  delay?: Duration | undefined;
  /** The time at which the job is due. It excludes `delay`. */
  runAt?: Date | undefined;
  /** The new number of attempts, which must exceed the attempts used. */
  maxAttempts?: number | undefined;
}

/** A step, wait or signal, as {@link JobHandle.steps} returns it. */
export interface JobStep {
  /** A step and a wait can have the same name. */
  name: string;
  /** `saved` for a step, and `suspended` for an open wait. */
  state: "saved" | "suspended" | "signalled" | "timed_out";
  /** The stored value of a step or signal, and otherwise `null`. */
  value: unknown;
}

type JobCall<Response> = (backend: Backend, queue: string | undefined) => Promise<Response>;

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
  backends: Namespaces;
  type: HandleType;
  /** The client's options for values. */
  rules?: JsonOptions;
  /** How long `result()` waits for the job to arrive from the outbox. It is 0 if the job is not a row. */
  arrivalMs: number;
  /**
   * Set for a row with an idempotency key, whose id may belong to a job of another kind. The server then refuses the
   * row.
   */
  otherKindError?: ((kind: string) => Error) | undefined;
  /** Whether the queue of the handle is only the most likely one. */
  searchesAllQueues?: boolean;
}

/** @internal */
export function statusOf({ state, attempt, reason, progress, last_progress, waiting_for, hook }: JobJson): JobStatus {
  return {
    state,
    attempt,
    reason,
    progress: progress ? { percent: progress[0], message: progress[1] } : undefined,
    ...(last_progress && { lastProgress: last_progress }),
    ...(waiting_for?.length && { waitingFor: waiting_for.map(waitingOf) }),
    ...(hook && { hook }),
  };
}

/**
 * Refers to an enqueued job. {@link JobType.enqueue} returns it. To keep it, store its `id` and call
 * {@link JobType.byId} later.
 *
 * A job that was enqueued with `tx` reaches the server only after the commit. `result()` waits until it arrives. The
 * other methods wait about 3 s for it, and then throw an error with the code `not_found`; the job may still arrive
 * later.
 */
export class JobHandle<Result = unknown, Payload = unknown> {
  /** The job's id, a UUID. */
  readonly id: string;
  /** The job's queue. In a handle from `byId`, this is the queue that is searched first. */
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

  /**
   * Waits until the job has ended and returns its result. By default it waits without a limit, and through outages of
   * the server. After `tx`, give it a `timeout` if the transaction may roll back or a unique key may skip the job.
   *
   * Once a request has succeeded, it also waits for up to 5 minutes while a proxy responds in place of the server.
   *
   * @throws {@link JobFailed} if the job is dead, cancelled or expired.
   * @throws {@link TimeoutError} if the job has not ended in time. The job continues.
   * @throws {@link ResultGone} if the server does not have the result.
   * @throws {@link SchemaError} if the result does not fit its schema.
   * @throws `RangeError` if the result has an integer that a `number` would round.
   */
  async result(options: ResultOptions = {}): Promise<Result> {
    const { state, kind, reason, result } = await noteResultWait(this.queue, this.#ended(options));
    this.#checkKind(kind);
    if (state !== "succeeded") throw new JobFailed(this.id, state, reason);
    // A job has no kind once the server keeps only its final state.
    if (kind === "")
      throw new ResultGone(`job ${this.id} succeeded, but its result is gone; the option retention keeps it longer`);
    // Apart from unread signals, a job that has succeeded has a reason only if its result could not be stored.
    if (result === null && reason !== "" && !reason.startsWith("unread signals"))
      throw new ResultGone(`job ${this.id} succeeded, but ${reason}`);
    const schema = this.#source.type.resultSchema;
    const value = received(`${kind}: result`, result, this.#source.rules);
    return (schema ? await validate(schema, value, kind, "result") : value) as Result;
  }

  /** Returns the job's current state. Throws an error with the code `not_found` if the server does not know the job. */
  @withoutOptions(0)
  async status(): Promise<JobStatus> {
    const job = await this.#onceArrived((backend, queue) => backend.get(this.id, queue));
    const status = statusOf(job);
    for (const name of ["reason", "waitingFor"])
      if (name in status) Object.defineProperty(status, name, { enumerable: false });
    if (job.kind === "") return status;
    const { rules } = this.#source;
    const attempts = (job.attempts ?? []).map(({ worker, started_at, outcome, error }): JobAttempt => ({
      worker,
      startedAt: new Date(started_at),
      outcome: outcome ?? undefined,
      error,
    }));
    return Object.defineProperties(status, {
      payload: { get: () => received(`${job.kind}: payload`, job.payload, rules) },
      group: { value: job.group ?? undefined },
      attempts: { value: attempts },
      ended: { value: job.ended && endedOf(job.ended) },
    });
  }

  /**
   * Yields the job's output and progress after `offset`, and then its end. It outlasts outages of the server, and waits
   * for a job in the outbox as {@link result} does. The followers of a client share a few connections.
   *
   * @throws {@link WindlassError} with the code `not_found` if the server does not know the job.
   * @throws `RangeError` if a value has an integer that a `number` would round.
   */
  async *follow<Value = unknown>(
    offset?: EventOffset,
    options: FollowOptions = {},
  ): AsyncGenerator<JobEvent<Value>, void, undefined> {
    checkKeys("follow()", options, ["signal"]);
    for await (const event of this.#events(offsetOf(offset), options.signal))
      yield received(event.type, event, this.#source.rules) as JobEvent<Value>;
  }

  /**
   * Yields the events of {@link follow} as the body of a response with the type `text/event-stream`, with a comment
   * at the start and after every 15 s of silence. The browser must close its `EventSource` at the event `end`. An
   * unknown job or a malformed id gets the end `deleted`.
   */
  sse(offset?: EventOffset, options: FollowOptions = {}): AsyncGenerator<string, void, undefined> {
    checkKeys("sse()", options, ["signal"]);
    const start = offsetOf(offset);
    return serverSentEvents((signal) => this.#events(start, signal), options.signal);
  }

  /** Returns the values that the job has emitted so far, without superseded ones. Its errors are those of `follow`. */
  @withoutOptions(0)
  async output<Value = unknown>(): Promise<Value[]> {
    const pages: EventPage[] = [];
    do {
      const offset = pages.at(-1)?.offset ?? 0;
      pages.push(await this.#onceArrived((backend, queue) => backend.events({ id: this.id, queue, offset })));
    } while (pages.at(-1)?.more);
    const events = pages.flatMap((page) => page.events);
    const gap = events.find((event) => event.type === "dropped");
    if (gap) process.emitWarning(`the output of job ${this.id} has a gap: ${gap.reason}`, "WindlassWarning");
    return received("output", currentValues(events), this.#source.rules) as Value[];
  }

  /**
   * Cancels a waiting job, or aborts `job.signal` of a running one. A job that has called `onCancel` is woken instead.
   * A producer's token may cancel only jobs that never ran, and a web token any job.
   */
  @withoutOptions(0)
  async cancel(): Promise<void> {
    return this.#onceArrived((backend, queue) => backend.cancel(this.id, queue));
  }

  /**
   * Like {@link cancel}, but the function of `onCancel` does not run, or is stopped, and no failure hook follows. It
   * needs an operator's token.
   */
  @withoutOptions(0)
  async terminate(): Promise<void> {
    return this.#onceArrived((backend, queue) => backend.terminate(this.id, queue));
  }

  /**
   * Deletes the job with its history and steps. No failure hook follows. It needs an operator's token, and throws an
   * error with the code `conflict` if the job is running. After {@link Unreachable}, the job may or may not have been
   * deleted.
   */
  @withoutOptions(0)
  async delete(): Promise<void> {
    return this.#onceArrived((backend, queue) => backend.delete(this.id, queue));
  }

  /**
   * Changes a waiting or dead job, which keeps its steps and its other options. A producer's token may change only jobs
   * that never ran.
   *
   * The error has the code `conflict` if the job is in another state or if the change is not allowed, such as a payload
   * with another unique key. It is `other_kind` if you give a payload to a job of another kind. After
   * {@link Unreachable}, the change may or may not have taken effect.
   */
  @withoutOptions(1)
  async update(changes: JobChanges<Payload>): Promise<void> {
    checkKeys("update()", changes, CHANGE_KEYS);
    if (Object.values(changes).every((value) => value === undefined))
      throw new TypeError(`update() needs one of ${CHANGE_KEYS.join(", ")}`);
    const fields = encodeOptions(changes);
    const payload = changes.payload === undefined ? undefined : await this.#checkedPayload(changes.payload);
    await this.#onceArrived((backend, queue) => backend.update(this.id, queue, { fields, payload }));
  }

  /**
   * Makes a dead, cancelled or expired job, or one that waits for its time, ready now. `resetAttempts` restores all of
   * its attempts; by default a job without attempts left gets one more. It needs the role `web` or `operator`. After
   * {@link Unreachable}, the retry may or may not have taken effect.
   */
  async retry(options: { resetAttempts?: boolean | undefined } = {}): Promise<void> {
    checkKeys("retry()", options, ["resetAttempts"]);
    const resetAttempts = flag("resetAttempts", options.resetAttempts ?? false);
    await this.#onceArrived((backend, queue) => backend.retry(this.id, queue, resetAttempts));
  }

  /**
   * Sends the signal that the handler awaits with `waitFor(name)`, now or later. The first value stays, and a further
   * one is a `duplicate`. So is a repetition after the job has ended, for a day. A signal that is late for
   * `waitForFirst` is kept for a later wait.
   *
   * @throws {@link SchemaError} if the value does not fit the schema of the signal.
   * @throws {@link WindlassError} with the code `conflict` if the job will never read the signal. Its `reason` is
   * `ended`, `timed_out` or `cancelled`, or `already_signalled` for a second signal with a new `idempotencyKey`.
   */
  signal<Value>(
    signal: SignalType<Value, unknown>,
    value: NoInfer<Value>,
    options?: SignalOptions,
  ): Promise<{ duplicate: boolean }>;
  /** With a plain name, the value is not checked. */
  signal(name: string | SignalType<void>, value?: unknown, options?: SignalOptions): Promise<{ duplicate: boolean }>;
  @optionsLast(3)
  async signal(name: string | SignalType, value?: unknown, options?: SignalOptions): Promise<{ duplicate: boolean }> {
    const signal = await encodeSignal(name, value, options, this.#source.rules);
    return this.#onceArrived((backend, queue) => backend.signal(this.id, queue, signal));
  }

  /** Returns the job's stored steps, waits and signals. Those of finished turns have been deleted. */
  @withoutOptions(0)
  async steps(): Promise<JobStep[]> {
    const steps = await this.#onceArrived((backend, queue) => backend.steps(this.id, queue));
    return steps.map(({ name, state, value }) => ({ name, state, value: received(name, value, this.#source.rules) }));
  }

  /**
   * Appends a value to a series, which the handler reads with `receive(series)`. A second call with the same
   * `idempotencyKey` is a `duplicate`. It throws the errors of {@link signal}.
   */
  send<Value>(
    series: SignalType<Value, unknown>,
    value: NoInfer<Value>,
    options?: SendOptions,
  ): Promise<{ duplicate: boolean }>;
  /** With a plain name, the value is not checked. */
  send(series: string | SignalType<void>, value?: unknown, options?: SendOptions): Promise<{ duplicate: boolean }>;
  @optionsLast(3)
  async send(series: string | SignalType, value?: unknown, options?: SendOptions): Promise<{ duplicate: boolean }> {
    const signal = await encodeNext(series, value, options, this.#source.rules);
    return this.#onceArrived((backend, queue) => backend.send(this.id, queue, signal));
  }

  /**
   * Deletes a step of a dead or waiting job, so that it runs again. It needs an operator's token, and throws an error
   * with the code `conflict` in any other state. After {@link Unreachable}, the step may or may not have been deleted.
   */
  @withoutOptions(1)
  async resetStep(name: string): Promise<void> {
    return this.#onceArrived((backend, queue) => backend.reset(this.id, queue, "steps", stepName(name)));
  }

  /**
   * Like {@link resetStep}, for a wait or a signal. For the name of a `runAll`, all children run again. With a signal
   * it also deletes the `waitForFirst` that has taken it. A signal of a series is refused with the code `conflict`.
   */
  @withoutOptions(1)
  async resetWait(name: string): Promise<void> {
    return this.#onceArrived((backend, queue) => backend.reset(this.id, queue, "signals", stepName(name)));
  }

  async #checkedPayload(payload: Payload): Promise<string> {
    const { rules, type } = this.#source;
    const { kinds } = type;
    const { json } = await new Draft(kinds[0], payload, mergeOptions({}, {}), type, rules).checked();
    // The id or the unique key may belong to a job of another kind, whose handler could not read this payload.
    const { kind } = await this.#onceArrived((backend, queue) => backend.get(this.id, queue));
    if (kind !== "" && !kinds.includes(kind))
      throw new WindlassError("other_kind", `job ${this.id} has the kind ${kind}, not ${kinds[0]}`);
    return json;
  }

  #checkKind(kind: string): void {
    const { otherKindError, type } = this.#source;
    if (otherKindError && kind !== "" && !type.kinds.includes(kind)) throw otherKindError(kind);
  }

  #ifSameKind<Response>(request: JobCall<Response>): JobCall<Response> {
    return async (backend, queue) => {
      if (this.#source.otherKindError) this.#checkKind((await backend.get(this.id, queue)).kind);
      return request(backend, queue);
    };
  }

  /** Sends a request about the job to its queue, and then to all queues if it may be in another. */
  async #find<Response>(request: JobCall<Response>): Promise<Response> {
    const search = (queue?: string): Promise<Response> =>
      this.#source.backends.searchById(this.id, (backend) => request(backend, queue));
    try {
      return await search(this.queue);
    } catch (error) {
      if (!hasCode(error, "not_found") || !this.#source.searchesAllQueues) throw error;
      return search().catch((second) => Promise.reject(hasCode(second, "denied") ? error : second));
    }
  }

  #onceArrived<Response>(request: JobCall<Response>): Promise<Response> {
    return retry(() => this.#find(this.#ifSameKind(request)), {
      leftMs: deadlineIn(ARRIVAL_MS_MAX),
      when: (error) => hasCode(error, "not_found") && this.#source.arrivalMs > 0,
      giveUp: () => new WindlassError("not_found", `cannot find job ${this.id}: ${NOT_ARRIVED}`, { status: 404 }),
    });
  }

  /** The time for a row to arrive begins with the first `not_found`, so that an outage does not use it up. */
  #arrivalWait(): () => boolean {
    let leftMs: (() => number) | undefined;
    return () => this.#source.arrivalMs > 0 && (leftMs ??= deadlineIn(this.#source.arrivalMs))() > 0;
  }

  async *#events(start: number, signal: AbortSignal | undefined): AsyncGenerator<JobEvent, void, undefined> {
    const { id } = this;
    const mayArrive = this.#arrivalWait();
    const begin = this.#ifSameKind(async (backend, queue) => ({
      backend,
      page: await backend.follow({ id, queue, offset: start }, signal),
    }));
    const first = await retry(() => this.#find(begin), {
      signal,
      when: (error) => isRetryable(error) || (hasCode(error, "not_found") && mayArrive()),
    });
    for (let { page } = first; ;) {
      for (const event of page.events.filter(isKnown)) {
        signal?.throwIfAborted();
        yield event;
        if (event.type === "end") return;
      }
      const { queue, offset, seen } = page;
      const poll = (): Promise<EventPage> => first.backend.follow({ id, queue, offset, seen }, signal);
      const next = await retry(poll, { signal, when: isRetryable }).catch(ifCode("not_found"));
      page = next ?? { ...page, events: [{ type: "end", offset, state: "deleted" }] };
    }
  }

  async #ended(options: ResultOptions): Promise<JobJson> {
    const mayArrive = this.#arrivalWait();
    const wait = async (ms: number): Promise<JobJson> => {
      const job = await this.#find((backend, queue) => backend.wait(this.id, queue, ms, options.signal)).catch(
        ifCode("not_found"),
      );
      if (job) return job;
      if (mayArrive()) throw new Unreachable(NOT_ARRIVED);
      throw new ResultGone(
        `cannot find job ${this.id} of the queue ${this.queue}: it has not arrived from the outbox, is in another queue, ` +
          "or ended too long ago (the option retention keeps ended jobs longer)",
      );
    };
    return awaitEnd("result()", options, wait, `job ${this.id} has no result`);
  }
}

/** Repeats a long poll until the timeout of `options`. `problem` begins the message of the `TimeoutError`. */
export function awaitEnd<Value>(
  method: string,
  options: ResultOptions,
  wait: (ms: number) => Promise<Value>,
  problem: string,
): Promise<Value> {
  checkKeys(method, options, ["timeout", "signal"]);
  const timeoutMs = optional(milliseconds, "timeout", options.timeout) ?? Infinity;
  const leftMs = deadlineIn(timeoutMs);
  return retry(() => wait(leftMs()), {
    leftMs,
    signal: options.signal,
    when: isRetryable,
    // The server's message begins with the id and the time of its own wait.
    giveUp: (error) =>
      new TimeoutError(
        `${problem} after ${timeoutMs} ms: ${messageOf(error).replace(/^job \S+ has not ended within \d+ ms; /, "")}`,
      ),
  });
}

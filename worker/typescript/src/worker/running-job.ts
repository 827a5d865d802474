// A job from its delivery until its outcome is known.

import type { UsedAmounts } from "../client/budget.js";
import { ENDED_HEADER, type EndedJob, endedOf } from "../client/failure-hooks.js";
import type { Job, JobContext } from "../client/handler.js";
import type { Producer } from "../client/producer.js";
import {
  LIVE_LOG_HEADER,
  type Logger,
  parseResponse,
  REDELIVER_HEADER,
  RunEnded,
  sleep,
  Snooze,
  withMember,
} from "../common.js";
import { AttemptLog } from "./attempt-log.js";
import { type CallContext, currentCall } from "./call-context.js";
import { causesOf } from "./causes.js";
import { describe } from "./describe.js";
import type { JobCall } from "./isolate/protocol.js";
import { EXCUSED_BLOCKING_MS_MAX, JobTimeout } from "./job-timeout.js";
import { failedSubprocesses, isErrorOfSubprocess, SIGNAL_LAG_MS } from "./process/group-signals.js";
import { type Delivery, type LeaseState, startsOnlyOnce } from "./protocol.js";
import { encodeOutput } from "./results.js";
import { addUsed } from "./steps/costs.js";
import { StepRun } from "./steps/run.js";
import { serverSteps, type StepBackend } from "./steps/step-backend.js";
import { UNWIND_MS } from "./steps/unwinding.js";
import { Cancelled, Interrupted, LeaseLost, Released, Suspended, TimedOut, Unconfirmed } from "./stop-reasons.js";
import type { Telemetry } from "./telemetry.js";
import { callMethod, STEP_METHODS, type StepMethod } from "./steps.js";

/** The number of characters of a progress message that are sent. */
const PROGRESS_LENGTH_MAX = 500;
/** The server's limits for the data of a progress report, and for an emitted value. */
const PROGRESS_DATA_BYTES_MAX = 1024;
const VALUE_BYTES_MAX = 64 * 1024;
const EARLY_RACES_MAX = 256;
/** The default of the option `stuckTimeout`, for the fake and for isolated jobs. */
const STUCK_TIMEOUT_MS = 30_000;

/** How a running job reaches the server. */
export interface JobLink {
  releaseOnStop: boolean;
  stuckTimeoutMs?: number;
  /** `event` is the JSON of an event of the HTTP API, or undefined for one that was dropped. */
  emit(lease: string, event: string | undefined): void;
  /** `data` is JSON. */
  progress(lease: string, percent: number, message: string, data?: string): Promise<LeaseState>;
  steps(job: RunningJob): StepBackend;
  /**
   * Tells the worker's process that a request of an isolated job has begun or ended. That process also
   * enforces the timeout, and must not count outages either.
   */
  onRequest?(lease: string, hasBegun: boolean): void;
  /** Is called before the first abort of a job, unless that is a suspension. */
  beforeStop?(): void;
}

/** How a run ends without its handler: with an error, or as a success after a compensation. */
type Ending = { error: unknown } | "compensated";

export function linkTo(call: JobCall): Pick<JobLink, "progress" | "steps"> {
  return {
    progress: (...args) => call("progress", ...args),
    steps: (job) =>
      serverSteps(job.delivery, (request) =>
        job.waitForServer(call("request", job.lease, request)).then(parseResponse<never>),
      ),
  };
}

/* eslint-disable @typescript-eslint/no-unsafe-declaration-merging, @typescript-eslint/no-empty-object-type --
   The static block of the class defines these methods. */
export interface RunningJob extends Pick<JobContext, StepMethod> {}

export class RunningJob implements JobContext {
  readonly id: string;
  readonly queue: string;
  readonly kind: string;
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly enqueuedAt: Date;
  readonly group: string | undefined;
  readonly subject: string | undefined;
  readonly tags: string[];
  readonly headers: Record<string, string>;
  readonly token: Job["token"];
  /** Called when the job gets its first reason to stop. */
  onStop: ((reason: Error) => void) | undefined;
  onAdvance: (() => void) | undefined;
  /** Set when its handler is called. */
  context: CallContext | undefined;
  telemetry: Telemetry | undefined;
  /** Whether the worker has killed a subprocess that the handler may have been waiting for. */
  mayHaveLostSubprocess = false;
  /**
   * Whether this run has saved a step under a new name, or a turn of a loop. The server then counts it as the first
   * attempt.
   */
  hasAdvanced = false;
  /** Whether this run has enqueued or published something since it last advanced. */
  hasEnqueued = false;
  repeatedKinds: Set<string> | undefined;
  /** Why the handler should stop, if it should. */
  stopReason: Error | undefined;
  /** The reason that decides the outcome. A later loss of the lease replaces only `stopReason`. */
  firstStopReason: Error | undefined;
  /** Replaces a success that is not reported yet, because a step or wait was called after the handler's return. */
  lateError: Error | undefined;
  hasStarted = false;
  /** Whether this job's own promise, in a call of many jobs, has settled before the job was told to stop. */
  hasSettled = false;
  hasReturned = false;
  hasEnded = false;
  isWorkerStopping = false;
  /** Whether `isLastAttempt()` has returned true, so that steps and waits no longer restore the attempts. */
  keepsAttempts = false;
  /** Whether the server may have suspended the job without the response having arrived. */
  isWaitInFlight = false;
  readonly #delivery: Delivery;
  readonly #link: JobLink;
  readonly #timeout: JobTimeout | undefined;
  readonly #failedSubprocessesBefore = failedSubprocesses();
  /**
   * The controller of `signal`. It is created on demand, because it costs more than all the rest of an empty
   * job.
   */
  #controller: AbortController | undefined;
  #stoppingController: AbortController | undefined;
  #log: AttemptLog | undefined;
  #hasThrownStopReason = false;
  /** Set once a handler of single jobs runs. */
  #run: { producer: Producer; end(ending: Ending): void; outcome?: "returned" | "failed" } | undefined;
  #steps: StepRun | undefined;
  /** The latest races of a handler that has not called a step or wait yet. */
  #earlyRaces: WeakRef<Promise<unknown>>[] | undefined;
  #interruption: Ending | undefined;

  constructor(delivery: Delivery, link: JobLink) {
    this.id = delivery.id;
    this.queue = delivery.queue;
    this.kind = delivery.kind;
    this.attempt = delivery.attempt;
    this.maxAttempts = delivery.max_attempts;
    this.enqueuedAt = new Date(delivery.enqueued_at);
    this.group = delivery.headers["windlass-group"] || undefined;
    this.subject = delivery.headers["windlass-subject"] || undefined;
    this.tags = delivery.tags;
    this.headers = delivery.headers;
    this.token = delivery.token;
    this.#delivery = delivery;
    this.#link = link;
    if (delivery.timeout_ms !== null) this.#timeout = new JobTimeout(delivery.timeout_ms, this);
  }

  get delivery(): Delivery {
    return this.#delivery;
  }

  get lease(): string {
    return this.#delivery.lease;
  }

  get payload(): unknown {
    return this.#delivery.payload;
  }

  /** Whether the job is dead if this worker is lost, even before its handler has started. */
  get diesWithWorker(): boolean {
    return this.attempt >= this.maxAttempts && !(REDELIVER_HEADER in this.headers);
  }

  /** How long a step may go on after its timeout. */
  get stuckTimeoutMs(): number {
    return this.#link.stuckTimeoutMs ?? STUCK_TIMEOUT_MS;
  }

  /** Whether the job is dead after an interruption. */
  get startsOnlyOnce(): boolean {
    return startsOnlyOnce(this.#delivery, this.#link.releaseOnStop);
  }

  /**
   * Whether a stop can make the handler's work end early without an error, because the handler has used
   * `signal` or has lost a subprocess.
   */
  get mayBeCutShort(): boolean {
    return this.#controller !== undefined || this.mayHaveLostSubprocess;
  }

  /**
   * Whether the handler may have noticed a stop: it has used `signal`, has lost a subprocess, or may have
   * caught the reason for the stop.
   */
  get canNoticeStop(): boolean {
    return this.mayBeCutShort || this.#hasThrownStopReason;
  }

  /**
   * Whether the run has ended before its handler has returned. A suspension, a release, a misuse of steps or
   * a finished compensation ends it in that way.
   */
  get isInterrupted(): boolean {
    return this.#interruption !== undefined;
  }

  /** Whether the server has ended the lease at a wait, so that there is nothing to report. */
  get isSuspended(): boolean {
    return this.stopReason instanceof Suspended;
  }

  /**
   * The value of `performance.now()` at which half of the timeout has passed since the job's arrival in this
   * worker.
   */
  get halfTimeAt(): number {
    return this.#timeout?.halfTimeAt ?? Infinity;
  }

  get throttles(): number {
    return Number(this.headers["windlass-throttles"] ?? 0);
  }

  get ended(): EndedJob | undefined {
    return ENDED_HEADER in this.headers ? endedOf(JSON.parse(this.headers[ENDED_HEADER])) : undefined;
  }

  /** Notes that a new step has restored the job's attempts. */
  advance(): void {
    if (!this.hasAdvanced) this.onAdvance?.();
    this.hasAdvanced = true;
  }

  /** The number of this attempt as the server now counts it. */
  get countedAttempt(): number {
    return this.hasAdvanced ? 1 : this.attempt;
  }

  // This is a property, so that a handler can destructure it.
  readonly isLastAttempt = (): boolean => (this.keepsAttempts ||= this.countedAttempt >= this.maxAttempts);

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.stopReason) this.#controller.abort(this.stopReason);
    return this.#controller.signal;
  }

  get stopping(): AbortSignal {
    this.#stoppingController ??= new AbortController();
    if (this.isWorkerStopping) this.#stoppingController.abort();
    return this.#stoppingController.signal;
  }

  // This is a property, so that a handler can destructure it.
  readonly log = (message: string, level: keyof Logger = "info"): void => {
    if (typeof message !== "string" || !["info", "warn", "error"].includes(level)) {
      throw new TypeError('log() takes a text and optionally "info", "warn" or "error", as in log("slow", "warn")');
    }
    const log = (this.#log ??= new AttemptLog()).add(level, message);
    if (this.headers[LIVE_LOG_HEADER] === "1") this.sendEvent(JSON.stringify({ log }));
  };

  // This is a property, so that a handler can destructure it.
  readonly emit = (value: unknown): void => {
    if (this.hasReturned || this.isInterrupted) return;
    const source = this.#steps ? this.#steps.calls.outputSource() : {};
    if (!source) return;
    const json = encodeOutput(this, "output", value, VALUE_BYTES_MAX);
    this.sendEvent(json && withMember(source, "value", json));
  };

  sendEvent(event: string | undefined): void {
    if (!this.hasEnded) this.#link.emit(this.lease, event);
  }

  /** Lets a handler log its job, whose other fields are internal and have cycles. */
  toJSON(): object {
    const { id, queue, kind, attempt, maxAttempts, enqueuedAt, group, tags, headers, token } = this;
    return { id, queue, kind, attempt, maxAttempts, enqueuedAt, group, tags, headers, token };
  }

  /** Returns an error text followed by the lines that the handler has logged, if there are any. */
  withLog(error: string): string {
    return this.#log?.appendTo(error) ?? error;
  }

  // This is a property, so that a handler can destructure it.
  readonly progress = (percent: number, message = "", data?: unknown): Promise<void> => {
    // Wrong arguments throw synchronously. Handlers often do not await the promise, and an unhandled
    // rejection would end the process.
    if (typeof percent !== "number" || typeof message !== "string") {
      throw new TypeError('progress() takes a percentage and optionally a text, as in progress(50, "half")');
    }
    const sending = this.#reportProgress(percent, message, data);
    sending.catch(() => {});
    return sending;
  };

  get #mayReplayProgress(): boolean {
    return "windlass-progress" in this.headers && "windlass-steps" in this.headers;
  }

  async #reportProgress(percent: number, message: string, data: unknown): Promise<void> {
    const whole = Math.min(100, Math.max(0, Math.trunc(percent) || 0));
    const text = message.slice(0, PROGRESS_LENGTH_MAX).toWellFormed();
    const json = data === undefined ? undefined : encodeOutput(this, "progress data", data, PROGRESS_DATA_BYTES_MAX);
    if (!this.hasEnded && !(this.#mayReplayProgress && this.#steps?.values.isReplaying))
      this.applyState(await this.waitForServer(this.#link.progress(this.lease, whole, text, json)));
    if (this.stopReason instanceof LeaseLost) this.throwIfStopped();
  }

  // The step methods are getters, so that a handler can destructure them, and a job that uses none creates no
  // closures.
  static {
    for (const name of Object.keys(STEP_METHODS) as StepMethod[]) {
      Object.defineProperty(this.prototype, name, {
        configurable: true,
        get(this: RunningJob) {
          return (...args: never[]) => callMethod(this.#stepsFor(name), name, args);
        },
      });
    }
  }

  #stepsFor(method: string): StepRun {
    if (!this.#run)
      throw new TypeError(
        `${method}() works only inside a function of handle(), not in handleMany() or before next() in a hook`,
      );
    const { producer, outcome } = this.#run;
    const isLate = outcome && !this.#steps;
    const steps = (this.#steps ??= new StepRun(this, producer, this.#link.steps(this)));
    if (isLate) {
      steps.close(outcome === "failed");
      steps.unwinding.begin();
    }
    for (const race of this.#earlyRaces?.splice(0).map((race) => race.deref()) ?? []) if (race) steps.races.watch(race);
    return steps;
  }

  /** A race is watched only in a job with steps, because that marks its rejection as handled. */
  noteRace(race: Promise<unknown>, members: unknown): void {
    if (this.#steps) this.#steps.races.watch(race, members);
    else if ((this.#earlyRaces ??= []).push(new WeakRef(race)) > EARLY_RACES_MAX) this.#earlyRaces.shift();
  }

  get turn(): string | undefined {
    return this.#steps?.calls.currentTurn?.path.slice(1);
  }

  get stepKey(): string | undefined {
    const step = this.#steps?.calls.place().inside;
    return step && `${this.id}:${step.givenName}${step.turn?.suffix ?? ""}`;
  }

  used(amounts: UsedAmounts): void {
    addUsed(this.#steps?.calls.place(), amounts);
  }

  /** Runs a handler that may use steps. The promise also rejects if the job is suspended. */
  supervise(producer: Producer, run: () => Promise<unknown>): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const settle = (ending: Ending): void => (ending === "compensated" ? resolve(undefined) : reject(ending.error));
      // If a hook calls `next()` again after the run has ended, it gets the same ending.
      if (this.#interruption) return settle(this.#interruption);
      const warn = (text: string): void => producer.log("warn", `the handler of job ${this.id} (${this.kind}) ${text}`);
      let isRunning = true;
      let timer: NodeJS.Timeout | undefined;
      const end = (ending: Ending): void => {
        this.#steps?.unwinding.begin();
        if (!isRunning) return settle(ending);
        timer = setTimeout(() => {
          warn(
            `has not ended ${UNWIND_MS} ms after its run; do not retry RunEnded, and pass job.signal to a library that retries`,
          );
          settle(ending);
        }, UNWIND_MS);
      };
      [this.#steps, this.#run] = [undefined, { producer, end }];
      const onEnd = (failure: { error: unknown } | undefined, conclude: () => void): void => {
        isRunning = false;
        if (this.#run?.end === end) this.#run.outcome = failure ? "failed" : "returned";
        clearTimeout(timer);
        // Unwind the other branches of a `Promise.all` too, because they may still hold locks or connections.
        this.#steps?.unwinding.begin();
        if (!failure && this.isSuspended)
          warn(
            "went on after the job was suspended; throw RunEnded again where it is caught, and race only steps and waits",
          );
        if (this.#interruption) settle(this.#interruption);
        else if (this.#steps) this.#steps.finish(failure).then(conclude, reject);
        else conclude();
      };
      const onError = (error: unknown): void => {
        if (this.#interruption && !(error instanceof RunEnded) && error !== this.stopReason)
          warn(`has failed after the end of its run: ${describe(error)}`);
        onEnd({ error }, () => reject(error));
      };
      // Load the steps before the handler starts. `progress` needs them to recognise a replayed report, and
      // cannot load them itself, because a handler need not await it.
      const running = this.#mayReplayProgress ? this.#stepsFor("progress").values.load().then(run, run) : run();
      running.then((result) => onEnd(undefined, () => resolve(result)), onError);
    });
  }

  /** Ends the run with this error, without waiting for the handler. */
  interrupt(error: unknown): void {
    this.#endRun({ error });
  }

  /** Ends the run as a success after its compensation. The server then marks the job as cancelled. */
  complete(): void {
    this.#endRun("compensated");
  }

  #endRun(ending: Ending): void {
    if (this.#interruption) return;
    this.#interruption = ending;
    this.#steps?.notify();
    this.#run?.end(ending);
  }

  /** Ends the run after the server has suspended the job. */
  suspend(): void {
    const reason = new Suspended();
    this.#steps?.lateCalls.ignoreReactions();
    this.interrupt(reason);
    this.abort(reason);
  }

  /** Ends the run between two steps, so that another worker can continue it. */
  release(): void {
    const reason = new Released();
    this.interrupt(reason);
    this.abort(reason);
  }

  /** Starts the timeout. The time for which the job has waited in this worker does not count. */
  start(): void {
    this.hasStarted = true;
    this.#timeout?.start();
  }

  /** Postpones the timeout while the server does not answer this request. */
  waitForServer<Value>(request: Promise<Value>): Promise<Value> {
    if (!this.#timeout) return request;
    this.countRequest(true);
    return request.finally(() => this.countRequest(false));
  }

  countRequest(hasBegun: boolean): void {
    this.#timeout?.outages.count(hasBegun);
    this.#link.onRequest?.(this.lease, hasBegun);
  }

  markSettled(): void {
    this.hasSettled = !this.stopReason;
  }

  /**
   * Notes that the handler has returned, and stops the timeout. It also checks whether the timeout has
   * passed, because the timer cannot fire while the handler blocks the event loop.
   */
  markReturned(): void {
    this.#timeout?.cancel();
    if (this.#timeout && this.#timeout.leftMs < 0) this.timeOut();
    this.hasReturned = true;
  }

  /** Applies the state of the lease that the server has returned. */
  applyState(state: LeaseState): void {
    if (this.hasEnded || this.hasReturned || this.isSuspended || state === "held") return;
    // The end of the lease can arrive before the response to the wait that has caused it.
    if (state === "lost" && this.isWaitInFlight) return this.suspend();
    if (state === "lost") this.abort(new LeaseLost("the worker has lost the job's lease"));
    else if (state === "unconfirmed") this.abort(new Unconfirmed());
    else this.abort(new Cancelled());
  }

  timeOut(): void {
    if (this.hasReturned) return;
    const blockedMs = this.#timeout?.blockedByOthersMs ?? 0;
    if (!this.stopReason && blockedMs > EXCUSED_BLOCKING_MS_MAX) {
      this.log(
        `other code has blocked the event loop for ${Math.round(blockedMs)} ms; run handlers that block with the option isolate`,
        "warn",
      );
    }
    this.abort(new TimedOut(this.#delivery.timeout_ms as number));
  }

  abort(reason: Error): void {
    const isFirst = !this.stopReason;
    this.firstStopReason ??= reason;
    if (isFirst || reason instanceof Suspended || (reason instanceof LeaseLost && !this.isSuspended))
      this.stopReason = reason;
    if (this.context && !this.isSuspended && !this.context.wasStopped) {
      this.context.wasStopped = true;
      this.context.subprocesses?.rememberDescendants();
    }
    if (isFirst && !this.isSuspended) this.#link.beforeStop?.();
    this.#notify(this.#controller, reason);
    if (isFirst) this.onStop?.(reason);
  }

  /** Aborts the signal after a failure, so that the other branches of a `Promise.all` do not run beside the retry. */
  abortLeftovers(): void {
    if (!this.stopReason)
      this.#notify((this.#controller ??= new AbortController()), new Error("the attempt has failed"));
  }

  /** Tells the handler that the worker is stopping. */
  announceStop(): void {
    this.isWorkerStopping = true;
    this.#notify(this.#stoppingController);
  }

  /**
   * Waits briefly if either the worker is stopping or a subprocess has failed, but not both, because the two
   * may be noticed in either order. Await this before `isCausedByStopping`.
   */
  async awaitStopSignal(thrown: unknown): Promise<void> {
    if (!this.stopReason && this.isWorkerStopping !== this.#hasSubprocessFailed(thrown)) await sleep(SIGNAL_LAG_MS);
  }

  /**
   * Returns whether the worker's stop may have caused an error. That is the case if the signal `stopping` has
   * aborted the operation, or if a subprocess has failed, because it may have got the stop signal too.
   */
  isCausedByStopping(thrown: unknown): boolean {
    if (!this.isWorkerStopping) return false;
    const signal = this.#stoppingController?.signal;
    if (signal && causesOf(thrown).includes(signal.reason)) return true;
    if (!this.#hasSubprocessFailed(thrown)) return false;
    this.log(
      `a subprocess has failed while the worker was stopping, and the handler has thrown ${describe(thrown).split("\n")[0]}`,
      "warn",
    );
    return true;
  }

  #hasSubprocessFailed(thrown: unknown): boolean {
    return failedSubprocesses() > this.#failedSubprocessesBefore || causesOf(thrown).some(isErrorOfSubprocess);
  }

  /**
   * Aborts a signal in the context of the call, so that an error in one of its listeners is attributed to
   * this job.
   */
  #notify(controller: AbortController | undefined, reason?: Error): void {
    if (controller && this.context) currentCall.run(this.context, () => controller.abort(reason));
    else controller?.abort(reason);
  }

  /** Throws the reason to stop, if there is one, into the handler. */
  throwIfStopped(): void {
    if (!this.stopReason) return;
    this.#hasThrownStopReason = true;
    throw this.stopReason;
  }

  /** Returns whether the server counts the attempt as failed if it ends with this error. */
  countsAsFailure(error: unknown): boolean {
    const reason = this.firstStopReason;
    if (this.isSuspended || error instanceof Snooze) return false;
    if (reason instanceof Interrupted) return error !== reason || this.startsOnlyOnce;
    return !(reason instanceof Cancelled || reason instanceof LeaseLost);
  }

  /** Marks the outcome as known. */
  end(): void {
    this.#timeout?.cancel();
    this.hasEnded = true;
  }
}

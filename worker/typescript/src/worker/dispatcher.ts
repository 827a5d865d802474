// Holds the fetched jobs, calls their handlers in this process or in a job process, and ends the calls that do not
// stop.

import type { Handler } from "../client/handler.js";
import { type Log, messageOf, RenewedMap, sleep, Snooze, TIMER_MS_MAX } from "../common.js";
import { attempt, type Outcome } from "./attempt.js";
import { runningCalls, subjectOf } from "./call-context.js";
import { type Claim, take } from "./claim.js";
import type { JobProcess } from "./isolate/job-process.js";
import { Pool, WrongProgram } from "./isolate/pool.js";
import type { JobCall } from "./isolate/protocol.js";
import type { Network } from "./network.js";
import { SIGNAL_LAG_MS } from "./process/group-signals.js";
import { type Delivery, type LeaseState, RELEASE, type Report } from "./protocol.js";
import { conclude } from "./report.js";
import { type JobLink, linkTo, RunningJob } from "./running-job.js";
import type { Settings } from "./settings.js";
import type { Slots } from "./slots.js";
import { UNWIND_MS } from "./steps/unwinding.js";
import { Cancelled, EndedByStop, Interrupted, isUncaught, LeaseLost, TimedOut } from "./stop-reasons.js";
import { Telemetry } from "./telemetry.js";

/**
 * The pause after a job process has failed to start, so that the worker does not start processes in a tight
 * loop.
 */
const START_FAILURE_PAUSE_MS = 1_000;
/**
 * How long a job is snoozed after its process has failed to start. It would otherwise be fetched again at
 * once, and take the slots that other jobs need.
 */
const START_FAILURE_DELAY_MS = 5_000;
/**
 * Once too many handlers are abandoned, each further one keeps its slot for this many times `stuckTimeout`.
 * The slot is freed after that, because the handler may never end.
 */
const KEPT_SLOT_STUCK_TIMEOUTS = 20;

export class Dispatcher {
  /** Whether jobs were released or abandoned while their handlers were running. */
  hasLeftHandlers = false;
  /** Increases whenever a job ends, which may make other jobs ready. */
  activity = 0;
  readonly #network: Network;
  readonly #settings: Settings;
  readonly #log: Log;
  readonly #onFailure: (error: unknown) => void;
  readonly #link: JobLink;
  readonly #pool: Pool | undefined;
  /** Keyed by lease, because a job may be delivered again while an earlier attempt is still running. */
  readonly #held = new RenewedMap<string, { job: RunningJob; claim: Claim; isIsolated?: boolean }>();
  #onEnd = (): void => {};
  #isStopping = false;
  #hasWarnedOfWaits = false;

  /** `onFailure` gets an error after which the worker cannot go on. */
  constructor(network: Network, settings: Settings, log: Log, onFailure: (error: unknown) => void) {
    this.#network = network;
    this.#settings = settings;
    this.#log = log;
    this.#onFailure = onFailure;
    const call: JobCall = (name, ...args) => network.call(name, ...args);
    this.#link = {
      ...linkTo(call),
      releaseOnStop: settings.releaseOnStop,
      stuckTimeoutMs: settings.stuckTimeoutMs,
      emit: (lease, event) => network.emit(lease, event),
    };
    this.#pool = settings.isolation && new Pool(settings.isolation, settings.releaseOnStop, call, log);
  }

  /** The number of jobs that have arrived and not ended. */
  get size(): number {
    return this.#held.size;
  }

  add(delivery: Delivery, claim: Claim): RunningJob {
    const job = new RunningJob(delivery, this.#link);
    this.#held.set(job.lease, { job, claim });
    return job;
  }

  applyState(lease: string, state: LeaseState): void {
    const job = this.#held.get(lease)?.job;
    job?.applyState(state);
    if (!job || job.hasStarted) return;
    // A job that is waiting to be gathered into a call ends now, instead of when that call begins.
    if (job.stopReason instanceof Cancelled) this.end(job, { ok: false, error: job.stopReason });
    else if (state === "unconfirmed") this.release(job);
  }

  /**
   * Warns once if the handlers in all slots are waiting for the results of jobs that may need one of these
   * slots.
   */
  onLongWait(): void {
    const { concurrency, fetch } = this.#settings;
    if (this.#hasWarnedOfWaits || this.size < concurrency) return;
    const calls = new Set(this.#held.values().flatMap(({ job }) => job.context ?? []));
    const waiting = [...calls].filter(({ longWaits }) =>
      [...longWaits].some(({ queue }) => fetch.queues.includes(queue)),
    );
    if (waiting.length < concurrency) return;
    this.#hasWarnedOfWaits = true;
    const problem = `all ${concurrency} slots await result() of jobs in this worker's own queues, as ${waiting[0].subject} does`;
    this.#log(
      "warn",
      `${problem}; those jobs start only if another worker has a free slot; use job.runAll, which frees the slot while it waits`,
    );
  }

  /**
   * Runs one call of a handler in a slot. The slot is freed when the handler has ended, without waiting for
   * the reports, whose backlog the network thread limits.
   */
  async call(slots: Slots, handler: Handler, jobs: RunningJob[]): Promise<void> {
    if (jobs.every(({ hasEnded }) => hasEnded)) return;
    slots.calls++;
    if (this.#pool && this.#settings.isolation?.handlers.has(handler))
      await this.#callIsolated(this.#pool, handler, jobs);
    else await this.#callHere(slots, handler, jobs);
    slots.calls--;
    slots.wake();
  }

  /** Resolves when the handler has ended, or no longer counts as running. */
  async #callHere(slots: Slots, handler: Handler, fetched: RunningJob[]): Promise<void> {
    const jobs = this.#start(handler, fetched, false);
    let isAbandoned = false;
    let cancel!: () => void;
    let timer: NodeJS.Timeout | undefined;
    await new Promise<void>((resolve, reject) => {
      cancel = this.#whenStuck(jobs, this.#settings.stuckTimeoutMs, () => {
        const subprocesses = jobs.find(({ hasReturned }) => hasReturned)?.context?.subprocesses;
        if (subprocesses) return subprocesses.stopHolding();
        const countedMs = this.#abandon(slots, jobs);
        isAbandoned = countedMs !== undefined;
        if (countedMs !== undefined && countedMs < Infinity)
          timer = setTimeout(resolve, Math.min(countedMs, TIMER_MS_MAX)).unref();
      });
      attempt(handler, jobs, (job, outcome) => this.end(job, outcome), this).then(resolve, reject);
    });
    cancel();
    clearTimeout(timer);
    if (isAbandoned) slots.abandoned--;
  }

  async #callIsolated(pool: Pool, handler: Handler, fetched: RunningJob[]): Promise<void> {
    // Claim the jobs now. The network thread would otherwise release them while a process starts slowly, and
    // each new delivery counts towards a rate limit.
    for (const { lease } of fetched) {
      const held = this.#held.get(lease);
      if (held) take(held.claim, "main");
    }
    let host: JobProcess;
    try {
      host = await pool.take();
    } catch (error) {
      return this.#afterFailedStart(pool, fetched, error);
    }
    const jobs = this.#start(handler, fetched, true);
    if (jobs.length > 0) {
      const cancel = this.#whenStuck(jobs, this.#settings.killTimeoutMs, () => void host.kill(), host);
      const startedAt = new Date();
      const reports = await host.run(handler, jobs, this.#isStopping);
      cancel();
      if (typeof reports === "string" && host.hasMissedCall) {
        this.#log("warn", `${subjectOf(jobs)} has not started and returns to its queue, because ${reports}`);
        for (const job of jobs) this.release(job);
        return;
      }
      if (typeof reports === "string" && host.mayHaveObeyedSignal) await this.#interruptIfStopping(jobs);
      // A process that has ended could not send these failures to Sentry and OpenTelemetry, so the worker
      // does.
      const unrecorded =
        typeof reports === "string"
          ? jobs.filter(({ lease }) => !host.recorded.has(lease) && !host.decided.has(lease))
          : [];
      const telemetry = unrecorded.length > 0 ? Telemetry.of(handler, unrecorded, startedAt) : undefined;
      for (const job of jobs) {
        telemetry?.end(job, { ok: false, error: job.firstStopReason ?? new Error(reports as string) });
        if (typeof reports !== "string") this.#report(job, reports.get(job.lease));
        else if (host.decided.has(job.lease)) this.#report(job, host.decided.get(job.lease));
        else if (job.firstStopReason) this.end(job, { ok: false, error: job.firstStopReason }, reports);
        else this.end(job, { ok: false, error: reports });
      }
    }
    await host.awaitLeftovers();
    pool.putBack(host);
  }

  /**
   * Treats the end of a job process as an interruption if the worker is stopping. Some process managers
   * signal every process of a service, and a library in the job process may then end it.
   */
  async #interruptIfStopping(jobs: RunningJob[]): Promise<void> {
    const open = jobs.filter(({ stopReason }) => !stopReason);
    for (const job of open) {
      job.markReturned();
      job.onStop = undefined;
    }
    if (!this.#isStopping) await sleep(SIGNAL_LAG_MS);
    if (this.#isStopping) for (const job of open) job.abort(new EndedByStop());
  }

  /**
   * Handles a job process that has failed to start. The worker usually continues, because the program may
   * only lack its database or memory for the moment.
   *
   * If no process has started before, a `WrongProgram` stops the worker. With `untilEmpty` any error then
   * does, because the queue would never become empty.
   */
  async #afterFailedStart(pool: Pool, jobs: RunningJob[], error: unknown): Promise<void> {
    if (jobs.every(({ hasEnded }) => hasEnded)) return;
    if (!pool.hasWorked && !this.#isStopping && (error instanceof WrongProgram || this.#settings.untilEmpty))
      this.#onFailure(error);
    else this.#log("error", messageOf(error));
    // With `untilEmpty`, a delayed job would be left behind.
    for (const job of jobs) {
      if (this.#isStopping || this.#settings.untilEmpty) this.release(job);
      else this.end(job, { ok: false, error: new Snooze(START_FAILURE_DELAY_MS, { cause: error }) });
    }
    await sleep(this.#isStopping ? 0 : START_FAILURE_PAUSE_MS);
  }

  /** Starts the timeouts of the jobs that this worker may still run, and returns these jobs. */
  #start(handler: Handler, jobs: RunningJob[], isIsolated: boolean): RunningJob[] {
    return jobs.filter((job) => {
      const held = this.#held.get(job.lease);
      // After a stop, only a handler of many jobs is still called, with the jobs that were gathered until
      // then.
      if (!held || (this.#isStopping && !handler.many) || !take(held.claim, "main")) return this.release(job);
      if (job.firstStopReason) return this.end(job, { ok: false, error: job.firstStopReason });
      held.isIsolated = isIsolated;
      job.start();
      return true;
    });
  }

  /**
   * Calls `onStuck` once all jobs of a call were told to stop and `ms` have passed. Returns a function that
   * cancels the timer.
   */
  #whenStuck(jobs: RunningJob[], ms: number, onStuck: () => void, host?: JobProcess): () => void {
    let timer: NodeJS.Timeout | undefined;
    const onTime = (): void => {
      if (ms < UNWIND_MS && jobs.some(({ isSuspended }) => isSuspended)) timer = setTimeout(onStuck, UNWIND_MS).unref();
      else onStuck();
    };
    const check = (): void => {
      if (jobs.every(({ stopReason, hasEnded }) => stopReason || hasEnded))
        timer ??= setTimeout(onTime, Math.min(ms, TIMER_MS_MAX)).unref();
    };
    for (const job of jobs) {
      // V8 allocates a function that is assigned directly to a property in the old generation, where it would keep the
      // ended job alive.
      const onStop: RunningJob["onStop"] = (reason) => {
        // Once the outcome is decided, the timeout only limits the time in which the process cleans up.
        if (reason instanceof TimedOut && !job.hasSettled && !host?.decided.has(job.lease))
          this.#log("warn", `${subjectOf([job])} has timed out; its signal is aborted`);
        host?.stop(job, reason);
        check();
      };
      job.onStop = onStop;
    }
    return () => clearTimeout(timer);
  }

  /**
   * Ends the jobs of a call that ignores their signals. Returns for how many milliseconds the call still counts as
   * running, or undefined if a stopping worker has already ended the jobs.
   */
  #abandon(slots: Slots, jobs: RunningJob[]): number | undefined {
    const open = jobs.filter(({ hasEnded }) => !hasEnded);
    if (open.length === 0) return undefined;
    const { stuckTimeoutMs } = this.#settings;
    open[0].context?.subprocesses?.endNow(open);
    for (const job of open)
      this.#leave(job, `the handler was still running ${stuckTimeoutMs} ms later, and the worker abandoned it`);
    const problem = `the handler of ${subjectOf(open)} is still running ${stuckTimeoutMs} ms after job.signal was aborted`;
    slots.abandoned++;
    slots.wake();
    // After an uncaught error, the callback that has thrown was probably the one that would have settled the
    // handler's promise. Nothing is running then, so the call does not count against the limit.
    const hasThrown = open.some(({ firstStopReason }) => isUncaught(firstStopReason));
    if (hasThrown || slots.abandoned <= slots.abandonedMax) {
      this.#log("warn", `${problem}; it is abandoned, and its slot is free`);
      return hasThrown ? 0 : Infinity;
    }
    const keptMs = stuckTimeoutMs * KEPT_SLOT_STUCK_TIMEOUTS;
    this.#log(
      "error",
      `${problem}; it keeps its slot for up to ${keptMs} ms, because ${slots.abandonedMax} abandoned handlers are running; restart the worker`,
    );
    return keptMs;
  }

  /** Ends a job whose handler is still running. */
  #leave(job: RunningJob, note: string): void {
    this.hasLeftHandlers = true;
    // Forget the call, because its handler may never end and would otherwise stay in memory.
    if (job.context) runningCalls.delete(job.context);
    job.telemetry?.end(job, { ok: false, error: job.firstStopReason });
    this.end(job, { ok: false, error: job.firstStopReason }, note);
    job.abort(new LeaseLost("the worker has abandoned the handler"));
  }

  /**
   * Reports the outcome of a job, unless the job has already ended. `note` says what has happened to a
   * handler that did not stop by itself.
   */
  end(job: RunningJob, outcome: Outcome, note?: string): void {
    if (!job.hasEnded) this.#report(job, conclude(job, outcome, this.#log, note));
  }

  /** Releases a job that has not started, so that it returns to its queue. */
  release(job: RunningJob): void {
    this.#report(job, RELEASE);
  }

  #report(job: RunningJob, report: Report | undefined): void {
    const held = this.#held.get(job.lease);
    if (!held) return;
    job.end();
    // A suspended job has no report, because the server has already ended its lease. The call fails only if
    // the network thread has crashed, which `Worker` handles.
    if (!report) this.#network.call("forget", job.lease).catch(() => {});
    else if (take(held.claim, "main")) this.#network.report(job.lease, report);
    this.#held.delete(job.lease);
    this.activity++;
    this.#onEnd();
  }

  /** Tells the handlers that the worker is stopping. They may still finish. */
  announceStop(): void {
    this.#isStopping = true;
    for (const { job } of this.#held.values()) job.announceStop();
    this.#pool?.announceStop();
  }

  /** Resolves when all jobs have ended. */
  allEnded(): Promise<void> {
    return this.#until(() => this.#held.size === 0);
  }

  /** Aborts the signals of all jobs. Resolves when the handlers that can notice this have ended. */
  interruptAll(): Promise<void> {
    const held = this.#held.values();
    for (const { job } of held) {
      if (!job.hasStarted) this.release(job);
      else if (!job.stopReason) job.abort(new Interrupted());
    }
    return this.#until(() => held.every(({ job, isIsolated }) => job.hasEnded || !(isIsolated || job.canNoticeStop)));
  }

  /**
   * Kills the job processes. The signals are sent synchronously, and the promise resolves when the processes
   * have ended.
   */
  async killProcesses(): Promise<void> {
    await this.#pool?.killAll();
  }

  #killSubprocesses(): void {
    const jobs = this.#held.values().map(({ job }) => job);
    const calls = new Set(jobs.flatMap(({ context }) => context ?? []));
    const killed = [...calls].filter((call) =>
      call.subprocesses?.killAll(jobs.filter(({ context }) => context === call)),
    );
    // A killed subprocess may have been shared, so any job may have been using it.
    if (killed.length > 0) for (const job of jobs) job.mayHaveLostSubprocess = true;
  }

  /**
   * Ends the jobs that are left after `interruptAll`. Their processes are killed first, because the jobs may then start
   * elsewhere.
   */
  async close(): Promise<void> {
    this.#killSubprocesses();
    await this.killProcesses();
    for (const { job } of this.#held.values()) {
      if (job.hasStarted) this.#leave(job, "the handler was still running when the worker stopped");
      else this.release(job);
    }
  }

  /**
   * Resolves when the condition holds after a job has ended. A new call replaces the previous one, which is
   * enough because the stages of a stop follow each other.
   */
  #until(isReached: () => boolean): Promise<void> {
    return new Promise((resolve) => (this.#onEnd = () => void (isReached() && resolve()))());
  }
}

// The state machine of one run of a handler that uses steps.
//
// Every event calls `notify`. Once the handler has reacted to it, `#advance` resumes the code that waits for a
// condition, or else lets the open waits act.

import { setImmediate } from "node:timers";
import type { Producer } from "../../client/producer.js";
import { Dead, hasCode, messageOf, parseValue, quote, within } from "../../common.js";
import { subjectOf } from "../call-context.js";
import type { RunningJob } from "../running-job.js";
import { Cancelled, LeaseLost } from "../stop-reasons.js";
import { AbortedCalls } from "./aborted-calls.js";
import { Calls } from "./calls.js";
import { CaughtFailures } from "./caught.js";
import { DeferredRecords } from "./deferred.js";
import { LateCalls } from "./late-calls.js";
import { Names } from "./names.js";
import { OpenWaits } from "./open-waits.js";
import { StepOrder } from "./order.js";
import type { Operation } from "./place.js";
import { Races } from "./races.js";
import { ON_CANCEL_HEADER, type StepBackend } from "./step-backend.js";
import { Unwinding } from "./unwinding.js";
import { StepValues, type Table } from "./values.js";
import { WatchedPromise } from "./watched-promise.js";

/** Is thrown inside an operation to abort it after the run has ended. The handler never sees it. */
export const RUN_HAS_ENDED = Symbol("the run has ended");

/**
 * How long an error or the end of a run waits for concurrent steps. There is a limit, because one of these
 * steps may be waiting for that error or end.
 */
export const SIBLINGS_WAIT_MS = 60_000;

/**
 * The phases of a run, which only moves down this list. From `releasing` on, the run ends as soon as no step
 * is running.
 */
const PHASES = [
  "running",
  // The job's expiry has passed, so no further step begins.
  "expired",
  // A step was not begun because the worker is stopping or the job has expired. The job returns to its queue,
  // because a suspension would delay that step.
  "releasing",
  // A save has shown that the job was cancelled. Its compensation follows in the next run.
  "cancelled",
  // The job was cancelled, and the server has already ended the lease.
  "revoked",
  "misused",
] as const;
type Phase = (typeof PHASES)[number];

const WAIT_METHODS = ["sleep", "sleepUntil", "waitFor", "waitForFirst", "receive", "runAll"];
/**
 * These methods get the prefix of a compensation with its own names. The other waits keep their names,
 * because applications send signals to them.
 */
const PREFIXED_METHODS = ["step", "tryStep", "loop", "sleep", "sleepUntil", "runAll"];
/** These methods get the prefix of a loop with its own names. */
const TURN_METHODS = [...PREFIXED_METHODS, "patched", "waitForFirst"];

export class StepRun {
  readonly job: RunningJob;
  readonly producer: Producer;
  readonly backend: StepBackend;
  readonly values: StepValues;
  readonly waits: OpenWaits;
  readonly lateCalls: LateCalls;
  readonly order = new StepOrder(this);
  readonly unwinding = new Unwinding();
  readonly deferred = new DeferredRecords(this);
  readonly caught = new CaughtFailures(this);
  readonly aborted = new AbortedCalls(this);
  readonly races = new Races(this);
  readonly names = new Names();
  readonly calls = new Calls(this);
  /** The header `windlass-on-cancel`, or `compensating` once only the function of `onCancel` may run. */
  onCancelState: string | undefined;
  /** Tells the draws of this run apart, so that the server recognises a repeated request. */
  drawCount = 0;
  #phase: Phase = "running";
  /**
   * An error that ends the run even if the handler catches it: a misuse, or the error with which a `tryStep`
   * has snoozed.
   */
  #verdict: unknown;
  #hasHandlerEnded = false;
  /** Whether the handler has returned with no call pending, so that a further call is no reaction to its end. */
  #hasReturnedIdle = false;
  /** The number of reasons for which no step may start, such as a request that may suspend the job. */
  #holds = 0;
  readonly #conditions = new Map<() => void, () => boolean>();
  #tick: NodeJS.Immediate | undefined;
  #delayWarning: Promise<unknown> | undefined;

  constructor(job: RunningJob, producer: Producer, backend: StepBackend) {
    this.job = job;
    this.producer = producer;
    this.backend = backend;
    this.values = new StepValues(backend, job.headers);
    this.waits = new OpenWaits(this);
    this.lateCalls = new LateCalls(this);
    this.onCancelState = job.headers[ON_CANCEL_HEADER];
  }

  get isWoken(): boolean {
    return this.onCancelState === "woken" || this.onCancelState === "compensating";
  }

  get isMisused(): boolean {
    return this.#phase === "misused";
  }

  readonly isIdle = (): boolean => this.calls.running.size === 0;

  readonly notify = (): void => {
    this.#tick ??= setImmediate(() => this.#advance());
  };

  #advance(): void {
    this.#tick = this.races.settled = undefined;
    for (const [resume, isMet] of this.#conditions) {
      if (!this.job.isInterrupted && !isMet()) continue;
      this.#conditions.delete(resume);
      resume();
      this.notify();
    }
    if (this.#tick) return;
    // After the loss of the lease, the server may have stored an earlier outcome that this run will never
    // learn of, so the queued outcomes must not return.
    const isOrderLost = this.job.stopReason instanceof LeaseLost && this.order.isOn;
    if (isOrderLost) this.order.rejectAll(this.job.stopReason);
    // In an ordered run, the waits stay open during `releasing`, because the steps that are still finishing
    // must be ordered against them.
    const endOfWaits = this.order.isOn ? "cancelled" : "releasing";
    if (this.job.isInterrupted || this.#hasHandlerEnded || this.#hasReached(endOfWaits)) {
      this.waits.rejectAll(RUN_HAS_ENDED);
      this.order.releaseFirst();
    } else if (isOrderLost) {
      this.waits.rejectAll(this.job.stopReason);
    } else if (this.#holds === 0 && ![...this.calls.running].some(({ isWait }) => isWait)) {
      // No wait may act while a `runAll` is still starting its children, because it may be in a race with the
      // open waits.
      this.waits.advance();
    }
  }

  /** Resolves when the condition holds after the handler has reacted to an event, or when the run has ended. */
  until(isMet: () => boolean): Promise<void> {
    this.notify();
    return new Promise((resume) => this.#conditions.set(resume, isMet));
  }

  /** Moves to a later phase. The running steps finish first, so that the next run does not repeat them. */
  async enter(phase: Phase): Promise<void> {
    if (this.#hasReached(phase)) return;
    this.#phase = phase;
    if (phase === "expired") return;
    this.explainDelay();
    // After a misuse, do not wait for a step whose inner step was abandoned, because it may never end.
    if (phase === "misused")
      await within(
        this.until(() => [...this.calls.running].every((step) => step.wasAbandoned)),
        SIBLINGS_WAIT_MS,
      );
    else await this.until(this.isIdle);

    if (this.#phase !== phase || this.job.isInterrupted || this.job.hasReturned) return;
    if (phase === "misused") this.job.interrupt(this.#verdict);
    else if (phase === "revoked") this.job.suspend();
    else if (!this.#hasHandlerEnded) this.job.release();
  }

  #hasReached(phase: Phase): boolean {
    return PHASES.indexOf(this.#phase) >= PHASES.indexOf(phase);
  }

  /**
   * Starts one call of a step method, and returns the promise for the handler. If the run ends first, that
   * promise rejects with `RunEnded`.
   */
  begin<Value>(method: string, name: string, perform: (operation: Operation) => Promise<Value>): Promise<Value> {
    const { isLost, ...place } = this.calls.place();
    const hasName = typeof name === "string";
    if (hasName && place.isCompensation && PREFIXED_METHODS.includes(method)) name = this.names.undoPrefix + name;
    const operation: Operation = {
      method,
      givenName: name,
      name: (hasName && name && TURN_METHODS.includes(method) && this.calls.currentTurn?.storedName(name)) || name,
      wasInRace: this.races.settled?.wasInRace,
      label: `${method}(${hasName ? quote(name) : ""})`,
      isWait: WAIT_METHODS.includes(method),
      ...place,
    };
    if (this.onCancelState === "compensating" && !place.isCompensation && !this.job.isInterrupted)
      this.warn(
        `${operation.label} does not run, because the job was cancelled and the call is not in the function of onCancel()`,
      );
    if (this.#hasReturnedIdle && !this.job.isInterrupted) this.#noteCallAfterReturn(operation);
    if (hasName) this.lateCalls.noteCall(operation);
    this.order.noteCall(operation);
    const promise = WatchedPromise.of(
      this.#isOver(operation) ? this.#abandon(operation, true) : this.#perform(operation, isLost, perform),
    );
    promise.ignoreRejection();
    promise.onAwait = () => {
      this.calls.unawaited.delete(operation);
      if (!operation.isWait || !this.calls.pending.has(operation)) return;
      this.waits.otherWork.stop();
      this.notify();
    };
    return (operation.promise = promise);
  }

  #noteCallAfterReturn({ label }: Operation): void {
    const text = `${label} does not run, because the handler has returned without waiting for it; await each branch, for example with Promise.all(items.map(…))`;
    // The loser of a race may still reach a step.
    if (!this.races.hasAny) this.job.lateError ??= new Dead(text);
    this.warnOnce("call after return", text);
  }

  async #perform<Value>(
    operation: Operation,
    isLost: boolean,
    perform: (operation: Operation) => Promise<Value>,
  ): Promise<Value> {
    let mayDecideRace = operation.isWait;
    try {
      this.calls.add(operation, isLost);
      if (operation.isWait) {
        this.checkNotInStep(operation);
        this.caught.noteWait();
        await this.checkAwaited(operation);
      }
      if (!this.aborted.isEmpty && !operation.inside) await this.aborted.flush();
      const value = await perform(operation);
      if (!this.#isHidden(operation)) return value;
    } catch (error) {
      mayDecideRace = true;
      if (error !== RUN_HAS_ENDED && !this.#isHidden(operation)) throw error;
    } finally {
      this.#settle(operation, mayDecideRace);
    }
    return this.#abandon(operation);
  }

  #settle(operation: Operation, mayDecideRace: boolean): void {
    this.calls.pending.delete(operation);
    this.calls.loops.delete(operation);
    this.notify();
    if (operation.inside || this.job.isInterrupted) return;
    this.waits.noteResumed();
    this.races.settled = operation;
    // Calls with the same label do not count as rivals, because concurrent calls of `receive` for one series
    // each get a signal.
    if (mayDecideRace)
      for (const other of this.calls.pending) other.mayHaveLost ||= other.isWait && other.label !== operation.label;
  }

  /** Returns whether the handler can still use the outcome of an open wait. */
  needs(operation: Operation): boolean {
    if (operation.isAborted) return false;
    return !(operation.isWait && operation.promise?.hasLost) && !operation.turn?.hasEnded && !this.#isHidden(operation);
  }

  /** Runs work that a suspension must not interrupt. */
  async work<Value>(operation: Operation, run: () => Promise<Value>): Promise<Value> {
    while (this.#holds > 0 && !this.job.isInterrupted) await this.until(() => this.#holds === 0);
    if (this.#isOver(operation)) throw RUN_HAS_ENDED;
    if (this.#verdict && !operation.inside) throw this.#verdict;
    return this.track(operation, run);
  }

  async track<Value>(operation: Operation, run: () => Promise<Value>): Promise<Value> {
    this.calls.running.add(operation);
    try {
      return await run();
    } catch (error) {
      this.noteError(error);
      throw error;
    } finally {
      this.calls.running.delete(operation);
      this.notify();
    }
  }

  /** Await this before new work begins or is stored, while the operation is running. */
  async goOn(operation: Operation): Promise<void> {
    await this.caught.goOn(operation);
    if (!this.job.stopReason) await this.deferred.flush();
  }

  /** Call this with the error of a request, which may show that the lease has ended. */
  noteError(error: unknown): void {
    if (!hasCode(error, "stale_lease")) return;
    if (this.onCancelState === "wake") void this.enter("revoked");
    else this.job.applyState("lost");
  }

  holdSteps<Value>(work: Promise<Value>): Promise<Value> {
    this.#holds++;
    return work.finally(() => {
      this.#holds--;
      this.notify();
    });
  }

  /**
   * Sends a request that may suspend the job, and ends the run if it does. `send` returns whether the job was
   * suspended.
   */
  async maySuspend(operation: Operation, send: () => Promise<boolean>): Promise<void> {
    this.job.isWaitInFlight = true;
    // `stale_lease` counts as a suspension. Either the job was cancelled and woken, or an earlier try of the
    // request has suspended it and the response was lost.
    const sending = send()
      .catch((error) => hasCode(error, "stale_lease") || Promise.reject(error))
      .then((isSuspended) => isSuspended && this.job.suspend())
      .finally(() => (this.job.isWaitInFlight = false));
    await this.holdSteps(this.track(operation, () => sending));
    if (this.job.isInterrupted) throw RUN_HAS_ENDED;
  }

  /** Call this before the function of a step or the turn of a loop. It throws if new work must not begin. */
  checkMayWork(operation: Operation): void {
    if (this.#isHidden(operation) || (this.#hasReached("cancelled") && !operation.inside)) throw RUN_HAS_ENDED;
    if (this.#phase === "revoked") throw new LeaseLost("the job's lease has ended");
    if (this.job.stopReason) for (let outer = operation.inside; outer; outer = outer.inside) outer.wasStopped = true;
    this.#checkNotStopped(operation);
    // A step inside another one is part of work that has already begun.
    if ((this.job.isWorkerStopping || this.#hasReached("expired")) && !operation.inside) {
      void this.enter("releasing");
      throw RUN_HAS_ENDED;
    }
  }

  /** Throws if a wait must not begin. */
  checkMayWait(operation: Operation): void {
    if (this.#isOver(operation) || this.#hasReached("releasing")) throw RUN_HAS_ENDED;
    if (this.#verdict) throw this.#verdict;
    this.#checkNotStopped(operation);
  }

  #checkNotStopped({ label }: Operation): void {
    // The job was cancelled, and the handler has not reached `onCancel` yet. All steps and waits before that
    // call had finished in an earlier run, so an unfinished one is new work.
    if (this.onCancelState === "woken")
      this.refuse(
        `the job was cancelled, but its handler has reached the unfinished ${label} before onCancel(); call onCancel() first and retry the job, or terminate it`,
      );
    this.job.throwIfStopped();
  }

  checkNotInStep({ label, inside }: Operation): void {
    if (inside)
      this.refuse(`${label} is inside ${inside.label}, but a step cannot be suspended; wait between the steps`);
  }

  /**
   * Refuses an operation that the handler does not await, and holds back all steps until that is known. A
   * wait is not refused, because it may be awaited later.
   */
  async checkAwaited(operation: Operation): Promise<void> {
    await this.holdSteps(this.until(() => true));
    if (!operation.isWait && this.calls.unawaited.has(operation) && !this.#hasHandlerEnded)
      this.refuse(`${operation.label} is not awaited; write await before it`);
  }

  /**
   * Makes a snooze from a `tryStep` end the run even if the handler catches it. The step has no outcome yet,
   * so the handler must neither continue nor undo its work.
   */
  keepSnooze({ inside }: Operation, error: unknown): void {
    if (!inside && !this.#hasHandlerEnded) this.#verdict ??= error;
  }

  /** Lets no further step or wait begin. */
  close(hasFailed: boolean): void {
    this.#hasHandlerEnded = true;
    this.#hasReturnedIdle = !hasFailed && this.calls.pending.size === 0;
    this.notify();
  }

  /**
   * Call this when the handler has ended, or, with `isCompensation`, when the function of `onCancel` has. It
   * lets the running steps finish, so that the next attempt does not repeat them.
   */
  async finish(failure: { error: unknown } | undefined, isCompensation = false): Promise<void> {
    this.close(!!failure);
    const subject = isCompensation ? "the function of onCancel()" : "the handler";
    const lost = this.calls.lostWork();
    const isOwn = (call: Operation): boolean => !lost.has(call) && (call.isCompensation || !isCompensation);
    const forgotten = !failure && this.calls.forgottenBy(subject, isOwn);
    this.deferred.drop();
    if (!this.isIdle()) await this.until(this.isIdle);
    if (!failure) this.caught.forget();
    // If this request fails, the next run replays the failure and withdraws it then.
    else if (!this.job.isInterrupted) await this.caught.withdraw(failure.error).catch(() => {});
    if (this.#phase === "cancelled") this.job.release();
    // The server does not interrupt a job with a compensation, so a failed handler may have been cancelled
    // without knowing it. The server then runs the compensation instead of a retry.
    const mayBeCancelled = failure && this.onCancelState && !this.isWoken && !this.job.isInterrupted;
    if (mayBeCancelled && (await this.backend.isCancelRequested().catch(() => false))) this.job.abort(new Cancelled());
    if (this.#verdict) throw this.#verdict;
    if (forgotten) throw new Dead(forgotten);
  }

  /**
   * Ends the run because of a misuse. A text makes the job dead. The handler cannot catch the error, because it
   * might then undo work that has not failed.
   */
  refuse(error: string | Error): never {
    this.endWith(typeof error === "string" ? new Dead(error) : error);
    throw RUN_HAS_ENDED;
  }

  /** Ends the run with an error that the handler cannot catch. */
  endWith(error: Error): void {
    if (this.#phase !== "misused") this.#verdict = error;
    void this.enter("misused");
  }

  /** Returns the value of `check`, or refuses with its error. */
  checked<Value>(check: () => Value): Value {
    try {
      return check();
    } catch (error) {
      return this.refuse(messageOf(error));
    }
  }

  /** Fails the attempt after the running steps have finished. The handler cannot catch this error. */
  async fail(error: unknown): Promise<never> {
    await this.finish({ error }).catch((earlier) => (error = earlier));
    this.job.interrupt(error);
    throw RUN_HAS_ENDED;
  }

  claim(operation: Operation, table: Table, name = operation.name): void {
    this.checked(() => this.names.claim(table, name, operation, this.calls.turns.size > 0));
  }

  decode(name: string, json: string): unknown {
    return parseValue(`${name}: value`, json, this.producer.options);
  }

  warn(message: string): void {
    this.producer.log("warn", `${subjectOf([this.job])}: ${message}`);
  }

  /** Logs one warning for each topic and kind. */
  warnOnce(topic: string, message: string): void {
    this.producer.warnOnce(`${subjectOf([this.job])}: ${message}`, `${topic}:${this.job.kind}`);
  }

  /**
   * Logs a warning if a step keeps the run from ending for too long. The step may be in a deadlock with a
   * branch that waits for the end of the run.
   */
  explainDelay(): void {
    if (this.#delayWarning) return;
    const timer = setTimeout(() => {
      const [step] = this.calls.running;
      this.warn(
        `the run ends once ${step?.label} has; that never happens if it needs a lock or connection that a waiting branch holds`,
      );
      if (this.#phase === "cancelled") this.unwinding.begin();
    }, SIBLINGS_WAIT_MS).unref();
    this.#delayWarning = this.until(this.isIdle).then(() => {
      clearTimeout(timer);
      this.#delayWarning = undefined;
    });
  }

  #abandon({ inside }: Operation, isNew = false): Promise<never> {
    for (let outer = inside; outer; outer = outer.inside) outer.wasAbandoned = true;
    this.notify();
    return this.unwinding.abandon(isNew).finally(this.lateCalls.ignoreReactions);
  }

  /** Returns whether the handler must not get the outcome of the operation. */
  #isHidden({ inside, isCompensation }: Operation): boolean {
    if (this.job.isInterrupted || this.#phase === "misused") return true;
    if (this.onCancelState === "compensating") return !isCompensation;
    // After a cancellation, a step's outcome still returns while other steps are running. They may need its
    // value, or a lock that its caller holds.
    return !inside && this.#hasReached(this.isIdle() ? "cancelled" : "revoked");
  }

  /**
   * Returns whether the operation must not begin. After the end of the handler or a cancellation, only calls
   * inside a running step may begin.
   */
  #isOver(operation: Operation): boolean {
    return this.#isHidden(operation) || ((this.#hasHandlerEnded || this.#hasReached("cancelled")) && !operation.inside);
  }
}

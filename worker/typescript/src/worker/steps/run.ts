// Coordinates the steps and waits of one run of a handler, and detects their misuse.

import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import type { Producer } from "../../client/producer.js";
import { Dead, deadlineIn, hasCode, messageOf, never, parseValue, quote, within } from "../../common.js";
import { checks } from "../../development.js";
import type { Keys } from "../../workflow/additions.js";
import { currentCall, subjectOf } from "../call-context.js";
import type { RunningJob } from "../running-job.js";
import { LeaseLost } from "../stop-reasons.js";
import { BIND_ADVICE, Names, type Turn } from "./names.js";
import { currentPlace, isWithin, type Operation, type Place } from "./place.js";
import { ON_CANCEL_HEADER, type StepBackend } from "./step-backend.js";
import { UnreadSignals } from "./stored-series.js";
import { StepValues, type Table } from "./values.js";
import { watch } from "./watched-promise.js";

/** Unwinds an operation after the run has ended. The handler never sees it. */
export const RUN_HAS_ENDED = Symbol("the run has ended");
/** Unwinds work that must not begin because the worker is stopping. The handler never sees it. */
const WORKER_IS_STOPPING = Symbol("the worker is stopping");

/** A call of these methods can be unfinished without having an entry in `#running`. */
const LONG_METHODS = ["tryStep", "loop", "onCancel"];
/** These methods do the same inside and outside of a turn. */
const TURNLESS_METHODS = ["save", "saved"];

/** How long one run holds back `StepFailed` for other steps. One of them may wait for that error. */
const SIBLINGS_WAIT_MS = 60_000;
/** A wait beside a failed step suspends the job only after the handler has been idle for this time. */
const QUIET_MS = 2_000;
const POLL_MS = 10;

export class StepRun {
  readonly job: RunningJob;
  readonly producer: Producer;
  readonly backend: StepBackend;
  readonly values: StepValues;
  readonly unread: UnreadSignals;
  readonly names = new Names();
  /**
   * By the step that adds the jobs. A finished step is skipped, so its additions must not shift the keys of the others.
   */
  readonly batchKeys = new Map<string, Keys>();
  /** The turns whose functions are running, in the order of their start. */
  readonly openTurns = new Set<Turn>();
  /** The steps whose last call has thrown an error into the handler. */
  readonly failedSteps = new Set<string>();
  /** The first step that has begun after such an error. */
  #stepAfterError: Operation | undefined;
  /** The number of methods that the handler has called. */
  calls = 0;
  /** Whether the server may have suspended the job without the response having arrived. */
  isWaitInFlight = false;
  /** The value of the header `windlass-on-cancel` on the server. */
  onCancelState: string | undefined;
  hasCalledOnCancel = false;
  readonly #owner = Symbol();
  /** The loops among the pending operations. */
  readonly #loops = new Set<Operation>();
  readonly #unawaited = new Set<Operation>();
  /** The operations that have not settled. The promises never reject. */
  readonly #pending = new Map<Operation, Promise<unknown>>();
  /** The work that a wait and the end of the run must wait for. The promises never reject. */
  readonly #running = new Map<Operation, Promise<unknown>>();
  /**
   * No step starts while this set has a promise, because a wait may still suspend the job or prove to lack its `await`.
   */
  readonly #gates = new Set<Promise<unknown>>();
  /** The wait that the handler has called. */
  #wait: Operation | undefined;
  #hasHandlerEnded = false;
  #isCompensating = false;
  /** Whether the server has ended the lease of a job that asked to be woken. */
  #hasLeaseEnded = false;
  /** Whether a save has shown that the job was cancelled. The run ends once no step is running. */
  #isCancelled = false;
  #settledAt = 0;
  #misuse: Dead | undefined;
  /**
   * The error with which a `tryStep` has snoozed the job. Later steps and waits throw it, and it is the outcome of the
   * run.
   */
  #snooze: unknown;
  #hasWarnedOfDelay = false;
  /**
   * Whether a step was left for the next run. A wait must then not suspend the job, because that would delay the step.
   */
  #isReleasing = false;

  constructor(job: RunningJob, producer: Producer, backend: StepBackend) {
    this.job = job;
    this.producer = producer;
    this.backend = backend;
    this.values = new StepValues(backend, "windlass-steps" in job.headers);
    this.unread = new UnreadSignals(this.values);
    this.onCancelState = job.headers[ON_CANCEL_HEADER];
  }

  /** Runs a call of the handler. The promise is abandoned if the run ends first. */
  begin<Value>(
    method: string,
    name: string | undefined,
    run: (operation: Operation) => Promise<Value>,
  ): Promise<Value> {
    const operation: Operation = {
      method,
      label: `${method}(${typeof name === "string" ? JSON.stringify(name) : ""})`,
      ...this.#place(),
    };
    const misplacement = TURNLESS_METHODS.includes(method) ? undefined : this.#findTurn(operation);
    if (this.#isCompensating && !operation.isCompensation && !this.job.isInterrupted) {
      this.warn(
        `${operation.label} does not run, because the job was cancelled and the call is not in the function of onCancel()`,
      );
    }
    if (this.#isOver(operation)) return watch(this.#abandon(operation, true), () => {});
    this.calls++;
    if (
      this.failedSteps.size > 0 &&
      !operation.inside &&
      (method === "step" || method === "tryStep") &&
      !this.failedSteps.has(name ?? "")
    )
      this.#stepAfterError ??= operation;
    this.#unawaited.add(operation);
    if (method === "loop") this.#loops.add(operation);
    const refusal = misplacement && (async (): Promise<never> => this.refuse(misplacement));
    const work = (refusal || run)(operation).catch((error) =>
      error === WORKER_IS_STOPPING ? this.#releaseJob() : Promise.reject(error),
    );
    const settle = (): void => {
      this.#pending.delete(operation);
      this.#loops.delete(operation);
      this.#settledAt = performance.now();
    };
    this.#pending.set(operation, work.then(settle, settle));
    const outcome = work.then(
      (value) => (this.#isHidden(operation) ? this.#abandon(operation) : value),
      (error) =>
        error === RUN_HAS_ENDED || this.#isHidden(operation) ? this.#abandon(operation) : Promise.reject(error),
    );
    return watch(outcome, () => this.#unawaited.delete(operation));
  }

  /** Like `begin`, for a method that may suspend the job. */
  beginWait<Value>(method: string, name: string, run: (operation: Operation) => Promise<Value>): Promise<Value> {
    return this.begin(method, name, async (operation) => {
      this.checkNotInStep(operation);
      if (this.#wait && this.#unawaited.has(this.#wait)) await Promise.all(this.#gates);
      if (this.#wait) {
        const advice = "use waitForFirst(), the option timeout, or one runAll() for all jobs";
        this.refuse(
          `${operation.label} began during ${this.#wait.label}, but a job has one wait at a time, also in Promise.all and Promise.race; ${advice}`,
        );
      }
      this.#wait = operation;
      try {
        await this.checkAwaited(operation);
        return await run(operation);
      } finally {
        if (this.#wait === operation) this.#wait = undefined;
      }
    });
  }

  /** Calls a function of the handler. The methods that it calls have the place of `operation`, with these changes. */
  within<Value>({ inside, turn, isCompensation }: Operation, changes: Partial<Place>, run: () => Value): Value {
    return currentPlace.run({ owner: this.#owner, inside, turn, isCompensation, ...changes }, run);
  }

  /** Call this before the function of a step or the turn of a loop. It throws if new work must not begin. */
  checkMayWork(operation: Operation): void {
    if (this.#isHidden(operation) || (this.#isCancelled && !operation.inside)) throw RUN_HAS_ENDED;
    if (this.#hasLeaseEnded) throw new LeaseLost("the job's lease has ended");
    this.#checkNotCancelled(operation);
    if (this.job.stopReason) for (let outer = operation.inside; outer; outer = outer.inside) outer.wasStopped = true;
    this.job.throwIfStopped();
    // A step inside another one is part of work that has already begun.
    if (this.job.isWorkerStopping && !operation.inside) {
      this.#isReleasing = true;
      throw WORKER_IS_STOPPING;
    }
  }

  /** Throws if a wait must not begin. */
  checkMayWait(operation: Operation): void {
    if (this.#isOver(operation) || this.#isReleasing) throw RUN_HAS_ENDED;
    if (this.#snooze) throw this.#snooze;
    this.#checkNotCancelled(operation);
    this.job.throwIfStopped();
  }

  checkNotInStep({ label, inside }: Operation): void {
    if (inside)
      this.refuse(`${label} is inside ${inside.label}, but a step cannot be suspended; wait between the steps`);
  }

  /** Holds back all steps until it is known whether the handler awaits the operation. */
  checkAwaited(operation: Operation): Promise<void> {
    const check = (): void => {
      if (this.#unawaited.has(operation) && !this.#hasHandlerEnded)
        this.refuse(`${operation.label} is not awaited; write await before it`);
    };
    return this.withGateClosed(nextTurn().then(check));
  }

  /** The names of a turn are about to be deleted, so all of its calls must have ended. */
  checkTurnIsComplete(loop: Operation, turn: Turn): void {
    const forgotten = [...this.#unawaited, ...this.#pending.keys()].find(
      (operation) => operation.turn === turn && !operation.isSetAside,
    );
    if (forgotten) this.refuse(`${withoutWaiting(`a turn of ${loop.label}`, forgotten)}; ${BIND_ADVICE}`);
  }

  /** Runs work that a suspension must not interrupt. */
  async exclusiveOfWaits<Value>(operation: Operation, run: () => Promise<Value>): Promise<Value> {
    while (this.#gates.size > 0) await Promise.all(this.#gates);
    if (this.#isOver(operation)) throw RUN_HAS_ENDED;
    if (this.#snooze && !operation.inside) throw this.#snooze;
    return this.track(operation, run());
  }

  /**
   * Sends a wait once no step is running. The retries of `tryStep` go first, because the handler's wait may last for
   * days.
   */
  async exclusiveOfSteps<Value>(operation: Operation, send: () => Promise<Value>): Promise<Value> {
    const earlier = (): Promise<unknown>[] => [
      ...this.#running.values(),
      ...[...this.#pending].flatMap(([{ method }, settled]) =>
        method === "tryStep" && operation.method !== "tryStep" ? [settled] : [],
      ),
    ];
    // A step that has finished may start the next one of its branch.
    do {
      await this.#explainingDelay(Promise.all(earlier())).then(() => nextTurn());
      if (operation.isSetAside) await this.#quiet(operation);
      while (this.#hasEarlierBackoff(operation) && !this.#isOver(operation)) await sleep(POLL_MS);
    } while (earlier().length > 0);
    this.checkMayWait(operation);
    checks?.warnIfInTransaction(
      this,
      operation,
      `which ${this.job.unwinding ? "a suspension rolls back" : "would never end"}; wait between transactions`,
    );
    return this.withGateClosed(this.track(operation, send()));
  }

  /**
   * Waits while steps run, for at most this time, and returns the rest of it. Returns undefined if they have outlasted
   * it.
   */
  async restAfterSteps(timeMs: number): Promise<number | undefined> {
    if (this.#running.size === 0) return timeMs;
    const leftMs = deadlineIn(timeMs);
    return (await within(this.#runningEnded(), timeMs)) ? leftMs() : undefined;
  }

  /**
   * Holds back the last failure of a step until the steps beside it have ended, so that the handler knows what to undo.
   */
  async awaitSiblings(operation: Operation): Promise<void> {
    if (operation.inside) return;
    await nextTurn();
    operation.hasFailed = true;
    operation.onFailure?.();
    const steps = [...this.#pending].filter(([{ method }]) => method === "step" || method === "tryStep");
    const own = steps.findIndex(([other]) => other === operation);
    // Failures arrive in the order of the calls, so that every run catches the same one.
    const outcomes = steps.map(([other, settled], index) =>
      index < own ? settled : other.hasFailed || (other.outcome ??= outcomeOf(other, settled)),
    );
    let timer: NodeJS.Timeout | undefined;
    await Promise.race([
      Promise.all(outcomes),
      new Promise((resolve) => (timer = setTimeout(resolve, SIBLINGS_WAIT_MS).unref())),
    ]);
    clearTimeout(timer);
    await nextTurn();
    this.setWaitAside();
  }

  track<Value>(operation: Operation, work: Promise<Value>): Promise<Value> {
    const tracked = work.finally(() => this.#running.delete(operation));
    this.#running.set(
      operation,
      tracked.catch((error) => hasCode(error, "stale_lease") && this.#onStaleLease()),
    );
    return tracked;
  }

  withGateClosed<Value>(work: Promise<Value>): Promise<Value> {
    const gated = work.finally(() => this.#gates.delete(gate));
    const gate: Promise<unknown> = gated.catch(() => {});
    this.#gates.add(gate);
    return gated;
  }

  yieldToCancellation(): void {
    if (this.#isCancelled) return;
    this.#isCancelled = true;
    // A running step may need a lock that a blocked branch holds, and no timeout ends that wait.
    const timer = setTimeout(() => this.job.unwinding?.begin(), SIBLINGS_WAIT_MS).unref();
    this.#releaseJob().catch(() => clearTimeout(timer));
  }

  /**
   * Call this before the error of a step reaches the handler. `Promise.all` then rejects, and a suspension would delay
   * the undo.
   */
  setWaitAside(): void {
    if (this.#wait) this.#wait.isSetAside = true;
    this.#wait = undefined;
  }

  /**
   * The step has no outcome yet, so a handler that catches the error must neither go on without it nor undo its work.
   */
  keepSnooze({ inside }: Operation, error: unknown): void {
    if (!inside && !this.#hasHandlerEnded) this.#snooze ??= error;
  }

  /** From now on, only the calls in the function of `onCancel` run. */
  beginCompensation(): void {
    this.#isCompensating = true;
    this.#wait = undefined;
  }

  /**
   * Call this when the handler has ended, or with `isCompensation` the function of `onCancel`. It lets the running
   * steps finish, so that the next attempt does not repeat them.
   */
  async finish(hasReturned: boolean, isCompensation = false): Promise<void> {
    this.#hasHandlerEnded = true;
    const long = [...this.#pending.keys()].filter(
      ({ method, hasFailed }) => !hasFailed && LONG_METHODS.includes(method),
    );
    const open = hasReturned
      ? [...this.#unawaited, ...this.#running.keys(), ...(this.#wait ? [this.#wait] : []), ...long]
      : [];
    const forgotten = open.find((operation) => !operation.isSetAside && (operation.isCompensation || !isCompensation));
    while (this.#running.size > 0) await Promise.all(this.#running.values());
    if (this.#misuse) throw this.#misuse;
    if (this.#isCancelled) this.job.release();
    if (this.#snooze) throw this.#snooze;
    if (!hasReturned) this.#warnOfUndo();
    if (forgotten)
      throw new Dead(withoutWaiting(isCompensation ? "the function of onCancel()" : "the handler", forgotten));
  }

  claim(operation: Operation, table: Table, name: string): void {
    this.checked(() => this.names.claim(table, name, operation.method, operation.turn, this.openTurns.size > 0));
    if (operation.method !== "save")
      for (let outer = operation.inside; outer; outer = outer.inside) (outer.inner ??= new Set()).add(name);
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

  /** Returns the value of `check`, or refuses with its error. */
  checked<Value>(check: () => Value): Value {
    try {
      return check();
    } catch (error) {
      return this.refuse(messageOf(error));
    }
  }

  /**
   * Makes the job dead. The handler cannot catch a misuse, because its `catch` block may undo work that has not failed.
   */
  refuse(message: string): never {
    if (!this.#misuse) void this.#endAfterSteps((this.#misuse = new Dead(message)));
    throw RUN_HAS_ENDED;
  }

  /** Fails the attempt after the running steps have finished. The handler cannot catch this error either. */
  async fail(error: unknown): Promise<never> {
    this.job.interrupt(
      await this.finish(false).then(
        () => error,
        (earlier: unknown) => earlier,
      ),
    );
    throw RUN_HAS_ENDED;
  }

  #warnOfUndo(): void {
    const [failed] = this.failedSteps;
    if (failed === undefined || !this.#stepAfterError) return;
    const cause = `${this.#stepAfterError.label} has run after an error of step(${quote(failed)}), and a retry runs the failed step again`;
    this.warnOnce("undo", `${cause}; use tryStep(), which saves the error`);
  }

  /** A suspension for this backoff would also delay the steps whose next attempt is due sooner. */
  #hasEarlierBackoff({ retryAt = 0 }: Operation): boolean {
    return (
      retryAt > Date.now() &&
      [...this.#pending.keys()].some((other) => other.retryAt !== undefined && other.retryAt < retryAt)
    );
  }

  async #quiet(wait: Operation): Promise<void> {
    do {
      await sleep(POLL_MS);
      if (this.#isOver(wait) || wait.turn?.hasEnded) throw RUN_HAS_ENDED;
    } while (performance.now() < this.#settledAt + QUIET_MS || this.#wait);
  }

  /**
   * Lets the running steps finish, so that a retry does not repeat them. It skips those that contain an abandoned step,
   * which may never end.
   */
  async #endAfterSteps(misuse: Dead): Promise<void> {
    const deadline = performance.now() + SIBLINGS_WAIT_MS;
    while ([...this.#running.keys()].some(({ wasAbandoned }) => !wasAbandoned) && performance.now() < deadline)
      await sleep(POLL_MS);
    this.job.interrupt(misuse);
  }

  /** Names the step that keeps the run from ending, because it may be waiting for a branch that waits for that end. */
  #explainingDelay<Value>(waiting: Promise<Value>): Promise<Value> {
    const explain = (): void => {
      const [step] = this.#running.keys();
      if (!step || this.#hasWarnedOfDelay) return;
      this.#hasWarnedOfDelay = true;
      this.warn(
        `the run ends once ${step.label} has; that never happens if it needs a lock or connection that a waiting branch holds`,
      );
    };
    const timer = setTimeout(explain, SIBLINGS_WAIT_MS).unref();
    return waiting.finally(() => clearTimeout(timer));
  }

  #abandon({ inside }: Operation, isNew = false): Promise<never> {
    for (let outer = inside; outer; outer = outer.inside) outer.wasAbandoned = true;
    return this.job.unwinding?.abandon(isNew) ?? never();
  }

  #place(): Place {
    const place = currentPlace.getStore();
    if (place?.owner !== this.#owner)
      return { inside: undefined, turn: undefined, isCompensation: this.#isCompensating && this.#isContextLost };
    let { turn } = place;
    while (turn?.hasEnded) turn = turn.outer;
    return {
      inside: place.inside && this.#running.has(place.inside) ? place.inside : undefined,
      turn,
      isCompensation: place.isCompensation,
    };
  }

  /**
   * Whether the async context cannot be that of the caller. A limiter such as p-queue runs a callback in the context of
   * an earlier one, which may be that of another job, or of a turn or step that has ended.
   */
  get #isContextLost(): boolean {
    const place = currentPlace.getStore();
    if (place?.owner !== this.#owner) return currentCall.getStore() !== this.job.context;
    return !!place.turn?.hasEnded || (!!place.inside && !this.#running.has(place.inside));
  }

  /**
   * Gives the running turn to a call whose context is lost. Returns the misuse if another branch may have made that
   * call.
   */
  #findTurn(operation: Operation): string | undefined {
    const outside = [...this.openTurns].filter(({ loop }) => !isWithin(operation, loop));
    const innermost = outside.at(-1);
    if (innermost) {
      const hasBranches = outside.some(({ loop }) => loop.hasNeighbour);
      const { label } = innermost.loop;
      if (this.#isContextLost) {
        if (hasBranches)
          return `${operation.label} has lost its async context, and may or may not belong to ${label}; ${BIND_ADVICE}`;
        operation.turn = innermost;
      } else if (!hasBranches) {
        // The first call of another branch looks the same as a callback that a limiter runs in the handler's own
        // context.
        this.warnOnce(
          "outside of a turn",
          `${operation.label} is not part of the running turn of ${label}, so it runs only once; ${BIND_ADVICE}`,
        );
      }
    }
    for (const loop of this.#loops) loop.hasNeighbour ||= !isWithin(operation, loop);
    const isNeighbour = (other: Operation): boolean =>
      other.method !== "onCancel" && !TURNLESS_METHODS.includes(other.method) && !isWithin(operation, other);
    if (operation.method === "loop") operation.hasNeighbour = [...this.#pending.keys()].some(isNeighbour);
    return undefined;
  }

  /** All steps and waits before `onCancel` had finished when it was first called, so any other one is new work. */
  #checkNotCancelled({ label }: Operation): void {
    if (this.onCancelState !== "woken" || this.#isCompensating) return;
    this.refuse(
      `the job was cancelled, but its handler has reached the unfinished ${label} before onCancel(); call onCancel() first and retry the job, or terminate it`,
    );
  }

  #onStaleLease(): void {
    if (this.onCancelState !== "wake") return this.job.applyState("lost");
    // The compensation follows in another run. This one ends without a failure, and without aborting the other steps.
    this.#hasLeaseEnded = true;
    void this.#runningEnded().then(() => this.job.hasReturned || this.job.suspend());
  }

  /** Lets the running steps finish, and ends the run. An error of one of them reaches the handler first. */
  async #releaseJob(): Promise<never> {
    await this.#explainingDelay(this.#runningEnded());
    if (!this.#hasHandlerEnded && !this.job.isInterrupted) this.job.release();
    throw RUN_HAS_ENDED;
  }

  async #runningEnded(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running.values()).then(() => nextTurn());
  }

  /** Returns whether the handler must not get the outcome of the operation. */
  #isHidden({ inside, isCompensation }: Operation): boolean {
    // A step that still runs may need this one's value, or a lock of its caller.
    const isLast = this.#isCancelled && this.#running.size === 0;
    return (
      this.job.isInterrupted ||
      !!this.#misuse ||
      ((this.#hasLeaseEnded || isLast) && !inside) ||
      (this.#isCompensating && !isCompensation)
    );
  }

  /** After the end of the handler, only the steps that are still running may begin further ones. */
  #isOver(operation: Operation): boolean {
    return this.#isHidden(operation) || ((this.#hasHandlerEnded || this.#isCancelled) && !operation.inside);
  }
}

function outcomeOf(step: Operation, settled: Promise<unknown>): Promise<unknown> {
  return Promise.race([settled, new Promise<void>((resolve) => (step.onFailure = resolve))]);
}

function withoutWaiting(subject: string, { label }: Operation): string {
  return `${subject} returned without waiting for ${label}; await it, and not in Promise.race; to catch the errors of concurrent steps, use Promise.allSettled`;
}

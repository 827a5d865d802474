// Keeps the failure of a `step` that the handler has caught and gone on from, so that a replay takes the same branch
// instead of running the step after its fallback.

import { isError, quote, shellWord, Snooze, StepFailed, within } from "../../common.js";
import { causesOf } from "../causes.js";
import { summarise } from "../describe.js";
import { DOUBT_MS_MAX } from "./other-work.js";
import { isWithin, type Operation } from "./place.js";
import { encodeFailure, type Failure, failureIn } from "./records.js";
import type { StepRun } from "./run.js";
import { restoreError, storeError } from "./stored-error.js";
import type { Known } from "./values.js";

/** The last failed call of a step. */
interface Caught {
  operation: Operation;
  error: unknown;
  /** The number of calls with this name that have failed in this run. */
  calls: number;
  /** The record of an earlier run from which the error has come. */
  replayed?: Known;
  /** The calls that were pending at the failure, and are therefore no reaction to it. */
  siblings: Set<Operation>;
  /** Whether other work has begun since the failure. */
  isFollowed?: boolean;
  /** Whether a wait has begun since the failure. */
  hasWaited?: boolean;
}

export class CaughtFailures {
  readonly #run: StepRun;
  readonly #byName = new Map<string, Caught>();

  constructor(run: StepRun) {
    this.#run = run;
  }

  get isEmpty(): boolean {
    return this.#byName.size === 0;
  }

  /** Throws the saved error if this call has failed in an earlier run. */
  replay(operation: Operation, failure: Failure | undefined): void {
    const { job, values, producer } = this.#run;
    const [replayed, calls] = [values.steps.get(operation.name), this.#nextCall(operation)];
    // A compensation must try a step that has failed before the cancellation, such as a refund.
    const isOutdated = operation.isCompensation && Number(replayed?.at) <= Number(job.headers["windlass-cancelled-at"]);
    if (!failure?.caught || calls > failure.failures || isOutdated) return;
    const error = restoreError(failure, producer.log);
    this.#byName.set(operation.name, { operation, error, calls, replayed, siblings: new Set(this.#run.calls.pending) });
    throw error;
  }

  /** Notes the error of a step's function, and throws it. */
  async fail(operation: Operation, error: unknown): Promise<never> {
    const { deferred, order, calls: all } = this.#run;
    const { name } = operation;
    const calls = this.#nextCall(operation);
    const caught = storeError(error, this.#run.producer.log);
    const text = summarise(error);
    const json = (): string => encodeFailure({ failures: calls, error: text, wait: null, caught });
    this.#byName.set(name, { operation, error, calls, siblings: new Set(all.pending) });
    // A deferred record could get a later time than an outcome that returns after this failure.
    if (!operation.inside && (order.isBusy || [...all.pending].some(({ isWait }) => isWait))) {
      await deferred.flush();
      await order.pass(operation, await deferred.save(operation, name, json()));
    } else {
      deferred.add(operation, name, json);
    }
    throw error;
  }

  #nextCall({ name }: Operation): number {
    return (this.#byName.get(name)?.calls ?? 0) + 1;
  }

  /** Returns whether a step has failed while this call was pending. */
  hasFailedBeside(operation: Operation): boolean {
    return [...this.#byName.values()].some(({ siblings }) => siblings.has(operation));
  }

  noteWait(): void {
    for (const caught of this.#byName.values()) caught.hasWaited = true;
  }

  /** Call this before new work. It fails the attempt if the handler has missed the branch of a saved error. */
  goOn(operation: Operation): Promise<void> | undefined {
    for (const caught of this.#byName.values()) {
      let call = operation;
      while (call.inside && !isWithin(caught.operation, call.inside)) call = call.inside;
      caught.isFollowed ||= !caught.siblings.has(call);
    }
    // Only waits count, because an unreached step may be inside the step that is about to begin.
    const strayed = (): Caught | undefined => this.#strayed("waits");
    if (!strayed()) return undefined;
    const isBack = this.#run.until(() => !strayed());
    return within(isBack, DOUBT_MS_MAX).then(() => {
      const caught = strayed();
      if (caught) this.#run.refuse(this.#otherBranch(caught));
    });
  }

  /** Returns a replayed failure after which the handler has reached none of the later entries. */
  #strayed(table?: "waits"): Caught | undefined {
    const { values } = this.#run;
    for (const caught of this.#byName.values())
      if (caught.replayed && !values.isPassed(caught.replayed) && values.hasUnreachedAfter(caught.replayed, table))
        return caught;
  }

  #otherBranch({ operation: { name } }: Caught): Error {
    return new Error(
      `after the saved error of the step ${quote(name)}, the handler has taken another branch than in an earlier run; test the error's name or code, guard new code with patched(), or use \`windlass job reset ${this.#run.job.id} --step ${shellWord(name)}\``,
    );
  }

  /** Call this when the handler, or else the step or turn `outer`, has returned. */
  forget(outer?: Operation): void {
    const strayed = !outer && this.#strayed();
    this.#take(outer);
    if (strayed) this.#run.endWith(this.#otherBranch(strayed));
  }

  /**
   * Call this when the handler, or else the function of the step `outer`, has thrown. The steps whose failures have
   * caused that error, or were not followed by any work, will run again.
   */
  async withdraw(thrown: unknown, outer?: Operation): Promise<void> {
    const { values, deferred, job } = this.#run;
    const all = this.#take(outer);
    if (all.length === 0) return;
    await deferred.flush();
    const blamed = blame(thrown, all);
    for (const { operation, error, replayed } of blamed) {
      if (!replayed || !values.hasUnreachedAfter(replayed)) continue;
      const text = `${summarise(error)} (the handler has caught this error in an earlier run, but not now)`;
      return this.#run.endWith(new StepFailed(operation.name, text, job.id));
    }
    if (blamed.length === 0) blamed.push(...quotedBy(thrown, all));
    for (const caught of all) {
      const { operation, isFollowed, replayed } = caught;
      const failure = failureIn(values.steps.get(operation.name)?.json);
      const isKept = !blamed.includes(caught) && (isFollowed || (replayed && values.hasAnyAfter(replayed)));
      if (failure?.caught && failure.failures > 0 && !isKept)
        await deferred.save(operation, operation.name, encodeFailure({ ...failure, failures: 0, caught: {} }));
      if (!isKept || isFollowed) continue;
      const advice = `${operation.label} stays failed, because the handler has caught its error and gone on; to run it again, pass that error as the cause of the one that you throw`;
      if (thrown instanceof Snooze) this.#run.warnOnce("kept failure", advice);
      else job.log(advice, "warn");
    }
  }

  #take(outer: Operation | undefined): Caught[] {
    this.#run.deferred.drop(outer);
    const own = [...this.#byName.values()].filter(({ operation }) => !outer || isWithin(operation, outer));
    for (const { operation } of own) this.#byName.delete(operation.name);
    return own;
  }
}

/**
 * Returns the failure of this run whose message an error quotes. In doubt it returns none, because a step must not run
 * after its fallback: another call may have failed with the same message, such as "fetch failed".
 */
function quotedBy(thrown: unknown, all: Caught[]): Caught[] {
  const textOf = (error: unknown): string =>
    typeof error === "string" ? error : isError(error) && !(error instanceof Snooze) ? String(error.message) : "";
  const wordsOf = (error: unknown): string =>
    ` ${
      textOf(error)
        .match(/[\p{L}\p{N}]+/gu)
        ?.join(" ") ?? ""
    } `;
  const chain = causesOf(thrown);
  const quoted = all.filter(({ error }) => {
    const words = wordsOf(error);
    return words.trim() && chain.some((cause) => wordsOf(cause).includes(words));
  });
  if (quoted.length !== 1 || quoted[0].replayed || quoted[0].hasWaited) return [];
  const { error } = quoted[0];
  const isOwnFailure = (cause: unknown): boolean =>
    cause instanceof StepFailed ||
    (Object(cause).constructor === Object(error).constructor && textOf(cause) === textOf(error));
  return chain.some(isOwnFailure) ? [] : quoted;
}

/** Returns the failures that an error stands for. The causes of a step's own error do not count. */
function blame(thrown: unknown, all: Caught[], seen = new Set<unknown>()): Caught[] {
  const blamed: Caught[] = [];
  for (const cause of causesOf(thrown)) {
    const own = all.filter(({ error }) => error === cause);
    if (own.length > 0 || seen.has(cause)) return [...blamed, ...own];
    seen.add(cause);
    // These are the members of `AggregateError` and `SuppressedError`.
    const { errors, error, suppressed } = Object(cause);
    for (const inner of [errors, error, suppressed].flat()) if (inner) blamed.push(...blame(inner, all, seen));
  }
  return blamed;
}

// Holds back the outcomes of steps, so that every run gets them in the order of their stored times.
//
// `OpenWaits` decides when the first one returns, because the end of a wait may come before it.

import { isWithin, type Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { ORDER_HEADER, type SaveOptions } from "./step-backend.js";

const ORDERED_METHODS = ["step", "tryStep", "loop"];

/**
 * Returns whether a call takes part in the order. Steps inside a step do not, because a later run skips them
 * once the outer step has finished.
 */
const hasOrder = ({ method, inside }: Operation): boolean => !inside && ORDERED_METHODS.includes(method);

export interface Outcome {
  operation: Operation;
  at: number;
  /** The number of saves that had begun when this outcome became known. */
  savesBefore: number;
  resolve(): void;
  reject(error: unknown): void;
}

const laterFirst = (a: Outcome, b: Outcome): number => b.at - a.at || (a.operation.name < b.operation.name ? 1 : -1);

export class StepOrder {
  /** The number of saves that have begun in this run. */
  saveCount = 0;
  /** Whether each save needs a later time than the one before, because the order of their outcomes is not fixed. */
  hasBranches = false;
  readonly #run: StepRun;
  readonly #queue: Outcome[] = [];
  #isSorted = true;
  /** The numbers of the saves that are in flight, in ascending order. */
  readonly #saving = new Set<number>();

  constructor(run: StepRun) {
    this.#run = run;
  }

  /**
   * Whether outcomes return in their stored order. A job that has steps or waits but no header was begun without
   * that order, and could take another branch with it. The value is valid only once the steps are loaded.
   */
  get isOn(): boolean {
    return ORDER_HEADER in this.#run.job.headers || !this.#run.values.latestLoaded;
  }

  get first(): Outcome | undefined {
    if (!this.#isSorted) this.#queue.sort(laterFirst);
    this.#isSorted = true;
    return this.#queue.at(-1);
  }

  /** Whether an outcome is on its way to the handler, or a race may depend on the next one. */
  get isBusy(): boolean {
    return this.#queue.length + this.#saving.size > 0 || this.#run.races.isOpen;
  }

  noteCall(operation: Operation): void {
    if (this.hasBranches || !hasOrder(operation)) return;
    for (const other of this.#run.calls.pending) this.hasBranches ||= hasOrder(other) && !isWithin(operation, other);
  }

  /**
   * Returns whether one of the first `count` saves is still in flight. Such a save may get an earlier time
   * than an outcome that is already known, so that outcome must wait.
   */
  isSaving(count: number): boolean {
    const [oldest = Infinity] = this.#saving;
    return oldest <= count;
  }

  /** The earliest time that the server may give to new records, if the job has a stored order. */
  get notBefore(): number | undefined {
    return this.isOn ? this.#run.values.latest : undefined;
  }

  /**
   * Saves a record, and returns its time. If it is the outcome of a call that has concurrent calls, the caller must
   * await `pass` immediately afterwards, so that no later outcome returns first.
   */
  async save(operation: Operation, name: string, json: string, options: SaveOptions): Promise<number | undefined> {
    const run = this.#run;
    const number = ++this.saveCount;
    if (hasOrder(operation)) this.#saving.add(number);
    // Consecutive steps may share a millisecond. Otherwise their times would run ahead of the server's clock.
    const notBefore = this.isOn ? run.values.latest + Number(this.hasBranches || run.races.isOpen) : undefined;
    const { at, cancelled, expired } = await run.backend
      .save(name, json, { ...options, notBefore })
      .finally(() => this.#saving.delete(number));
    run.values.noteTime(at);
    if (cancelled || expired) void run.enter(cancelled ? "cancelled" : "expired");
    return at;
  }

  /**
   * Queues the outcome of a record with the time `at`, and resolves when it may return to the handler. The
   * operation must be in `calls.running` meanwhile, so that the job is not suspended.
   */
  pass(operation: Operation, at: number | undefined): Promise<void> | undefined {
    if (at === undefined || !this.isOn || !hasOrder(operation)) return undefined;
    this.#isSorted = false;
    this.#run.notify();
    const savesBefore = this.saveCount;
    return new Promise((resolve, reject) => this.#queue.push({ operation, at, savesBefore, resolve, reject }));
  }

  rejectAll(error: unknown): void {
    for (const outcome of this.#queue.splice(0)) outcome.reject(error);
  }

  /** Lets the first outcome return, and returns whether there was one. */
  releaseFirst(): boolean {
    if (!this.first) return false;
    this.#queue.pop()?.resolve();
    this.#run.notify();
    return true;
  }
}

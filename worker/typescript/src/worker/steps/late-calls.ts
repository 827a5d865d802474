// Wakes a job that was suspended before one of its branches had reached its step or wait.
//
// The worker cannot see such a branch, which may be queued at a limiter that other jobs share. When its call
// comes late, the worker wakes the job, and the server stores the name of the call. Later runs delay their
// suspension until that call has been made.

import { nextTick } from "node:process";
import { messageOf } from "../../common.js";
import { currentCall } from "../call-context.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { LATE_CALLS_HEADER } from "./step-backend.js";

/** How long a suspension waits for a late call that has woken the job once, twice or three times before. */
const DELAYS_MS = [2_000, 10_000, 60_000];

export class LateCalls {
  /** Whether a request that may suspend the job at its waits is in flight. */
  isAsking = false;
  /** The names of the calls that came late in earlier runs, and that this run has not made yet. */
  readonly expected: Set<string>;
  readonly #run: StepRun;
  /** The name of the late call for each time that the job was woken. A name can occur more than once. */
  readonly #wakes: string[];
  #duringRequest: Operation | undefined;
  #isReacting = false;
  #hasWoken = false;

  constructor(run: StepRun) {
    this.#run = run;
    this.#wakes = JSON.parse(run.job.headers[LATE_CALLS_HEADER] ?? "[]");
    this.expected = new Set(this.#wakes);
  }

  /** How long a suspension must wait for the calls in `expected`. */
  get allowedMs(): number {
    return Math.max(0, ...[...this.expected].map((name) => DELAYS_MS[this.#wakesOf(name) - 1]));
  }

  #wakesOf(name: string): number {
    return Math.min(this.#wakes.filter((other) => other === name).length, DELAYS_MS.length);
  }

  noteCall(operation: Operation): void {
    this.expected.delete(operation.name);
    if (!this.#run.job.isSuspended) this.#duringRequest ??= this.isAsking ? operation : undefined;
    else if (!this.#isReacting) this.#wake(operation);
    else if (operation.isWait) this.#warn(operation);
  }

  /**
   * Call this after the response to a request about waits has been handled. If it has suspended the job, a
   * call that was made during the request wakes the job again.
   */
  noteResponse(): void {
    if (this.#duringRequest && this.#run.job.isSuspended) this.#wake(this.#duringRequest, false);
    [this.isAsking, this.#duringRequest] = [false, undefined];
  }

  /**
   * Keeps the calls of the current microtasks from waking the job. A call that follows the end of the run
   * without any I/O is a reaction to that end: it comes from a `finally` block, or from a limiter that the
   * job's own branch has released.
   */
  readonly ignoreReactions = (): void => {
    this.#isReacting = true;
    // When `nextTick` is called from a microtask, its callback runs after all other microtasks.
    void Promise.resolve().then(() => nextTick(() => (this.#isReacting = false)));
  };

  /**
   * Wakes the job for a late call, at most once per run. While the handler is unwinding, each name wakes the
   * job only once, because the call may be in a `finally` block, and no delay would make it come before the
   * suspension.
   */
  #wake(operation: Operation, isUnwinding = !this.#run.job.hasReturned): void {
    if (this.#hasWoken) return;
    if (this.#wakesOf(operation.name) >= (isUnwinding ? 1 : DELAYS_MS.length)) return this.#warn(operation);
    this.#hasWoken = true;
    currentCall
      .exit(() => this.#run.backend.wake(operation.name))
      .catch((error) => this.#warn(operation, ` (${messageOf(error)})`));
  }

  #warn({ label }: Operation, cause = ""): void {
    this.#run.warnOnce(
      "late call",
      `${label} began after the suspension and cannot wake the job${cause}; put the I/O before it into a step`,
    );
  }
}

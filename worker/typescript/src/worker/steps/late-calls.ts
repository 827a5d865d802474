// Wakes a job that was suspended while one of its branches was still on the way to a step or wait.
//
// The worker cannot see such a branch, which may be queued at a limiter that other jobs share. The server stores the
// name of the late call, and later runs give it time to come.

import { nextTick } from "node:process";
import { messageOf } from "../../common.js";
import { currentCall } from "../call-context.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { LATE_CALLS_HEADER } from "./step-backend.js";

/** How long a call postpones a suspension after it has woken the job once, twice and three times. */
const DELAYS_MS = [2_000, 10_000, 60_000];

export class LateCalls {
  /** Whether a request that may suspend the job at its waits is in flight. */
  isAsking = false;
  /** The names of the late calls of earlier runs that have not come in this one. */
  readonly expected: Set<string>;
  readonly #run: StepRun;
  /** One name for each wake. */
  readonly #wakes: string[];
  #duringRequest: Operation | undefined;
  #isReacting = false;
  #hasWoken = false;

  constructor(run: StepRun) {
    this.#run = run;
    this.#wakes = JSON.parse(run.job.headers[LATE_CALLS_HEADER] ?? "[]");
    this.expected = new Set(this.#wakes);
  }

  /** How long the expected calls may take. */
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

  /** Call this when the response to the request has taken effect. */
  noteResponse(): void {
    if (this.#duringRequest && this.#run.job.isSuspended) this.#wake(this.#duringRequest, false);
    [this.isAsking, this.#duringRequest] = [false, undefined];
  }

  /** The calls that follow the end of the run without I/O come from `finally`, or from the job's own limiter. */
  readonly ignoreReactions = (): void => {
    this.#isReacting = true;
    // From a microtask, this runs after all other microtasks.
    void Promise.resolve().then(() => nextTick(() => (this.#isReacting = false)));
  };

  /** A handler that is unwinding may make the call in a `finally` block, where no delay would let it come sooner. */
  #wake(operation: Operation, isUnwinding = !!this.#run.job.unwinding && !this.#run.job.hasReturned): void {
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

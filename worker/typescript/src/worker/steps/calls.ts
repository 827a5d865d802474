// Keeps the handler's unfinished calls, and finds the step and the turn to which a new call belongs.

import { currentCall } from "../call-context.js";
import { BIND_ADVICE, type Turn } from "./names.js";
import { currentPlace, isWithin, type Operation, type Place } from "./place.js";
import type { StepRun } from "./run.js";

/** These methods do the same inside and outside of a turn. */
const TURNLESS_METHODS = ["save", "saved", "now", "closeSeries"];
/** A call of these methods may never end, so the handler may return without it once it has lost a race. */
const LOSING_METHODS = ["loop", "tryStep"];

export class Calls {
  /** The calls that have not settled, in the order of their start. */
  readonly pending = new Set<Operation>();
  /** The calls whose function or request is running. A suspension and the end of the run wait for them. */
  readonly running = new Set<Operation>();
  readonly unawaited = new Set<Operation>();
  readonly loops = new Set<Operation>();
  /** The turns whose functions are running, in the order of their start. */
  readonly turns = new Set<Turn>();
  readonly #run: StepRun;
  readonly #owner = Symbol();

  constructor(run: StepRun) {
    this.#run = run;
  }

  /**
   * Runs a callback of the application. The steps and waits that it calls get the place of `operation`, with
   * `changes` applied.
   */
  within<Value>(
    { inside, stepTry, turn, isCompensation }: Operation,
    changes: Partial<Place>,
    run: () => Value,
  ): Value {
    return currentPlace.run({ owner: this.#owner, inside, stepTry, turn, isCompensation, ...changes }, run);
  }

  /**
   * Returns the place of the caller. `isLost` means that the async context cannot be the caller's: a limiter such as
   * p-queue runs a callback in the context of an earlier one, which may be that of another job, or of a turn or step
   * that has ended.
   */
  place(): Place & { isLost: boolean } {
    const place = currentPlace.getStore();
    if (place?.owner !== this.#owner) {
      const isLost = currentCall.getStore() !== this.#run.job.context;
      return { isCompensation: isLost && this.#run.onCancelState === "compensating", isLost };
    }
    let { turn } = place;
    while (turn?.hasEnded) turn = turn.outer;
    const inside = place.inside && this.running.has(place.inside) ? place.inside : undefined;
    return {
      inside,
      stepTry: inside && place.stepTry,
      turn,
      isCompensation: place.isCompensation,
      isLost: turn !== place.turn || inside !== place.inside,
    };
  }

  get currentTurn(): Turn | undefined {
    const { turn, isLost } = this.place();
    return isLost ? [...this.turns].at(-1) : turn;
  }

  /** Returns the step or loop to which the caller's output belongs, or undefined if the caller's step has ended. */
  outputSource(): { step?: string; loop?: string } | undefined {
    const own = currentPlace.getStore();
    if (own?.owner !== this.#owner || !own.inside || !own.stepTry) return { loop: this.currentTurn?.loop.name };
    if (!own.stepTry.hasEnded) {
      own.stepTry.hasEmitted = true;
      return { step: own.inside.name };
    }
    this.#run.warnOnce("late output", `output is dropped, because ${own.inside.label} has ended; ${BIND_ADVICE}`);
    return undefined;
  }

  /**
   * Records a new call. A call that has lost its async context is assigned to the running turn. It is refused
   * if the handler has other branches, because one of those may have made it.
   */
  add(operation: Operation, isLost: boolean): void {
    this.pending.add(operation);
    this.unawaited.add(operation);
    if (TURNLESS_METHODS.includes(operation.method)) return;
    const outside = [...this.turns].filter(({ loop }) => !isWithin(operation, loop));
    const turn = outside.at(-1);
    const hasBranches = outside.some(({ loop }) => loop.hasNeighbour);
    if (turn && isLost) {
      if (hasBranches)
        this.#run.refuse(
          `${operation.label} has lost its async context, and may or may not belong to ${turn.loop.label}; ${BIND_ADVICE}`,
        );
      operation.turn = turn;
    } else if (turn && !hasBranches) {
      // This is only a warning, because the call may be the first of another branch, which is valid. It may
      // also be part of the turn, in a callback that a limiter runs in the handler's context.
      this.#run.warnOnce(
        "outside of a turn",
        `${operation.label} is not part of the running turn of ${turn.loop.label}, so it runs only once; ${BIND_ADVICE}`,
      );
    }
    for (const loop of this.loops) loop.hasNeighbour ||= !isWithin(operation, loop);
    if (operation.method !== "loop") return;
    this.loops.add(operation);
    operation.hasNeighbour = [...this.pending].some(
      (other) =>
        other !== operation && !["onCancel", ...TURNLESS_METHODS].includes(other.method) && !isWithin(operation, other),
    );
  }

  /** Returns whether another call is pending, apart from the loops and steps that contain this one. */
  hasOthers(operation: Operation): boolean {
    for (const other of this.pending) if (other !== operation && !isWithin(operation, other)) return true;
    return false;
  }

  /** Returns the loops and calls of `tryStep` that have lost a race, and the calls inside them. */
  lostWork(): Set<Operation> {
    const lost = [...this.pending].filter((call) => LOSING_METHODS.includes(call.method) && hasLost(call));
    return new Set([...this.pending].filter((call) => lost.some((outer) => call === outer || isWithin(call, outer))));
  }

  /**
   * Returns an error message if a function has returned without waiting for one of its calls. `isOwn` selects
   * the function's calls. It need not wait for a wait that has lost a race or has only `then` listeners, nor
   * for a step that has lost a race.
   */
  forgottenBy(subject: string, isOwn: (operation: Operation) => boolean): string | undefined {
    const isOptional = (call: Operation): boolean =>
      call.hasFailed ||
      call.method === "saved" ||
      isLoser(call) ||
      (hasLost(call) && !LOSING_METHODS.includes(call.method)) ||
      !!(call.isWait && call.promise?.hasOnlyListeners);
    const call = [...this.unawaited, ...[...this.pending].filter((call) => !isOptional(call))].find(isOwn);
    return (
      call &&
      `${subject} returned without waiting for ${call.label}; await it; to catch the errors of concurrent steps, use Promise.allSettled`
    );
  }
}

export const hasLost = ({ wasInRace, promise }: Operation): boolean => !!(wasInRace || promise?.hasLost);

/** Returns whether this is a wait that the handler may no longer be awaiting. */
export const isLoser = ({ isWait, mayHaveLost, promise }: Operation): boolean =>
  !!(isWait && (mayHaveLost || promise?.hasLost));

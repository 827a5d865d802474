// Follows the calls of `Promise.race` and `Promise.any` in a handler.
//
// The stored order applies only to calls that a replay has made. A step behind a busy lock is not called yet, so a
// later outcome could overtake it. The winner of such a race is therefore recorded, and a replay waits for it.

import { quote } from "../../common.js";
import { shortened } from "./names.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { WON_PREFIX } from "./values.js";
import { WatchedPromise } from "./watched-promise.js";

export class Races {
  /** The call that has settled last, as long as the handler is reacting to it. */
  settled: Operation | undefined;
  /** Whether the handler has begun any race, so that a branch may outlive it. */
  hasAny = false;
  readonly #run: StepRun;
  /** The number of undecided races with a member that may reach its step late. */
  #open = 0;

  constructor(run: StepRun) {
    this.#run = run;
  }

  get isOpen(): boolean {
    return this.#open > 0;
  }

  /** `members` is undefined for a race that has begun before the first step, and may have ended long ago. */
  watch(race: Promise<unknown>, members?: unknown): void {
    this.hasAny = true;
    if (Array.isArray(members) && members.every((member) => member instanceof WatchedPromise)) return;
    const { calls, waits } = this.#run;
    const dismissLosers = waits.otherWork.noteRace();
    this.#open++;
    const end = (): void => {
      this.#open--;
      dismissLosers();
      // A timer or other I/O may win against a step, which is then awaited, but must not abandon a wait.
      for (const call of calls.pending) call.wasInRace ||= !!this.settled || (!!members && call.method === "step");
      if (this.settled) this.#record(this.settled);
    };
    race.then(end, end);
  }

  #record(winner: Operation): void {
    const { values, order, deferred } = this.#run;
    const name = shortened(WON_PREFIX, winner.name);
    if (!["step", "tryStep", "loop"].includes(winner.method) || !order.isOn) return;
    winner.turn?.used.steps.add(name);
    if (!values.steps.has(name)) deferred.add(winner, name, () => quote(winner.name));
  }

  /** Returns a recorded winner that is not called yet, but must return before an outcome with the time `at`. */
  missedWinner(at: number): string | undefined {
    const { values } = this.#run;
    return this.isOpen ? values.winners.find((name) => values.isUnreachedBefore(name, at)) : undefined;
  }
}

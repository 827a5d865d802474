// Describes where in a handler a step or wait is called.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Cost } from "../../client/budget.js";
import type { Schema } from "../../common.js";
import type { Turn } from "./names.js";

/** The place in the handler from which a method is called. */
export interface Place {
  /**
   * The step in whose function the call is made. Waits are refused there, because a wait lets the running
   * steps finish first.
   */
  inside?: Operation;
  /**
   * The current try of the step `inside`. Each try has its own object, because one that has timed out may
   * still run during the next.
   */
  stepTry?: { hasEnded: boolean; hasEmitted: boolean; used?: Map<string, number> };
  turn?: Turn;
  /** Whether the code runs in the function of `onCancel`. */
  isCompensation: boolean;
}

/** A call of a method by the handler. */
export interface Operation extends Place {
  method: string;
  /** The name that the handler has passed. In a compensation with its own names, it includes the prefix. */
  givenName: string;
  /** The name in the store. In a loop with its own names, it begins with the name of that loop. */
  name: string;
  isWait: boolean;
  cost?: Cost | undefined;
  /** The schema of the typed signal that was passed in place of a name. */
  schema?: Schema | undefined;
  /** Whether this is a `runAll` whose option `signal` was aborted. */
  isAborted?: boolean;
  /** The promise that the handler has got. */
  promise?: { hasLost: boolean; hasOnlyListeners: boolean };
  /** Describes the call in messages, such as `sleep("grace")`. */
  label: string;
  /** Whether a step inside this one has thrown the job's reason to stop. */
  wasStopped?: boolean;
  /** Whether the run has ended during a step inside this one, so that the function has not done all of its work. */
  wasAbandoned?: boolean;
  /** Whether this is a `tryStep` whose last attempt has failed. */
  hasFailed?: boolean;
  /**
   * Whether this wait may have lost a race, because another wait has returned or a call has failed while it
   * was open. Either can settle a `Promise.race` or `Promise.all`.
   */
  mayHaveLost?: boolean;
  /** Whether a race was decided while this call was pending, or the call follows one to which that applies. */
  wasInRace?: boolean;
  /** The names of the steps inside this one, at any depth. */
  inner?: Set<string>;
  /**
   * Whether a step or wait outside of this loop was pending while the loop ran, which shows that the handler
   * has another branch.
   */
  hasNeighbour?: boolean;
}

/**
 * The place of the running code. `owner` identifies the run. It is a symbol instead of the run itself,
 * because a connection keeps the context in which it was opened, and would keep the run in memory.
 */
export const currentPlace = new AsyncLocalStorage<Place & { owner: symbol }>();

/** Returns whether an operation was called by the function of `outer`, at any depth. */
export function isWithin({ inside, turn }: Place, outer: Operation): boolean {
  for (let step = inside; step; step = step.inside) if (step === outer) return true;
  for (let own = turn; own; own = own.outer) if (own.loop === outer) return true;
  return false;
}

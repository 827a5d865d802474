// Describes where in a handler a step or wait is called.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Turn } from "./names.js";

/** The place in the handler from which a method is called. */
export interface Place {
  /** The step whose function is running. A wait inside it would wait for that step for ever. */
  inside?: Operation;
  /** The call of that function. One that has timed out may still run beside the next try. */
  stepTry?: { hasEnded: boolean; hasEmitted: boolean };
  turn?: Turn;
  /** Whether the code runs in the function of `onCancel`. */
  isCompensation: boolean;
}

/** A call of a method by the handler. */
export interface Operation extends Place {
  method: string;
  /** The first argument, with the prefix of a compensation. */
  name: string;
  isWait: boolean;
  /** The promise that the handler has got. */
  promise?: { hasLost: boolean; hasOnlyListeners: boolean };
  /** Describes it in messages, such as `sleep("grace")`. */
  label: string;
  /** Whether a step inside this one has thrown the job's reason to stop. */
  wasStopped?: boolean;
  /** Whether the run has ended during a step inside this one, so that the function has not done all of its work. */
  wasAbandoned?: boolean;
  /** Whether this is a `tryStep` whose last attempt has failed. */
  hasFailed?: boolean;
  /** Whether another wait has returned or a call has failed during this wait, which can settle a combinator. */
  mayHaveLost?: boolean;
  /** The names of the steps inside this one, at any depth. */
  inner?: Set<string>;
  /** Whether the handler has had a step or wait beside this loop, which shows that it has another branch. */
  hasNeighbour?: boolean;
}

/**
 * A connection keeps the context in which it was opened, so `owner` identifies the run without keeping it in memory.
 */
export const currentPlace = new AsyncLocalStorage<Place & { owner: symbol }>();

/** Returns whether an operation was called by the function of `outer`, at any depth. */
export function isWithin({ inside, turn }: Place, outer: Operation): boolean {
  for (let step = inside; step; step = step.inside) if (step === outer) return true;
  for (let own = turn; own; own = own.outer) if (own.loop === outer) return true;
  return false;
}

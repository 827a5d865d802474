// Tells whether a branch that has got a result is still working outside of steps, while other waits are open.
//
// After `Promise.all([a(), b()])` has got one result, the job should be suspended, and after `Promise.race` it must not
// be. The difference is that a handler that goes on creates promises. The hook is installed only while that matters.

import { promiseHooks } from "node:v8";
import { currentCall } from "../call-context.js";
import { currentPlace } from "./place.js";

/** How long new work can delay a suspension. There is a limit, because that work may depend on an open wait. */
export const WORK_MS_MAX = 30_000;
/** The same for a handler that is probably waiting. */
export const DOUBT_MS_MAX = 2_000;

/** By the call of the handler. */
const observers = new Map<unknown, OtherWork>();
const owners = new WeakMap<object, OtherWork>();
let removeHook: (() => void) | undefined;

export class OtherWork {
  readonly #call: unknown;
  readonly #onChange: () => void;
  /** The pending promises, each with whether it is new work. The others only follow an existing promise. */
  readonly #pending = new Map<object, boolean>();

  constructor(call: unknown, onChange: () => void) {
    this.#call = call;
    this.#onChange = onChange;
  }

  /** How long the handler may take to call its next step or wait. */
  get allowedMs(): number {
    for (const isNew of this.#pending.values()) if (isNew) return WORK_MS_MAX;
    return this.#pending.size > 0 ? DOUBT_MS_MAX : 0;
  }

  observe(): void {
    observers.set(this.#call, this);
    try {
      removeHook ??= promiseHooks.createHook({
        init(promise, parent) {
          const work = observers.get(currentCall.getStore());
          if (!work || currentPlace.getStore()?.inside) return;
          owners.set(promise, work);
          work.#pending.set(promise, !parent);
        },
        settled(promise) {
          const work = owners.get(promise);
          if (work && work.#pending.delete(promise)) work.#onChange();
        },
      }) as () => void;
    } catch {
      // Bun has no such hooks, so the doubt remains.
      this.#pending.set(this, false);
    }
  }

  /** Call this when the branch has reached a wait, on which its promises now depend. */
  stop(): void {
    this.#pending.clear();
    observers.delete(this.#call);
    if (observers.size > 0) return;
    removeHook?.();
    removeHook = undefined;
  }
}

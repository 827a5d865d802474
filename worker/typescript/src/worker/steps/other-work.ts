// Finds out whether a branch that has got a result is still working outside of steps, while other waits are
// open.
//
// If one of the waits in `Promise.all([a(), b()])` returns, the job should be suspended for the other. With
// `Promise.race`, the handler continues, and the job must not be suspended. A handler that continues creates
// new promises, which a promise hook of V8 detects. The hook is installed only while a job needs it.

import { promiseHooks } from "node:v8";
import { currentCall } from "../call-context.js";
import { currentPlace } from "./place.js";

/**
 * How long work outside of steps can delay a suspension. There is a limit, because that work may depend on an
 * open wait.
 */
export const WORK_MS_MAX = 30_000;
/** How long a suspension is delayed if the handler is probably only waiting, but that is not certain. */
export const DOUBT_MS_MAX = 2_000;

/** The observers that are active, by the context of their handler's call. */
const observers = new Map<unknown, OtherWork>();
const owners = new WeakMap<object, OtherWork>();
let removeHook: (() => void) | undefined;

export class OtherWork {
  readonly #call: unknown;
  readonly #onChange: () => void;
  /**
   * The handler's pending promises. The flag is true for new work, and false for a promise that only
   * continues an existing one, as `then` and `await` do.
   */
  readonly #pending = new Map<object, boolean>();
  /** The promises that the handler has created since it last resumed. */
  #recent: object[] = [];

  constructor(call: unknown, onChange: () => void) {
    this.#call = call;
    this.#onChange = onChange;
  }

  /** How long the handler may take to call its next step or wait. */
  get allowedMs(): number {
    for (const isNew of this.#pending.values()) if (isNew) return WORK_MS_MAX;
    return this.#pending.size > 0 ? DOUBT_MS_MAX : 0;
  }

  /**
   * Returns a function for the end of a race that has just begun. Its losers, such as the timer of a timeout helper,
   * may never settle, and are then no proof of work.
   */
  noteRace(): () => void {
    const members = this.#recent.splice(0);
    return () => {
      for (const promise of members) if (this.#pending.has(promise)) this.#pending.set(promise, false);
      this.#onChange();
    };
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
          work.#recent.push(promise);
        },
        before(promise) {
          const work = owners.get(promise);
          if (work) work.#recent = [];
        },
        settled(promise) {
          const work = owners.get(promise);
          if (work && work.#pending.delete(promise)) work.#onChange();
        },
      }) as () => void;
    } catch {
      // Bun has no promise hooks. This entry makes `allowedMs` assume that the handler may still be working.
      this.#pending.set(this, false);
    }
  }

  /**
   * Stops observing. Call this when the branch has reached a wait, because its pending promises then depend
   * on that wait and are no sign of work.
   */
  stop(): void {
    this.#pending.clear();
    this.#recent = [];
    observers.delete(this.#call);
    if (observers.size > 0) return;
    removeHook?.();
    removeHook = undefined;
  }
}

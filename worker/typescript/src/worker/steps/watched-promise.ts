// A promise that knows whether it is awaited. That reveals a missing `await`, and the loser of a race.

import { RunEnded } from "../../common.js";

/**
 * The resolve and reject functions of combinators that have been called. `Promise.race`, `any` and `all` pass
 * the same function to all their promises, so a function in this set means that its combinator has settled.
 */
const decided = new WeakSet<object>();

const isResolver = (callback: unknown): callback is object =>
  typeof callback === "function" && callback.name === "" && String(callback).includes("[native code]");

export class WatchedPromise<Value> extends Promise<Value> {
  onAwait: (() => void) | undefined;
  /**
   * How often the promise was awaited. `await` does not call `then`, so this counts the reads of
   * `constructor` that `then` and the combinators have not caused.
   */
  #awaits = 0;
  /** For each combinator that uses it, whether that has settled. */
  readonly #combinators: (() => boolean)[] = [];
  /** The promises that `then` has returned to callers other than combinators. */
  readonly #listeners: WatchedPromise<unknown>[] = [];

  static {
    // The language specifies that `await`, `then` and the combinators each read this property once.
    Object.defineProperty(this.prototype, "constructor", {
      get(this: WatchedPromise<unknown>) {
        if (#awaits in this) this.#awaits++;
        this.onAwait?.();
        return Promise;
      },
    });
  }

  static of<Value>(source: Promise<Value>): WatchedPromise<Value> {
    const promise = new WatchedPromise<Value>((resolve, reject) =>
      source.then(resolve, (error) => {
        // Code that only listens with `then` need not catch `RunEnded`. The unhandled rejection would
        // otherwise fail the application's tests.
        if (error instanceof RunEnded) promise.ignoreRejection();
        reject(error);
      }),
    );
    return promise;
  }

  /**
   * Whether the promise has lost a race: it is used only by combinators, and all of them have settled. A
   * promise that an async function awaits never counts as lost, even if that function's own promise has.
   */
  get hasLost(): boolean {
    return (
      this.#awaits === 0 &&
      this.#combinators.length + this.#listeners.length > 0 &&
      this.#combinators.every((hasSettled) => hasSettled()) &&
      this.#listeners.every((next) => next.hasLost)
    );
  }

  /**
   * Whether the promise has only `then` listeners: neither it nor a promise that `then` has derived from it
   * is awaited or passed to a combinator.
   */
  get hasOnlyListeners(): boolean {
    return (
      this.#awaits === 0 && this.#combinators.length === 0 && this.#listeners.every((next) => next.hasOnlyListeners)
    );
  }

  /** Keeps a rejection from ending the process, without counting as a use. */
  ignoreRejection(): void {
    super.then(undefined, () => {});
    this.#awaits--;
  }

  override then<Fulfilled = Value, Rejected = never>(
    onFulfilled?: ((value: Value) => Fulfilled | PromiseLike<Fulfilled>) | null,
    onRejected?: ((reason: unknown) => Rejected | PromiseLike<Rejected>) | null,
  ): Promise<Fulfilled | Rejected> {
    const awaits = this.#awaits;
    const next = WatchedPromise.of(super.then(onFulfilled, onRejected));
    next.onAwait = this.onAwait;
    if (isResolver(onFulfilled) && isResolver(onRejected)) {
      super.then(
        () => decided.add(onFulfilled),
        () => decided.add(onRejected),
      );
      this.#combinators.push(() => decided.has(onFulfilled) || decided.has(onRejected));
      // The combinator has read `constructor` just before this call, which must not count as an `await`.
      this.#awaits = Math.max(awaits - 1, 0);
    } else {
      this.#listeners.push(next);
      this.#awaits = awaits;
    }
    return next;
  }
}

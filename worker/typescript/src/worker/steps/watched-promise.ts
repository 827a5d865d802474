// A promise that reports when it is awaited, which is the only way to detect a missing `await` at run time.

/** `await` calls `then` only on promises of a subclass. */
class WatchedPromise<Value> extends Promise<Value> {
  onAwait: (() => void) | undefined;

  static override get [Symbol.species](): PromiseConstructor {
    return Promise;
  }

  override then<Fulfilled = Value, Rejected = never>(
    onFulfilled?: ((value: Value) => Fulfilled | PromiseLike<Fulfilled>) | null,
    onRejected?: ((reason: unknown) => Rejected | PromiseLike<Rejected>) | null,
  ): Promise<Fulfilled | Rejected> {
    this.onAwait?.();
    return super.then(onFulfilled, onRejected);
  }
}

/** Returns a promise with the outcome of `source`. If nobody awaits it, its rejection does not end the process. */
export function watch<Value>(source: Promise<Value>, onAwait: () => void): Promise<Value> {
  const watched = new WatchedPromise<Value>((resolve, reject) => source.then(resolve, reject));
  watched.catch(() => {});
  watched.onAwait = onAwait;
  return watched;
}

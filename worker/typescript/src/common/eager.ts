// Continues at once after a step that may be asynchronous but is not. `await` would let the caller's code run first.

export type Eager<Value> = Value | Promise<Value>;

/** Calls `next` with the value: synchronously, unless it has to wait for a promise. */
export function andThen<Value, Next>(
  value: Value | PromiseLike<Value>,
  next: (value: Value) => Eager<Next>,
): Eager<Next> {
  const isPromise = typeof (value as PromiseLike<Value> | undefined)?.then === "function";
  return isPromise ? Promise.resolve(value).then(next) : next(value as Value);
}

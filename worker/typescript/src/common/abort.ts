// Listens for the abort of a signal that thousands of waits may share.

const listenersOf = new WeakMap<AbortSignal, { all: Set<() => void>; notify: () => void }>();

/**
 * Calls `listener` when `signal` is aborted, and returns a function that removes it. The signal itself gets only one
 * listener, because Node needs linear time to add one, and warns about the eleventh.
 */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (!signal) return () => {};
  const { all, notify } = listenersOf.get(signal) ?? listen(signal);
  all.add(listener);
  return () => {
    if (!all.delete(listener) || all.size > 0) return;
    signal.removeEventListener("abort", notify);
    listenersOf.delete(signal);
  };
}

function listen(signal: AbortSignal): { all: Set<() => void>; notify: () => void } {
  const all = new Set<() => void>();
  const listeners = { all, notify: () => all.forEach((listener) => listener()) };
  signal.addEventListener("abort", listeners.notify);
  listenersOf.set(signal, listeners);
  return listeners;
}

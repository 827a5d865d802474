// Lets all workers of a process share one listener for each event, because Node warns of a leak beyond ten listeners.

type ProcessEvent = NodeJS.Signals | "exit";
/** Only a listener of `exit` uses the argument. */
type Listener = (status: number) => void;

const shared = new Map<ProcessEvent, { listeners: Set<Listener>; dispatch: Listener }>();

/** Adds a listener, and returns the function that removes it. */
export function addSharedListener(event: ProcessEvent, listener: Listener): () => void {
  const events: NodeJS.EventEmitter = process;
  const listeners = shared.get(event)?.listeners ?? new Set<Listener>();
  const dispatch = shared.get(event)?.dispatch ?? ((status: number): void => listeners.forEach((each) => each(status)));
  shared.set(event, { listeners, dispatch });
  listeners.add(listener);
  // The listener for a signal is added in front, so that `hasOtherListener` still sees a listener that the
  // application has added with `once`.
  if (!events.listeners(event).includes(dispatch)) events[event === "exit" ? "on" : "prependListener"](event, dispatch);
  return () => {
    listeners.delete(listener);
    if (listeners.size === 0) events.off(event, dispatch);
  };
}

/** Returns whether the application listens for a signal. */
export function hasOtherListener(signal: NodeJS.Signals): boolean {
  return (process as NodeJS.EventEmitter)
    .listeners(signal)
    .some((listener) => listener !== shared.get(signal)?.dispatch);
}

// Writes the log of the client and the worker.

/** The type of the option `logger`. It has the methods that `console`, pino and winston have in common. */
export interface Logger {
  /** Logs a normal event, such as the start of a worker. */
  info(message: string): void;
  /** Logs a problem, such as a result that cannot be stored. */
  warn(message: string): void;
  /** Logs an error, such as one in the hook `afterEnqueue`. */
  error(message: string): void;
}

export type Log = (level: keyof Logger, message: string) => void;

/** Returns a function that writes to `logger`, or by default to stderr. */
export function logTo(logger: Logger | undefined): Log {
  return (level, message) => {
    try {
      if (logger) return logger[level](message);
    } catch {
      // A broken logger must not keep the outcome of a job from being reported.
    }
    console.error(`windlass: ${message}`);
  };
}

/** Returns a function that logs each distinct warning once. Warnings with the same `topic` count as one. */
export function warningsOnce(log: Log): (message: string, topic?: string) => void {
  const logged = new Set<string>();
  return (message, topic = message) => {
    if (!logged.has(topic)) log("warn", message);
    logged.add(topic);
  };
}

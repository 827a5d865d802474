// Writes the log of the client and the worker.

/** The methods that `console`, pino and winston have in common. */
export interface Logger {
  info(message: string): void;
  warn(message: string): void;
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

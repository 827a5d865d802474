// The entry `windlass-queue/worker`, for Node.

import { noMoreOptions } from "./check.js";
import type { Handler } from "./handler.js";
import { checkSentry } from "./sentry.js";
import type { Windlass } from "./windlass.js";
import { readAssignment, serveWorker } from "./worker/isolate/runner.js";
import { readSettings, type WorkOptions } from "./worker/settings.js";
import { listenForSignals } from "./worker/signals.js";
import { Worker } from "./worker/worker.js";

export type { WorkOptions };

/**
 * Stores the declarations of `windlass`, then runs jobs until SIGTERM, SIGINT or `options.signal`. Resolves once the
 * running jobs have ended or were released. Waits while the server is unreachable, and rejects if it refuses the worker.
 * In a process that a worker has started for isolated jobs, it runs these jobs instead, and never resolves.
 */
export function work(windlass: Windlass, handlers: readonly Handler[], options?: WorkOptions): Promise<void>;
export async function work(windlass: Windlass, handlers: readonly Handler[], options: WorkOptions = {}, extra?: unknown): Promise<void> {
  noMoreOptions("work(windlass, handlers, options)", extra);
  if (!windlass?.producer) throw new TypeError("the first argument of work() must be your Windlass");
  checkSentry(windlass.producer.options.sentry);
  const worker = new Worker(windlass, handlers, readSettings(handlers, options));
  const assignment = readAssignment();
  if (assignment) return serveWorker(assignment, handlers);
  const stop = (): void => worker.stop();
  if (options.signal?.aborted) return;
  options.signal?.addEventListener("abort", stop);
  const stopListening = options.handleSignals === false ? undefined : listenForSignals(worker);
  try {
    await worker.run();
  } finally {
    options.signal?.removeEventListener("abort", stop);
    stopListening?.();
  }
}

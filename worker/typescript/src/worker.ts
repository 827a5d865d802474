/**
 * The worker, which fetches jobs and calls their handlers. It needs Node or Bun. Create the handlers with `handle` or
 * `handleMany` of a job type, and pass them to {@link work}. The manual's page "The TypeScript worker" explains
 * timeouts, uncaught errors, isolated jobs and stopping.
 *
 * @module windlass-queue/worker
 */

import type { Handler } from "./client/handler.js";
import type { Windlass } from "./client/windlass.js";
import { flag, noMoreOptions } from "./common.js";
import { patches } from "./patches/install.js";
import { checkSentry } from "./telemetry/sentry.js";
import { isForeign } from "./transport.js";
import { readAssignment, serveWorker } from "./worker/isolate/runner.js";
import { listenForSignals } from "./worker/process/signals.js";
import { readSettings, type WorkOptions } from "./worker/settings.js";
import { Worker } from "./worker/worker.js";

export type { WorkOptions };

/**
 * Stores the declarations of `windlass`, then runs jobs until SIGTERM, SIGINT or `options.signal`. Resolves once the
 * running jobs have ended or were released. Waits while the server is unreachable, and rejects if the server refuses
 * the worker, for example because of its token. In a process that a worker has started for isolated jobs, it runs these
 * jobs instead, and never resolves.
 *
 * If the server has no room for a declaration, the worker logs a warning, takes jobs, and stores it later.
 * Unlike `apply()`, the worker does not remove topics, lower a stored retention or replace an operator's values. It
 * takes no jobs of a queue while a limit that it declares has no stored value, and begins when there is one.
 *
 * The worker logs its start, each failure with its stack, each timeout, and the loss and return of the server.
 *
 * While the server is unreachable, the worker keeps the outcomes of its jobs and retries. Once it has reached a server,
 * it treats a proxy's own responses, such as 403 or 404, in the same way. If a proxy refuses a report with 413, or for
 * 15 s while it passes heartbeats, the worker sends the outcome without its result or error text. A job that
 * needs its result is then dead.
 *
 * A job's timeout is extended by up to 45 s for time in which other jobs block the event loop for 50 ms or
 * more.
 *
 * An uncaught error fails all jobs of the call that has caused it, or is logged if they have ended. An error
 * in a callback of a connection or interval fails the job that has started the connection or interval. Once a
 * later job has begun, such an error is only logged. Your own listeners still get these errors; if the
 * process exits, its jobs count as lost at once. An error of stdout or stderr fails no job.
 *
 * The handlers' subprocesses are killed when the process ends, even after `kill -9`, for which the worker
 * starts a `/bin/sh`. Outside of isolated jobs, this does not apply to subprocesses that are `detached` or
 * synchronous.
 *
 * @example
 * ```ts
 * // worker.ts
 * import { work } from "windlass-queue/worker";
 * import { jobs, sendReceipt } from "./jobs.ts";
 *
 * await work(jobs, [sendReceipt.handle(async ({ order }) => ({ id: `receipt-${order}` }))], { concurrency: 50 });
 * ```
 */
export function work(windlass: Windlass, handlers: readonly Handler[], options?: WorkOptions): Promise<void>;
export async function work(
  windlass: Windlass,
  handlers: readonly Handler[],
  options: WorkOptions = {},
  extra?: unknown,
): Promise<void> {
  noMoreOptions("work(windlass, handlers, options)", extra);
  if (!windlass?.producer) throw new TypeError("the first argument of work() must be your Windlass");
  checkSentry(windlass.producer.options.sentry);
  const worker = new Worker(windlass, handlers, readSettings(handlers, options));
  patches.areAllowed &&= flag("patches", options.patches ?? true);
  const assignment = readAssignment();
  if (assignment) return serveWorker(assignment, handlers);
  const stop = (): void => worker.stop();
  if (options.signal?.aborted) return;
  options.signal?.addEventListener("abort", stop);
  const { log, options: own } = windlass.producer;
  const stopListening = options.handleSignals === false ? undefined : listenForSignals(worker, log);
  try {
    await worker.run();
  } catch (error) {
    if (own.fetch && error instanceof Error && isForeign(error))
      error.message += "; a worker does not use the option fetch, so it sends none of its certificates or headers";
    throw error;
  } finally {
    options.signal?.removeEventListener("abort", stop);
    stopListening?.();
  }
}

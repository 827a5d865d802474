// The options of a worker.

import { checkKeys, nameList, trimmedName, wholeNumber } from "../check.js";
import { type Duration, milliseconds } from "../duration.js";
import { Handler } from "../handler.js";

export interface WorkOptions {
  /** The number of jobs that run at once. Defaults to 10. */
  concurrency?: number | undefined;
  /** The queues to serve, optionally with weights: `{ urgent: 10, mail: 1 }`. Defaults to those of the handlers. */
  queues?: string | readonly string[] | Readonly<Record<string, number>> | undefined;
  /** Serves a queue only while all queues before it are empty. */
  strict?: boolean | undefined;
  /** The worker also gets the jobs that need these labels. */
  labels?: string | readonly string[] | undefined;
  /** The name in the list of workers. Defaults to `"typescript"`. */
  name?: string | undefined;
  /** How long running jobs may continue after a stop before they are released. Defaults to 25 s. */
  stopTimeout?: Duration | undefined;
  /** Stops the worker gracefully. */
  signal?: AbortSignal | undefined;
  /** With `false`, the worker installs no listeners for SIGTERM and SIGINT. */
  handleSignals?: boolean | undefined;
  /** Stops as soon as no job is ready or running. */
  untilEmpty?: boolean | undefined;
}

export interface Settings {
  concurrency: number;
  stopTimeoutMs: number;
  untilEmpty: boolean;
  /** With `untilEmpty`, waits until the server has made ready the jobs that follow from the reported ones. */
  settle?: () => Promise<void>;
  /** The queues in which the handlers expect their jobs. */
  handlerQueues: string[];
  /** The keys that all fetch requests share. */
  fetch: { queues: string[]; weights: Readonly<Record<string, number>>; strict: boolean; labels: string[]; name: string };
}

const KEYS = ["concurrency", "queues", "strict", "labels", "name", "stopTimeout", "signal", "handleSignals", "untilEmpty"];

export function checkHandlers(handlers: readonly Handler[]): void {
  if (!Array.isArray(handlers) || handlers.length === 0 || !handlers.every((handler) => handler instanceof Handler)) {
    throw new TypeError("the handlers must be an array such as [sendReceipt.handle(async (payload) => …)]");
  }
}

export function readSettings(handlers: readonly Handler[], options: WorkOptions): Settings {
  checkHandlers(handlers);
  checkKeys("work()", options, KEYS);
  const handlerQueues = [...new Set(handlers.map(({ source }) => source.queue))];
  const given = options.queues ?? handlerQueues;
  const isList = typeof given === "string" || Array.isArray(given);
  const weights = isList ? {} : (given as Record<string, number>);
  const queues = [...new Set(nameList("queues", isList ? given : Object.keys(weights)))];
  if (queues.length === 0) throw new TypeError("queues must name at least one queue");
  if (options.strict && !isList) throw new TypeError("give strict or weights, not both");
  const labels = nameList("labels", options.labels ?? []);
  return {
    concurrency: wholeNumber("concurrency", options.concurrency ?? 10, 1, 100_000),
    stopTimeoutMs: milliseconds("stopTimeout", options.stopTimeout ?? "25s"),
    untilEmpty: options.untilEmpty ?? false,
    handlerQueues,
    fetch: { queues, weights, strict: options.strict ?? false, labels, name: trimmedName("name", options.name ?? "typescript") },
  };
}

// The options of a worker.

import { basename, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { Handler } from "../client/handler.js";
import {
  bytes,
  checkKeys,
  type Duration,
  flag,
  milliseconds,
  nameList,
  optional,
  type Size,
  trimmedName,
  wholeNumber,
} from "../common.js";
import type { ProbeAddress } from "./protocol.js";

/** The options of `work`. */
export interface WorkOptions {
  /**
   * The number of jobs that run at once; the worker fetches no more than that. Defaults to 10. Each handler from
   * `handleMany` has its own concurrency in addition.
   */
  concurrency?: number | undefined;
  /** The queues to serve, optionally with weights: `{ urgent: 10, mail: 1 }`. Defaults to those of the handlers. */
  queues?: string | readonly string[] | Readonly<Record<string, number>> | undefined;
  /** Serves a queue only while all queues before it are empty. It excludes weights. Defaults to `false`. */
  strict?: boolean | undefined;
  /** The worker also gets the jobs that need these labels. It may have up to 8, and by default has none. */
  labels?: string | readonly string[] | undefined;
  /** The name in the list of workers. Defaults to `"typescript"`. */
  name?: string | undefined;
  /**
   * How long running jobs may continue after a stop before they are interrupted. Keep it 5 s below the limit of your
   * process manager. Defaults to 25 s; `"never"` sets no limit.
   *
   * The running step of an interrupted job is not saved. If the event loop is still blocked 3 s later, the worker's
   * thread interrupts the jobs and kills the process.
   *
   * During a stop, a job also counts as interrupted if it throws the abort error of `job.stopping`, if it throws after
   * a subprocess has failed other than by SIGKILL, or if its isolated process exits.
   */
  stopTimeout?: Duration | undefined;
  /**
   * Releases an interrupted job even if it has only one attempt. By default such a job is dead, so that it never starts
   * twice.
   */
  releaseOnStop?: boolean | undefined;
  /**
   * How long a job stays with this worker without a heartbeat, from 1 s to 1 h. A longer lease outlasts a longer outage
   * of a proxy, but the jobs of a killed worker wait as long. Defaults to the server's `--lease`, usually 8 s.
   */
  lease?: Duration | undefined;
  /**
   * Interrupts a job, as at a stop, if the server has not renewed its lease for half of the lease's time, usually about
   * 4 s. The job then does not run beside its retry when only this worker is cut off. The worker cannot tell that from
   * an outage of the server, and so interrupts its jobs then too. Defaults to `false`: the worker logs a warning and
   * continues.
   */
  stopUnconfirmed?: boolean | undefined;
  /**
   * How long a handler may continue after `job.signal` was aborted. Then the worker abandons it, or kills its process.
   * Defaults to 30 s, and to 2 s for isolated jobs.
   *
   * An abandoned handler frees its slot. Once ten per slot are running, each further one keeps its slot for up to 20
   * times this time. Handlers that an uncaught error has stopped do not count.
   *
   * A subprocess that got `job.signal` is killed 1 s after the handler's end, on Linux with its descendants. Others
   * stay, because a library may have started them for all jobs. They delay the retry of a stopped job by up to this
   * time, at most 30 s, and that of a job that has thrown by 1 s.
   */
  stuckTimeout?: Duration | undefined;
  /**
   * Runs each job in a process that runs no other job meanwhile. A call of `handleMany` runs in one process. A
   * handler's own option `isolate` takes precedence. Defaults to `false`.
   *
   * A timeout or crash also kills the job's subprocesses, on Linux including those in other process groups. A process
   * that has not reached `work` is logged after 10 s, and killed after 120 s.
   *
   * The start of a process does not count towards a timeout. A crash is a failed attempt, unless an idle process ends
   * before it begins the job. Spans and Sentry events are flushed only after a failure. The program's listeners for
   * SIGTERM and SIGINT are removed before the first job.
   *
   * After a job, its timers, connections and subprocesses have 1 s to end, or the process is replaced. After a success,
   * open connections with one timer each may stay, and so may anything with `unref()`.
   */
  isolate?: boolean | undefined;
  /**
   * The path or URL of the file that the processes for isolated jobs run. It must call `work` with the same handlers,
   * and `work` rejects if the first process runs to its end without that call. A process that fails before the call is
   * logged, and its job is tried again after 5 s without using an attempt; with `untilEmpty`, `work` rejects if no
   * process has started yet. Defaults to the main file of this process. It is a `TypeError` if no handler is isolated.
   */
  isolateProgram?: string | URL | undefined;
  /**
   * The resident memory at which the process of an isolated job is killed. It is checked every 100 ms, and leaves out
   * subprocesses. Memory that earlier jobs have left does not count; a process is replaced when that exceeds a tenth of
   * the limit. By default there is no limit. It is a `TypeError` if no handler is isolated.
   */
  maxMemory?: Size | undefined;
  /**
   * The `HOST:PORT` at which to serve `/healthz`, which fails while the event loop is blocked, and `/readyz`. Defaults
   * to `WINDLASS_PROBE`; an empty text means no probes. The workers of one process share the port, and `work` rejects if
   * another program uses it.
   */
  probe?: string | undefined;
  /** Stops the worker gracefully when it is aborted. */
  signal?: AbortSignal | undefined;
  /**
   * Whether the worker stops at SIGTERM and SIGINT, and in Node at a SIGHUP for which the application has no listener.
   * With `false`, it installs no listeners for them. Defaults to `true`.
   *
   * The worker raises the signal again 5 s after its stop if an interrupted handler is still running, and
   * otherwise after 20 s. Add your own listener to prevent that.
   */
  handleSignals?: boolean | undefined;
  /**
   * Stops as soon as no job that this worker can run is ready or running. It waits for jobs that a rate limit holds
   * back only if its token may read queues, which the role `worker` may not. Defaults to `false`.
   */
  untilEmpty?: boolean | undefined;
  /** @hidden It has no effect, because the worker always looks for unfinished work and open transactions. */
  checks?: boolean | undefined;
  /** With `false`, the package wraps no function of the runtime in this process. Defaults to `true`. */
  patches?: boolean | undefined;
}

export interface Isolation {
  handlers: Set<Handler>;
  program: string;
  maxMemoryBytes: number | undefined;
}

export interface Settings {
  concurrency: number;
  /** May be infinite. */
  stopTimeoutMs: number;
  releaseOnStop: boolean;
  stopUnconfirmed: boolean;
  handleSignals: boolean;
  probe: ProbeAddress | undefined;
  stuckTimeoutMs: number;
  /** Takes the place of `stuckTimeoutMs` for isolated jobs. */
  killTimeoutMs: number;
  /** Undefined if no handler is isolated. */
  isolation: Isolation | undefined;
  untilEmpty: boolean;
  /** With `untilEmpty`, waits until the server has made ready the jobs that follow from the reported ones. */
  settle?: () => Promise<void>;
  /** The queues in which the handlers expect their jobs. */
  handlerQueues: string[];
  /** The keys that all fetch requests share. */
  fetch: {
    queues: string[];
    weights: Readonly<Record<string, number>>;
    strict: boolean;
    labels: string[];
    name: string;
    lease_ms?: number;
  };
}

const KEYS = [
  "concurrency",
  "queues",
  "strict",
  "labels",
  "name",
  "stopTimeout",
  "releaseOnStop",
  "stopUnconfirmed",
  "stuckTimeout",
  "lease",
  "isolate",
  "isolateProgram",
  "maxMemory",
  "probe",
  "signal",
  "handleSignals",
  "untilEmpty",
  "checks",
  "patches",
];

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
  const { stopTimeout, stuckTimeout, lease } = options;
  const ownLease = lease !== undefined && {
    lease_ms: wholeNumber("lease in milliseconds", milliseconds("lease", lease), 1_000, 3_600_000),
  };
  return {
    concurrency: wholeNumber("concurrency", options.concurrency ?? 10, 1, 100_000),
    stopTimeoutMs:
      stopTimeout === "never" || stopTimeout === Infinity
        ? Infinity
        : milliseconds("stopTimeout", stopTimeout ?? "25s"),
    releaseOnStop: flag("releaseOnStop", options.releaseOnStop ?? false),
    stopUnconfirmed: flag("stopUnconfirmed", options.stopUnconfirmed ?? false),
    handleSignals: options.handleSignals !== false,
    stuckTimeoutMs: milliseconds("stuckTimeout", stuckTimeout ?? "30s"),
    killTimeoutMs: milliseconds("stuckTimeout", stuckTimeout ?? "2s"),
    isolation: readIsolation(handlers, options),
    probe: readProbe(String(options.probe ?? process.env.WINDLASS_PROBE ?? "").trim()),
    untilEmpty: options.untilEmpty ?? false,
    handlerQueues,
    fetch: {
      queues,
      weights,
      strict: options.strict ?? false,
      labels,
      name: trimmedName("name", options.name ?? "typescript"),
      ...ownLease,
    },
  };
}

function readProbe(text: string): ProbeAddress | undefined {
  const [, host, port] = /^\[?([^/]+?)\]?:(\d{1,5})$/.exec(text) ?? [];
  if (text && !host) throw new TypeError(`probe must be HOST:PORT, such as 0.0.0.0:7430, not "${text}"`);
  return text ? { host, port: Number(port) } : undefined;
}

function readIsolation(
  all: readonly Handler[],
  { isolate, isolateProgram, maxMemory }: WorkOptions,
): Isolation | undefined {
  const isDefault = flag("isolate", isolate ?? false);
  const handlers = new Set(all.filter((handler) => handler.isolate ?? isDefault));
  if (handlers.size === 0) {
    if ((isolateProgram ?? maxMemory) === undefined) return undefined;
    throw new TypeError(
      "isolateProgram and maxMemory apply only to isolated jobs; set isolate for the worker or for a handler",
    );
  }
  const given = isolateProgram ?? mainFile();
  if (given === undefined)
    throw new TypeError("this process has no main file, so isolate needs the option isolateProgram");
  const program = String(given).startsWith("file:")
    ? fileURLToPath(given)
    : resolve(trimmedName("isolateProgram", given as string));
  return { handlers, program, maxMemoryBytes: optional(bytes, "maxMemory", maxMemory) };
}

/**
 * Returns the program's main file. In pm2's cluster mode, `process.argv` names a wrapper that cannot run in a
 * child process, so this returns the application's file instead.
 */
function mainFile(): string | undefined {
  const file: string | undefined = process.argv[1];
  return (basename(file ?? "") === "ProcessContainer.js" && process.env.pm_exec_path) || file;
}

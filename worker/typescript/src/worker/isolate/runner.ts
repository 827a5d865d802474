// Runs inside a job process: takes one call at a time from the worker, and returns its reports.

import type { ChildProcess } from "node:child_process";
import { subscribe } from "node:diagnostics_channel";
import { writeSync } from "node:fs";
import type { Handler } from "../../client/handler.js";
import { IS_BUN, type Log, never, sleep } from "../../common.js";
import { attempt } from "../attempt.js";
import { describe } from "../describe.js";
import { countIfFailed } from "../process/group-signals.js";
import { descendantsOf, infoOf, leadsGroup } from "../process/process-tree.js";
import { type Delivery, STOP_SIGNALS } from "../protocol.js";
import { Replies } from "../replies.js";
import { conclude } from "../report.js";
import { type JobLink, linkTo, RunningJob } from "../running-job.js";
import { Cancelled, Interrupted, isUncaught, Suspended } from "../stop-reasons.js";
import { flushTelemetry } from "../telemetry.js";
import { watchUncaught } from "../uncaught.js";
import {
  type Assignment,
  ASSIGNMENT_VARIABLE,
  type Envelope,
  type FromProcess,
  type JobCall,
  keyOf,
  LEFTOVERS_WAIT_MS,
  REASON_FD,
  type Reports,
  type StopCause,
  type ToProcess,
} from "./protocol.js";
import { startWatchdog } from "./watchdog.js";

/** A process is replaced if its jobs have left more than this share of the memory limit in it. */
const LEFT_MEMORY_SHARE_MAX = 0.1;
const LEFTOVERS_CHECK_MS = 20;

let ownAssignment: Assignment | undefined;
let isServing = false;

/** Returns the worker's instructions if this is a job process. */
export function readAssignment(): Assignment | undefined {
  const text = process.env[ASSIGNMENT_VARIABLE];
  if (text) ownAssignment = JSON.parse(text);
  // The programs that a handler starts must not take themselves for job processes.
  delete process.env[ASSIGNMENT_VARIABLE];
  return ownAssignment;
}

/**
 * Takes the place of `work` in a job process. It never resolves, because the code after `work` is meant for the worker.
 */
export function serveWorker(assignment: Assignment, handlers: readonly Handler[]): Promise<never> {
  const byKey = new Map(handlers.map((handler) => [keyOf(handler), handler]));
  if (!isServing && assignment.handlers.every((key) => byKey.has(key))) {
    isServing = true;
    void new Runner(assignment, byKey).listen(handlers[0].source.producer.log);
  }
  return never();
}

/**
 * Sends a message to the worker. Errors are ignored, because they mean that the worker has ended, and the
 * watchdog then ends this process.
 */
const send = (message: FromProcess): void => void process.send?.({ windlass: message }, undefined, undefined, () => {});

class Runner {
  readonly #assignment: Assignment;
  readonly #handlers: Map<string, Handler>;
  readonly #replies = new Replies();
  readonly #link: Omit<JobLink, "releaseOnStop"> = {
    ...linkTo(((name, ...args) => this.#replies.expect((call) => send({ type: "call", call, name, args }))) as JobCall),
    emit: (lease, event) => send({ type: "emit", lease, event }),
    onRequest: (lease, hasBegun) => send({ type: "request", lease, hasBegun }),
    // Report the descendants before `job.signal` is aborted. The abort may end a shell, whose commands can
    // then no longer be found.
    beforeStop: () => send({ type: "subprocesses", found: descendantsOf([process.pid]) }),
  };
  /**
   * The memory that earlier jobs have left. The watchdog does not count it towards the running job's limit.
   */
  readonly #leftBytes = new BigInt64Array(new SharedArrayBuffer(8));
  #freshBytes = 0;
  #jobs: RunningJob[] = [];

  constructor(assignment: Assignment, handlers: Map<string, Handler>) {
    this.#assignment = assignment;
    this.#handlers = handlers;
  }

  async listen(log: Log): Promise<void> {
    const isWatched = startWatchdog(this.#assignment, this.#leftBytes);
    watchUncaught(log, { isAlone: true });
    subscribe("child_process", (message) => {
      const { process: child } = message as { process: ChildProcess };
      countIfFailed(child);
      // A subprocess has no id yet when it is announced.
      process.nextTick(reportIfDetached, child);
    });
    // A stop signal does not end this process. Some process managers signal every process of a service, but
    // the worker must decide how long its jobs may continue.
    const announceStop = (): void => this.#jobs.forEach((job) => job.announceStop());
    for (const signal of STOP_SIGNALS) process.on(signal, announceStop);
    process.on("SIGHUP", () => {});
    process.on("message", ({ windlass: message }: Envelope<ToProcess>) => {
      if (!message) return;
      if (message.type === "reply") this.#replies.settle(message);
      else if (message.type === "run")
        void this.#run(this.#handlers.get(message.handler) as Handler, message.deliveries, message.isStopping);
      else if (message.type === "stopping") announceStop();
      else this.#jobs.filter(({ lease }) => lease === message.lease).forEach((job) => stop(job, message.cause));
    });
    // Measure after the watchdog has started, so that its memory is not counted as a leak of the first job.
    await isWatched;
    // Remove the application's listeners for stop signals. They are meant for the worker's process, and here
    // they would exit or close connections during a job.
    for (const signal of STOP_SIGNALS)
      for (const listener of process.listeners(signal)) if (listener !== announceStop) process.off(signal, listener);
    this.#freshBytes = process.memoryUsage.rss();
    const { maxMemoryBytes = Infinity } = this.#assignment;
    if (this.#freshBytes <= maxMemoryBytes) return send({ type: "ready" });
    // Refuse to start, because the watchdog would fail every job for memory that the program itself needs.
    writeSync(
      REASON_FD,
      `the program uses ${this.#freshBytes} bytes before its first job, so maxMemory must be higher than that`,
    );
    process.exit(1);
  }

  async #run(handler: Handler, deliveries: Delivery[], isStopping: boolean): Promise<void> {
    const { releaseOnStop, maxMemoryBytes = Infinity } = this.#assignment;
    const resources = activeResources();
    send({ type: "begun" });
    const jobs = (this.#jobs = deliveries.map(
      (delivery) => new RunningJob(delivery, { ...this.#link, releaseOnStop }),
    ));
    for (const job of jobs) {
      // The worker must know that the attempts were reset. If this process dies, it logs whether the job is
      // dead.
      job.onAdvance = () => send({ type: "advanced", lease: job.lease });
      // The worker kills a process whose handler does not stop, so it must be told of the reasons to stop
      // that arise in this process.
      job.onStop = (reason) => {
        if (reason instanceof Suspended) send({ type: "suspended", lease: job.lease });
        if (reason instanceof Cancelled) send({ type: "cancelled", lease: job.lease });
        if (!isUncaught(reason)) return;
        send({ type: "uncaught", lease: job.lease, error: job.withLog(describe(reason)) });
        void recordEarly(handler, job);
      };
      if (isStopping) job.announceStop();
      job.start();
    }
    const reports: Reports = new Map();
    await attempt(handler, jobs, (job, outcome) => {
      reports.set(job.lease, conclude(job, outcome, handler.source.producer.log));
      job.end();
    });
    this.#jobs = [];
    const wasStopped = jobs.some(({ stopReason }) => stopReason && !(stopReason instanceof Suspended));
    const hasFailed = [...reports.values()].some((report) => report?.action === "fail");
    if (wasStopped || hasFailed) {
      // Send the decided outcomes now. The flush and the wait for leftovers may outlast the timeout, which
      // must not replace a handler's own outcome.
      send({
        type: "decided",
        reports: new Map(jobs.filter(({ stopReason }) => !stopReason).map(({ lease }) => [lease, reports.get(lease)])),
      });
      await flushTelemetry(handler.source);
    }
    // In Bun the handler may have left timers and connections that cannot be seen.
    const isClean = !wasStopped && (!hasFailed || ((await leftoversEnd(resources.length)) && !IS_BUN));
    const leftBytes = Math.max(0, process.memoryUsage.rss() - this.#freshBytes);
    Atomics.store(this.#leftBytes, 0, BigInt(leftBytes));
    const isReusable = isClean && leftBytes <= maxMemoryBytes * LEFT_MEMORY_SHARE_MAX;
    // Send the reports without waiting for leftover work, because that work may crash the process.
    const hasLeftovers = isReusable && hasMoreWork(resources);
    send({ type: "done", reports, isReusable, hasLeftovers });
    if (!hasLeftovers) return;
    do await sleep(LEFTOVERS_CHECK_MS);
    while (hasMoreWork(resources));
    send({ type: "idle" });
  }
}

/**
 * Sends an uncaught error to Sentry and OpenTelemetry without waiting for the handler, which may never end.
 * This is not left to the worker, because Sentry's own listener sends the error from this process in any
 * case, and the worker's event would be a duplicate.
 */
async function recordEarly(handler: Handler, job: RunningJob): Promise<void> {
  if (!job.telemetry || job.hasReturned) return;
  job.telemetry.end(job, { ok: false, error: job.firstStopReason });
  await flushTelemetry(handler.source);
  send({ type: "recorded", lease: job.lease });
}

function reportIfDetached({ pid }: ChildProcess): void {
  const info = pid !== undefined && leadsGroup(pid) && infoOf(pid);
  if (info) send({ type: "subprocesses", found: [info] });
}

/**
 * Returns the types of the resources that keep the event loop alive. Bun does not list them, so there it
 * returns only the subprocesses.
 */
function activeResources(): string[] {
  return IS_BUN ? descendantsOf([process.pid]).map(() => "ProcessWrap") : process.getActiveResourcesInfo();
}

/**
 * Returns whether the process has more active resources than `before`. New connections do not count, nor does
 * one timer for each, which closes it. Otherwise a process with a connection pool would never be reused.
 */
function hasMoreWork(before: string[]): boolean {
  const now = activeResources();
  const added = (type: string): number =>
    Math.max(0, now.filter((other) => other === type).length - before.filter((other) => other === type).length);
  return now.some(
    (type) => type !== "TCPSocketWrap" && added(type) > (type === "Timeout" ? added("TCPSocketWrap") : 0),
  );
}

/**
 * Waits up to `LEFTOVERS_WAIT_MS` until the event loop has no more work than before the call, and returns
 * whether that has happened.
 */
async function leftoversEnd(resourcesBefore: number): Promise<boolean> {
  for (let waitedMs = 0; waitedMs < LEFTOVERS_WAIT_MS; waitedMs += LEFTOVERS_CHECK_MS) {
    await sleep(LEFTOVERS_CHECK_MS);
    if (activeResources().length <= resourcesBefore) return true;
  }
  return false;
}

function stop(job: RunningJob, cause: StopCause): void {
  if (cause === "loss") job.applyState("lost");
  else if (cause === "silence") job.applyState("unconfirmed");
  else if (cause === "timeout") job.timeOut();
  else job.abort(cause === "cancellation" ? new Cancelled() : new Interrupted());
}

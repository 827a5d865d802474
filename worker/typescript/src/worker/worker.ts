// Fetches jobs for free slots, runs their handlers, and stops gracefully.

import { hostname } from "node:os";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { Backend } from "../client/backend.js";
import { type Handler, type ManyLimits, runsAlone } from "../client/handler.js";
import type { Windlass } from "../client/windlass.js";
import { hasCode, type Log, messageOf, parseResponse, sleep, Snooze, warningsOnce, within } from "../common.js";
import type { Declaration } from "../declarations/declarations.js";
import { store } from "../declarations/store.js";
import { patches } from "../patches/install.js";
import { classify, isForeign, isTransient, retry } from "../transport.js";
import { stopMeasuringBlocking } from "./blocking.js";
import { currentCall } from "./call-context.js";
import { Dispatcher } from "./dispatcher.js";
import { Network } from "./network.js";
import { addSharedListener } from "./process/process-events.js";
import { watchSubprocesses } from "./process/subprocesses.js";
import type { Delivery } from "./protocol.js";
import { Router } from "./router.js";
import type { RunningJob } from "./running-job.js";
import type { Settings } from "./settings.js";
import { Slots } from "./slots.js";
import { runOneByOne } from "./turns.js";
import { isWatchingUncaught, watchUncaught } from "./uncaught.js";

/** The server's limit for the number of jobs in one fetch. */
const FETCH_JOBS_MAX = 100;
/** How long a fetch waits for jobs. A stop waits for the pending fetch, because its response may contain jobs. */
const FETCH_WAIT_MS = 1_000;
/** With `untilEmpty`, a queue is empty if it delivers nothing for this long. */
const EMPTY_WAIT_MS = 100;
/** Gathering for a handler of many jobs ends once the responses have this many characters. */
const GATHERED_LENGTH_MAX = 16 * 1024 * 1024;
/**
 * How long after `maxWait` gathering continues while fetches still return jobs. The network thread releases
 * jobs that wait much longer.
 */
const BACKLOG_MS_MAX = 2_000;
/** How long handlers may clean up after the stop timeout has aborted their signals. */
const CLEAN_UP_MS = 2_000;
/** How long a worker still waits for its reports after the stop timeout. */
const REPORT_GRACE_MS = 5_000;
/** The delay before a job without a handler is delivered again, possibly to another worker. */
const NO_HANDLER_DELAY_MS = 5_000;
/** How long a job waits for a slot that a job of another namespace has taken. */
const SLOT_WAIT_MS_MAX = 1_000;
/** The pause before a declaration is sent again that had no room, or whose limits are missing. */
const DECLARE_AGAIN_MS = 5_000;

/**
 * A set of handlers with its own slots. All handlers of single jobs share one lane. Each handler of many jobs
 * has its own, so that gathering for it fetches no jobs of other kinds.
 */
interface Lane {
  kinds: string[];
  name: string;
  many: ManyLimits | undefined;
  slots: Slots;
}

/**
 * The sequence of fetches for one lane in one namespace. The server handles the fetches of one worker one after
 * another, so each feed registers as a worker.
 */
interface Feed {
  lane: Lane;
  namespace: number;
  request: { worker: string };
  /** Whether the last fetch has returned jobs. */
  hasBacklog: boolean;
  /** The value of `Dispatcher.activity` at which this feed last found no job. */
  emptyAt: number;
}

interface Fetched {
  jobs: RunningJob[];
  /** The number of characters of the response. */
  length: number;
}

export class Worker {
  readonly #windlass: Windlass;
  readonly #settings: Settings;
  readonly #router: Router;
  readonly #hooks: Declaration[];
  readonly #lanes: Lane[];
  readonly #log: Log;
  readonly #stopping = new AbortController();
  readonly #stoppingNow = new AbortController();
  /** Aborted when the stop timeout has passed or is skipped. */
  readonly #overdue = new AbortController();
  #network!: Network;
  /** Created together with the network thread. */
  #dispatcher!: Dispatcher;
  #feeds: Feed[] = [];
  /** The value of `Dispatcher.activity` at which the server last said that no rate limit holds jobs back. */
  #unlimitedAt = -1;
  /**
   * For each deleted namespace, by index: a promise that resolves when it exists again and has the
   * declarations.
   */
  readonly #restoring = new Map<number, Promise<void>>();
  /** For each namespace, by index: the queues whose declared limits are not known to be stored. */
  readonly #withheld: Set<string>[] = [];
  #hasBeenServed = false;
  #failure: unknown;

  constructor(windlass: Windlass, handlers: readonly Handler[], settings: Settings) {
    this.#windlass = windlass;
    this.#settings = settings;
    this.#router = new Router(handlers);
    this.#hooks = windlass.declarations.hooksFor(handlers, settings.fetch.queues);
    this.#log = windlass.producer.log;
    const lane = (own: readonly Handler[], many?: ManyLimits): Lane => {
      const kinds = [...new Set(own.flatMap(({ source }) => source.kinds))].sort();
      const name = many ? `${settings.fetch.name} (${own[0].source.kinds[0]})` : settings.fetch.name;
      return { kinds, name, many, slots: new Slots(many?.concurrency ?? settings.concurrency) };
    };
    const single = handlers.filter(({ many }) => !many);
    this.#lanes = handlers.filter(({ many }) => many).map((handler) => lane([handler], handler.many));
    if (single.length > 0) this.#lanes.unshift(lane(single));
  }

  get #isStopping(): boolean {
    return this.#stopping.signal.aborted;
  }

  /** Whether jobs were released or abandoned while their handlers were running. */
  get hasReleasedJobs(): boolean {
    return this.#dispatcher?.hasLeftHandlers ?? false;
  }

  stop(): void {
    const { stopTimeoutMs } = this.#settings;
    if (!this.#isStopping && this.#dispatcher?.size > 0) {
      this.#log(
        "info",
        `stopping; ${this.#dispatcher.size} running jobs have ${stopTimeoutMs === Infinity ? "unlimited time" : `${stopTimeoutMs} ms`} to finish`,
      );
      if (!this.#failure) this.#network.call("announceStop").catch(() => {});
    }
    this.#dispatcher?.announceStop();
    this.#stopping.abort();
    for (const lane of this.#lanes) lane.slots.close();
  }

  stopNow(): void {
    this.stop();
    this.#overdue.abort();
    this.#stoppingNow.abort();
  }

  /** Stops the worker, and makes `run` reject. */
  #fail(error: unknown): undefined {
    this.#failure ??= error;
    this.stop();
  }

  async run(): Promise<void> {
    const { members } = this.#windlass.producer;
    const endpoints = members.map(({ endpoint }) => endpoint);
    const { name, queues } = this.#settings.fetch;
    const kinds = this.#lanes.flatMap((lane) => lane.kinds).join(", ");
    if (!this.#settings.untilEmpty) {
      const urls = endpoints.flatMap((endpoint) => endpoint.urls).join(", ");
      this.#log("info", `worker ${name} started; server: ${urls}; queues: ${queues.join(", ")}; kinds: ${kinds}`);
    }
    const { handlerQueues } = this.#settings;
    if (!handlerQueues.some((queue) => queues.includes(queue))) {
      this.#log(
        "warn",
        `the option queues (${queues.join(", ")}) has none of the handlers' queues (${handlerQueues.join(", ")})`,
      );
    }
    for (const warning of this.#router.overlaps()) this.#log("warn", warning);
    // The namespaces are declared concurrently, so that one that is unavailable does not keep the worker from
    // serving the others.
    const declared = members.map((member, index) => this.#declare(member, index));
    // With probes, do not wait here. They need the network thread, and must respond while the server is
    // unavailable.
    if (!this.#settings.probe) await Promise.race(declared);
    if (this.#failure) throw this.#failure;
    if (this.#isStopping) return;
    const onCrash = (error: unknown): void => {
      this.#fail(error);
      this.stopNow();
    };
    const onOverdue = (): void => {
      this.stop();
      this.#overdue.abort();
    };
    const onDeleted = (namespace: number): void => {
      if (!this.#restoring.has(namespace))
        this.#restoring.set(
          namespace,
          this.#declare(members[namespace], namespace, true).then(() => void this.#restoring.delete(namespace)),
        );
    };
    const { handleSignals, stopTimeoutMs, releaseOnStop, stopUnconfirmed, probe } = this.#settings;
    this.#network = new Network(
      {
        endpoints,
        stopTimeoutMs: handleSignals && patches.areAllowed ? stopTimeoutMs : undefined,
        releaseOnStop,
        stopUnconfirmed,
        probe,
      },
      {
        log: this.#log,
        onLease: (lease, state) => this.#dispatcher.applyState(lease, state),
        onDeleted,
        onOverdue,
        onCrash,
      },
    );
    this.#dispatcher = new Dispatcher(this.#network, this.#settings, this.#log, (error) => this.#fail(error));
    const stopWatching = watchUncaught(this.#log);
    const stopWatchingSubprocesses = watchSubprocesses(this.#dispatcher);
    const stopWatchingExit = addSharedListener("exit", (status: number) => this.#onExit(status));
    try {
      this.#feeds = this.#lanes.flatMap((lane) => members.map((_, namespace) => this.#feed(lane, namespace)));
      const serve = (feed: Feed): Promise<void> =>
        declared[feed.namespace].then(() => this.#serve(feed, members.length > 1));
      const feeds = Promise.all(this.#feeds.map((feed) => serve(feed).catch((error) => this.#fail(error))));
      if (!this.#isStopping) await new Promise((resolve) => this.#stopping.signal.addEventListener("abort", resolve));
      await this.#drain(feeds);
    } finally {
      stopWatchingExit();
      await this.#network.close();
      stopWatching();
      stopWatchingSubprocesses();
      if (!isWatchingUncaught()) stopMeasuringBlocking();
    }
    if (this.#failure) throw this.#failure;
  }

  #onExit(status: number): void {
    void this.#dispatcher.killProcesses();
    if (!this.#isStopping || currentCall.getStore() || this.#dispatcher.size === 0)
      return this.#network.reportExit(exitReason(status));
    // The usual cause is a framework whose own listener for the signal exits the process, which is not the
    // fault of the jobs.
    const reason = `the process exited with status ${status} while the worker was stopping; await work() before process.exit(), and in Next.js set NEXT_MANUAL_SIG_HANDLE=true`;
    this.#network.reportExit(reason, { isInterruption: true });
    this.#log("warn", `the running jobs were interrupted, because ${reason}`);
  }

  #feed(lane: Lane, namespace: number): Feed {
    const { kinds, name } = lane;
    const request = {
      ...this.#settings.fetch,
      worker: crypto.randomUUID(),
      kinds,
      name,
      host: hostname(),
      pid: process.pid,
    };
    return { lane, namespace, request, hasBacklog: true, emptyAt: -1 };
  }

  /**
   * Stores the declarations in one namespace, and waits for the server if necessary. Declarations for which
   * the server has no room are retried in the background, because only running jobs may free that room. With
   * `wasDeleted`, it also waits until the namespace exists again.
   *
   * A queue is not served while a budget or one of its declared limits has no stored value. Repeating the
   * declaration keeps the server's alert alive, and shows when an operator has stored it.
   */
  #declare(backend: Backend, namespace: number, wasDeleted = false): Promise<void> {
    const { signal } = this.#stopping;
    const warn = warningsOnce(this.#log);
    const when = (error: unknown): boolean => {
      const isAway =
        (isTransient(error) && classify(error).retry !== "after_room") ||
        (this.#hasBeenServed && isForeign(error)) ||
        (wasDeleted && hasCode(error, "unknown_namespace"));
      if (isAway) warn(`${messageOf(error)}; retrying`, "retrying");
      return isAway;
    };
    const { producer, declarations } = this.#windlass;
    const all = declarations.list(namespace === 0, this.#hooks);
    const limitedBy = ({ queue, hasLimits, isBudget }: Declaration): string[] =>
      this.#settings.fetch.queues.filter((served) => isBudget || (hasLimits && served === queue));
    const unstored = new Set(all.filter((declaration) => limitedBy(declaration).length > 0));
    const withheld = (this.#withheld[namespace] = new Set(all.flatMap(limitedBy)));
    const noteStored = (declaration: Declaration): void => {
      unstored.delete(declaration);
      const rest = new Set([...unstored].flatMap(limitedBy));
      for (const queue of withheld) if (!rest.has(queue)) withheld.delete(queue);
    };
    const storeAll = async (pending: Declaration[]): Promise<void> => {
      const [denied, again]: Declaration[][] = [[], []];
      for (const declaration of pending) {
        const { name } = declaration;
        // A deleted namespace gets all declarations anew.
        if (signal.aborted || this.#withheld[namespace] !== withheld) return;
        try {
          if (await retry(() => store(producer, backend, declaration, "worker", warn), { when, signal }))
            noteStored(declaration);
          else if (unstored.has(declaration)) again.push(declaration);
        } catch (error) {
          if (hasCode(error, "denied") && !unstored.has(declaration)) denied.push(declaration);
          else if (classify(error).retry === "after_room") {
            warn(`the server has no room for ${name}; the worker stores it when there is room`);
            again.push(declaration);
          } else
            return signal.aborted || (pending !== all && hasCode(error, "unknown_namespace"))
              ? undefined
              : this.#fail(error);
        }
        this.#hasBeenServed = true;
      }
      const names = denied.map(({ name }) => name).join(", ");
      if (names) warn(`this token may not store ${names}; call apply() with an operator's token when you deploy`);
      if (again.length > 0) void sleep(DECLARE_AGAIN_MS, signal).then(() => storeAll(again));
    };
    return storeAll(all);
  }

  /** Fetches only for free slots, so that a worker with slow jobs holds no jobs that other workers could run. */
  async #serve(feed: Feed, isShared: boolean): Promise<void> {
    const { lane } = feed;
    const { untilEmpty } = this.#settings;
    // A feed reserves at most half of the shared slots, because they stay reserved until the fetch times out
    // if its namespace stops responding.
    const most = lane.many ? 1 : Math.ceil(lane.slots.size / (isShared ? 2 : 1));
    for (let reserved; (reserved = await lane.slots.reserve(most)) > 0;) {
      const { activity } = this.#dispatcher;
      // Shared slots are reserved only for fetches that do not wait, so that an idle namespace blocks none.
      const isIdle = isShared && !feed.hasBacklog;
      const waitMs = isShared && !isIdle ? 0 : untilEmpty ? EMPTY_WAIT_MS : FETCH_WAIT_MS;
      const count = isIdle ? 1 : (lane.many?.maxJobs ?? reserved);
      if (isIdle) lane.slots.unreserve(reserved);
      if (untilEmpty) await this.#network.call("flush").then(this.#settings.settle);
      const fetched = await this.#fetch(feed, count, waitMs);
      feed.hasBacklog = fetched !== undefined && fetched.jobs.length > 0;
      if (isIdle) reserved = fetched && feed.hasBacklog ? await this.#reserveOrRelease(lane, fetched.jobs[0]) : 0;
      if (fetched && feed.hasBacklog && reserved > 0) await this.#startFetched(feed, fetched, reserved);
      else lane.slots.unreserve(reserved);
      // If the namespace was deleted, its limits must be stored again before the next fetch.
      await this.#restoring.get(feed.namespace);
      if (feed.hasBacklog) {
        await nextTurn();
      } else if (fetched && untilEmpty && waitMs > 0) {
        feed.emptyAt = activity;
        if (this.#seemsEmpty) await this.#stopUnlessRateLimited();
      }
    }
  }

  get #seemsEmpty(): boolean {
    return this.#dispatcher.size === 0 && this.#feeds.every(({ emptyAt }) => emptyAt === this.#dispatcher.activity);
  }

  /**
   * Stops the worker after its fetches have found no jobs, unless the cause is a rate limit that holds ready
   * jobs back.
   */
  async #stopUnlessRateLimited(): Promise<void> {
    const { activity } = this.#dispatcher;
    // Do not wait for a rate limit on a test server, where only the test advances the clock.
    if (this.#settings.settle || this.#unlimitedAt === activity) return this.stop();
    const backlog = await this.#network.call("backlog", this.#settings.fetch.queues);
    if (backlog === "none" && this.#seemsEmpty) return this.stop();
    // A limit may have ended since the last fetches, so they are repeated before the worker stops.
    for (const feed of this.#feeds) feed.emptyAt = -1;
    if (backlog !== "rate_limited") this.#unlimitedAt = activity;
  }

  /**
   * Reserves a slot for a job that has arrived without one. If none becomes free in time, the job returns to
   * its queue, because another worker may be idle.
   */
  async #reserveOrRelease(lane: Lane, job: RunningJob): Promise<number> {
    const reserved = await lane.slots.reserve(1, job.diesWithWorker ? 0 : SLOT_WAIT_MS_MAX);
    if (reserved === 0) this.#dispatcher.release(job);
    return reserved;
  }

  /** Returns undefined if the fetch has failed. Releases the jobs that arrive after a stop. */
  async #fetch(feed: Feed, count: number, waitMs: number): Promise<Fetched | undefined> {
    const isServed = (queue: string): boolean => !this.#withheld[feed.namespace].has(queue);
    const queues = this.#settings.fetch.queues.filter(isServed);
    if (queues.length === 0) return sleep(waitMs, this.#stopping.signal).then(() => ({ jobs: [], length: 0 }));
    const weights = Object.fromEntries(
      Object.entries(this.#settings.fetch.weights).filter(([queue]) => isServed(queue)),
    );
    const request = { ...feed.request, queues, weights, count: Math.min(count, FETCH_JOBS_MAX), wait_ms: waitMs };
    const options = { gatherMs: feed.lane.many?.maxWaitMs ?? 0, hasBeenServed: this.#hasBeenServed };
    const result = await this.#network.call("fetch", request, options, feed.namespace).catch((error) => {
      // A foreign response is not fatal if another namespace has responded since this fetch began.
      return this.#hasBeenServed && hasCode(error, "http") ? undefined : this.#fail(error);
    });
    if (result === undefined) return undefined;
    this.#hasBeenServed = true;
    const deliveries = parseResponse<{ jobs: Delivery[] }>(result.text).jobs;
    const jobs = deliveries.map((delivery, index) => this.#dispatcher.add(delivery, { cells: result.cells, index }));
    if (!this.#isStopping) return { jobs, length: result.text.length };
    for (const job of jobs) this.#dispatcher.release(job);
    return undefined;
  }

  /**
   * Fetches further jobs for a call with many, until a limit is reached. While jobs are ready, it continues
   * briefly after `maxWait`.
   */
  async #gather(feed: Feed, { maxJobs, maxWaitMs }: ManyLimits, first: Fetched): Promise<RunningJob[]> {
    const deadline = performance.now() + (this.#settings.untilEmpty ? Math.min(maxWaitMs, EMPTY_WAIT_MS) : maxWaitMs);
    const { jobs } = first;
    let { length } = first;
    while (jobs.length < maxJobs && length < GATHERED_LENGTH_MAX && !this.#isStopping) {
      if (jobs.some((job) => job.diesWithWorker)) break;
      // Gather for at most half of a job's timeout, because the server takes back a job that is still
      // unreported long after its timeout.
      const latest = Math.min(...jobs.map((job) => (job.stopReason ? Infinity : job.halfTimeAt)));
      if (performance.now() >= latest) break;
      const waitMs = Math.min(Math.max(0, Math.ceil(Math.min(deadline, latest) - performance.now())), FETCH_WAIT_MS);
      const more = await this.#fetch(feed, maxJobs - jobs.length, waitMs);
      jobs.push(...(more?.jobs ?? []));
      length += more?.length ?? 0;
      if (performance.now() >= deadline + (more?.jobs.length ? BACKLOG_MS_MAX : 0)) break;
    }
    return jobs;
  }

  /**
   * Starts the jobs, and frees the reserved slots. This is a separate method so that the fetching loop keeps no ended
   * job in memory.
   */
  async #startFetched(feed: Feed, fetched: Fetched, reserved: number): Promise<void> {
    const { lane } = feed;
    const jobs =
      lane.many && !fetched.jobs.every(runsAlone) ? await this.#gather(feed, lane.many, fetched) : fetched.jobs;
    await this.#start(lane, lane.many ? jobs.filter((job) => !runsAlone(job)) : jobs);
    lane.slots.unreserve(reserved);
    if (lane.many) for (const job of jobs.filter(runsAlone)) await this.#startAlone(lane, job);
  }

  /**
   * Starts each call in a callback of its own, because a handler that blocks the event loop would otherwise
   * delay the reports of the calls before it.
   */
  #start(lane: Lane, jobs: RunningJob[]): Promise<void> {
    return runOneByOne(
      this.#callsFor(jobs).map(
        ([handler, own]) =>
          () =>
            void this.#dispatcher.call(lane.slots, handler, own),
      ),
    );
  }

  /**
   * Starts a job that must not share a call, once it has a slot of its own. The network thread releases the
   * job if that takes too long.
   */
  async #startAlone(lane: Lane, job: RunningJob): Promise<void> {
    if ((await lane.slots.reserve(1)) === 0) return this.#dispatcher.release(job);
    await this.#start(lane, [job]);
    lane.slots.unreserve(1);
  }

  #callsFor(jobs: RunningJob[]): [Handler, RunningJob[]][] {
    const calls: [Handler, RunningJob[]][] = [];
    const latest = new Map<Handler, RunningJob[]>();
    for (const job of jobs) {
      // A topic of one lane may match a kind whose handler has another lane, so every job is routed.
      const handler = this.#router.find(job.queue, job.kind);
      if (!handler) {
        this.#log(
          "warn",
          `no handler for the kind ${job.kind} in the queue ${job.queue}; job ${job.id} waits for a worker that has one`,
        );
        this.#dispatcher.end(job, { ok: false, error: new Snooze(NO_HANDLER_DELAY_MS) });
        continue;
      }
      if (runsAlone(job)) {
        calls.push([handler, [job]]);
        continue;
      }
      let own = latest.get(handler);
      if (!own || own.length >= (handler.many?.maxJobs ?? 1)) {
        latest.set(handler, (own = []));
        calls.push([handler, own]);
      }
      own.push(job);
    }
    return calls;
  }

  /** Waits for the running jobs, interrupts those that take too long, sends the reports, and unregisters. */
  async #drain(feeds: Promise<unknown>): Promise<void> {
    const dispatcher = this.#dispatcher;
    const flush = (): Promise<void> => this.#network.call("flush");
    try {
      await within(
        Promise.all([feeds, dispatcher.allEnded()]).then(flush),
        this.#settings.stopTimeoutMs,
        this.#overdue.signal,
      );
      // Wait for the pending fetches before any job is released, because they would receive the released jobs
      // again.
      await within(feeds, 2 * FETCH_WAIT_MS);
      await within(dispatcher.interruptAll(), CLEAN_UP_MS, this.#stoppingNow.signal);
    } finally {
      await dispatcher.close();
    }
    await within(feeds.then(flush), REPORT_GRACE_MS);
    await this.#network.call("leave");
  }
}

function exitReason(status: number): string {
  const subject = currentCall.getStore()?.subject;
  return `its process exited with status ${status}${subject ? ` in ${subject}` : ""}; the option isolate gives each job its own process`;
}

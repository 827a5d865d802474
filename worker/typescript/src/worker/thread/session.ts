// Fetches jobs, and renews each lease from the moment it arrives until the server has the job's report.

import {
  chunksOf,
  deadlineIn,
  hasCode,
  type Log,
  messageOf,
  RenewedMap,
  sleep,
  Unreachable,
  WindlassError,
} from "../../common.js";
import {
  classify,
  type Connection,
  isForeign,
  isTransient,
  pauseMs,
  type Request,
  retry,
  segment,
} from "../../transport.js";
import { type Claim, createCells, take } from "../claim.js";
import {
  type Backlog,
  type Delivery,
  type FetchOptions,
  type FetchRequest,
  type FetchResult,
  type FromThread,
  type LeaseState,
  RELEASE,
  type Report,
  startsOnlyOnce,
  type ThreadSettings,
} from "../protocol.js";
import { OutputBuffer } from "./output-buffer.js";
import { OutputSender } from "./output-sender.js";
import { RENEWALS_MAX, Reporter, shouldRetry } from "./reporter.js";

/** Set by `build.js`. */
declare const PACKAGE_VERSION: string;

/** The number of leases in one heartbeat. This many fit into its body even if the queues have long names. */
const HEARTBEAT_LEASES_MAX = 500;
const HEARTBEAT_TIMEOUT_MS = 3_000;
/**
 * How long a fetch may take beyond its wait. If the worker gives up, the jobs in the response are stuck until
 * their leases expire.
 */
const FETCH_TIMEOUT_MS = 10_000;
/**
 * The timeout for one try of a request about steps. It is long because the request may carry 4 MiB, and the
 * server waits for its disk.
 */
const REQUEST_TIMEOUT_MS = 30_000;
/**
 * How long a request that may outlive the job's lease is retried. Other requests are retried until the lease
 * ends.
 */
const WITHOUT_LEASE_MS = 600_000;
const LEAVE_TIMEOUT_MS = 2_000;
const RACE_WAIT_MS_MIN = 1_000;
/** How long a server counts as slow after a fetch that was sent on two connections has got both responses. */
const SLOW_SERVER_MS = 60_000;
/**
 * How long the main thread may take to start a job, in addition to the time for gathering. The job then
 * returns to its queue, so that a worker that is not blocked can run it.
 */
const START_WITHIN_MS = 3_000;
/**
 * A job that has been held for this fraction of a lease, or for `UNLISTED_MS_MAX`, must be listed in a
 * heartbeat before the next fetch. The server allows a quarter of a lease and 13 s.
 */
const UNLISTED_PART_MAX = 1 / 5;
const UNLISTED_MS_MAX = 10_000;
/** Fetching pauses while this many reports wait for the output of their jobs. */
const DELAYED_REPORTS_MAX = 64;

interface Held {
  id: string;
  lease: string;
  worker: string;
  state: LeaseState;
  /** The number of heartbeats for this lease that the server has answered. */
  renewals: number;
  claim: Claim;
  /** The value of `performance.now()` at which the job is released unless the main thread has claimed it. */
  startBy: number;
  /** The value of `performance.now()` at which the last request that has renewed the lease was sent. */
  confirmedAt: number;
  isOnceOnly: boolean;
  isReported: boolean;
  output?: OutputBuffer;
}

export function largestBacklog(all: Backlog[]): Backlog {
  return (["rate_limited", "ready"] as const).find((backlog) => all.includes(backlog)) ?? "none";
}

export class Session {
  readonly #connection: Connection;
  /** The index of the namespace. */
  readonly #namespace: number;
  readonly #post: (message: FromThread) => void;
  readonly #log: Log = (level, message) => this.#post({ type: "log", level, message });
  readonly #reporter: Reporter;
  readonly #output: OutputSender;
  readonly #delayedReports = new Set<Promise<void>>();
  readonly #leases = new RenewedMap<string, Held>();
  readonly #workers = new Set<string>();
  /**
   * For each worker id that the main thread uses: the id that is sent to the server, and the access token
   * with which that id was first used.
   */
  readonly #identities = new Map<string, { id: string; token: string | undefined }>();
  readonly #settings: ThreadSettings;
  #heartbeatMs = 1_000;
  #leaseMs = 8_000;
  #hasWarnedOfSilence = false;
  #fetchFailures = 0;
  #isServerAway = false;
  #pendingFetches = 0;
  #slowUntil = 0;
  /**
   * The value of `performance.now()` at the last failure of a fetch whose lost response may have contained
   * jobs.
   */
  #lostFetchAt = -Infinity;

  constructor(
    connection: Connection,
    namespace: number,
    post: (message: FromThread) => void,
    settings: ThreadSettings,
  ) {
    this.#namespace = namespace;
    this.#settings = settings;
    this.#connection = connection;
    this.#post = post;
    this.#reporter = new Reporter(connection, this.#log, {
      renewalsOf: this.#renewalsOf,
      onDone: (lease) => this.#leases.delete(lease),
    });
    this.#output = new OutputSender(connection, this.#log, this.#renewalsOf);
    void this.#sendHeartbeats();
  }

  /** Sends one fetch. After a transient error, it pauses and returns undefined. */
  async fetch(request: FetchRequest, { gatherMs, hasBeenServed }: FetchOptions): Promise<FetchResult | undefined> {
    while (this.#delayedReports.size >= DELAYED_REPORTS_MAX) await Promise.race(this.#delayedReports);
    await this.#reporter.room();
    const { id: worker, token } = this.#identities.get(request.worker) ?? { id: request.worker, token: this.#token };
    this.#identities.set(request.worker, { id: worker, token });
    if (!(await this.#confirmArrivals(worker))) return undefined;
    const body = JSON.stringify({ ...request, worker, client: `windlass-queue-typescript/${PACKAGE_VERSION}` });
    let response: { text: string; body: { heartbeat_ms: number; lease_ms: number; jobs: Delivery[] } };
    if (this.#workers.size === 0 && "lease_ms" in request && typeof request.lease_ms === "number")
      this.#leaseMs = request.lease_ms;
    // If the fetch was sent on two connections and both responses have jobs, release those of the second, for
    // which the worker has no slots.
    const onSurplus = ({ jobs }: typeof response.body): void => {
      this.#slowUntil = performance.now() + SLOW_SERVER_MS;
      for (const { id, lease } of jobs) this.#reporter.add(id, lease, RELEASE);
    };
    // Short fetches and those to a slow server are not sent on a second connection, because an empty response
    // there could overtake a slow one with jobs.
    const mayRace = request.wait_ms >= RACE_WAIT_MS_MIN && performance.now() > this.#slowUntil;
    this.#pendingFetches++;
    try {
      response = await this.#connection
        .send<typeof response.body>(
          {
            method: "POST",
            path: "/fetch",
            body,
            waitMs: request.wait_ms,
            expects: "heartbeat_ms",
            mayRace,
            onSurplus,
          },
          FETCH_TIMEOUT_MS,
        )
        .finally(() => this.#pendingFetches--);
    } catch (error) {
      if (isForeign(error) || (error instanceof Unreachable && classify(error).effect === "unknown"))
        this.#lostFetchAt = performance.now();
      // After a change of the access token, continue under a new worker id. The old id belongs to the old
      // token until the server has removed that token's workers.
      if (hasCode(error, "denied") && token !== this.#token) {
        this.#identities.set(request.worker, { id: crypto.randomUUID(), token: this.#token });
        return undefined;
      }
      // Before the first successful fetch, an unknown namespace more likely means a wrong URL than a
      // deletion.
      const isDeleted = this.#workers.size > 0 && this.#noteIfDeleted(error);
      if (!isDeleted && !shouldRetry(error) && !(hasBeenServed && isForeign(error))) throw error;
      await this.#pauseAfter(messageOf(error));
      return undefined;
    }
    if (this.#isServerAway) this.#log("info", "the server responds again");
    [this.#fetchFailures, this.#isServerAway] = [0, false];
    const { text, body: fetched } = response;
    this.#heartbeatMs = fetched.heartbeat_ms;
    this.#leaseMs = fetched.lease_ms;
    this.#workers.add(worker);
    const cells = createCells(fetched.jobs.length);
    const now = performance.now();
    for (const [index, job] of fetched.jobs.entries()) {
      const { id, lease, timeout_ms } = job;
      const startBy = now + Math.min(gatherMs, (timeout_ms ?? Infinity) / 2) + START_WITHIN_MS;
      this.#leases.set(lease, {
        id,
        lease,
        worker,
        state: "held",
        renewals: 0,
        claim: { cells, index },
        startBy,
        confirmedAt: now,
        isOnceOnly: startsOnlyOnce(job, this.#settings.releaseOnStop),
        isReported: false,
      });
    }
    return { text, cells };
  }

  /**
   * Sends a heartbeat for the jobs whose first one is overdue, and returns whether the worker may fetch. If a
   * worker fetches again without ever having listed a job, the server concludes that the job has not arrived,
   * and delivers it again without counting an attempt.
   */
  async #confirmArrivals(worker: string): Promise<boolean> {
    const limit = performance.now() - Math.min(this.#leaseMs * UNLISTED_PART_MAX, UNLISTED_MS_MAX);
    const unlisted = this.#leases
      .values()
      .filter(
        (held) => held.worker === worker && held.renewals === 0 && held.state !== "lost" && held.confirmedAt < limit,
      );
    for (const leases of chunksOf(unlisted, HEARTBEAT_LEASES_MAX)) {
      const error = await this.#renew(leases);
      // After a refused token or a deleted namespace, let the fetch go ahead, because it handles these
      // errors.
      if (!error || hasCode(error, "unauthenticated", "denied", "unknown_namespace")) continue;
      await this.#pauseAfter(`a heartbeat has failed: ${messageOf(error)}`);
      return false;
    }
    return true;
  }

  async #pauseAfter(failure: string): Promise<void> {
    // A single failure may be only an idle connection that was closed, or one node of several.
    if (++this.#fetchFailures > this.#connection.endpoint.urls.length && !this.#isServerAway) {
      this.#isServerAway = true;
      this.#log("warn", `cannot fetch jobs (${failure}); retrying`);
    }
    await sleep(pauseMs(this.#fetchFailures));
  }

  #noteIfDeleted(error: unknown): boolean {
    if (!hasCode(error, "unknown_namespace")) return false;
    this.#post({ type: "deleted", namespace: this.#namespace });
    return true;
  }

  get #token(): string | undefined {
    return this.#connection.endpoint.headers.authorization;
  }

  holds(lease: string): boolean {
    return this.#leases.get(lease) !== undefined;
  }

  /**
   * Returns whether a lease belongs to this session, even if it has ended. A lease contains the id of its
   * worker.
   */
  hasHeld(lease: string): boolean {
    return [...this.#identities.values()].some(({ id }) => lease.includes(id.replaceAll("-", "")));
  }

  /**
   * Returns how often a lease was renewed, or `Infinity` if it is lost, so that no caller keeps waiting for
   * further renewals.
   */
  readonly #renewalsOf = (lease: string): number => {
    const held = this.#leases.get(lease);
    return held && held.state !== "lost" ? held.renewals : Infinity;
  };

  report(lease: string, report: Report): void {
    const held = this.#leases.get(lease);
    if (!held || held.isReported) return;
    held.isReported = true;
    const flushed = held.output?.flush();
    if (!flushed) return this.#reporter.add(held.id, lease, report);
    const delayed = flushed.then(() => {
      this.#delayedReports.delete(delayed);
      this.#reporter.add(held.id, lease, report);
    });
    this.#delayedReports.add(delayed);
  }

  /** The jobs whose outcome is not known. */
  get #open(): Held[] {
    return this.#leases.values().filter(({ isReported, state }) => !isReported && state !== "lost");
  }

  get isServing(): boolean {
    return this.#workers.size > 0 && !this.#isServerAway;
  }

  get hasOpenJobs(): boolean {
    return this.#open.length > 0;
  }

  /** Ends the jobs as a stopping worker does, in place of a main thread that is blocked. */
  async interruptAll(cause: string): Promise<void> {
    const dead: Report = {
      action: "fail",
      body: JSON.stringify({
        error: `the worker stopped before the job finished, and the job has only one attempt; ${cause}`,
        outcome: "dead",
      }),
    };
    for (const { lease, claim, isOnceOnly } of this.#open) {
      this.report(lease, !take(claim, "network") && isOnceOnly ? dead : RELEASE);
      // Also tell the main thread. The first process of a container cannot kill itself, so its handlers may
      // continue.
      this.#post({ type: "lease", lease, state: "lost" });
    }
    await this.flush();
    await this.leave();
  }

  /**
   * Reports the running jobs as lost because the process is exiting. They would otherwise wait until their
   * leases expire, and show no cause.
   */
  async reportExit(reason: string): Promise<void> {
    for (const { lease, claim } of this.#open) if (take(claim, "network")) this.report(lease, RELEASE);
    await this.flush();
    if (!this.hasOpenJobs) return this.leave();
    // List the jobs that this worker has received. A pending fetch may be given further jobs until the server
    // has this request.
    const started = this.#leases.values().map(({ id }) => id);
    await this.notify("lost", JSON.stringify({ reason, started }));
  }

  /**
   * Tells the server that the worker is stopping. If the worker is then lost, that does not count as a crash
   * of its jobs.
   */
  async announceStop(): Promise<void> {
    if (this.hasOpenJobs) await this.notify("stopping");
  }

  /**
   * Sends an event for each worker id. Errors are ignored, because the server ends the leases in any case.
   */
  notify(event: string, body?: string): Promise<unknown> {
    return Promise.allSettled(
      [...this.#workers].map((id) =>
        this.#connection.send({ method: "POST", path: `/workers/${id}/${event}`, body }, LEAVE_TIMEOUT_MS),
      ),
    );
  }

  emit(lease: string, event: string | undefined): void {
    const buffer = this.#outputOf(lease);
    if (buffer) this.#output.emit(buffer, event);
  }

  async progress(lease: string, percent: number, message: string, data?: string): Promise<LeaseState> {
    const buffer = this.#outputOf(lease);
    return buffer ? this.#output.progress(buffer, percent, message, data) : "held";
  }

  #outputOf(lease: string): OutputBuffer | undefined {
    const held = this.#leases.get(lease);
    return held && !held.isReported ? (held.output ??= new OutputBuffer(held.id, lease)) : undefined;
  }

  /**
   * Sends a request of a running job to its namespace, and retries it while the lease lasts. Returns the body of the
   * response.
   */
  async request(lease: string, request: Request): Promise<string> {
    // Send the job's output first, because the server assigns output to steps and runs by the order of its
    // arrival.
    if (request.method !== "GET") await this.#leases.get(lease)?.output?.flush();
    let renewalsAtRefusal: number | undefined;
    const send = async (): Promise<string> => {
      if (this.#renewalsOf(lease) === Infinity && !request.outlivesLease)
        throw new WindlassError("stale_lease", "the worker has lost the job's lease");
      return (await this.#connection.send(request, REQUEST_TIMEOUT_MS)).text;
    };
    const isProxyBlocking = (): boolean =>
      this.#renewalsOf(lease) - (renewalsAtRefusal ??= this.#renewalsOf(lease)) >= RENEWALS_MAX;
    // Retry without a time limit. The lease may outlast the outage, and giving up would make a finished step
    // run again.
    return retry(send, {
      when: (error) => isTransient(error) || (isForeign(error) && !isProxyBlocking()),
      ...(request.outlivesLease && { leftMs: deadlineIn(WITHOUT_LEASE_MS) }),
    });
  }

  /** Returns whether these queues have ready jobs. A token that may not see this gets `none`. */
  async backlog(queues: string[]): Promise<Backlog> {
    const backlogOf = async (queue: string): Promise<Backlog> => {
      try {
        const request = { method: "GET", path: `/queues/${segment(queue)}`, expects: "queue" };
        const { body } = await this.#connection.send<{
          queue: { counts: { ready: number } };
          waits_because?: string | null;
        }>(request, FETCH_TIMEOUT_MS);
        return body.queue.counts.ready === 0
          ? "none"
          : body.waits_because?.includes(" is rate limited ")
            ? "rate_limited"
            : "ready";
      } catch {
        // The queue does not exist, or the token may not read it.
        return "none";
      }
    };
    return largestBacklog(await Promise.all(queues.map(backlogOf)));
  }

  /** Stops renewing a lease that the server has ended. */
  async forget(lease: string): Promise<void> {
    this.#leases.delete(lease);
  }

  /** Resolves when no report is waiting to be sent. */
  async flush(): Promise<void> {
    while (this.#delayedReports.size > 0) await Promise.all(this.#delayedReports);
    await this.#reporter.flush();
  }

  /**
   * Unregisters the worker, which releases its remaining leases. While the response to a fetch may have been
   * lost, it retries, because the jobs in that response would otherwise lose an attempt.
   */
  async leave(mayRetry = () => false): Promise<void> {
    const unsent = this.#reporter.unsent + this.#delayedReports.size;
    if (unsent > 0)
      this.#log(
        "warn",
        `the outcomes of ${unsent} jobs could not be reported; they run again, or are dead if that was their last attempt`,
      );
    const doubtEndsAt = (this.#pendingFetches > 0 ? performance.now() : this.#lostFetchAt) + this.#leaseMs;
    const isInDoubt = (): boolean => performance.now() < doubtEndsAt;
    const when = (error: unknown, failures: number): boolean => {
      if (!(isTransient(error) || isForeign(error)) || !isInDoubt() || !mayRetry()) return false;
      if (failures === 1)
        this.#log("warn", "cannot sign off, and the response to a fetch may have been lost; retrying");
      return true;
    };
    const remove = (id: string): Promise<unknown> =>
      retry(() => this.#connection.send({ method: "DELETE", path: `/workers/${id}` }, LEAVE_TIMEOUT_MS), { when });
    // Also remove the ids for which no fetch has succeeded, because the lost fetch may have registered one.
    const unconfirmed = isInDoubt() ? [...this.#identities.values()].map(({ id }) => id) : [];
    // After a failure, the server removes the worker when its requests stop.
    await Promise.allSettled([...new Set([...this.#workers, ...unconfirmed])].map(remove));
  }

  async #sendHeartbeats(): Promise<never> {
    for (;;) {
      await sleep(this.#heartbeatMs);
      this.#releaseUnstarted();
      this.#checkSilence();
      for (const worker of this.#workers) {
        const own = this.#leases.values().filter((held) => held.worker === worker && held.state !== "lost");
        // A heartbeat that gets no response must not delay the next one.
        for (const leases of chunksOf(own, HEARTBEAT_LEASES_MAX)) void this.#renew(leases);
      }
    }
  }

  #releaseUnstarted(): void {
    const now = performance.now();
    for (const held of this.#leases.values()) {
      // A job whose lease may have run out must not start, because another worker may have it.
      if (held.startBy > now && held.confirmedAt + this.#leaseMs > now) continue;
      held.startBy = Infinity;
      if (take(held.claim, "network")) this.report(held.lease, RELEASE);
    }
  }

  /**
   * Warns about jobs whose leases were not renewed in time, or interrupts them with `stopUnconfirmed`. Leases
   * survive an outage of the server but not one of the network, and a worker cannot tell these apart.
   */
  #checkSilence(): void {
    const { stopUnconfirmed } = this.#settings;
    // With `stopUnconfirmed`, act after half of the lease, so that the handlers have the other half to stop.
    const oldest = performance.now() - (stopUnconfirmed ? this.#leaseMs / 2 : this.#leaseMs);
    const unconfirmed = this.#open.filter(({ confirmedAt }) => confirmedAt < oldest);
    if (stopUnconfirmed) {
      for (const held of unconfirmed) if (held.state === "held") this.#update(held, "unconfirmed");
    } else if (unconfirmed.length > 0 && !this.#hasWarnedOfSilence) {
      const advice =
        "if only this worker is cut off, they also run elsewhere, which the option stopUnconfirmed prevents";
      this.#log(
        "warn",
        `the leases of ${unconfirmed.length} jobs were not renewed for ${this.#leaseMs} ms, and the jobs continue; ${advice}`,
      );
    }
    this.#hasWarnedOfSilence = unconfirmed.length > 0;
  }

  /** Returns the error if the heartbeat has failed. */
  async #renew(leases: Held[]): Promise<unknown> {
    const body = JSON.stringify({ leases: leases.map(({ id, lease }) => ({ id, lease })) });
    const sentAt = performance.now();
    try {
      const request = { method: "POST", path: "/heartbeat", body, expects: "leases" };
      const response = await this.#connection.send<{ leases: { state: LeaseState }[] }>(request, HEARTBEAT_TIMEOUT_MS);
      for (const held of leases) {
        held.renewals++;
        held.confirmedAt = Math.max(held.confirmedAt, sentAt);
      }
      response.body.leases.forEach(({ state }, index) => this.#update(leases[index], state));
      return undefined;
    } catch (error) {
      this.#noteIfDeleted(error);
      // The server has given the jobs of a revoked token to other workers. After other errors the next heartbeat may
      // succeed.
      if (hasCode(error, "unauthenticated")) leases.forEach((held) => this.#update(held, "lost"));
      return error;
    }
  }

  #update(held: Held, state: LeaseState): void {
    if (state === held.state || state === "held") return;
    held.state = state;
    this.#post({ type: "lease", lease: held.lease, state });
  }
}

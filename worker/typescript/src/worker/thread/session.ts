// Fetches jobs, and renews each lease from the moment it arrives until the server has the job's report.

import { type Connection, isTransient, pauseMs, type Request } from "../../connection.js";
import { sleep } from "../../duration.js";
import { hasCode, messageOf, WindlassError } from "../../errors.js";
import type { Log } from "../../log.js";
import type { Calls, Delivery, FetchRequest, FromThread, LeaseState, Report } from "../protocol.js";
import { Reporter, shouldRetry } from "./reporter.js";

/** Set by `build.js`. */
declare const PACKAGE_VERSION: string;

/** With long queue names, this many leases still fit into the body of a heartbeat. */
const HEARTBEAT_LEASES_MAX = 500;
const HEARTBEAT_TIMEOUT_MS = 3_000;
/** The time for the response to a fetch, after its wait. Giving up loses the jobs in it until their leases end. */
const FETCH_TIMEOUT_MS = 10_000;
/** The time for one try of a request about steps. It may carry 4 MiB, and waits for the disk. */
const REQUEST_TIMEOUT_MS = 30_000;
const LEAVE_TIMEOUT_MS = 2_000;

interface Held {
  id: string;
  lease: string;
  worker: string;
  state: LeaseState;
}

export class Session implements Calls {
  readonly #connection: Connection;
  readonly #post: (message: FromThread) => void;
  readonly #log: Log = (level, message) => this.#post({ type: "log", level, message });
  readonly #reporter: Reporter;
  readonly #leases = new Map<string, Held>();
  readonly #workers = new Set<string>();
  #heartbeatMs = 1_000;
  #fetchFailures = 0;
  #isServerAway = false;

  constructor(connection: Connection, post: (message: FromThread) => void) {
    this.#connection = connection;
    this.#post = post;
    this.#reporter = new Reporter(connection, this.#log, (lease) => this.#leases.delete(lease));
    void this.#sendHeartbeats();
  }

  async fetch(request: FetchRequest): Promise<string | undefined> {
    await this.#reporter.room();
    const body = JSON.stringify({ ...request, client: `windlass-queue-typescript/${PACKAGE_VERSION}` });
    let text: string;
    try {
      text = await this.#connection.send({ method: "POST", path: "/fetch", body, waitMs: request.wait_ms }, FETCH_TIMEOUT_MS);
    } catch (error) {
      if (!shouldRetry(error)) throw error;
      // A single failure may be only an idle connection that was closed, or one node of several.
      if (++this.#fetchFailures > this.#connection.endpoint.urls.length && !this.#isServerAway) {
        this.#isServerAway = true;
        this.#log("warn", `cannot fetch jobs (${messageOf(error)}); retrying`);
      }
      await sleep(pauseMs(this.#fetchFailures));
      return undefined;
    }
    if (this.#isServerAway) this.#log("info", "the server responds again");
    [this.#fetchFailures, this.#isServerAway] = [0, false];
    const fetched: { heartbeat_ms: number; jobs: Delivery[] } = JSON.parse(text);
    this.#heartbeatMs = fetched.heartbeat_ms;
    this.#workers.add(request.worker);
    for (const { id, lease } of fetched.jobs) this.#leases.set(lease, { id, lease, worker: request.worker, state: "held" });
    return text;
  }

  holds(lease: string): boolean {
    return this.#leases.has(lease);
  }

  report(lease: string, report: Report): void {
    const held = this.#leases.get(lease);
    if (held) this.#reporter.add(held.id, lease, report);
  }

  async progress(lease: string, percent: number, message: string): Promise<LeaseState> {
    const request = { method: "POST", path: `/jobs/${this.#leases.get(lease)?.id}/progress`, body: JSON.stringify({ lease, percent, message }) };
    try {
      return JSON.parse(await this.#connection.send(request, HEARTBEAT_TIMEOUT_MS)).state;
    } catch (error) {
      // Progress is only information, so other errors must not fail the attempt.
      return hasCode(error, "stale_lease") ? "lost" : "held";
    }
  }

  async request(lease: string, request: Request): Promise<string> {
    for (let failures = 1; (this.#leases.get(lease)?.state ?? "lost") !== "lost"; failures++) {
      try {
        return await this.#connection.send(request, REQUEST_TIMEOUT_MS);
      } catch (error) {
        // Giving up would run a finished step again, although the lease may outlast the outage.
        if (!isTransient(error) && !hasCode(error, "store_failed")) throw error;
        await sleep(pauseMs(failures));
      }
    }
    throw new WindlassError("stale_lease", "the worker has lost the job's lease");
  }

  async forget(lease: string): Promise<void> {
    this.#leases.delete(lease);
  }

  flush(): Promise<void> {
    return this.#reporter.flush();
  }

  async leave(): Promise<void> {
    const { unsent } = this.#reporter;
    if (unsent > 0) this.#log("warn", `the outcomes of ${unsent} jobs could not be reported, so these jobs will run again`);
    // If this fails, the server removes the worker when its requests stop.
    const remove = (id: string) => this.#connection.send({ method: "DELETE", path: `/workers/${id}` }, LEAVE_TIMEOUT_MS);
    await Promise.allSettled([...this.#workers].map(remove));
  }

  async #sendHeartbeats(): Promise<never> {
    for (;;) {
      await sleep(this.#heartbeatMs);
      for (const worker of this.#workers) {
        const own = [...this.#leases.values()].filter((held) => held.worker === worker && held.state !== "lost");
        // A heartbeat that gets no response must not delay the next one.
        for (let at = 0; at < own.length; at += HEARTBEAT_LEASES_MAX) void this.#renew(own.slice(at, at + HEARTBEAT_LEASES_MAX));
      }
    }
  }

  async #renew(leases: Held[]): Promise<void> {
    const body = JSON.stringify({ leases: leases.map(({ id, lease }) => ({ id, lease })) });
    try {
      const response = await this.#connection.send({ method: "POST", path: "/heartbeat", body }, HEARTBEAT_TIMEOUT_MS);
      (JSON.parse(response).leases as { state: LeaseState }[]).forEach(({ state }, index) => this.#update(leases[index], state));
    } catch (error) {
      // The server has given the jobs of a revoked token to other workers. After other errors the next heartbeat may succeed.
      if (hasCode(error, "unauthenticated")) leases.forEach((held) => this.#update(held, "lost"));
    }
  }

  #update(held: Held, state: LeaseState): void {
    if (state === held.state || state === "held") return;
    held.state = state;
    this.#post({ type: "lease", lease: held.lease, state });
  }
}

// Waits for many jobs with few requests.

import {
  canShareRequests,
  copyOf,
  deadlineIn,
  hasCode,
  inNextTurn,
  onTimeOrAbort,
  Unreachable,
  WindlassError,
} from "../common.js";
import { isTransient, type Pool } from "../transport.js";
import type { JobJson } from "./backend.js";

/** The server's limit for `POST /jobs/wait`. */
const JOBS_PER_REQUEST_MAX = 1_000;
/** The number of requests beyond those that the waiting jobs would fill. */
const SPARE_REQUESTS = 4;
/** If no request has ended after this time, one is interrupted to take in the new jobs. That costs a connection. */
const REGROUP_MS = 50;
/** How long jobs are awaited singly after a server or a proxy has not known the route. */
const FALLBACK_MS = 60_000;
/** A wait that times out asks for the state of its job, unless this many are already doing so. */
const LAST_LOOKS_MAX = 100;
/** Another spelling would not match the id in the response, and an invalid id could fail the whole request. */
const CANONICAL_ID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/;

interface Key {
  id: string;
  queue?: string | null | undefined;
}

interface Reply {
  jobs: (JobJson & Key)[];
  errors?: (Key & { code: string; detail: string })[];
}

/** `alone` means that the job needs a request of its own. */
type Outcome = { job: JobJson } | { error: unknown } | "alone" | "late";

interface Waiter extends Key {
  group?: Group | undefined;
  settle(outcome: Outcome): void;
}

/** The waiters of one request. */
interface Group {
  waiters: Set<Waiter>;
  stop: AbortController;
}

export type WaitForJob = (
  id: string,
  queue: string | undefined,
  waitMs: number,
  signal: AbortSignal | undefined,
) => Promise<JobJson>;

export class MergedWaits {
  readonly #pool: Pool;
  readonly #waitAlone: WaitForJob;
  /** The waiters that are in no request. */
  readonly #pending = new Set<Waiter>();
  readonly #groups = new Set<Group>();
  #count = 0;
  #isPlanned = false;
  #regroupTimer: ReturnType<typeof setTimeout> | undefined;
  #fallbackUntil = 0;
  #lastLooks = 0;

  constructor(pool: Pool, waitAlone: WaitForJob) {
    this.#pool = pool;
    this.#waitAlone = waitAlone;
  }

  /** Implements `Backend.wait`. */
  async wait(id: string, queue: string | undefined, waitMs: number, signal: AbortSignal | undefined): Promise<JobJson> {
    signal?.throwIfAborted();
    const leftMs = deadlineIn(waitMs);
    if (!canShareRequests || waitMs === 0 || performance.now() < this.#fallbackUntil || !CANONICAL_ID.test(id))
      return this.#waitAlone(id, queue, waitMs, signal);
    const outcome = await this.#join({ id, queue }, waitMs, signal);
    if (outcome === "alone") return this.#waitAlone(id, queue, leftMs(), signal);
    if (outcome !== "late") return "job" in outcome ? outcome.job : Promise.reject(outcome.error);
    if (this.#lastLooks >= LAST_LOOKS_MAX) throw new WindlassError("timeout", "it has not ended", { status: 504 });
    this.#lastLooks++;
    return this.#waitAlone(id, queue, 0, signal).finally(() => this.#lastLooks--);
  }

  #join(key: Key, waitMs: number, signal: AbortSignal | undefined): Promise<Outcome> {
    return new Promise((resolve) => {
      const settle = (outcome: Outcome): void => {
        cancel();
        this.#count--;
        this.#pending.delete(waiter);
        const { group } = waiter;
        if (group?.waiters.delete(waiter) && group.waiters.size === 0) this.#dissolve(group);
        resolve(outcome);
      };
      const waiter: Waiter = { ...key, settle };
      const cancel = onTimeOrAbort(waitMs, signal, () => settle(signal?.aborted ? { error: signal.reason } : "late"));
      this.#count++;
      this.#pending.add(waiter);
      this.#plan();
    });
  }

  /** Ends the request of a group if it is still in flight, and makes its waiters pending again. */
  #dissolve(group: Group): void {
    if (!this.#groups.delete(group)) return;
    group.stop.abort();
    for (const waiter of group.waiters) {
      waiter.group = undefined;
      this.#pending.add(waiter);
    }
    group.waiters.clear();
    this.#plan();
  }

  #plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    inNextTurn(() => {
      this.#isPlanned = false;
      this.#sendPending();
    });
  }

  get #hasRoom(): boolean {
    return this.#groups.size < SPARE_REQUESTS + Math.floor(this.#count / JOBS_PER_REQUEST_MAX);
  }

  #sendPending(): void {
    while (this.#pending.size > 0 && this.#hasRoom) {
      const group: Group = { waiters: new Set(), stop: new AbortController() };
      for (const waiter of this.#pending) {
        this.#pending.delete(waiter);
        waiter.group = group;
        if (group.waiters.add(waiter).size === JOBS_PER_REQUEST_MAX) break;
      }
      this.#groups.add(group);
      void this.#send(group);
    }
    if (this.#pending.size > 0) {
      this.#regroupTimer ??= setTimeout(() => this.#regroup(), REGROUP_MS);
    } else {
      clearTimeout(this.#regroupTimer);
      this.#regroupTimer = undefined;
    }
  }

  #regroup(): void {
    this.#regroupTimer = undefined;
    for (const group of [...this.#groups].sort((one, other) => one.waiters.size - other.waiters.size)) {
      if (this.#pending.size > 0 && !this.#hasRoom) this.#dissolve(group);
    }
    this.#plan();
  }

  async #send(group: Group): Promise<void> {
    const keys = new Set(Array.from(group.waiters, ({ id, queue }) => JSON.stringify({ id, queue })));
    const body = (waitMs: number): string => `{"jobs":[${[...keys].join(",")}],"timeout_ms":${waitMs}}`;
    try {
      const request = (waitMs: number) => ({
        method: "POST",
        path: "/jobs/wait",
        body: body(waitMs),
        expects: "jobs",
        mayRace: true,
      });
      const send = (): Promise<Reply> => this.#pool.wait(request, Infinity, group.stop.signal);
      // The first failure may be only an idle connection that was closed, which need not break up the group.
      distribute(
        await send().catch((error) => (error instanceof Unreachable ? send() : Promise.reject(error))),
        group.waiters,
      );
    } catch (error) {
      const outcome = isTransient(error) ? { error } : "alone";
      if (outcome === "alone" && hasCode(error, "not_found", "method_not_allowed", "http")) {
        this.#fallbackUntil = performance.now() + FALLBACK_MS;
      }
      for (const waiter of group.waiters) waiter.settle(outcome);
    }
    this.#dissolve(group);
  }
}

/** Settles the waiters whose jobs the response names. */
function distribute({ jobs, errors = [] }: Reply, waiters: Set<Waiter>): void {
  const byId = new Map<string, Waiter[]>();
  for (const waiter of waiters) {
    if (!byId.get(waiter.id)?.push(waiter)) byId.set(waiter.id, [waiter]);
  }
  const settle = (id: string, fits: (queue: Key["queue"]) => boolean, outcome: (index: number) => Outcome): void => {
    const named = byId.get(id) ?? [];
    const fitting = named.filter(({ queue }) => fits(queue));
    // If the server spells the queue differently, asking again in the same way would never end.
    for (const [index, waiter] of (fitting.length > 0 ? fitting : named).entries()) {
      if (waiters.has(waiter)) waiter.settle(fitting.length > 0 ? outcome(index) : "alone");
    }
  };
  for (const { id, queue, code, detail } of errors) {
    // The entry has no status, on which the handling of the other errors depends.
    const outcome = (): Outcome =>
      code === "not_found" ? { error: new WindlassError(code, detail, { status: 404 }) } : "alone";
    settle(id, (own) => own === (queue ?? undefined), outcome);
  }
  for (const job of jobs) {
    settle(
      job.id,
      (own) => own === undefined || own === job.queue,
      (index) => ({ job: index === 0 ? job : (copyOf(job) as JobJson) }),
    );
  }
}

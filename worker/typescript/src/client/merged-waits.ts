// Waits for many jobs with few requests.

import { canShareRequests, copyOf, deadlineIn, Unreachable, WindlassError } from "../common.js";
import { isTransient, type Pool } from "../transport.js";
import type { Backend, JobJson } from "./backend.js";
import { CANONICAL_ID, type Group, type Outcome, SharedPolls, type Waiter } from "./shared-polls.js";

/** The server's limit for `POST /jobs/wait`. */
const JOBS_PER_REQUEST_MAX = 1_000;
/** A wait that times out asks for the state of its job, unless this many are already doing so. */
const LAST_LOOKS_MAX = 100;

interface Key {
  id: string;
  queue?: string | null;
}

interface Reply {
  jobs: (JobJson & Key)[];
  errors?: (Key & { code: string; detail: string })[];
}

export class MergedWaits {
  readonly #pool: Pool;
  readonly #waitAlone: Backend["wait"];
  readonly #polls = new SharedPolls<Key, JobJson>((group) => this.#send(group), JOBS_PER_REQUEST_MAX);
  #lastLooks = 0;

  constructor(pool: Pool, waitAlone: Backend["wait"]) {
    this.#pool = pool;
    this.#waitAlone = waitAlone;
  }

  /** Implements `Backend.wait`. */
  async wait(id: string, queue: string | undefined, waitMs: number, signal: AbortSignal | undefined): Promise<JobJson> {
    signal?.throwIfAborted();
    const leftMs = deadlineIn(waitMs);
    if (!canShareRequests || waitMs === 0 || !CANONICAL_ID.test(id)) return this.#waitAlone(id, queue, waitMs, signal);
    const outcome = await this.#polls.join({ id, queue }, waitMs, signal);
    if (outcome === "alone") return this.#waitAlone(id, queue, leftMs(), signal);
    if (outcome !== "late") return "job" in outcome ? outcome.job : Promise.reject(outcome.error);
    if (this.#lastLooks >= LAST_LOOKS_MAX) throw new WindlassError("timeout", "it has not ended", { status: 504 });
    this.#lastLooks++;
    return this.#waitAlone(id, queue, 0, signal).finally(() => this.#lastLooks--);
  }

  async #send(group: Group<Key, JobJson>): Promise<void> {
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
      for (const waiter of group.waiters) waiter.settle(outcome);
    }
  }
}

/** Settles the waiters whose jobs the response names. */
function distribute({ jobs, errors = [] }: Reply, waiters: Set<Waiter<Key, JobJson>>): void {
  const byId = new Map<string, Waiter<Key, JobJson>[]>();
  for (const waiter of waiters) {
    if (!byId.get(waiter.id)?.push(waiter)) byId.set(waiter.id, [waiter]);
  }
  const settle = (
    id: string,
    fits: (queue: Key["queue"]) => boolean,
    outcome: (index: number) => Outcome<JobJson>,
  ): void => {
    const named = byId.get(id) ?? [];
    const fitting = named.filter(({ queue }) => fits(queue));
    // If the server spells the queue differently, asking again in the same way would never end.
    for (const [index, waiter] of (fitting.length > 0 ? fitting : named).entries()) {
      if (waiters.has(waiter)) waiter.settle(fitting.length > 0 ? outcome(index) : "alone");
    }
  };
  for (const { id, queue, code, detail } of errors) {
    // The entry has no status, on which the handling of the other errors depends.
    const outcome = (): Outcome<JobJson> =>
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

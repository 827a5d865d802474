// Divides the callers that wait for jobs among a few long polls.

import { clearRealTimeout, inNextTurn, onTimeOrAbort, setRealTimeout } from "../common.js";

/** The number of requests beyond those that the waiting jobs would fill. */
const SPARE_REQUESTS = 4;
/** If no request has ended after this time, one is interrupted to take in the new jobs. That costs a connection. */
const REGROUP_MS = 50;
/** Another spelling would not match the id in the response, and an invalid id could fail the whole request. */
export const CANONICAL_ID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/;

/** `alone` means that the job needs a request of its own. */
export type Outcome<Job> = { job: Job } | { error: unknown } | "alone" | "late";

export type Waiter<Key, Job> = Key & { group?: Group<Key, Job>; settle(outcome: Outcome<Job>): void };

/** The waiters of one request. */
export interface Group<Key, Job> {
  waiters: Set<Waiter<Key, Job>>;
  stop: AbortController;
}

export class SharedPolls<Key, Job> {
  readonly #send: (group: Group<Key, Job>) => Promise<void>;
  readonly #jobsMax: number;
  readonly #gatherMs: number;
  /** The waiters that are in no request. */
  readonly #pending = new Set<Waiter<Key, Job>>();
  readonly #groups = new Set<Group<Key, Job>>();
  #count = 0;
  #isPlanned = false;
  #regroupTimer: ReturnType<typeof setTimeout> | undefined;

  /** `send` must not reject. The waiters that it has not settled join a later request. */
  constructor(send: (group: Group<Key, Job>) => Promise<void>, jobsMax: number, gatherMs = 0) {
    this.#send = send;
    this.#jobsMax = jobsMax;
    this.#gatherMs = gatherMs;
  }

  join(key: Key, waitMs: number, signal: AbortSignal | undefined): Promise<Outcome<Job>> {
    return new Promise((resolve) => {
      const settle = (outcome: Outcome<Job>): void => {
        cancel();
        this.#count--;
        this.#pending.delete(waiter);
        const { group } = waiter;
        if (group?.waiters.delete(waiter) && group.waiters.size === 0) this.#dissolve(group);
        resolve(outcome);
      };
      const waiter: Waiter<Key, Job> = { ...key, settle };
      const cancel = onTimeOrAbort(waitMs, signal, () => settle(signal?.aborted ? { error: signal.reason } : "late"));
      this.#count++;
      this.#pending.add(waiter);
      this.#plan();
    });
  }

  /** Ends the request of a group if it is still in flight, and makes its waiters pending again. */
  #dissolve(group: Group<Key, Job>): void {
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
    const send = (): void => {
      this.#isPlanned = false;
      this.#sendPending();
    };
    inNextTurn(this.#gatherMs > 0 ? () => setRealTimeout(send, this.#gatherMs) : send);
  }

  get #hasRoom(): boolean {
    return this.#groups.size < SPARE_REQUESTS + Math.floor(this.#count / this.#jobsMax);
  }

  #sendPending(): void {
    while (this.#pending.size > 0 && this.#hasRoom) {
      const group: Group<Key, Job> = { waiters: new Set(), stop: new AbortController() };
      for (const waiter of this.#pending) {
        this.#pending.delete(waiter);
        waiter.group = group;
        if (group.waiters.add(waiter).size === this.#jobsMax) break;
      }
      this.#groups.add(group);
      void this.#send(group).then(() => this.#dissolve(group));
    }
    if (this.#pending.size > 0) {
      this.#regroupTimer ??= setRealTimeout(() => this.#regroup(), REGROUP_MS);
    } else {
      clearRealTimeout(this.#regroupTimer);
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
}

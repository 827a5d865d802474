// Reads the events of many jobs with few requests.

import { canShareRequests, stringifyExactly, WindlassError } from "../common.js";
import { isTransient, type Pool, type Request } from "../transport.js";
import type { EventPage, Position } from "./events.js";
import { CANONICAL_ID, type Group, SharedPolls } from "./shared-polls.js";

/** The server's limit for `POST /jobs/follow`. */
const JOBS_PER_REQUEST_MAX = 256;
/** In this time, the followers of the last response consume their events and join the next request. */
const GATHER_MS = 20;

type Entry = { index: number } & (EventPage | { error: { code: string; message: string } });

export class MergedFollows {
  readonly #pool: Pool;
  readonly #polls = new SharedPolls<Position, Entry>((group) => this.#send(group), JOBS_PER_REQUEST_MAX, GATHER_MS);

  constructor(pool: Pool) {
    this.#pool = pool;
  }

  /** Implements `Backend.events`. */
  async read(position: Position): Promise<EventPage> {
    return pageOf((await this.#pool.call<{ jobs: Entry[] }>(requestFor([position], 0))).jobs[0]);
  }

  /** Implements `Backend.follow`. */
  async follow(position: Position, signal: AbortSignal | undefined): Promise<EventPage> {
    const mayShare = canShareRequests && CANONICAL_ID.test(position.id);
    for (;;) {
      signal?.throwIfAborted();
      const outcome = mayShare ? await this.#polls.join(position, Infinity, signal) : "alone";
      if (typeof outcome === "object") return "job" in outcome ? pageOf(outcome.job) : Promise.reject(outcome.error);
      const [entry] = await this.#poll([position], signal);
      if (entry) return pageOf(entry);
    }
  }

  async #send(group: Group<Position, Entry>): Promise<void> {
    const sent = [...group.waiters];
    try {
      for (const job of await this.#poll(sent, group.stop.signal))
        if (group.waiters.has(sent[job.index])) sent[job.index].settle({ job });
    } catch (error) {
      for (const waiter of group.waiters) waiter.settle(isTransient(error) ? { error } : "alone");
    }
  }

  async #poll(positions: Position[], signal: AbortSignal | undefined): Promise<Entry[]> {
    return (await this.#pool.wait<{ jobs: Entry[] }>((ms) => requestFor(positions, ms), Infinity, signal)).jobs;
  }
}

function requestFor(positions: Position[], waitMs: number): Request {
  const jobs = positions.map(({ id, queue, offset, seen }) => ({ id, queue, offset, seen }));
  const body = stringifyExactly({ jobs, timeout_ms: waitMs });
  return { method: "POST", path: "/jobs/follow", body, expects: "jobs", mayRace: true };
}

function pageOf(entry: Entry): EventPage {
  if (!("error" in entry)) return entry;
  const { code, message } = entry.error;
  throw new WindlassError(code, message, { status: { not_found: 404, denied: 403 }[code] ?? 400 });
}

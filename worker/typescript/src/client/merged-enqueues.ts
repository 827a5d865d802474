// Merges concurrent enqueues. A single job is sent at once; jobs gather only while requests for their queue are in
// flight.

import { byteLength, hasCode, inNextTurn, StoreFull, Unreachable } from "../common.js";
import { isForeign, Outage, unconfirmed } from "../transport.js";
import type { JobBody, StoredJob } from "./backend.js";

const REQUESTS_PER_QUEUE_MAX = 2;
const MERGED_JOBS_MAX = 1_000;
/** Half of the size that nginx accepts by default. */
const MERGED_BYTES_MAX = 512 * 1024;

type Post = (jobs: JobBody[], giveUpMs: number) => Promise<StoredJob[]>;

interface Entry {
  job: JobBody;
  since: number;
  resolve(stored: [StoredJob]): void;
  reject(error: unknown): void;
  /** The error of an earlier request that may have stored the job. */
  doubt?: Unreachable;
}

interface Lane {
  queue: string;
  requests: number;
  waiting: Entry[];
}

export class MergedEnqueues {
  readonly #post: Post;
  readonly #giveUpMs: number;
  readonly #lanes = new Map<string, Lane>();
  readonly #outage = new Outage();

  /** `post` stores jobs of one queue, all or none, and must be safe to repeat. It rejects instead of throwing. */
  constructor(post: Post, giveUpMs: number) {
    this.#post = post;
    this.#giveUpMs = giveUpMs;
  }

  enqueue(queue: string, job: JobBody): Promise<[StoredJob]> {
    return new Promise((resolve, reject) => {
      const entry = { job, since: performance.now(), resolve, reject };
      const lane = this.#lanes.get(queue) ?? { queue, requests: 0, waiting: [] };
      if (lane.requests >= REQUESTS_PER_QUEUE_MAX) return void lane.waiting.push(entry);
      if (lane.requests++ === 0) this.#lanes.set(queue, lane);
      this.#run(lane, [entry]);
    });
  }

  #run(lane: Lane, entries: Entry[]): void {
    void this.#send(entries, () => {
      // The callers that were just answered may enqueue again, and their jobs then join the next request.
      if (entries.length > 1 || lane.waiting.length > 0) inNextTurn(() => this.#continue(lane));
      else this.#continue(lane);
    });
  }

  #continue(lane: Lane): void {
    let [count, bytes] = [0, 0];
    for (const { job } of lane.waiting) {
      bytes += byteLength(job.body) + ",".length;
      if (count === MERGED_JOBS_MAX || (count > 0 && bytes > MERGED_BYTES_MAX)) break;
      count++;
    }
    if (count > 0) this.#run(lane, lane.waiting.splice(0, count));
    else if (--lane.requests === 0) this.#lanes.delete(lane.queue);
  }

  /** Settles all entries, which are sorted by age, and then calls `onSettled`. */
  #send(entries: Entry[], onSettled?: () => void): Promise<void> {
    const leftMs = entries.map(({ since }) => this.#outage.leftMs(since, this.#giveUpMs));
    const recover = (error: unknown): Promise<void> => this.#recover(entries, leftMs, error).then(onSettled);
    if (leftMs[0] === 0 && this.#outage.error && this.#giveUpMs > 0) return recover(this.#outage.error);
    const jobs = entries.map(({ job }) => job);
    return this.#post(jobs, leftMs[0]).then(
      (stored) => {
        this.#outage.note();
        entries.forEach((entry, index) => entry.resolve([stored[index]]));
        onSettled?.();
      },
      (error) => {
        this.#outage.note(error);
        return recover(error);
      },
    );
  }

  /** Rejects the entries of a failed request, or sends them again. */
  async #recover(entries: Entry[], leftMs: number[], error: unknown): Promise<void> {
    if (error instanceof Unreachable) {
      if (!(error instanceof StoreFull)) for (const entry of entries) entry.doubt = error;
      for (const [index, entry] of entries.entries())
        if (leftMs[index] <= leftMs[0]) entry.reject(entry.doubt ?? error);
      const younger = entries.filter((_, index) => leftMs[index] > leftMs[0]);
      if (younger.length > 0) await this.#send(younger);
    } else if (entries.length === 1 || hasCode(error, "unauthenticated")) {
      for (const entry of entries) entry.reject(error);
    } else {
      if (isForeign(error)) for (const entry of entries) entry.doubt = unconfirmed(error);
      // A request is refused as a whole, and one caller's job must not fail those of the others.
      await this.#send(entries.slice(0, entries.length >> 1));
      await this.#send(entries.slice(entries.length >> 1));
    }
  }
}

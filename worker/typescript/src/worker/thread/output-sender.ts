// Sends the output and the progress of jobs. It runs in the network thread, so that events are sent even
// while a handler blocks the event loop.

import { hasCode, type Log, messageOf, sleep, warningsOnce, withMember } from "../../common.js";
import { classify, type Connection, isForeign, isTransient, pauseMs } from "../../transport.js";
import type { LeaseState } from "../protocol.js";
import { BUFFER_BYTES_MAX, type OutputBuffer } from "./output-buffer.js";
import { RENEWALS_MAX } from "./reporter.js";

const GATHER_MS = 10;
/**
 * The limits of one request. Even with the event that exceeds `BYTES_MAX` and with the leases, a request
 * stays below the 1 MiB that nginx accepts.
 */
const JOBS_MAX = 1_000;
const EVENTS_MAX = 10_000;
const BYTES_MAX = 512 * 1024;
const OUTPUT_TIMEOUT_MS = 10_000;
const PROGRESS_TIMEOUT_MS = 3_000;

/** The first `length` entries of a buffer, as one job of a request. */
interface Part {
  buffer: OutputBuffer;
  length: number;
  index: number;
  events: string[];
}

export class OutputSender {
  readonly #connection: Connection;
  readonly #warnOnce: ReturnType<typeof warningsOnce>;
  readonly #renewalsOf: (lease: string) => number;
  /**
   * The buffers that have entries for the next request to `/output`, which all jobs share, in the order in
   * which they are served.
   */
  readonly #due = new Set<OutputBuffer>();
  #isSending = false;
  #failures = 0;

  constructor(connection: Connection, log: Log, renewalsOf: (lease: string) => number) {
    this.#connection = connection;
    this.#warnOnce = warningsOnce(log);
    this.#renewalsOf = renewalsOf;
  }

  emit(buffer: OutputBuffer, event: string | undefined): void {
    buffer.route = "output";
    if (event === undefined) {
      buffer.addGap();
    } else if (!buffer.add(event)) {
      buffer.addGap();
      this.#warnOnce(`output of job ${buffer.id} is dropped, because ${BUFFER_BYTES_MAX} bytes are unsent`, "full");
    }
    this.#plan(buffer);
  }

  /**
   * Sends a progress report. It resolves after the first try, so that an outage does not hold up the handler.
   */
  async progress(buffer: OutputBuffer, percent: number, message: string, data?: string): Promise<LeaseState> {
    if (data) buffer.route = "output";
    const report = data ? withMember({ percent, message }, "data", data) : JSON.stringify({ percent, message });
    const response = buffer.addProgress(`{"progress":${report}}`, percent, message);
    this.#plan(buffer);
    return this.#failures > 0 && buffer.route === "output" ? "held" : response;
  }

  #plan(buffer: OutputBuffer): void {
    if (buffer.isSendingProgress || buffer.entries.length === 0) return;
    if (buffer.route !== "output") return void this.#sendProgress(buffer);
    this.#due.add(buffer);
    if (!this.#isSending) void this.#sendAll();
  }

  async #sendProgress(buffer: OutputBuffer): Promise<void> {
    const [entry] = buffer.entries;
    if (!entry?.progress) return;
    const { percent, message, respond } = entry.progress;
    const body = JSON.stringify({ lease: buffer.lease, percent, message });
    buffer.isSendingProgress = entry.isFixed = true;
    try {
      const request = { method: "POST", path: `/jobs/${buffer.id}/progress`, body, expects: "state" };
      buffer.remove(1, (await this.#connection.send<{ state: LeaseState }>(request, PROGRESS_TIMEOUT_MS)).body.state);
    } catch (error) {
      if (isTransient(error)) {
        // Leave the retry to the shared request to `/output`.
        buffer.route = "output";
        respond("held");
      } else {
        buffer.remove(1, hasCode(error, "stale_lease") ? "lost" : "held");
      }
    }
    buffer.isSendingProgress = false;
    this.#plan(buffer);
  }

  async #sendAll(): Promise<void> {
    this.#isSending = true;
    while (this.#due.size > 0) {
      await sleep(Math.max(GATHER_MS, pauseMs(this.#failures)));
      const parts = this.#nextParts();
      this.#failures = parts.length === 0 || (await this.#send(parts)) ? 0 : this.#failures + 1;
      for (const { buffer } of parts) this.#plan(buffer);
      if (this.#failures === 0) continue;
      for (const { entries } of this.#due) for (const { progress } of entries) progress?.respond("held");
    }
    [this.#isSending, this.#failures] = [false, 0];
  }

  #nextParts(): Part[] {
    const parts: Part[] = [];
    let [count, bytes] = [0, 0];
    const isFull = (): boolean => count >= EVENTS_MAX || bytes >= BYTES_MAX;
    for (const buffer of this.#due) {
      if (isFull() || parts.length >= JOBS_MAX) break;
      this.#due.delete(buffer);
      if (this.#renewalsOf(buffer.lease) === Infinity) buffer.remove(Infinity, "lost");
      const part: Part = { buffer, length: 0, index: buffer.index, events: [] };
      for (const entry of buffer.entries) {
        // A gap can only be at the start of a part, because it is expressed by the part's `index`.
        if (isFull() || (!entry.json && part.events.length > 0)) break;
        if (entry.json) part.events.push(entry.json);
        else part.index += entry.count;
        entry.isFixed = true;
        part.length++;
        count++;
        bytes += entry.bytes;
      }
      if (part.length > 0) parts.push(part);
    }
    return parts;
  }

  /** Returns false if all parts must be sent again. */
  async #send(parts: Part[]): Promise<boolean> {
    const jobs = parts.map(({ buffer: { id, lease }, index, events }) =>
      withMember({ id, lease, index }, "events", `[${events.join(",")}]`),
    );
    const body = `{"jobs":[${jobs.join(",")}]}`;
    try {
      const request = { method: "POST", path: "/output", body, expects: "stale", mayRace: true };
      const { stale } = (await this.#connection.send<{ stale: number[] }>(request, OUTPUT_TIMEOUT_MS)).body;
      for (const position of stale) parts[position].buffer.remove(Infinity, "lost");
      for (const part of parts) {
        part.buffer.renewalsAtRefusal = undefined;
        part.buffer.advance(part.length);
      }
      return true;
    } catch (error) {
      // Retry after a transient error, but not if the store is full. Space may become free only when these
      // jobs end, and their reports wait for this output.
      if (isTransient(error) && classify(error).retry !== "after_room") return false;
      if (parts.length === 1) return this.#settleRefusal(parts[0], error);
      // The refusal may concern only one job.
      let hasAdvanced = false;
      for (const part of parts) if (await this.#send([part])) hasAdvanced = true;
      return hasAdvanced;
    }
  }

  #settleRefusal(part: Part, error: unknown): boolean {
    const { buffer } = part;
    const renewals = this.#renewalsOf(buffer.lease);
    if (isForeign(error) && renewals - (buffer.renewalsAtRefusal ??= renewals) < RENEWALS_MAX) return false;
    this.#warnOnce(`output of job ${buffer.id} is dropped: ${messageOf(error)}`, classify(error).reason);
    if (part.events.length > 0) buffer.drop(part.length);
    else buffer.advance(part.length);
    return true;
  }
}

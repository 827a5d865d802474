// Buffers the output events of one run until the server has confirmed them.

import { sum } from "../../common.js";
import type { LeaseState } from "../protocol.js";

/** Further output of a job is dropped while this much is unsent. */
export const BUFFER_BYTES_MAX = 8 * 1024 * 1024;

export interface Entry {
  /** The event as JSON. It is undefined for a gap, which stands for dropped events. */
  json: string | undefined;
  bytes: number;
  /**
   * How far the entry advances `OutputBuffer.index`: 0 for progress, 1 for other events, and for a gap the
   * number of dropped events.
   */
  count: number;
  progress?: ProgressCall;
  /** Whether a request or a flush refers to it, so that it must not change. */
  isFixed?: boolean;
  flushes?: (() => void)[];
}

/**
 * A progress report with the promise of its response. A report that replaces an unsent one takes over that
 * promise, so both callers get the response.
 */
interface ProgressCall {
  percent: number;
  message: string;
  response: Promise<LeaseState>;
  respond(state: LeaseState): void;
}

export class OutputBuffer {
  readonly id: string;
  readonly lease: string;
  readonly entries: Entry[] = [];
  /** The number of events before the first entry. */
  index = 0;
  /**
   * The route by which the entries are sent. A run uses `progress` until it needs `output`, because only the
   * response to `progress` shows a cancellation.
   */
  route: "progress" | "output" = "progress";
  isSendingProgress = false;
  /** How often the lease had been renewed when a proxy first refused the events. */
  renewalsAtRefusal: number | undefined;
  #bytes = 0;
  #lastProgress: Entry | undefined;

  constructor(id: string, lease: string) {
    this.id = id;
    this.lease = lease;
  }

  /** Adds an event, or returns false if the buffer is full. */
  add(json: string): boolean {
    const bytes = Buffer.byteLength(json);
    // A `discard` event is accepted even in a full buffer. Without it, the stored output of a failed step
    // would stay valid.
    if (this.#bytes + bytes > BUFFER_BYTES_MAX && !json.startsWith('{"discard"')) return false;
    this.#bytes += bytes;
    this.entries.push({ json, bytes, count: 1 });
    return true;
  }

  /** Counts a dropped event, so that the server notifies the readers. */
  addGap(): void {
    const last = this.entries.findLast(({ progress, isFixed }) => isFixed || !progress);
    if (last && !last.json && !last.isFixed) last.count++;
    else this.entries.push({ json: undefined, bytes: 0, count: 1 });
  }

  /**
   * Adds a progress report. It replaces the previous one if that is unsent, so it does not count towards the
   * size limit.
   */
  addProgress(json: string, percent: number, message: string): Promise<LeaseState> {
    const replaced = this.#lastProgress?.isFixed ? undefined : this.#lastProgress;
    if (replaced) this.entries.splice(this.entries.lastIndexOf(replaced), 1);
    let respond = replaced?.progress?.respond as ProgressCall["respond"];
    const response = replaced?.progress?.response ?? new Promise<LeaseState>((resolve) => (respond = resolve));
    const progress = { percent, message, response, respond };
    this.entries.push((this.#lastProgress = { json, bytes: Buffer.byteLength(json), count: 0, progress }));
    return response;
  }

  /** Resolves when the present entries have been removed. Returns undefined if there are none. */
  flush(): Promise<void> | undefined {
    const last = this.entries.at(-1);
    if (!last) return undefined;
    last.isFixed = true;
    return new Promise((resolve) => (last.flushes ??= []).push(resolve));
  }

  remove(length: number, state: LeaseState = "held"): void {
    for (const entry of this.entries.splice(0, length)) {
      entry.isFixed = true;
      if (entry.progress) entry.progress.respond(state);
      else this.#bytes -= entry.bytes;
      entry.flushes?.forEach((resolve) => resolve());
    }
  }

  /** Removes the entries that a request has covered. */
  advance(length: number): void {
    this.index += sum(this.entries.slice(0, length).map(({ count }) => count));
    this.remove(length);
  }

  /** Turns the first entries into a gap. */
  drop(length: number): void {
    for (const entry of this.entries.slice(0, length)) {
      if (!entry.progress) this.#bytes -= entry.bytes;
      [entry.json, entry.bytes] = [undefined, 0];
    }
  }
}

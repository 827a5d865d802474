// The steps, waits and signals of one job, as far as its current run knows them.

import { byteLength, quote, stringifyExactly } from "../../common.js";
import type { Forget, StepBackend, StepJson } from "./step-backend.js";

// Every run loads all steps. These limits are those of `core/protocol/src/limits.rs`.
const STEPS_MAX = 10_000;
const STEPS_BYTES_MAX = 64 * 1024 * 1024;

export const PATCH_PREFIX = "windlass:patch:";
/** The prefix of the records that name the winner of a race. */
export const WON_PREFIX = "windlass:won:";
/** The prefix of the records that mark a `runAll` as aborted. */
export const ABORTED_PREFIX = "windlass:aborted:";

/** The two name spaces of a job. Steps have their own, and waits share theirs with signals. */
export type Table = keyof Forget;

/**
 * A stored step, wait or signal. Its value is kept as JSON and decoded for each use, so that a handler that
 * changes a returned object does not affect later reads.
 */
export interface Known {
  state: StepJson["state"];
  json: string;
  /** When the entry was written. It is set only if the entry was loaded and this run has not replaced it. */
  at?: number;
  /** When an open wait times out. An ended wait has it if its cause is earlier than the wait itself. */
  deadline?: number | null;
}

/**
 * Returns whether an entry counts towards the job's limits. The signals of a series do not, because the
 * handler has no control over their backlog. The server limits them instead.
 */
const isCounted = (table: Table, name: string): boolean => table === "steps" || !/#\d+$/.test(name);

/**
 * Compares the times of two entries. An open wait sorts after other entries of the same millisecond, because
 * a run saves its steps before it is suspended.
 */
const isBefore = (one: Known, other: Known): boolean =>
  one.at === other.at ? one.state !== "suspended" && other.state === "suspended" : Number(one.at) < Number(other.at);

export class StepValues {
  /** `steps` and `waits` are valid only after `load`. */
  readonly steps = new Map<string, Known>();
  readonly waits = new Map<string, Known>();
  /**
   * Whether the run has begun new work, or has read a saved value, which may be a cursor from which the
   * handler continues.
   */
  isReplayOver = false;
  /** The highest time of the steps and waits of earlier runs, or 0 if the job has not begun. Signals do not count. */
  latestLoaded = 0;
  /** Like `latestLoaded`, but including the saves of this run and the ends of its waits. */
  latest = 0;
  /** The steps that have won a race in an earlier run. */
  readonly winners: string[] = [];
  readonly #backend: StepBackend;
  readonly #wokenBy: string | undefined;
  /** The entries of earlier runs that this run has not reached. */
  readonly #ahead = new Set<Known>();
  /**
   * The newest entry that this run has reached. Older entries in `#ahead` were skipped, like the steps inside
   * a finished step.
   */
  #reached: Known | undefined;
  /** The ended waits that this run has reached since the last step began or the last wait returned. */
  readonly #awaited = new Set<Known>();
  #count = 0;
  #bytes = 0;
  #loading: Promise<void> | undefined;

  constructor(backend: StepBackend, headers: Record<string, string>) {
    this.#backend = backend;
    this.#wokenBy = headers["windlass-woken-by"];
    if (!("windlass-steps" in headers)) this.#loading = Promise.resolve();
  }

  load(): Promise<void> {
    return (this.#loading ??= this.#backend.load().then((steps) => {
      for (const { name, value, ...rest } of steps) {
        const known = { ...rest, json: stringifyExactly(value) };
        this.set(name, known);
        if (known.state !== "signalled") this.noteTime((this.latestLoaded = Math.max(this.latestLoaded, known.at)));
        if (name.startsWith(ABORTED_PREFIX)) continue;
        if (name.startsWith(WON_PREFIX)) this.winners.push(String(value));
        // A signal proves that an earlier run has reached its wait only if it has woken the job. Other
        // signals may have arrived early.
        else if (known.state !== "signalled" || name === this.#wokenBy) this.#ahead.add(known);
      }
    }));
  }

  noteTime(at = 0): void {
    this.latest = Math.max(this.latest, at);
  }

  /** Returns an entry, and notes that the handler has come this far. */
  async reach(table: Table, name: string): Promise<Known | undefined> {
    await this.load();
    const known = this[table].get(name);
    if (table === "steps") this.#awaited.clear();
    if (!known || !this.#ahead.delete(known)) return known;
    // Two kinds of entries do not advance `#reached`, because they can be newer than the steps that follow
    // them in the code: the answer of `patched`, and an ended wait, which may have lost a race.
    const isInOrder = table === "steps" ? !name.startsWith(PATCH_PREFIX) : known.state === "suspended";
    if (!isInOrder) this.#awaited.add(known);
    else if (!this.isPassed(known)) this.#reached = known;
    return known;
  }

  /**
   * Advances `#reached` to the end of a wait that is returning to the handler. It does not if another step or
   * wait has come in between, because the handler has then continued without this one.
   */
  passWait(end: Known | undefined): void {
    if (end && this.#awaited.has(end) && !this.isPassed(end)) this.#reached = end;
    this.#awaited.clear();
  }

  /**
   * Marks the entries from before the cancellation, and the wait for the job's earlier children, as passed. A
   * compensation never reaches them.
   */
  async passHandler(cancelledAt: number): Promise<void> {
    await this.load();
    for (const [name, known] of [...this.steps, ...this.waits])
      if (Number(known.at) <= cancelledAt || (known.state !== "saved" && name.startsWith("end of ")))
        this.#ahead.delete(known);
  }

  /** Returns the name of an entry which shows that an earlier run has come further than this one. */
  unreached(table: Table): string | undefined {
    for (const [name, known] of this[table]) if (this.#ahead.has(known) && !this.isPassed(known)) return name;
  }

  isUnreachedBefore(step: string, at: number): boolean {
    const known = this.steps.get(step);
    return !!known && this.#ahead.has(known) && Number(known.at) < at;
  }

  hasUnreachedAfter(earlier: Known, table?: "waits"): boolean {
    for (const known of this.#ahead)
      if (isBefore(earlier, known) && !this.isPassed(known) && !(table && known.state === "saved")) return true;
    return false;
  }

  hasAnyAfter(earlier: Known): boolean {
    return [...this.steps.values(), ...this.waits.values()].some((known) => isBefore(earlier, known));
  }

  get isReplaying(): boolean {
    if (!this.isReplayOver) for (const known of this.#ahead) if (!this.isPassed(known)) return true;
    return false;
  }

  isPassed(known: Known): boolean {
    return !!this.#reached && isBefore(known, this.#reached);
  }

  set(name: string, known: Known): void {
    const table = known.state === "saved" ? "steps" : "waits";
    this.#account(table, name, -1);
    this[table].set(name, known);
    this.#account(table, name, 1);
  }

  forget(names: Forget): void {
    for (const table of ["steps", "waits"] as const) {
      for (const name of names[table]) {
        this.#account(table, name, -1);
        this[table].delete(name);
      }
    }
  }

  /** Throws a `TypeError` if the job has no room for this name. */
  checkRoom(table: Table, name: string): void {
    if (this.#count >= STEPS_MAX && !this[table].has(name))
      throw new TypeError(
        `${quote(name)} exceeds the limit of ${STEPS_MAX} steps in a job; use loop(), or save() for the cursor of a long loop`,
      );
  }

  hasBytesFor(step: string, json: string): boolean {
    return this.#bytes + byteLength(json) - byteLength(this.steps.get(step)?.json ?? "") <= STEPS_BYTES_MAX;
  }

  #account(table: Table, name: string, sign: 1 | -1): void {
    const known = this[table].get(name);
    if (known && sign < 0) this.#ahead.delete(known);
    if (!known || !isCounted(table, name)) return;
    this.#count += sign;
    this.#bytes += sign * byteLength(known.json);
  }
}

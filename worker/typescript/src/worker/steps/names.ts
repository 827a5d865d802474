// Records which names a run has used, and which of them belong to a turn of a loop.

import { createHash } from "node:crypto";
import { byteLength, quote, STEP_NAME_BYTES_MAX, stepName } from "../../common.js";
import type { Keys } from "../../workflow/additions.js";
import type { Operation } from "./place.js";
import type { Reader } from "./series.js";
import type { Known, Table } from "./values.js";

/** The number of names that the server deletes in one commit. */
const TURN_NAMES_MAX = 1_000;
/** The remedy for a call that has the async context of another turn, or of none. */
export const BIND_ADVICE =
  "if a limiter or queue calls it, wrap that callback in AsyncResource.bind() of node:async_hooks";

/** Joins two parts of a name, or uses their hash if they are too long. */
export function shortened(prefix: string, name: string): string {
  const whole = prefix + name;
  if (byteLength(whole) <= STEP_NAME_BYTES_MAX) return whole;
  return prefix.slice(0, 16).toWellFormed() + createHash("sha256").update(whole).digest("hex");
}

/** One call of the function of `loop`. */
export class Turn {
  readonly loop: Operation;
  readonly outer: Turn | undefined;
  /**
   * Identifies the turn within the job, by its loop and number and those of the enclosing turns, as in
   * `@pages:3`.
   */
  readonly suffix: string;
  /** Like `suffix`, but with the stored names of the loops. */
  readonly path: string;
  readonly hasOwnNames: boolean;
  /** The names that are deleted at the end of the turn. */
  readonly used: Record<Table, Set<string>> = { steps: new Set(), waits: new Set() };
  /** The series whose positions the loop must save. */
  readonly series = new Set<string>();
  readonly batchKeys = new Map<string, Keys>();
  /** A signal that the turn has taken and cannot delete, so that the next turn would take it again. */
  keptSignal: string | undefined;
  hasEnded = false;
  readonly #beganAt: number;

  /**
   * `beganAt` is the time at which the loop's record was saved. It is omitted if this run has saved the
   * record, because the turn is then newer than all loaded entries.
   */
  constructor(loop: Operation, number: number, hasOwnNames: boolean, beganAt = Infinity) {
    this.loop = loop;
    this.outer = loop.turn;
    this.#beganAt = beganAt;
    this.suffix = `${this.outer?.suffix ?? ""}@${loop.givenName}:${number}`;
    this.path = `${this.outer?.path ?? ""}@${loop.name}:${number}`;
    this.hasOwnNames = hasOwnNames;
  }

  storedName(name: string): string {
    return this.hasOwnNames ? shortened(`${this.loop.name}/`, name) : name;
  }

  /**
   * Returns whether an entry was stored before this turn began. Such an entry is left if changed code has
   * finished the turn that wrote it.
   */
  isNewerThan(known: Known | undefined): boolean {
    return (known?.at ?? Infinity) < this.#beganAt;
  }

  /** Adds a name to those that the turn deletes at its end. Throws a `TypeError` if there are too many. */
  add(table: Table, name: string): void {
    this.used[table].add(name);
    if (this.used.steps.size + this.used.waits.size <= TURN_NAMES_MAX) return;
    throw new TypeError(
      `${quote(name)} exceeds the limit of ${TURN_NAMES_MAX} steps, waits and signals in one turn of a loop; do less in each turn`,
    );
  }
}

/** The number of the last wait of `receive`, and the highest number of a signal that it has returned. */
export type SeriesPosition = [calls: number, received: number];

export const isPosition = (value: unknown): value is SeriesPosition =>
  Array.isArray(value) && value.length === 2 && value.every(Number.isInteger);

export const later = (one: SeriesPosition, other: SeriesPosition): SeriesPosition => [
  Math.max(one[0], other[0]),
  Math.max(one[1], other[1]),
];

export class Names {
  /**
   * The idempotency keys of `addToBatch`, separately for each step that adds jobs. A later run skips the
   * finished steps, and the keys of the remaining additions must not change because of that.
   */
  readonly batchKeys = new Map<string, Keys>();
  readonly readers = new Map<string, Reader>();
  /** The prefix of the names in the compensation. It is set by `onCancel`. */
  undoPrefix: string | undefined;
  readonly #series = new Map<string, SeriesPosition>();
  /** The method that has used each name. */
  readonly #methods: Record<Table, Map<string, string>> = { steps: new Map(), waits: new Map() };

  has(table: Table, name: string): boolean {
    return this.#methods[table].has(name);
  }

  /** Throws a `TypeError` if the name is invalid or in use. */
  claim(table: Table, name: string, { method, turn, inside }: Operation, isDuringLoop: boolean): void {
    const earlier = this.#methods[table].get(stepName(name));
    if (earlier !== undefined && !(earlier === "save" && method === "save")) {
      throw new TypeError(
        `the name ${quote(name)} is used twice in one run; give steps and waits different names, as in \`${name}-\${n}\`${isDuringLoop ? `; ${BIND_ADVICE}` : ""}`,
      );
    }
    this.#methods[table].set(name, method);
    if (method === "save") return;
    turn?.add(table, name);
    for (let outer = inside; outer; outer = outer.inside) (outer.inner ??= new Set()).add(name);
  }

  free(table: Table, names: Iterable<string>): void {
    for (const name of names) this.#methods[table].delete(name);
  }

  positionOf(series: string): SeriesPosition {
    return this.#series.get(series) ?? [0, 0];
  }

  /**
   * Moves the position of a series forward, but never back. If a deployment has added a `receive` before a
   * loop, the position may be ahead of that in the loop's record.
   */
  advance(series: string, position: SeriesPosition, turn: Turn | undefined): void {
    this.#series.set(series, later(this.positionOf(series), position));
    for (let own = turn; own; own = own.outer) own.series.add(series);
  }
}

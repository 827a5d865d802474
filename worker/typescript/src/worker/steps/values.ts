// The steps, waits and signals of one job, as far as its current run knows them.

import { byteLength, quote, stringifyExactly } from "../../common.js";
import type { Forget, StepBackend, StepJson } from "./step-backend.js";

// Every run loads all steps. These limits are those of `core/src/limits.rs`.
const STEPS_MAX = 10_000;
const STEPS_BYTES_MAX = 64 * 1024 * 1024;

/** Steps have their own names, and waits share theirs with signals. */
export type Table = keyof Forget;

/** The value stays JSON, so that a handler that changes a returned object does not change the next one. */
export interface Known {
  state: StepJson["state"];
  json: string;
  /** When it was written. Only an entry that was loaded, and that this run has not replaced, has it. */
  at: number | undefined;
}

/** A handler cannot limit the unread signals of a series, so the server does, and they do not count here. */
const isCounted = (table: Table, name: string): boolean => table === "steps" || !/#\d+$/.test(name);

export class StepValues {
  readonly #backend: StepBackend;
  readonly #known: Record<Table, Map<string, Known>> = { steps: new Map(), waits: new Map() };
  #count = 0;
  #bytes = 0;
  #loading: Promise<void> | undefined;

  /** `hasSteps` is whether the server has anything to load. */
  constructor(backend: StepBackend, hasSteps: boolean) {
    this.#backend = backend;
    if (!hasSteps) this.#loading = Promise.resolve();
  }

  /** Loads all steps at the first call. */
  async get(table: Table, name: string): Promise<Known | undefined> {
    this.#loading ??= this.#backend
      .load()
      .then((steps) =>
        steps.forEach(({ name, state, value, at }) => this.set(name, state, stringifyExactly(value), at)),
      );
    await this.#loading;
    return this.#known[table].get(name);
  }

  async hasAnyStep(): Promise<boolean> {
    await this.get("steps", "");
    return this.#known.steps.size > 0;
  }

  /** Only valid after `get`. */
  hasStep(name: string): boolean {
    return this.#known.steps.has(name);
  }

  /** Only valid after `get`. */
  entries(table: Table): Iterable<[string, Known]> {
    return this.#known[table];
  }

  set(name: string, state: Known["state"], json: string, at?: number): void {
    const table = state === "saved" ? "steps" : "waits";
    this.#bytes += this.#growth(table, name, json);
    if (this.#isNew(table, name)) this.#count++;
    this.#known[table].set(name, { state, json, at });
  }

  forget(names: Forget): void {
    for (const table of ["steps", "waits"] as const) {
      for (const name of names[table]) {
        this.#bytes += this.#growth(table, name, "");
        if (this.#known[table].delete(name) && isCounted(table, name)) this.#count--;
      }
    }
  }

  /** Throws a `TypeError` if the job has no room for this value. */
  checkRoom(table: Table, name: string, json: string): void {
    if (this.#isNew(table, name) && this.#count >= STEPS_MAX) {
      throw new TypeError(
        `${quote(name)} exceeds the limit of ${STEPS_MAX} steps in a job; use loop(), or save() for the cursor of a long loop`,
      );
    }
    if (this.#bytes + this.#growth(table, name, json) > STEPS_BYTES_MAX) {
      throw new TypeError(
        `${quote(name)} exceeds the limit of 64 MiB for the steps of a job; store the data elsewhere`,
      );
    }
  }

  #isNew(table: Table, name: string): boolean {
    return isCounted(table, name) && !this.#known[table].has(name);
  }

  #growth(table: Table, name: string, json: string): number {
    return isCounted(table, name) ? byteLength(json) - byteLength(this.#known[table].get(name)?.json ?? "") : 0;
  }
}

// The steps and signals of one job, as far as its current run knows them.

import { byteLength, stringifyExactly } from "../json.js";
import type { StepBackend, StepJson } from "./step-backend.js";

// Every run loads all steps. These limits are those of `core/src/limits.rs`.
const STEPS_MAX = 10_000;
const STEPS_BYTES_MAX = 64 * 1024 * 1024;

/** The value stays JSON, so that a handler that changes a returned object does not change the next one. */
export interface Known {
  state: StepJson["state"];
  json: string;
}

export class StepValues {
  readonly #backend: StepBackend;
  readonly #known = new Map<string, Known>();
  #bytes = 0;
  #loading: Promise<void> | undefined;

  /** `hasSteps` is whether the server has anything to load. */
  constructor(backend: StepBackend, hasSteps: boolean) {
    this.#backend = backend;
    if (!hasSteps) this.#loading = Promise.resolve();
  }

  /** Loads all steps at the first call. */
  async get(name: string): Promise<Known | undefined> {
    this.#loading ??= this.#backend.load().then((steps) => steps.forEach(({ name, state, value }) => this.set(name, state, stringifyExactly(value))));
    await this.#loading;
    return this.#known.get(name);
  }

  set(name: string, state: Known["state"], json: string): void {
    this.#bytes += this.#growth(name, json);
    this.#known.set(name, { state, json });
  }

  /** Throws a `TypeError` if the job has no room for this value. */
  checkRoom(name: string, json: string): void {
    if (!this.#known.has(name) && this.#known.size >= STEPS_MAX) {
      throw new TypeError(`${JSON.stringify(name)} exceeds the limit of ${STEPS_MAX} steps in a job; use save() for the cursor of a long loop`);
    }
    if (this.#bytes + this.#growth(name, json) > STEPS_BYTES_MAX) {
      throw new TypeError(`${JSON.stringify(name)} exceeds the limit of 64 MiB for the steps of a job; store the data elsewhere`);
    }
  }

  #growth(name: string, json: string): number {
    return byteLength(json) - byteLength(this.#known.get(name)?.json ?? "");
  }
}

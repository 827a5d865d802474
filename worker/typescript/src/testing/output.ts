// The output of one job of the fake.

import type { JobEvent, JobProgress } from "../client/events.js";
import { decode } from "./steps.js";

/** The values of a step, a turn or the handler, which can run again until it is saved. */
interface Part {
  isStep: boolean;
  values: { json: string; offset: number }[];
  /** The number of values that this run has emitted or repeated. */
  reached: number;
  /** The values that this run has repeated ahead of their turn. */
  early: Part["values"];
}

type Emitted = { value?: unknown } & Partial<Record<"step" | "loop" | "log" | "discard", string>>;

export class MemoryOutput {
  events: JobEvent[] = [];
  offset = 0;
  progressReports = 0;
  readonly #parts = new Map<string | undefined, Part>();
  #compensations = 0;
  /** The offset at which a step or turn with values was last saved. */
  #lastSaved = 0;

  add(json: string | undefined): void {
    if (!json) {
      if (this.events.at(-1)?.type !== "dropped")
        this.#append({ type: "dropped", reason: "the worker could not send it" });
      return;
    }
    const { value, step, loop, log, discard } = decode(json) as Emitted;
    if (log !== undefined) return this.#append({ type: "log", text: log });
    if (discard !== undefined) return this.#supersede(discard, 0);
    const name = step ?? loop;
    const part: Part = this.#parts.get(name) ?? { isStep: step !== undefined, values: [], reached: 0, early: [] };
    this.#parts.set(name, part);
    const { early } = part;
    const earlier = part.values.slice(part.reached);
    const movable = earlier.filter(({ offset }, index) => index === 0 || offset <= this.#lastSaved);
    const same = movable.find((it) => it.json === json && !early.includes(it));
    if (same) {
      early.push(same);
      if (earlier.slice(0, early.length).every((it) => early.includes(it))) part.reached += early.splice(0).length;
    } else {
      this.#supersede(name);
      this.#append({ type: "output", value }, name);
      part.reached = part.values.push({ json, offset: this.offset });
    }
  }

  setProgress(progress: JobProgress): void {
    this.progressReports++;
    this.events = this.events.filter(({ type }) => type !== "progress");
    this.events.push({ type: "progress", ...progress, offset: this.offset });
  }

  /** A step starts afresh, and so does a job without steps. Other values are compared with those of the earlier run. */
  startRun(hasSteps: boolean, compensates: boolean): void {
    // A later run of the compensation must not supersede the handler's values either.
    if (this.#compensations === 1) for (const name of this.#parts.keys()) this.#supersede(name);
    if (compensates) this.#compensations++;
    for (const [name, part] of this.#parts) {
      part.reached = part.early.length = 0;
      if (part.isStep || !hasSteps) this.#supersede(name);
    }
  }

  /** Makes the values of a saved step or turn final, or without a name those of the handler. */
  close(name?: string): void {
    this.#supersede(name);
    if (this.#parts.delete(name)) this.#lastSaved = this.offset;
  }

  /** By default it keeps the values that this run has repeated. */
  #supersede(name: string | undefined, kept?: number): void {
    const part = this.#parts.get(name);
    const [first] = part?.values.splice((part.reached = kept ?? part.reached)) ?? [];
    const early = part?.early.splice(0) ?? [];
    // The first run of a compensation does not repeat the handler's work.
    if (!first || (kept !== 0 && this.#compensations === 1)) return;
    this.#append({ type: "discard", since: first.offset }, name);
    for (const { json } of early) this.add(json);
  }

  #append(event: object, step?: string): void {
    this.events.push({ ...event, offset: ++this.offset, ...(step && { step }) } as JobEvent);
  }
}

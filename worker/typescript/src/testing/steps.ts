// The steps, waits and signals of the fake's jobs.

import type { JobJson } from "../backend.js";
import { WindlassError } from "../errors.js";
import { parseValue } from "../json.js";
import type { StepJson } from "../worker/step-backend.js";

interface Step {
  state: StepJson["state"];
  json: string;
  /** When a wait times out, in the fake's time. */
  deadline?: number;
}

export const conflict = (message: string): WindlassError => new WindlassError("conflict", message, { status: 409 });

/** Keeps large integers, as a response of the server does. */
export const decode = (json: string): unknown => parseValue("the value", json, { bigint: true });

const view = (name: string, { state, json }: Step): StepJson => ({ name, state, value: decode(json) });

/** The steps of one job. `now` is the fake's time in milliseconds. */
export class MemorySteps {
  readonly #job: JobJson;
  readonly #steps = new Map<string, Step>();
  #awaited: Step | undefined;

  constructor(job: JobJson) {
    this.#job = job;
  }

  load(): StepJson[] {
    return [...this.#steps].map(([name, step]) => view(name, step));
  }

  save(name: string, json: string): void {
    this.#steps.set(name, { state: "saved", json });
  }

  wait(name: string, timeoutMs: number | undefined, now: number): StepJson {
    const step = this.#steps.get(name) ?? { state: "suspended", json: "null", deadline: now + (timeoutMs ?? Infinity) };
    this.#steps.set(name, step);
    if (hasTimedOut(step, now)) step.state = "timed_out";
    if (step.state === "suspended") {
      this.#awaited = step;
      Object.assign(this.#job, { state: "scheduled", attempt: 0, reason: `waits for ${name}` });
    }
    return view(name, step);
  }

  signal(name: string, json: string, now: number): { duplicate: boolean } {
    const step = this.#steps.get(name);
    if (step?.state === "signalled") return { duplicate: true };
    if (step?.state === "saved") throw conflict(`${name} is a saved step`);
    if (step && hasTimedOut(step, now)) throw conflict(`the wait for ${name} has timed out`);
    this.#steps.set(name, Object.assign(step ?? {}, { state: "signalled" as const, json }));
    this.wakeIfDue(now);
    return { duplicate: false };
  }

  wakeIfDue(now: number): void {
    const step = this.#awaited;
    if (this.#job.state === "scheduled" && step && (step.state === "signalled" || hasTimedOut(step, now))) {
      Object.assign(this.#job, { state: "ready", reason: "" });
    }
  }
}

function hasTimedOut({ state, deadline = Infinity }: Step, now: number): boolean {
  return state === "timed_out" || (state === "suspended" && now >= deadline);
}

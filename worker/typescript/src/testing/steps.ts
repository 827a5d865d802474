// The steps, waits and signals of the fake's jobs.

import type { JobJson } from "../backend.js";
import { WindlassError } from "../errors.js";
import { parseValue } from "../json.js";
import type { Forget, StepJson } from "../worker/step-backend.js";

interface Step {
  state: StepJson["state"];
  json: string;
  /** When a wait times out, in the fake's time. */
  deadline?: number;
  /** The signals that end a suspended wait, beside the one with its own name. */
  signals?: string[] | undefined;
}

export const conflict = (message: string): WindlassError => new WindlassError("conflict", message, { status: 409 });

/** Keeps large integers, as a response of the server does. */
export const decode = (json: string): unknown => parseValue("the value", json, { bigint: true });

const view = (name: string, { state, json }: Step): StepJson => ({ name, state, value: decode(json) });

const staleLease = (): WindlassError => new WindlassError("stale_lease", "the job's lease has ended", { status: 409 });

/** Cancels a job that is not running, or with `mayCompensate` wakes one that has asked for it. */
export function cancelJob({ job, steps }: { job: JobJson; steps?: MemorySteps }, mayCompensate: boolean): void {
  if (mayCompensate && steps?.onCancel) steps.requestCancel();
  else if (job.state !== "running") job.state = "cancelled";
}

/** The steps of one job. `now` is the fake's time in milliseconds. */
export class MemorySteps {
  /** The header `windlass-on-cancel`. */
  onCancel: "wake" | "woken" | undefined;
  readonly #job: JobJson;
  readonly #saved = new Map<string, string>();
  /** The waits and signals. The signals are in the order of their arrival. */
  readonly #waits = new Map<string, Step>();
  /** The idempotency keys of each series, one for each of its signals. */
  readonly #series = new Map<string, Set<string>>();
  /** The name of the wait at which the job is suspended. */
  #awaited = "";
  #isCancelRequested = false;

  constructor(job: JobJson) {
    this.#job = job;
  }

  load(): StepJson[] {
    return [...[...this.#saved].map(([name, json]) => view(name, { state: "saved", json })), ...[...this.#waits].map(([name, wait]) => view(name, wait))];
  }

  save(name: string, json: string, forget: Forget | undefined): void {
    if (this.#job.state !== "running") throw staleLease();
    if (!this.#saved.has(name)) this.#job.attempt = 1;
    for (const step of forget?.steps ?? []) this.#saved.delete(step);
    for (const wait of forget?.waits ?? []) this.#waits.delete(wait);
    this.#saved.set(name, json);
    if (this.wakeIfCancelled()) throw staleLease();
  }

  wait(name: string, timeoutMs: number | undefined, signals: string[] | undefined, now: number): StepJson {
    if (this.#job.state !== "running" || this.wakeIfCancelled()) throw staleLease();
    const known = this.#waits.get(name);
    const wait = known ?? { state: "suspended", json: "null", deadline: now + (timeoutMs ?? Infinity), signals };
    this.#waits.set(name, wait);
    const first = signals && !known && [...this.#waits].find(([other, { state }]) => state === "signalled" && signals.includes(other));
    if (first) endWith(wait, first[0], first[1].json);
    if (hasTimedOut(wait, now)) wait.state = "timed_out";
    if (wait.state === "suspended") {
      this.#awaited = name;
      Object.assign(this.#job, { state: "scheduled", attempt: 0, reason: `waits for ${signals?.join(" or ") ?? name}` });
    }
    return view(name, wait);
  }

  signal(name: string, json: string, now: number): { duplicate: boolean } {
    const own = this.#waits.get(name);
    if (own?.state === "signalled") return { duplicate: true };
    if (own && hasTimedOut(own, now)) throw conflict(`the wait for ${name} has timed out`);
    if (!own?.signals) {
      this.#waits.delete(name);
      this.#waits.set(name, { state: "signalled", json });
    }
    for (const wait of this.#waits.values()) {
      if (wait.state === "suspended" && !hasTimedOut(wait, now) && (wait === own || wait.signals?.includes(name))) endWith(wait, name, json);
    }
    this.wakeIfDue(now);
    return { duplicate: false };
  }

  send(series: string, json: string, key: string, now: number): { duplicate: boolean } {
    const keys = this.#series.get(series) ?? new Set();
    if (keys.has(key)) return { duplicate: true };
    this.#series.set(series, keys.add(key));
    return this.signal(`${series}#${keys.size}`, json, now);
  }

  reset(table: "steps" | "signals", name: string): void {
    if (!(table === "steps" ? this.#saved : this.#waits).delete(name)) throw conflict(`the job has no ${table === "steps" ? "step" : "wait or signal"} ${name}`);
    if (table === "signals" && name === this.#awaited && this.#job.state === "scheduled") this.#makeReady();
  }

  wakeIfDue(now: number): void {
    const wait = this.#waits.get(this.#awaited);
    if (this.#job.state === "scheduled" && wait && (wait.state === "signalled" || hasTimedOut(wait, now))) this.#makeReady();
  }

  /** A running job goes on until its next save, wait or failure. */
  requestCancel(): void {
    this.#isCancelRequested = true;
    if (this.#job.state !== "running") this.wakeIfCancelled();
  }

  /** Returns whether it has woken the job for its compensation. */
  wakeIfCancelled(): boolean {
    if (!this.#isCancelRequested || this.onCancel !== "wake") return false;
    this.onCancel = "woken";
    this.#job.attempt = 0;
    this.#makeReady();
    return true;
  }

  #makeReady(): void {
    Object.assign(this.#job, { state: "ready", reason: "" });
  }
}

function endWith(wait: Step, signal: string, json: string): void {
  [wait.state, wait.json] = ["signalled", `{"signal":${JSON.stringify(signal)},"value":${json}}`];
}

function hasTimedOut({ state, deadline = Infinity }: Step, now: number): boolean {
  return state === "timed_out" || (state === "suspended" && now >= deadline);
}

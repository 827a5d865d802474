// The steps, waits and signals of the fake's jobs.

import type { JobJson } from "../client/backend.js";
import { parseValue, WindlassError } from "../common.js";
import type { SaveOptions, StepJson } from "../worker/steps/step-backend.js";
import type { Entry } from "./backend.js";

interface Step {
  state: StepJson["state"];
  json: string;
  /** When a wait times out, in the fake's time. */
  deadline?: number;
  /** The signals that end a suspended wait, beside the one with its own name. */
  signals?: string[] | undefined;
  /** When a signal has arrived. */
  at?: number;
  /**
   * The number of the write that has saved a step or begun a wait. It replaces the server's time, because the fake's
   * stands still.
   */
  write?: number;
  /** The signal that has ended a wait for several. */
  taken?: string;
}

export const conflict = (message: string): WindlassError => new WindlassError("conflict", message, { status: 409 });

/** Keeps large integers, as a response of the server does. */
export const decode = (json: string): unknown => parseValue("the value", json, { bigint: true });

const view = (name: string, { state, json, write }: Step): StepJson => ({
  name,
  state,
  value: decode(json),
  at: write,
});

export const staleLease = (): WindlassError =>
  new WindlassError("stale_lease", "the job's lease has ended", { status: 409 });

/** Cancels a job that is not running, or with `mayCompensate` wakes one that has asked for it. */
export function cancelJob(member: Entry, mayCompensate: boolean): void {
  const { job, steps } = member;
  if (!mayCompensate) member.isTerminated = true;
  if (mayCompensate && steps?.onCancel) steps.requestCancel();
  else if (job.state !== "running") job.state = "cancelled";
}

/** The steps of one job. `now` is the fake's time in milliseconds. */
export class MemorySteps {
  /** The header `windlass-on-cancel`. */
  onCancel: "wake" | "woken" | undefined;
  readonly #job: JobJson;
  readonly #saved = new Map<string, Step>();
  /** The waits and signals. The signals are in the order of their arrival. */
  readonly #waits = new Map<string, Step>();
  /** The idempotency keys of each series. */
  readonly #series = new Map<string, Set<string>>();
  /** The highest number that each series has used. */
  readonly #counts = new Map<string, number>();
  /** The name of the wait at which the job is suspended. */
  #awaited = "";
  #isCancelRequested = false;
  #writes = 0;

  constructor(job: JobJson) {
    this.#job = job;
  }

  load(): StepJson[] {
    return [...this.#saved, ...this.#waits].map(([name, step]) => view(name, step));
  }

  save(name: string, json: string, { forget, keepsAttempts }: SaveOptions): { cancelled: boolean } {
    if (this.#job.state !== "running") throw staleLease();
    if (!keepsAttempts && (forget || !this.#saved.has(name))) this.#job.attempt = 1;
    for (const step of forget?.steps ?? []) this.#saved.delete(step);
    for (const wait of forget?.waits ?? []) {
      const [series, number] = placeInSeries(wait);
      if (number > this.#countOf(series)) this.#counts.set(series, number);
      this.#waits.delete(wait);
    }
    this.#saved.set(name, { state: "saved", json, write: ++this.#writes });
    return { cancelled: this.#isCancelRequested && this.onCancel === "wake" };
  }

  wait(name: string, timeoutMs: number | undefined, signals: string[] | undefined, now: number): StepJson {
    if (this.#job.state !== "running" || this.wakeIfCancelled()) throw staleLease();
    const known = this.#waits.get(name);
    const wait = known ?? {
      state: "suspended",
      json: "null",
      deadline: now + (timeoutMs ?? Infinity),
      signals,
      write: ++this.#writes,
    };
    this.#waits.set(name, wait);
    // A later run may wait for another signal of a series.
    if (wait.state === "suspended") wait.signals = signals;
    const first = this.#firstSignal(wait, known?.deadline);
    if (first) endWith(wait, first[0], first[1].json);
    if (hasTimedOut(wait, now)) wait.state = "timed_out";
    if (wait.state === "suspended") {
      this.#awaited = name;
      Object.assign(this.#job, {
        state: "scheduled",
        attempt: 0,
        reason: `waits for ${signals?.join(" or ") ?? name}`,
      });
    }
    return view(name, wait);
  }

  signal(name: string, json: string, now: number): { duplicate: boolean } {
    const own = this.#waits.get(name);
    if (own?.state === "signalled") return { duplicate: true };
    if (own && hasTimedOut(own, now)) throw conflict(`the wait for ${name} has timed out`);
    if (own?.signals) {
      endWith(own, name, json);
    } else {
      this.#waits.delete(name);
      this.#waits.set(name, { state: "signalled", json, at: now });
    }
    this.wakeIfDue(now);
    // A job that waits for an earlier signal of the series has lost its position, and finds it again when it runs.
    if (
      this.#job.state === "scheduled" &&
      this.#waits.get(this.#awaited)?.signals?.some((awaited) => precedes(awaited, name))
    )
      this.#makeReady();
    return { duplicate: false };
  }

  send(series: string, json: string, key: string, now: number): { duplicate: boolean } {
    const keys = this.#series.get(series) ?? new Set();
    if (keys.has(key)) return { duplicate: true };
    this.#series.set(series, keys.add(key));
    // A single signal may already have the next name.
    do this.#counts.set(series, this.#countOf(series) + 1);
    while (this.signal(`${series}#${this.#countOf(series)}`, json, now).duplicate);
    return { duplicate: false };
  }

  reset(table: "steps" | "signals", name: string): void {
    const [series, number] = placeInSeries(name);
    if (table === "signals" && number > 0 && number <= this.#countOf(series))
      throw conflict("the job would wait for ever at a gap in a series");
    const first = this.#waits.get(name)?.taken ?? name;
    const signal = placeInSeries(first)[1] > 0 ? name : first;
    if (!(table === "steps" ? this.#saved : this.#waits).delete(name))
      throw conflict(`the job has no ${table === "steps" ? "step" : "wait or signal"} ${name}`);
    if (table === "signals")
      for (const [wait, { taken }] of this.#waits) if (wait === signal || taken === signal) this.#waits.delete(wait);
    if (table === "signals" && name === this.#awaited && this.#job.state === "scheduled") this.#makeReady();
  }

  wakeIfDue(now: number): void {
    const wait = this.#waits.get(this.#awaited);
    if (
      this.#job.state === "scheduled" &&
      wait &&
      (wait.state === "signalled" || hasTimedOut(wait, now) || this.#firstSignal(wait))
    )
      this.#makeReady();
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

  /** Returns the signal that ends a wait for several. As on the server, the wait takes it only when the job runs. */
  #firstSignal({ state, signals }: Step, before = Infinity): [string, Step] | undefined {
    if (state !== "suspended" || !signals) return undefined;
    return [...this.#waits].find(
      ([name, { state, at = 0 }]) => state === "signalled" && at < before && signals.includes(name),
    );
  }

  #countOf(series: string): number {
    return this.#counts.get(series) ?? 0;
  }

  #makeReady(): void {
    Object.assign(this.#job, { state: "ready", reason: "" });
  }
}

/** The number is 0 if the name is not that of a signal in a series. */
function placeInSeries(signal: string): [series: string, number: number] {
  const [, series = "", number = 0] = /^(.*)#(\d+)$/s.exec(signal) ?? [];
  return [series, Number(number)];
}

function precedes(first: string, second: string): boolean {
  const [[series, number], [otherSeries, otherNumber]] = [placeInSeries(first), placeInSeries(second)];
  return series === otherSeries && number < otherNumber;
}

function endWith(wait: Step, signal: string, json: string): void {
  wait.taken = signal;
  [wait.state, wait.json] = ["signalled", `{"signal":${JSON.stringify(signal)},"value":${json}}`];
}

function hasTimedOut({ state, deadline = Infinity }: Step, now: number): boolean {
  return state === "timed_out" || (state === "suspended" && now >= deadline);
}

export const notFound = (message: string): WindlassError => new WindlassError("not_found", message, { status: 404 });

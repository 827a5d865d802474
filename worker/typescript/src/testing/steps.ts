// The steps, waits and signals of the fake's jobs.

import type { JobJson } from "../client/backend.js";
import { GENERATED_KEY_PREFIX } from "../client/signals.js";
import type { WaitingJson } from "../client/waiting.js";
import { parseValue, WindlassError, withMember } from "../common.js";
import { failureIn, loopIn } from "../worker/steps/records.js";
import { type SaveOptions, type StepJson, type WaitJson } from "../worker/steps/step-backend.js";
import type { Signal } from "../workflow/backend.js";
import type { Entry } from "./backend.js";
import { failJob } from "./hooks.js";

/** The fake's time stands still, so each write is this much later than the one before. */
const WRITE_MS = 2 ** -12;

interface Step {
  state: StepJson["state"];
  json: string;
  /** When a wait times out, in the fake's time. */
  deadline?: number;
  /** The signals that end a suspended wait, beside the one with its own name. */
  signals?: string[];
  at: number;
  /** The time of the signal or deadline that has ended a wait, if that is earlier than the wait itself. */
  causedAt?: number;
  /** The turn for which a signal was sent. */
  turn?: string;
  /** The signal that has ended a wait for several. */
  taken?: string;
}

export const conflict = (message: string, reason = "conflict"): WindlassError =>
  new WindlassError("conflict", message, { status: 409, reason });

/** Keeps large integers, as a response of the server does. */
export const decode = (json: string): unknown => parseValue("the value", json, { bigint: true });

const view = (name: string, { state, json, at, causedAt }: Step): StepJson => ({
  name,
  state,
  value: decode(json),
  at,
  deadline: causedAt,
});

export const staleLease = (): WindlassError =>
  new WindlassError("stale_lease", "the job's lease has ended", { status: 409 });

/** Cancels a job that is not running, or with `mayCompensate` wakes one that has asked for it. */
export function cancelJob(member: Entry, mayCompensate: boolean): void {
  const { job, steps } = member;
  if (!mayCompensate) member.isTerminated = true;
  if (!mayCompensate || job.state === "dead") member.skipsHook = true;
  if (mayCompensate && steps?.onCancel) steps.requestCancel();
  else if (job.state !== "running") failJob(member, "cancelled", job.reason);
}

/** Identifies a signal by its idempotency key. */
export const receiptOf = ({ name, key }: Signal, isSeries: boolean): string => JSON.stringify([isSeries, name, key]);

/** Identifies a single signal by its value, which the server does after the end of its job. */
const valueReceiptOf = ({ name, json, turn }: Signal): string => JSON.stringify([name, turn, json]);

/** The steps of one job.  */
export class MemorySteps {
  /** The header `windlass-on-cancel`. */
  onCancel: "wake" | "woken" | undefined;
  /** The header `windlass-woken-by`. */
  wokenBy: string | undefined;
  /** The header `windlass-cancelled-at`. */
  cancelledAt: number | undefined;
  /** The header `windlass-step-order`. */
  hasOrder = false;
  /** The header `windlass-late-calls`. */
  lateCalls: string[] = [];
  isCancelRequested = false;
  readonly #job: JobJson;
  readonly #clock: { now: number };
  readonly #saved = new Map<string, Step>();
  /** The waits and signals. The signals are in the order of their arrival. */
  readonly #waits = new Map<string, Step>();
  readonly #receipts = new Set<string>();
  /** The receipts of the second signals that were refused. */
  readonly #refused = new Set<string>();
  /** The highest number that each series has used. */
  readonly #counts = new Map<string, number>();
  /** The waits at which the job is suspended. */
  #awaited: WaitJson[] = [];
  #writtenAt = 0;

  constructor(job: JobJson, clock: { now: number }) {
    this.#job = job;
    this.#clock = clock;
  }

  load(): StepJson[] {
    return [...this.#saved, ...this.#waits].map(([name, step]) => view(name, step));
  }

  save(
    name: string,
    json: string,
    { forget, abandon = [], keepsAttempts, notBefore }: SaveOptions,
  ): { cancelled: boolean; at: number } {
    this.#beginWrite(notBefore);
    if (forget) this.lateCalls = [];
    if (!keepsAttempts && (forget || !this.#saved.has(name))) this.#job.attempt = 1;
    for (const step of forget?.steps ?? []) this.#saved.delete(step);
    for (const wait of forget?.waits ?? []) {
      const [series, number] = placeInSeries(wait);
      if (number > this.#countOf(series)) this.#counts.set(series, number);
      this.#waits.delete(wait);
    }
    for (const loser of abandon) {
      const wait = this.#waits.get(loser);
      if (wait?.state !== "signalled" || wait.turn) this.#waits.delete(loser);
    }
    this.#saved.set(name, { state: "saved", json, at: this.#stamp() });
    return { cancelled: this.#mustWake, at: this.#writtenAt };
  }

  check(waits: WaitJson[], notBefore?: number): { ended: StepJson[]; cancelled: boolean } {
    this.#beginWrite(notBefore);
    const [{ now }, at] = [this.#clock, this.#stamp()];
    const ended = waits.flatMap((request) => {
      const { name, signals, timeout_ms, until_ms } = request;
      const deadline = until_ms === undefined ? now + (timeout_ms ?? Infinity) : until_ms - Date.now();
      // A later run may wait for another signal of a series.
      const wait: Step = { state: "suspended", json: "null", at, deadline, ...this.#waits.get(name), signals };
      const end = this.#endOf(wait);
      this.#waits.set(name, end ?? wait);
      return end ? [view(name, end)] : [];
    });
    return { ended, cancelled: this.#mustWake };
  }

  wait(waits: WaitJson[], keepsAttempts = false, notBefore?: number): StepJson[] {
    if (this.#job.state !== "running" || this.wakeIfCancelled()) throw staleLease();
    const { ended } = this.check(waits, notBefore);
    if (ended.length > 0) return ended;
    this.#awaited = waits;
    const subjectOf = ({ name, signals, step }: WaitJson): string | string[] =>
      step === undefined ? (signals ?? name) : `the next try of ${step} (${this.#failureOf(step).error})`;
    const reason = `waits for ${waits.flatMap(subjectOf).join(" or ")}`;
    Object.assign(this.#job, { state: "scheduled", attempt: keepsAttempts ? this.#job.attempt - 1 : 0, reason });
    return [];
  }

  /** Returns the waits at which the job is suspended, with those for children as signals. */
  waitingFor(): WaitingJson[] {
    return (this.#job.state === "scheduled" ? this.#awaited : []).map(({ name, type, step = "", signals }) => {
      const deadline = this.#waits.get(name)?.deadline ?? Infinity;
      const limit = deadline === Infinity ? {} : { until: Date.now() + deadline };
      if (type === "sleep") return { type, name, ...limit };
      if (type === undefined) return { type: "signal", name, ...(signals && { signals }), ...limit };
      return { type, name: step, signal: name, ...this.#failureOf(step), ...limit };
    });
  }

  /** Returns whether a signal for a job that has ended repeats an earlier one. */
  hasTaken(signal: Signal, isSeries: boolean): boolean {
    const isByValue = !isSeries && signal.key?.startsWith(GENERATED_KEY_PREFIX);
    return this.#receipts.has(isByValue ? valueReceiptOf(signal) : receiptOf(signal, isSeries));
  }

  /** Only the signals that the fake sends itself have no idempotency key. */
  signal(signal: Signal): { duplicate: boolean } {
    const { name, json, key, turn } = signal;
    const receipt = receiptOf(signal, false);
    const second = (): Error => conflict(`the job already has another signal ${name}`, "already_signalled");
    if (this.#refused.has(receipt)) throw second();
    if (key && this.#receipts.has(receipt)) return { duplicate: true };
    for (const part of turn?.split(/(?<=:\d+)@/) ?? []) {
      const [loop, number] = part.split(/:(?=\d+$)/);
      const position = loopIn(this.#saved.get(loop)?.json);
      if (position?.turn !== Number(number) || position.done)
        throw conflict("the signal is for another turn of its loop");
    }
    const own = this.#waits.get(name);
    if (own && this.#endOf(own)?.state === "timed_out")
      throw conflict(`the wait for ${name} has timed out`, "timed_out");
    if (key && own?.state !== "signalled") this.#checkNotInterrupted(name);
    if (own?.state === "signalled" && key?.startsWith(GENERATED_KEY_PREFIX) === false) {
      this.#refused.add(receipt);
      throw second();
    }
    this.#receipts.add(receipt).add(valueReceiptOf(signal));
    if (own?.state === "signalled") return { duplicate: true };
    const at = this.#stamp();
    this.#waits.delete(name);
    this.#waits.set(name, own?.signals ? endedBy(name, json, at) : { state: "signalled", json, at, turn });
    this.wakeIfDue(name);
    return { duplicate: false };
  }

  send(signal: Signal): { duplicate: boolean } {
    const { name: series, json } = signal;
    const receipt = receiptOf(signal, true);
    if (this.#receipts.has(receipt)) return { duplicate: true };
    if (this.#isClosed(series)) throw conflict("the job has closed this series", "ended");
    this.#receipts.add(receipt);
    // A single signal may already have the next name.
    do this.#counts.set(series, this.#countOf(series) + 1);
    while (this.signal({ name: `${series}#${this.#countOf(series)}`, json }).duplicate);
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
    this.wakeIfDue();
  }

  /** A job that waits for an earlier signal of a series than the `arrived` one finds its position when it runs. */
  wakeIfDue(arrived = ""): void {
    if (this.#job.state !== "scheduled") return;
    this.wokenBy = this.#awaited.find(({ name }) => {
      const wait = this.#waits.get(name);
      return !wait || this.#endOf(wait) || wait.signals?.some((signal) => precedes(signal, arrived));
    })?.name;
    if (this.wokenBy) this.#makeReady();
  }

  wakeForLateCall(name: string): void {
    if (this.#job.state !== "scheduled") return;
    this.lateCalls.push(name);
    this.#makeReady();
  }

  /** A running job goes on until its next save, wait or failure. */
  requestCancel(): void {
    this.isCancelRequested = true;
    if (this.#job.state !== "running") this.wakeIfCancelled();
  }

  /** Returns whether it has woken the job for its compensation. */
  wakeIfCancelled(): boolean {
    if (!this.#mustWake) return false;
    this.onCancel = "woken";
    this.cancelledAt = this.#stamp();
    this.#job.attempt = 0;
    this.#makeReady();
    return true;
  }

  /** Returns the end of a wait, if it has come. As on the server, it is stored only when the job runs. */
  #endOf(wait: Step): Step | undefined {
    const { state, signals, at, deadline = Infinity } = wait;
    if (state !== "suspended") return wait;
    const latest = Math.max(at, deadline);
    for (const [name, signal] of signals ? this.#waits : [])
      if (signal.state === "signalled" && signal.at <= latest && signals?.includes(name))
        return {
          ...endedBy(name, signal.json, Math.max(at, signal.at)),
          causedAt: signal.at < at ? signal.at : undefined,
        };
    if (deadline <= this.#clock.now)
      return {
        ...wait,
        state: "timed_out",
        at: latest,
        causedAt: deadline < this.#clock.now && deadline < at ? deadline : undefined,
      };
    if (signals?.every((signal) => this.#isClosed(placeInSeries(signal)[0])))
      return { ...wait, state: "timed_out", at: this.#writtenAt };
  }

  #failureOf(step: string): { failures: number; error: string } {
    const { failures = 0, error = "" } = failureIn(this.#saved.get(step)?.json) ?? {};
    return { failures, error };
  }

  /** Refuses a signal for a wait that a cancellation has interrupted, unless the compensation waits for it too. */
  #checkNotInterrupted(signal: string): void {
    if (!this.isCancelRequested) return;
    const takes = (name: string, signals?: string[]): boolean => name === signal || !!signals?.includes(signal);
    if (this.#job.state === "scheduled" && this.#awaited.some(({ name, signals }) => takes(name, signals))) return;
    for (const [name, { state, signals, at }] of this.#waits)
      if (state === "suspended" && at <= (this.cancelledAt ?? Infinity) && takes(name, signals))
        throw conflict("the job was cancelled, and no longer waits for this signal", "cancelled");
  }

  get #mustWake(): boolean {
    return this.isCancelRequested && this.onCancel === "wake";
  }

  #beginWrite(notBefore: number | undefined): void {
    if (this.#job.state !== "running") throw staleLease();
    this.hasOrder ||= notBefore !== undefined;
  }

  #isClosed(series: string): boolean {
    return this.#saved.has(`windlass:close:${series}`);
  }

  #stamp(): number {
    return (this.#writtenAt = Math.max(this.#writtenAt, this.#clock.now) + WRITE_MS);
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

function endedBy(signal: string, json: string, at: number): Step {
  return { state: "signalled", json: withMember({ signal }, "value", json), at, taken: signal };
}

export const notFound = (message: string): WindlassError =>
  new WindlassError("not_found", message, { status: 404, reason: "not_found" });

// Keeps the waits that have not returned, and decides whether one returns or the job is suspended.
//
// Waits return one at a time in the order of their ends, so that a race has the same winner in every run.

import { hasCode, quote, stringifyExactly } from "../../common.js";
import { checks } from "../../development.js";
import { lacksKey, tooOld } from "../../transport.js";
import { DOUBT_MS_MAX, OtherWork, WORK_MS_MAX } from "./other-work.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { timeoutIn, type WaitJson } from "./step-backend.js";
import type { Known } from "./values.js";

/** The server's limit for one request. */
const WAITS_MAX = 256;

interface OpenWait {
  operation: Operation;
  request: WaitJson;
  end: Known | undefined;
  /** A wait that this run has not sent may have ended before one whose end is known. */
  isSent?: boolean;
  resolve(end: Known): void;
  reject(error: unknown): void;
}

/** The server sorts ends in the same way: by time, timeouts first, and by name. */
function endsBefore(one: OpenWait, other: OpenWait): boolean {
  const [a, b] = [one.end, other.end] as Required<Known>[];
  if (a.at !== b.at) return a.at < b.at;
  return a.state === b.state ? one.request.name < other.request.name : a.state === "timed_out";
}

export class OpenWaits {
  readonly otherWork: OtherWork;
  readonly #run: StepRun;
  readonly #open = new Set<OpenWait>();
  /** The waits that ended turns have left. They are kept only to run their `finally` blocks. */
  readonly #abandoned: OpenWait[] = [];
  /** When the handler has last got a result. */
  #resumedAt = performance.now();
  #timer: NodeJS.Timeout | undefined;

  constructor(run: StepRun) {
    this.#run = run;
    this.otherWork = new OtherWork(run.job.context, run.notify);
  }

  add(operation: Operation, request: WaitJson, end: Known | undefined): Promise<Known> {
    this.otherWork.stop();
    this.#run.notify();
    return new Promise((resolve, reject) => this.#open.add({ operation, request, end, resolve, reject }));
  }

  /** Call this before a branch of the handler goes on. */
  noteResumed(): void {
    this.#resumedAt = performance.now();
    if (this.#open.size > 0) this.otherWork.observe();
  }

  /** Removes the waits of a part of the handler that has ended, and returns them. */
  abandon(isLeft: (operation: Operation) => boolean): OpenWait[] {
    const left = [...this.#open].filter(({ operation }) => isLeft(operation));
    for (const wait of left) {
      this.#open.delete(wait);
      this.#run.calls.pending.delete(wait.operation);
      if (this.#run.job.unwinding) this.#abandoned.push(wait);
    }
    return left;
  }

  rejectAll(error: unknown): void {
    for (const wait of [...this.#open, ...this.#abandoned.splice(0)]) wait.reject(error);
    this.#open.clear();
    this.otherWork.stop();
    clearTimeout(this.#timer);
  }

  /** Takes the next action, if there is one. The handler has reacted to all earlier events by now. */
  advance(): void {
    clearTimeout(this.#timer);
    const run = this.#run;
    const waits = [...this.#open].filter(({ operation }) => run.needs(operation));
    if (waits.every(({ operation }) => run.calls.unawaited.has(operation))) return this.otherWork.stop();
    let first: OpenWait | undefined;
    for (const wait of waits) if (wait.end && (!first || endsBefore(wait, first))) first = wait;

    if (!first) {
      if (!run.isIdle()) return run.explainDelay();
      // A slower branch may still reach the wait that has woken the job.
      const replayMs = !run.isWoken && run.values.unreached("waits") ? DOUBT_MS_MAX : 0;
      if (this.#hasPassed(Math.max(this.otherWork.allowedMs, replayMs))) this.#send(waits);
      return;
    }
    const unsent = waits.filter(({ end, isSent }) => !end && !isSent);
    if (unsent.length > 0) {
      // After a cancellation the request ends the lease, and a running step could not be saved.
      if (run.isIdle() || run.onCancelState !== "wake") this.#send(unsent, first);
    } else if (this.#mayReturn(first)) {
      this.#open.delete(first);
      this.noteResumed();
      first.resolve(first.end as Known);
      run.notify();
    }
  }

  /** A wait that may have lost a race consumes its signal only when the handler cannot go on without it. */
  #mayReturn({ operation: { mayHaveLost, method, turn }, end }: OpenWait): boolean {
    if (!mayHaveLost) return true;
    const isMessage = method === "receive";
    if (!this.#run.isIdle()) return end?.state === "timed_out" || method === "runAll" || !(turn || isMessage);
    return this.#hasPassed(Math.min(this.otherWork.allowedMs, isMessage ? WORK_MS_MAX : DOUBT_MS_MAX));
  }

  /** Returns whether the handler has had this much time since its last result, and otherwise sets the timer. */
  #hasPassed(ms: number): boolean {
    const leftMs = Math.min(this.#resumedAt + ms, this.#run.job.halfTimeAt) - performance.now();
    if (leftMs > 0) this.#timer = setTimeout(this.#run.notify, leftMs);
    return leftMs <= 0;
  }

  /** A wait that has `ended` keeps the request from suspending the job. */
  #send(waits: OpenWait[], ended?: OpenWait): void {
    const { values } = this.#run;
    const urgency = ({ request }: OpenWait): number => {
      if (request.signals?.some((signal) => values.waits.get(signal)?.state === "signalled")) return -Infinity;
      return values.waits.get(request.name)?.deadline ?? Date.now() + (timeoutIn(request) ?? Infinity);
    };
    waits.sort((a, b) => urgency(a) - urgency(b));
    const sent = (ended ? [ended, ...waits] : waits).slice(0, WAITS_MAX);
    this.#request(sent).catch((error) => this.rejectAll(error));
  }

  async #request(waits: OpenWait[]): Promise<void> {
    const run = this.#run;
    const [{ operation, end }] = waits;
    if (!end) {
      run.checkMayWait(operation);
      checks?.warnIfInTransaction(
        run,
        operation,
        `which ${run.job.unwinding ? "a suspension rolls back" : "would never end"}; wait between transactions`,
      );
    }
    const requests = waits.map(({ request }) => request);
    await run.maySuspend(operation, async () => {
      const ended = await run.backend.wait(requests, run.job.keepsAttempts).catch((error) => {
        if (lacksKey(error) || (hasCode(error, "conflict") && run.values.steps.has(operation.name)))
          run.refuse(tooOld(operation.label));
        throw error;
      });
      if (ended.length === 0) this.#warnAtSuspension(waits);
      for (const wait of waits) {
        wait.isSent = true;
        const step = ended.find(({ name }) => name === wait.request.name);
        if (!step || !this.#open.has(wait)) continue;
        wait.end = { state: step.state, json: stringifyExactly(step.value ?? null), at: step.at };
        run.values.set(step.name, { ...wait.end, at: undefined });
      }
      return ended.length === 0;
    });
  }

  #warnAtSuspension(waits: OpenWait[]): void {
    const run = this.#run;
    const [failed] = run.names.failed;
    if (failed)
      run.warnOnce(
        "caught error",
        `the handler has caught an error of step(${quote(failed)}), so that step runs again after the wait; use tryStep(), which saves the error`,
      );
    const finished = run.values.unreached("steps");
    if (finished && !run.isWoken && !waits.some(({ request }) => run.values.waits.has(request.name)))
      run.warnOnce(
        "new wait",
        `the new ${waits[0].operation.label} comes before the finished step ${quote(finished)}; guard it with patched()`,
      );
  }
}

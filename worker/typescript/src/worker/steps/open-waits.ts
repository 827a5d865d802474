// Keeps the waits that have not returned, and decides whether one returns or the job is suspended.
//
// Waits return one at a time in the order of their ends, so that a race has the same winner in every run. In a job with
// a stored order, the outcomes of steps take their places between them, and waits also end while steps run.

import { clearRealTimeout, quote, setRealTimeout, stringifyExactly } from "../../common.js";
import { warnIfInTransaction } from "../../patches/transactions.js";
import { currentCall } from "../call-context.js";
import { DOUBT_MS_MAX, OtherWork, WORK_MS_MAX } from "./other-work.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { type StepJson, type WaitJson } from "./step-backend.js";
import type { Known } from "./values.js";

/** The server's limit for the number of waits in one request. */
const WAITS_MAX = 256;
/** How often a job with a stored order asks for the ends of its waits while it is not suspended. */
const CHECK_INTERVAL_MS = 500;
/** How long a replay waits for the call of the step that has won a race. */
const WINNER_MS_MAX = 10_000;

interface OpenWait {
  operation: Operation;
  request: WaitJson;
  end: Known | undefined;
  /**
   * The server's time up to which the wait is known not to have ended. It is `-Infinity` if nothing is known,
   * as before this run has sent the wait.
   */
  openUntil: number;
  /** When the server should next be asked whether the wait has ended, by `performance.now()`. */
  checkAt: number;
  /** The number of saves that had begun when the wait's end became known. */
  savesBefore: number;
  resolve(end: Known): void;
  reject(error: unknown): void;
}

const endTime = ({ end }: OpenWait): number => Number(end?.deadline ?? end?.at);

/** Compares two ended waits as the server does: by time, then timeouts before signals, then by name. */
function endsBefore(one: OpenWait, other: OpenWait): boolean {
  if (endTime(one) !== endTime(other)) return endTime(one) < endTime(other);
  return one.end?.state === other.end?.state ? one.request.name < other.request.name : one.end?.state === "timed_out";
}

export class OpenWaits {
  readonly otherWork: OtherWork;
  /** The request in flight that asks for ends without suspending the job. */
  checking: Promise<void> | undefined;
  readonly #run: StepRun;
  readonly #open = new Set<OpenWait>();
  /**
   * The waits that were still open when their turn ended. They are kept only to be rejected at the end of the
   * run, so that the `finally` blocks around them run.
   */
  readonly #abandoned: OpenWait[] = [];
  /** When a step or wait last returned to the handler, by `performance.now()`. */
  #resumedAt = performance.now();
  #timer: NodeJS.Timeout | undefined;
  #checkTimer: NodeJS.Timeout | undefined;

  constructor(run: StepRun) {
    this.#run = run;
    this.otherWork = new OtherWork(run.job.context, run.notify);
  }

  add(operation: Operation, request: WaitJson, end: Known | undefined): Promise<Known> {
    this.otherWork.stop();
    const { values, order, notify } = this.#run;
    notify();
    values.noteTime(end?.at);
    const wait = { operation, request, end, openUntil: -Infinity, checkAt: 0, savesBefore: 0 };
    const stored = values.waits.get(request.name);
    // A signal would have replaced this entry, so the wait was still open when the steps were loaded. A
    // replay of many branches thus needs no request for each of their waits.
    if (order.isOn && stored?.state === "suspended" && !request.signals) {
      wait.openUntil = Math.min(values.latestLoaded, (stored.deadline ?? Infinity) - 1);
      wait.checkAt = performance.now() + CHECK_INTERVAL_MS;
    }
    return new Promise((resolve, reject) => this.#open.add({ ...wait, resolve, reject }));
  }

  /**
   * Call this before a step or wait returns to the handler. It restarts the time limit for work outside
   * steps.
   */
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
      this.#abandoned.push(wait);
    }
    return left;
  }

  rejectAll(error: unknown): void {
    for (const wait of [...this.#open, ...this.#abandoned.splice(0)]) wait.reject(error);
    this.#open.clear();
    this.otherWork.stop();
    clearTimeout(this.#timer);
    clearRealTimeout(this.#checkTimer);
  }

  /**
   * Lets the next outcome return, suspends the job or checks the open waits, if one of these is due. It is
   * called only after the handler has reacted to all earlier events.
   */
  advance(): void {
    clearTimeout(this.#timer);
    clearRealTimeout(this.#checkTimer);
    const run = this.#run;
    const waits = [...this.#open].filter(({ operation }) => run.needs(operation));
    const isAwaited = waits.some(({ operation }) => !run.calls.unawaited.has(operation));
    if (!isAwaited) this.otherWork.stop();
    if (this.#returnOrSuspend(isAwaited ? waits : []) || !run.order.isOn || this.checking) return;

    const [open, now] = [waits.filter(({ end }) => !end), performance.now()];
    const leftMs = open.reduce((next, { checkAt }) => Math.min(next, checkAt), Infinity) - now;
    if (leftMs <= 0) this.#check(open.sort((a, b) => a.checkAt - b.checkAt));
    else if (open.length > 0) this.#checkTimer = setRealTimeout(run.notify, leftMs);
  }

  /**
   * Lets the next outcome return, or sends the waits to the server. Returns `true` if `advance` has nothing
   * more to do for now.
   */
  #returnOrSuspend(waits: OpenWait[]): boolean {
    const { order, onCancelState, isIdle } = this.#run;
    let first: OpenWait | undefined;
    for (const wait of waits) if (wait.end && (!first || endsBefore(wait, first))) first = wait;
    const step = order.first;
    if (step && !(first && endTime(first) <= step.at && this.#mayReturn(first)))
      return this.#isNext(step.at, step.savesBefore, waits) && order.releaseFirst();
    if (!first) return waits.length > 0 && this.#suspendIfIdle(waits);

    const unsent = order.isOn ? [] : waits.filter(({ end, openUntil }) => !end && openUntil === -Infinity);
    if (unsent.length > 0) {
      // If the job was cancelled, the request would end the lease, and a running step could not be saved. A
      // job with a compensation therefore sends it only when no step runs.
      if (isIdle() || onCancelState !== "wake") this.#send(unsent, first);
      return true;
    }
    if (!this.#isNext(Number(first.end?.at), first.savesBefore, waits) || !this.#mayReturn(first)) return false;
    this.#open.delete(first);
    this.noteResumed();
    first.resolve(first.end as Known);
    this.#run.notify();
    return true;
  }

  /**
   * Returns whether an outcome with the time `at` is the next one, because no save in flight and no open wait
   * can still get an earlier time. If an open wait could, this asks the server about it.
   */
  #isNext(at: number, savesBefore: number, waits: OpenWait[]): boolean {
    if (!this.#run.order.isOn) return true;
    if (this.#run.order.isSaving(savesBefore)) return false;
    const winner = this.#run.races.missedWinner(at);
    if (winner && this.#hasPassed(WINNER_MS_MAX)) {
      const advice =
        "if a lock or limiter delays it, use that inside the step; if it was removed or renamed, restore it";
      this.#run.endWith(
        new Error(`the step ${quote(winner)} has won a race, but this run has not reached it; ${advice}`),
      );
    }
    if (winner) return false;
    const doubtful = waits.filter(({ end, openUntil }) => !end && openUntil < at);
    if (doubtful.length > 0 && !this.checking) this.#check(doubtful);
    return doubtful.length === 0;
  }

  #suspendIfIdle(waits: OpenWait[]): boolean {
    const run = this.#run;
    if (!run.isIdle() && !run.order.isOn) run.explainDelay();
    if (!run.isIdle() || this.checking) return false;
    // Give a slower branch time to reach a wait that an earlier run has reached, or to make a call that came
    // too late in an earlier run.
    const replayMs = run.isWoken
      ? 0
      : Math.max(run.values.unreached("waits") ? DOUBT_MS_MAX : 0, run.lateCalls.allowedMs);
    if (!this.#hasPassed(Math.max(this.otherWork.allowedMs, replayMs))) return false;
    if (run.aborted.isEmpty) this.#send(waits);
    else run.aborted.flush(true).catch((error) => this.rejectAll(error));
    return true;
  }

  /** Asks for the ends of waits without suspending the job. */
  #check(all: OpenWait[]): void {
    const [run, waits] = [this.#run, all.slice(0, WAITS_MAX)];
    const check = async (): Promise<void> => {
      const notBefore = run.values.latest;
      const { ended, cancelled } = await run.backend.check(
        waits.map(({ request }) => request),
        notBefore,
      );
      if (cancelled) void run.enter("cancelled");
      this.#noteEnds(waits, ended, notBefore);
    };
    const fail = (error: unknown): void => {
      run.noteError(error);
      this.rejectAll(error);
    };
    // The request must not count as work of the handler, which would delay a suspension.
    this.checking = currentCall.exit(() =>
      check()
        .catch(fail)
        .finally(() => {
          this.checking = undefined;
          run.notify();
        }),
    );
  }

  #noteEnds(waits: OpenWait[], ended: StepJson[], notBefore = 0): void {
    const { values, order } = this.#run;
    for (const wait of waits) {
      // The response omits later ends if the values are large, so a wait is only known to be open until the
      // last end in it.
      wait.openUntil = ended.at(-1)?.at ?? notBefore;
      wait.checkAt = performance.now() + CHECK_INTERVAL_MS;
      const step = ended.find(({ name }) => name === wait.request.name);
      if (!step || !this.#open.has(wait)) continue;
      wait.end = {
        state: step.state,
        json: stringifyExactly(step.value ?? null),
        at: step.at,
        deadline: step.deadline,
      };
      wait.savesBefore = order.saveCount;
      values.noteTime(step.at);
      values.set(step.name, { ...wait.end, at: undefined });
    }
  }

  /**
   * Returns whether an ended wait may return now. A wait that may have lost a race is delayed, because
   * returning would consume a signal that a later turn or `receive` should get. It returns once the handler
   * seems unable to continue without it.
   */
  #mayReturn({ operation: { mayHaveLost, method, turn }, end }: OpenWait): boolean {
    if (!mayHaveLost) return true;
    const isMessage = method === "receive";
    if (!this.#run.isIdle()) return end?.state === "timed_out" || method === "runAll" || !(turn || isMessage);
    return this.#hasPassed(Math.min(this.otherWork.allowedMs, isMessage ? WORK_MS_MAX : DOUBT_MS_MAX));
  }

  /**
   * Returns whether `ms` have passed since a step or wait last returned, or half of the job's timeout has.
   * Otherwise it sets a timer for that moment.
   */
  #hasPassed(ms: number): boolean {
    const leftMs = Math.min(this.#resumedAt + ms, this.#run.job.halfTimeAt) - performance.now();
    if (leftMs > 0) this.#timer = setTimeout(this.#run.notify, leftMs);
    return leftMs <= 0;
  }

  /**
   * Sends waits to the server, the most urgent first. If `ended` is given, that wait is sent too, so that the
   * server does not suspend the job.
   */
  #send(waits: OpenWait[], ended?: OpenWait): void {
    const { values } = this.#run;
    const urgency = ({ request }: OpenWait): number => {
      if (request.signals?.some((signal) => values.waits.get(signal)?.state === "signalled")) return -Infinity;
      return (
        values.waits.get(request.name)?.deadline ?? request.until_ms ?? Date.now() + (request.timeout_ms ?? Infinity)
      );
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
      warnIfInTransaction(run, operation, "which a suspension rolls back; wait between transactions");
    }
    const requests = waits.map(({ request }) => request);
    const ask = async (): Promise<boolean> => {
      const ended = await run.backend.wait(requests, run.job.keepsAttempts, run.order.notBefore);
      if (ended.length === 0) this.#warnAtSuspension(waits);
      this.#noteEnds(waits, ended);
      return ended.length === 0;
    };
    run.lateCalls.isAsking = true;
    await run.maySuspend(operation, ask).finally(() => run.lateCalls.noteResponse());
  }

  #warnAtSuspension(waits: OpenWait[]): void {
    const run = this.#run;
    const finished = run.values.unreached("steps");
    if (finished && !run.isWoken && !waits.some(({ request }) => run.values.waits.has(request.name)))
      run.warnOnce(
        "new wait",
        `the new ${waits[0].operation.label} comes before the finished step ${quote(finished)}; guard it with patched()`,
      );
  }
}

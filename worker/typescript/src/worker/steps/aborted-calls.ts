// Ends a `runAll` whose option `signal` is aborted, and cancels its children.
//
// The children are cancelled only once the handler goes on. It may have aborted the signal on its way to a failure,
// and the next attempt then needs them. A record is saved first, so that a replay rejects the call too, even if the
// children have succeeded meanwhile or the signal is not aborted again.

import { onAbort, setRealTimeout, wellFormedJson } from "../../common.js";
import { currentCall } from "../call-context.js";
import { summarise } from "../describe.js";
import { shortened } from "./names.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { restoreError, storeError } from "./stored-error.js";
import { ABORTED_PREFIX, type Known } from "./values.js";
import { awaitEnd } from "./wait-end.js";

/** A handler that has neither failed nor made another call for this long after the abort counts as going on. */
const GOING_ON_MS = 2_000;

/** A call of `runAll`. */
interface Call {
  operation: Operation;
  /** The name of its wait. */
  step: string;
  signal: AbortSignal | undefined;
  /** Starts the children. */
  start(): Promise<void>;
  /** Returns the value of their signal. It calls `prepare` first, unless they have ended. */
  wait(prepare: () => Promise<void>): Promise<unknown>;
}

export class AbortedCalls {
  readonly #run: StepRun;
  /** The cancellations that the server has not confirmed. */
  readonly #due = new Map<Operation, () => Promise<void>>();
  /**
   * The aborted calls beside which a step has failed. The handler's next steps may only clean up before it throws that
   * error, so their children are cancelled only before a suspension or the end of a turn.
   */
  readonly #held = new WeakSet<Operation>();
  #sending: Promise<void> | undefined;

  constructor(run: StepRun) {
    this.#run = run;
  }

  get isEmpty(): boolean {
    return this.#due.size === 0;
  }

  /** Returns the value of the children's signal, or throws the reason for the abort. */
  async outcomeOf(call: Call): Promise<unknown> {
    const [run, { step, signal, start, wait }] = [this.#run, call];
    await run.values.load();
    const record = run.values.steps.get(shortened(ABORTED_PREFIX, step));
    if (record) return this.#replay(call, record);
    const end = run.values.waits.get(step);
    // An earlier run has gone on with the outcome of the children, so this one must do the same.
    const wasUsed = end?.state === "signalled" && Number(end.at) <= run.values.latestLoaded;
    if (!signal || wasUsed) return wait(start);

    let starting: Promise<void> | undefined;
    const prepare = async (): Promise<void> => (signal.aborted ? undefined : (starting = start()));
    return untilAborted(call, wait(prepare), () => this.#note(call, starting));
  }

  /** Cancels the children of the aborted calls. Throws instead if the run is ending. */
  flush(includesHeld = false): Promise<void> {
    if (includesHeld) for (const operation of this.#due.keys()) this.#held.delete(operation);
    const sendAll = async (): Promise<void> => {
      for (const [operation, send] of this.#due) {
        if (this.#held.has(operation)) continue;
        // As a running wait, it holds back other outcomes, which would overtake the calls that wait for it.
        await this.#run.track({ ...operation }, send);
        this.#due.delete(operation);
      }
    };
    return (this.#sending ??= sendAll().finally(() => (this.#sending = undefined)));
  }

  /** Notes a cancellation. The promise rejects if the end of the run has caused the abort, or has come with it. */
  #note({ operation, step, signal }: Call, starting: Promise<void> | undefined): Promise<void> {
    const run = this.#run;
    const checked = run
      .until(() => !run.job.isWaitInFlight)
      .then(() => {
        run.checkMayWait(operation);
        run.checkMayWork(operation);
      });
    const name = shortened(ABORTED_PREFIX, step);
    // No later run replays a turn that has ended.
    const isReplayed = !operation.turn?.hasEnded;
    operation.turn?.used.steps.add(name);
    if (run.caught.hasFailedBeside(operation)) this.#held.add(operation);
    this.#due.set(operation, async () => {
      await checked;
      await starting?.catch(() => {});
      run.checkMayWait(operation);
      const record = { error: summarise(signal?.reason), caught: storeError(signal?.reason, run.producer.log) };
      if (isReplayed) await run.deferred.save(operation, name, wellFormedJson(JSON.stringify(record)));
      await run.backend.cancelChildren(step);
    });
    // The timer must not count as work of the handler, which would delay a suspension. After an error, the
    // cancellation stays due, and the handler's next call gets that error.
    currentCall.exit(() => setRealTimeout(() => void this.flush().catch(() => {}), GOING_ON_MS).unref());
    return checked;
  }

  /** Rejects the call when its signal is aborted again, and at the latest at the place of its record in the order. */
  async #replay(call: Call, record: Known): Promise<never> {
    const [run, { operation, step }] = [this.#run, call];
    // The run that has saved the record may have ended before its request.
    if ((await run.values.reach("waits", step))?.state !== "signalled")
      await run.work(operation, () => run.backend.cancelChildren(step));
    operation.turn?.used.steps.add(shortened(ABORTED_PREFIX, step));
    const end = awaitEnd(run, operation, { name: step }, { ...record, state: "signalled" });
    await untilAborted(call, end, async () => {
      await run.until(() => true);
      // A worker that stops aborts signals earlier than the first run did.
      if (run.job.isWorkerStopping) run.checkMayWork(operation);
    });
    throw restoreError(JSON.parse(record.json), run.producer.log);
  }
}

/**
 * Settles like `outcome`. After an abort it calls `confirm` instead, and rejects with its error or the signal's reason.
 * It avoids `Promise.race`, which would count as a race of the handler.
 */
function untilAborted(
  { operation, signal }: Call,
  outcome: Promise<unknown>,
  confirm: () => Promise<void>,
): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const abort = (): void => {
      operation.isAborted = operation.mayHaveLost = true;
      confirm().then(() => reject(signal?.reason), reject);
    };
    const stopListening = onAbort(signal, abort);
    const unlessAborted = (settle: (value: unknown) => void) => (value: unknown) => {
      stopListening();
      if (!operation.isAborted) settle(value);
    };
    outcome.then(unlessAborted(resolve), unlessAborted(reject));
    if (signal?.aborted) abort();
  });
}

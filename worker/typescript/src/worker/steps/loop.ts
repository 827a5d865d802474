// Runs a loop that saves its state after each turn, and deletes the turn's steps and waits in the same commit.

import { errorIn, quote, stringifyExactly, withMember } from "../../common.js";
import { checks } from "../../development.js";
import { isPosition, type SeriesPosition, Turn } from "./names.js";
import type { Operation } from "./place.js";
import type { StepRun } from "./run.js";
import { encode, savedStep, store } from "./saving.js";

/** The value of the loop's step, in the format of all Windlass libraries. Here `state` is still JSON. */
interface Progress {
  /** The number of finished turns. */
  turn: number;
  state: string;
  done: boolean;
  series: Record<string, SeriesPosition>;
}

export function loop(run: StepRun, name: string, work: (state: unknown) => unknown, start: unknown): Promise<unknown> {
  return run.begin("loop", name, async (operation) => {
    run.claim(operation, "steps", name);
    if (typeof work !== "function")
      run.refuse(`${operation.label} needs a function and a first state, as in loop("pages", copyPage, 0)`);
    const record = await run.exclusiveOfWaits(operation, () => savedStep(run, name, operation.turn));
    let progress = record ? decodeProgress(run, name, record.json) : await saveStart(run, operation, name, start);
    for (const [series, position] of Object.entries(progress.series))
      run.names.advance(series, position, operation.turn);
    while (!progress.done) progress = await runTurn(run, operation, name, work, progress);
    return run.decode(name, progress.state);
  });
}

/** Keeps the first state, and marks the start of the first turn, so that it inherits no earlier step. */
async function saveStart(run: StepRun, operation: Operation, name: string, start: unknown): Promise<Progress> {
  const [rest, state] = [{ turn: 0, done: false, series: {} }, encode(run, name, start)];
  run.checkMayWork(operation);
  await run.exclusiveOfWaits(operation, () => store(run, operation, name, withMember(rest, "state", state)));
  return { ...rest, state };
}

async function runTurn(
  run: StepRun,
  operation: Operation,
  name: string,
  work: (state: unknown) => unknown,
  before: Progress,
): Promise<Progress> {
  const record = await savedStep(run, name, operation.turn);
  run.checkMayWork(operation);
  const turn = new Turn(operation, name, before.turn, record?.at);
  const checkTransactions = checks?.watchStep(run, operation, turn);
  const given = run.decode(name, before.state);
  let next: unknown;
  run.openTurns.add(turn);
  try {
    next = await run.within(operation, { turn }, async () => work(given));
    if (errorIn(next)) throw errorIn(next);
    checkTransactions?.();
  } catch (error) {
    // The handler may catch the error, and the enclosing turn must then delete these names.
    for (const table of ["steps", "waits"] as const)
      for (const used of turn.used[table]) run.checked(() => turn.outer?.add(table, used));
    throw error;
  } finally {
    turn.hasEnded = true;
    run.openTurns.delete(turn);
  }
  run.checkTurnIsComplete(operation, turn);
  // The turn may have returned early because of the stop.
  if (run.job.canNoticeStop) run.job.throwIfStopped();
  const done = next === undefined || next === null;
  if (!done && turn.keptSignal !== undefined) {
    const cause = `every turn of ${operation.label} would get the signal ${quote(turn.keptSignal)} again, because a wait outside of the turn has that name`;
    run.refuse(`${cause}; use a series with send() and receive(), or another name for the signal`);
  }
  // The last turn may have changed its state in place.
  const state = encode(run, name, done ? given : next);
  const series = Object.fromEntries(
    [...Object.keys(before.series), ...turn.series].map((own) => [own, run.names.positionOf(own)]),
  );
  const rest = { turn: before.turn + 1, done, series };
  const { steps, waits } = turn.used;
  await run.exclusiveOfWaits(operation, () =>
    store(run, operation, name, withMember(rest, "state", state), { steps: [...steps], waits: [...waits] }),
  );
  run.names.free("steps", steps);
  run.names.free("waits", waits);
  return { ...rest, state };
}

function decodeProgress(run: StepRun, name: string, json: string): Progress {
  const { turn, state, done, series = {} } = Object(run.decode(name, json));
  if (
    !Number.isInteger(turn) ||
    state === undefined ||
    typeof done !== "boolean" ||
    Object(series) !== series ||
    !Object.values(series).every(isPosition)
  ) {
    run.refuse(`the step ${quote(name)} was not saved by loop(); give the loop another name`);
  }
  return { turn, state: stringifyExactly(state), done, series };
}

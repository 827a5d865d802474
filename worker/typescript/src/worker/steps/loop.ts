// Runs a loop that saves its state after each turn, and deletes the turn's steps and waits in the same commit.

import { errorIn, quote, stringifyExactly, withMember } from "../../common.js";
import { watchStep } from "../../patches/transactions.js";
import { hasLost } from "./calls.js";
import { BIND_ADVICE, Turn } from "./names.js";
import { isWithin, type Operation } from "./place.js";
import { loopIn, type LoopPosition } from "./records.js";
import type { StepRun } from "./run.js";
import { encodeState, savedOutcome, store } from "./saving.js";

/** The record of a loop. Here `state` is still JSON. */
type Progress = LoopPosition & { state: string };
type TurnFunction = (state: unknown) => unknown;

const toJson = ({ state, ...position }: Progress): string => withMember(position, "state", state);

export async function loop(run: StepRun, operation: Operation, work: TurnFunction, start: unknown): Promise<unknown> {
  const { name } = operation;
  run.claim(operation, "steps");
  if (typeof work !== "function")
    run.refuse(`${operation.label} needs a function and a first state, as in loop("pages", copyPage, 0)`);
  let json = await run.work(operation, () => savedOutcome(run, operation));
  if (!json) {
    // This record stores the initial state. Its time also marks the start of the first turn, so that earlier
    // steps do not count as part of that turn.
    json = toJson({
      turn: 0,
      done: false,
      series: {},
      own_names: needsOwnNames(run, operation) || undefined,
      state: encodeState(run, name, start),
    });
    run.checkMayWork(operation);
    await store(run, operation, name, json);
  }
  const position =
    loopIn(json) ?? run.refuse(`the step ${quote(name)} was not saved by loop(); give the loop another name`);
  for (const [series, reached] of Object.entries(position.series)) run.names.advance(series, reached, operation.turn);
  let progress = { ...position, state: stringifyExactly(Object(run.decode(name, json)).state) };
  while (!progress.done) progress = await runTurn(run, operation, work, progress);
  return run.decode(name, progress.state);
}

/** Returns whether the names in a new loop could collide with those in another one, which is running or stored. */
function needsOwnNames({ calls, values }: StepRun, operation: Operation): boolean {
  const others = new Set([...calls.loops].map(({ name }) => name));
  for (const [name, { json }] of values.steps) if (loopIn(json)?.done === false) others.add(name);
  others.delete(operation.name);
  for (let { turn } = operation; turn; turn = turn.outer) others.delete(turn.loop.name);
  return others.size > 0 || !!operation.turn?.hasOwnNames;
}

async function runTurn(run: StepRun, operation: Operation, work: TurnFunction, before: Progress): Promise<Progress> {
  const { name } = operation;
  run.checkMayWork(operation);
  const turn = new Turn(operation, before.turn, !!before.own_names, run.values.steps.get(name)?.at);
  const isOwn = (call: Operation): boolean => isWithin(call, operation);
  const checkTransactions = watchStep(run, operation, turn);
  const given = run.decode(name, before.state);
  let next: unknown;
  run.calls.turns.add(turn);
  try {
    next = await run.calls.within(operation, { turn }, async () => work(given));
    if (errorIn(next)) throw errorIn(next);
    checkTransactions();
    // The losers of a race are saved first, so that the turn can delete them.
    const hasLosers = (): boolean =>
      [...run.calls.pending].some((call) => call.method === "step" && call.turn === turn && hasLost(call));
    if (hasLosers()) await run.until(() => !hasLosers());
  } catch (error) {
    // The handler may catch the error, and the enclosing turn must then delete these names.
    for (const table of ["steps", "waits"] as const)
      for (const used of turn.used[table]) run.checked(() => turn.outer?.add(table, used));
    throw error;
  } finally {
    turn.hasEnded = true;
    run.calls.turns.delete(turn);
  }
  // The names of the turn are about to be deleted, so all of its calls must have ended.
  const forgotten = run.calls.forgottenBy(`a turn of ${operation.label}`, (call) => call.turn === turn);
  if (forgotten) run.refuse(`${forgotten}; ${BIND_ADVICE}`);
  // If a `waitFor` has lost a race, its signal must be kept for the next turn. The signal has the same name
  // as the wait, so that name must not be in `forget`.
  const losers = run.waits
    .abandon(isOwn)
    .flatMap(({ operation: wait }) => (wait.method === "waitFor" ? wait.name : []));
  // If the handler can see a stop request, the turn may have returned early, and must not be saved as
  // complete.
  if (run.job.canNoticeStop) run.job.throwIfStopped();
  // No later run replays this turn, so none would cancel the children of its aborted calls.
  while (!run.aborted.isEmpty) await run.aborted.flush(true);
  const done = next === undefined || next === null;
  if (!done && turn.keptSignal !== undefined) {
    const cause = `every turn of ${operation.label} would get the signal ${quote(turn.keptSignal)} again, because a wait outside of the turn has that name`;
    run.refuse(`${cause}; use a series with send() and receive(), or another name for the signal`);
  }
  // The last turn may have changed its state in place.
  const state = encodeState(run, name, done ? given : next);
  const series = Object.fromEntries(
    [...Object.keys(before.series), ...turn.series].map((own) => [own, run.names.positionOf(own)]),
  );
  const after = { ...before, turn: before.turn + 1, done, series, state };
  run.caught.forget(operation);
  const { steps, waits } = turn.used;
  // The server counts a save with `forget` as progress, even if the lists are empty.
  const forget = { steps: [...steps], waits: [...waits].filter((wait) => !losers.includes(wait)) };
  await store(run, operation, name, toJson(after), { forget, abandon: losers.length > 0 ? losers : undefined });
  run.lateCalls.expected.clear();
  run.names.free("steps", steps);
  run.names.free("waits", waits);
  return after;
}

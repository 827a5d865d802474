// Receives the signals of a series. The next signal is found from the stored entries, because counting the
// replayed calls would be wrong after a deployment or a reset.

import type { WaitOptions } from "../../client/steps.js";
import { seriesName } from "../../common.js";
import { isLoser } from "./calls.js";
import { isPosition, later, type SeriesPosition } from "./names.js";
import type { Operation } from "./place.js";
import { loopIn } from "./records.js";
import type { StepRun } from "./run.js";
import { store } from "./saving.js";
import type { Known, StepValues } from "./values.js";
import { checkedValue, firstOf } from "./waits.js";

/** The step in which a compensation saves how far each series had come when the job was cancelled. */
const SERIES_STEP = "windlass:series";

/** What one run knows of a series. */
export interface Reader {
  /** The numbers of the stored signals that no wait has taken, highest first. */
  unread: number[];
  /** The highest number that the series is known to have used. */
  highest: number;
  /**
   * The latest call of `receive` and the number of the signal that it waits for. It is unset when that call
   * returns.
   */
  open?: { operation: Operation; number: number };
}

export async function receive(run: StepRun, operation: Operation, options: WaitOptions = {}): Promise<unknown> {
  const { names, values } = run;
  const { name: series, turn } = operation;
  run.checked(() => seriesName(series));
  await values.load();
  if (operation.isCompensation) await skipEarlierCalls(run, operation);
  const reader = names.readers.get(series) ?? readerOf(values, series);
  names.readers.set(series, reader);
  // Concurrent calls take turns, and get one signal each. A call that has lost a race does not block the next
  // one, which then waits for the same signal.
  const isNext = (): boolean => !reader.open || isLoser(reader.open.operation);
  while (!isNext() && !run.job.isInterrupted) await run.until(isNext);

  const [calls, received] = names.positionOf(series);
  let call = calls + 1;
  // Skip the waits that another loop has left from before this turn.
  while (turn?.isNewerThan(values.waits.get(`${series}@${call}`))) call++;
  const name = `${series}@${call}`;
  run.claim(operation, "waits", name);
  names.advance(series, [call, received], turn);

  const next = takenBy(values.waits.get(name), series) || nextNumber(reader, received);
  const [signal, following] = [next, received + 1].map((number) => `${series}#${number}`);
  // The entries are loaded in pages while signals arrive, so a signal can be missing although a later one was
  // loaded. The wait then asks for both.
  const signals = following === signal || values.waits.has(following) ? [signal] : [signal, following];
  reader.open = { operation, number: next };
  const first = await firstOf(run, operation, name, signals, options).finally(() => {
    if (reader.open?.operation === operation) reader.open = undefined;
  });
  if (!first) return undefined;
  names.advance(series, [call, numberIn(first.signal, `${series}#`)], turn);
  return checkedValue(run, first.signal, first.value, operation.schema, options.schema);
}

/** Returns the number of the oldest unread signal after `received`, or of the next one to come. */
function nextNumber({ unread, highest, open }: Reader, received: number): number {
  if (open && open.number > received) return open.number;
  while ((unread.at(-1) ?? Infinity) <= received) unread.pop();
  return unread.at(-1) ?? Math.max(highest, received) + 1;
}

/**
 * Moves the series past the handler's calls of `receive`, which a compensation does not replay. The position
 * is taken from the stored entries and then saved, because the compensation's own calls change these entries.
 */
async function skipEarlierCalls(run: StepRun, operation: Operation): Promise<void> {
  const json =
    (await run.values.reach("steps", SERIES_STEP))?.json ??
    (await store(run, operation, SERIES_STEP, JSON.stringify(Object.fromEntries(storedPositions(run.values)))));
  const skipped = Object(JSON.parse(json))[operation.name];
  if (isPosition(skipped)) run.names.advance(operation.name, skipped, operation.turn);
}

/** Returns the number that follows `prefix` in a name, or 0 if the name has another form. */
function numberIn(name: string, prefix: string): number {
  const digits = name.startsWith(prefix) ? name.slice(prefix.length) : "";
  return /^[1-9]\d{0,14}$/.test(digits) ? Number(digits) : 0;
}

/** Returns the number of the signal that has ended a wait, or 0. */
function takenBy(wait: Known | undefined, series: string): number {
  const signal = wait && JSON.parse(wait.json)?.signal;
  return typeof signal === "string" ? numberIn(signal, `${series}#`) : 0;
}

function readerOf(values: StepValues, series: string): Reader {
  const [stored, taken] = [new Set<number>(), new Set([0])];
  for (const [name, known] of values.waits) {
    if (numberIn(name, `${series}@`) > 0) taken.add(takenBy(known, series));
    else if (known.state === "signalled") stored.add(numberIn(name, `${series}#`));
  }
  const unread = [...stored].filter((number) => !taken.has(number)).sort((a, b) => b - a);
  return { unread, highest: Math.max(unread[0] ?? 0, storedPositions(values).get(series)?.[1] ?? 0) };
}

/** Returns the position of each series according to the stored loops and waits. */
function storedPositions(values: StepValues): Map<string, SeriesPosition> {
  const positions = new Map<string, SeriesPosition>();
  const raise = (series: string, position: SeriesPosition): unknown =>
    positions.set(series, later(positions.get(series) ?? [0, 0], position));
  for (const { json } of values.steps.values())
    for (const [series, position] of Object.entries(loopIn(json)?.series ?? {})) raise(series, position);
  for (const [name, known] of values.waits) {
    const [, series, call] = /^(.+)@(\d+)$/s.exec(name) ?? [];
    if (series) raise(series, [Number(call), takenBy(known, series)]);
  }
  return positions;
}

// Decides whether the main thread starts a fetched job or the network thread returns it to its queue.

const OPEN = 0;
const TAKER = { main: 1, network: 2 } as const;

/** A job's cell in memory that both threads share, because a blocked main thread cannot answer messages. */
export interface Claim {
  cells: Uint8Array;
  index: number;
}

export function createCells(count: number): Uint8Array {
  return new Uint8Array(new SharedArrayBuffer(count));
}

/** Returns whether the job belongs to this thread. The first thread that asks gets it. */
export function take({ cells, index }: Claim, thread: keyof typeof TAKER): boolean {
  const before = Atomics.compareExchange(cells, index, OPEN, TAKER[thread]);
  return before === OPEN || before === TAKER[thread];
}

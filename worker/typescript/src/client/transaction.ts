// Keeps a row out of the outbox if its transaction has ended during the call. The row would commit on its own.

import type { Eager } from "../common.js";
import { type Query, queryOf, type Transaction } from "./outbox.js";

/** The messages of PostgreSQL that the connection of a `pg` client emits. */
export interface Messages {
  prependListener(event: string, listener: (message: { text?: string; status?: string }) => void): void;
}

/** The status with which PostgreSQL says that no transaction is open. */
const IDLE = "I";

/** A call that follows the transaction in which it was made. */
interface Call {
  /** Whether a savepoint was set during the call. A rollback that leaves the transaction open is taken to go to it. */
  hasSavepoint?: boolean;
  wasOpen?: boolean;
  isIdle?: boolean;
  /** Is called when the transaction ends, or goes back to before the call. */
  onEnd(isCommitted: boolean): void;
}

const callsOn = new WeakMap<Messages, Set<Call>>();

/**
 * Calls `run` with the function that inserts rows into the transaction. With `pg`, that function throws if the
 * transaction has ended since this call. postgres.js 4 and Prisma refuse late statements themselves.
 */
export async function inTransaction<Value>(
  given: Transaction,
  warn: (message: string) => void,
  run: (query: Query) => Eager<Value>,
): Promise<Value> {
  // A transaction of Drizzle holds that of its driver.
  const tx = Object(given)._?.session?.client ?? given;
  const query = queryOf(tx);
  // So does one of TypeORM, but its statements must pass through TypeORM.
  const { connection } = (tx.queryRunner ?? tx).databaseConnection ?? tx;
  if (!connection?.prependListener) return run(query);
  let hasEnded = false;
  // A COMMIT that fails ends the transaction without being reported as complete.
  const call: Call = { wasOpen: tx.getTransactionStatus?.() === "T", onEnd: () => (hasEnded = true) };
  const calls = callsOf(connection).add(call);

  const insertIfOpen: Query = async (sql, values) => {
    // The driver converts this value when it sends the statement, after any ROLLBACK that waits in its queue.
    let isOpen = true;
    const condition = { toPostgres: () => String((isOpen = !hasEnded)) };
    await query(`${sql} LIMIT CASE WHEN $${values.length + 1}::boolean THEN NULL ELSE 0 END`, [
      ...values,
      condition as unknown as string,
    ]);
    if (!isOpen)
      throw new TypeError(
        "the transaction ended or was rolled back during the call, so the job was not inserted; await the call before COMMIT or ROLLBACK",
      );
  };
  try {
    // No statement of the caller can overtake an INSERT that is issued before the call returns.
    let insert = query;
    const running = run(Object.assign<Query, object>((sql, values) => insert(sql, values), { connection }));
    insert = insertIfOpen;
    const value = await running;
    if (call.isIdle && !hasEnded)
      warn(
        "tx has no open transaction, so a rollback will not remove its jobs; run BEGIN first, and await each call before the transaction ends",
      );
    return value;
  } finally {
    calls.delete(call);
  }
}

/** All calls on a connection share its listeners. They run first, because the driver's own send the next statement. */
export function callsOf(connection: Messages): Set<Call> {
  const known = callsOn.get(connection);
  if (known) return known;
  const calls = new Set<Call>();
  callsOn.set(connection, calls);
  connection.prependListener("commandComplete", ({ text }) => {
    for (const call of calls) {
      if (text === "SAVEPOINT") call.hasSavepoint = true;
      if (text === "COMMIT" || text === "PREPARE TRANSACTION") call.onEnd(true);
      if (text === "ROLLBACK" && !call.hasSavepoint) call.onEnd(false);
    }
  });
  connection.prependListener("readyForQuery", ({ status }) => {
    for (const call of calls) {
      call.isIdle = status === IDLE;
      if (call.isIdle && call.wasOpen) call.onEnd(false);
      call.wasOpen = !call.isIdle;
    }
  });
  return calls;
}

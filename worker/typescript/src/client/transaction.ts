// Keeps a row out of the outbox if no transaction is open, or if it has ended during the call.
// The row would commit on its own.

import type { Eager } from "../common.js";
import { type Query, queryOf, type Transaction } from "./outbox.js";

/** The messages of PostgreSQL that the connection of a `pg` client emits. */
export interface Messages {
  prependListener(event: string, listener: (message: { text?: string; status?: string }) => void): void;
}

/** The status with which PostgreSQL says that no transaction is open. */
const IDLE = "I";

const ENDED =
  "the transaction ended or was rolled back during the call, so the job was not inserted; await the call before COMMIT or ROLLBACK";
const NOT_OPEN =
  "tx has no open transaction, so the job was not inserted; run BEGIN first, or leave out tx to send the job at once";

/** A call that follows the transaction in which it was made. */
interface Call {
  /** Whether a savepoint was set during the call. A rollback that leaves the transaction open is taken to go to it. */
  hasSavepoint?: boolean;
  wasOpen?: boolean;
  /** Is called when the transaction ends, or goes back to before the call. */
  onEnd(isCommitted: boolean): void;
}

/** Whether a connection was outside a transaction after its last statement. */
const isIdle = new WeakMap<Messages, boolean>();
const callsOn = new WeakMap<Messages, Set<Call>>();

/**
 * Calls `run` with the function that inserts rows into the transaction. With `pg`, that function throws if no
 * transaction is open, or if it has ended since this call.
 * postgres.js 4 and Prisma refuse late statements themselves.
 */
export async function inTransaction<Value>(given: Transaction, run: (query: Query) => Eager<Value>): Promise<Value> {
  // A transaction of Drizzle holds that of its driver.
  const tx = Object(given)._?.session?.client ?? given;
  const query = queryOf(tx);
  // So does one of TypeORM, but its statements must pass through TypeORM.
  const client = (tx.queryRunner ?? tx).databaseConnection ?? tx;
  const { connection } = client;
  if (!connection?.prependListener) return run(query);
  let hasEnded = false;
  const status: string | null | undefined = client.getTransactionStatus?.();
  if (status) isIdle.set(connection, status === IDLE);
  // A COMMIT that fails ends the transaction without being reported as complete.
  const call: Call = { wasOpen: status === "T", onEnd: () => (hasEnded = true) };
  const calls = callsOf(connection).add(call);

  let hasReturned = false;
  const insertIfOpen: Query = async (sql, values) => {
    // Some versions of the driver do not keep the status. If this statement fails, so does the next.
    if (!isIdle.has(connection)) query("SELECT 1", []).then(undefined, () => {});
    // No later statement of the caller can overtake an INSERT that is issued before the call returns.
    const isLate = hasReturned;
    let refusal: string | undefined;
    // The driver converts this value when it sends the statement, after any BEGIN or ROLLBACK that waits in its queue.
    const toPostgres = (): string => {
      if (isLate && hasEnded) refusal = ENDED;
      else if (isIdle.get(connection)) refusal = NOT_OPEN;
      return String(!refusal);
    };
    await query(`${sql} LIMIT CASE WHEN $${values.length + 1}::boolean THEN NULL ELSE 0 END`, [
      ...values,
      { toPostgres } as unknown as string,
    ]);
    if (refusal) throw new TypeError(refusal);
  };
  try {
    const running = run(Object.assign(insertIfOpen, { connection }));
    hasReturned = true;
    return await running;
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
    isIdle.set(connection, status === IDLE);
    for (const call of calls) {
      if (status === IDLE && call.wasOpen) call.onEnd(false);
      call.wasOpen = status !== IDLE;
    }
  });
  return calls;
}

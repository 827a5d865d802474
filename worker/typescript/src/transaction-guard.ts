// Keeps a row out of the outbox if its transaction has ended during the call. The row would commit on its own.

import type { Log } from "./log.js";
import { isPrisma, type Query, queryOf, type Transaction } from "./outbox.js";

interface Client {
  query(...args: unknown[]): unknown;
  /** Only newer versions of `pg` have it. */
  getTransactionStatus?(): string | null;
}

/** A call that may still insert rows. */
interface Call {
  hasEnded: boolean;
  /** The savepoints that were set during the call. A rollback to one of them does not undo the call. */
  savepoints: Set<string>;
}

/** The status with which PostgreSQL says that no transaction is open. */
const IDLE = "I";
const COMMENTS_AND_TEXTS = /--.*|\/\*[^]*?\*\/|'[^']*'|(\$(?:[a-z_]\w*)?\$)[^]*?\1/gi;
const SAVEPOINT = /^(?:(rollback)\s+(?:work\s+|transaction\s+)?to\s+(?:savepoint\s+)?|savepoint\s+)"?([^"]+)/;
const END = /^(?:rollback|abort|commit|end|prepare\s+transaction)\b/;

const watched = new WeakMap<Client, { calls: Set<Call>; restore(): void }>();
const warned = new WeakSet<Log>();

/**
 * Calls `run` with the function that inserts rows into `tx`. That function throws if an object `tx` has been told to end its
 * transaction since this call. A function `tx` cannot be observed; postgres.js 4 and Prisma refuse late statements themselves.
 */
export async function inTransaction<Value>(tx: Transaction, log: Log, run: (query: Query) => Promise<Value>): Promise<Value> {
  const query = queryOf(tx);
  if (typeof tx === "function" || isPrisma(tx)) return run(query);
  const client = tx as Client;
  const call: Call = { hasEnded: false, savepoints: new Set() };
  const wasOpen = (statusOf(client) ?? IDLE) !== IDLE;
  const stopWatching = watch(client, call);
  try {
    const value = await run((sql, values) => {
      // The status also shows a statement that was sent before the call, or through a saved reference to `query`.
      if (call.hasEnded || (wasOpen && statusOf(client) === IDLE)) {
        throw new TypeError("the transaction ended or was rolled back during the call, so the job was not inserted; await the call before COMMIT or ROLLBACK");
      }
      return query(sql, values);
    });
    if (!call.hasEnded && statusOf(client) === IDLE && !warned.has(log)) {
      warned.add(log);
      log("warn", "tx has no open transaction, so a rollback will not remove its jobs; run BEGIN first, and await each call before the transaction ends");
    }
    return value;
  } finally {
    stopWatching();
  }
}

function statusOf(client: Client): string | null | undefined {
  try {
    return client.getTransactionStatus?.();
  } catch {
    // The native client passes the call to a library that may lack the method.
    return undefined;
  }
}

/** Drivers have no event for a statement that waits in their queue, so `query` is wrapped while the client has a call. */
function watch(client: Client, call: Call): () => void {
  const entry = watched.get(client) ?? wrap(client);
  watched.set(client, entry);
  entry.calls.add(call);
  return () => {
    entry.calls.delete(call);
    if (entry.calls.size > 0) return;
    watched.delete(client);
    entry.restore();
  };
}

function wrap(client: Client): { calls: Set<Call>; restore(): void } {
  const calls = new Set<Call>();
  const own = Object.getOwnPropertyDescriptor(client, "query");
  // A proxy keeps the properties of the method, such as those of a test's mock.
  const value = new Proxy(client.query, {
    apply(query, self, args: (string | { text?: unknown } | undefined)[]): unknown {
      const sql = typeof args[0] === "string" ? args[0] : args[0]?.text;
      if (typeof sql === "string") note(sql, calls);
      return Reflect.apply(query, self, args);
    },
  });
  // This fails without an error if the object is frozen.
  Reflect.defineProperty(client, "query", { value, configurable: true, writable: true, enumerable: own?.enumerable ?? false });
  const restore = (): void => {
    if (Object.getOwnPropertyDescriptor(client, "query")?.value !== value) return;
    if (own) Reflect.defineProperty(client, "query", own);
    else Reflect.deleteProperty(client, "query");
  };
  return { calls, restore };
}

/** A COMMIT counts as an end too, because it may fail and roll back. */
function note(sql: string, calls: Set<Call>): void {
  for (const part of sql.replace(COMMENTS_AND_TEXTS, " ").split(";")) {
    const statement = part.trim().toLowerCase();
    const [, isRollback, savepoint] = SAVEPOINT.exec(statement) ?? [];
    if (savepoint === undefined && !END.test(statement)) continue;
    for (const call of calls) {
      if (savepoint !== undefined && !isRollback) call.savepoints.add(savepoint);
      else if (savepoint === undefined || !call.savepoints.has(savepoint)) call.hasEnded = true;
    }
  }
}

// Finds the steps that use a transaction which began before them. It knows `pg` and postgres.js 4, and so the libraries
// on top of them.
//
// `pg` has no events for statements, so its method `query` is wrapped once a handler runs. No driver is ever imported.
// An open transaction alone proves nothing: limiters and pools run the callbacks of one job in the context of another.

import { subscribe } from "node:diagnostics_channel";
import { createRequire, Module } from "node:module";
import { type CallContext, currentCall } from "../worker/call-context.js";
import type { Turn } from "../worker/steps/names.js";
import { currentPlace, type Operation, type Place } from "../worker/steps/place.js";
import type { StepRun } from "../worker/steps/run.js";
import { patches } from "./install.js";

interface Client {
  query(...args: unknown[]): unknown;
  /** The native client has none. */
  connection?: { prependListener?(event: string, listener: (message?: { status?: string }) => void): unknown };
}

/** The sender of a statement. */
interface Origin {
  call: CallContext | undefined;
  /** The number of steps that had begun by then. */
  begunSteps: number;
}

interface Session {
  last: Origin;
  /** The origin of the statement that has opened the present transaction. */
  transaction?: Origin;
}

/**
 * A transaction or query in the diagnostics channels of postgres.js. It gets the id of its connection after its start.
 */
interface Trace {
  connection?: number | null;
}

const CLIENT_FILE = /[\\/]node_modules[\\/]pg[\\/]lib[\\/]client\.js$/;
/** The status with which PostgreSQL says that no transaction is open. */
const IDLE = "I";
/** How often the loaded modules are searched while they do not include the driver. */
const SEARCH_EVERY_MS = 1_000;

const sessions = new WeakMap<Client, Session>();
/** The sessions whose transaction a handler has opened. */
const open = new Set<Session>();
/** Each running step or turn of a loop with the transactions that it has used. */
const steps = new WeakMap<Operation | Turn, Map<Session, Origin>>();
let begunSteps = 0;
let searchedAt = -Infinity;
const wrapped = new Set<Client>();

/** Starts to record transactions as soon as the application has loaded the driver. */
export function watchTransactions(): void {
  if (wrapped.size > 0 || !patches.areAllowed || performance.now() - searchedAt < SEARCH_EVERY_MS) return;
  if (searchedAt === -Infinity) {
    watchLoading();
    watchPostgresJs();
  }
  searchedAt = performance.now();
  wrapLoadedClients();
}

/** A handler may load the driver and use it at once. The search remains for loaders that bypass this. */
function watchLoading(): void {
  const original = Module.prototype.require;
  if (typeof original !== "function") return;
  Module.prototype.require = function (this: Module, ...args: [id: string]): unknown {
    const loaded = original.apply(this, args);
    // The driver's main file uses this name, also if it was imported.
    if (args[0] === "./client") wrapLoadedClients();
    return loaded;
  };
}

/** Only the transactions of `sql.begin` are published. */
function watchPostgresJs(): void {
  const transactions = new Map<Trace, Session>();
  const senders = new WeakMap<Trace, { call: CallContext | undefined; place: Place | undefined }>();
  const on = (event: string, listener: (trace: Trace) => void): void =>
    subscribe(`tracing:postgres:${event}`, (trace) => listener(trace as Trace));
  on("transaction:start", (trace) => {
    const origin = { call: currentCall.getStore(), begunSteps };
    if (!origin.call) return;
    const session = { last: origin, transaction: origin };
    transactions.set(trace, session);
    open.add(session);
  });
  on("transaction:asyncEnd", (trace) => {
    const session = transactions.get(trace);
    if (!session) return;
    session.transaction = undefined;
    transactions.delete(trace);
    open.delete(session);
  });
  on("query:start", (trace) => {
    if (transactions.size > 0) senders.set(trace, { call: currentCall.getStore(), place: currentPlace.getStore() });
  });
  on("query:asyncEnd", (trace) => {
    const sender = senders.get(trace);
    if (!sender?.place || typeof trace.connection !== "number") return;
    for (const [{ connection }, session] of transactions)
      if (connection === trace.connection) noteUse(session, sender.call, sender.place);
  });
}

function wrapLoadedClients(): void {
  // `pg` is CommonJS, so it is listed here even if it was imported.
  const { cache } = createRequire(process.execPath);
  for (const file of Object.keys(cache).filter((name) => CLIENT_FILE.test(name))) {
    const prototype = (cache[file]?.exports as { prototype?: Client } | undefined)?.prototype;
    if (typeof prototype?.query !== "function" || wrapped.has(prototype)) continue;
    const { query } = prototype;
    prototype.query = function (this: Client, ...args: unknown[]): unknown {
      record(this);
      return query.apply(this, args);
    };
    wrapped.add(prototype);
  }
}

function record(client: Client): void {
  const origin = { call: currentCall.getStore(), begunSteps };
  const session = sessions.get(client) ?? watch(client, origin);
  session.last = origin;
  noteUse(session, origin.call, currentPlace.getStore());
}

function noteUse(session: Session, call: CallContext | undefined, place: Place | undefined): void {
  const { transaction } = session;
  if (!transaction || transaction.call !== call) return;
  const note = (part: Operation | Turn): void => {
    steps.get(part)?.set(session, transaction);
  };
  for (let operation = place?.inside; operation; operation = operation.inside) note(operation);
  for (let turn = place?.turn; turn; turn = turn.outer) note(turn);
}

function watch(client: Client, last: Origin): Session {
  const session: Session = { last };
  const update = (message?: { status?: string }): void => {
    session.transaction = (message?.status ?? IDLE) === IDLE ? undefined : (session.transaction ?? session.last);
    if (session.transaction?.call) open.add(session);
    else open.delete(session);
  };
  // The driver's own listener may send the next statement.
  for (const event of ["readyForQuery", "end"]) client.connection?.prependListener?.(event, update);
  sessions.set(client, session);
  return session;
}

/**
 * Call this before the function of a step or turn. The result makes the job dead if that has used an older
 * transaction, which is still open.
 */
export function watchStep(run: StepRun, operation: Operation, turn?: Turn): () => void {
  const [used, number] = [new Map<Session, Origin>(), ++begunSteps];
  steps.set(turn ?? operation, used);
  return () => {
    const left = [...used].filter(([session, transaction]) => session.transaction === transaction);
    if (left.length === 0) return;
    const cause = "a rollback would undo its work, but not the record that it is done";
    // A newer transaction may belong to another job, whose callback a limiter has run in this step.
    if (left.every(([, transaction]) => transaction.begunSteps >= number))
      return run.warnOnce(
        "open transaction",
        `${operation.label} seems to leave its database transaction open, and ${cause}; commit inside it`,
      );
    run.refuse(
      `${operation.label} is inside a database transaction, and ${cause}; open the transaction inside the function of each ${turn ? "turn" : "step"}`,
    );
  };
}

/** Warns if a transaction is open that has begun in the context of this run. It may belong to another job. */
export function warnIfInTransaction(run: StepRun, { label, method }: Operation, consequence: string): void {
  if ([...open].some(({ transaction }) => transaction?.call === run.job.context))
    run.warnOnce(method, `${label} seems to be inside a database transaction, ${consequence}`);
}

// Enqueues inside the application's PostgreSQL transaction, by inserting rows that the server reads later.

import { fitsHeaders, type Log, withPayload } from "../common.js";
import { namespaceOf } from "../transport.js";
import type { Backend, EncodedJob } from "./backend.js";
import { type MergedOptions, withHeader } from "./options.js";

const NAMESPACE_HEADER = "windlass-namespace";

/**
 * Runs a statement with the parameters `$1`, `$2`, … inside a transaction, and returns its promise.
 *
 * @inline
 */
export type Query = (sql: string, values: string[]) => PromiseLike<unknown>;

/**
 * An open PostgreSQL transaction: an object with a method `query(sql, values)`, such as a client of `pg`; a transaction
 * of postgres.js, Prisma or Drizzle; or a function that takes `sql` and `values`. A pool is refused, because it would
 * insert the row outside the transaction.
 */
export type Transaction =
  | Query
  | { query: Query; /** A pool is not a transaction. */ idleCount?: never }
  | { unsafe: Query; savepoint: unknown }
  | PrismaTransaction
  | DrizzleTransaction;

/** @inline */
interface DrizzleTransaction {
  /** Only a transaction has this method. */
  rollback(): never;
}

/** @inline */
interface PrismaTransaction {
  /** Runs a statement with parameters. */
  $executeRawUnsafe(sql: string, ...values: string[]): PromiseLike<unknown>;
  /** The client itself is not a transaction. */
  $connect?: never;
}

/** The option with which `enqueue`, `enqueueMany` and `publish` join a transaction. Other methods refuse it. */
export interface TransactionOption {
  /**
   * Inserts a row into the table `windlass_outbox` instead of sending a request. The job exists only if this
   * transaction commits.
   *
   * The INSERT is issued before the call returns, so a later ROLLBACK undoes it. It has to wait only for an
   * asynchronous schema, hook or iterable, for the earlier rows of more than 1,000 jobs or 2 MiB, and in edge runtimes
   * for an idempotency key. If a client of `pg` gets a COMMIT or ROLLBACK meanwhile, the call throws a `TypeError`. Any
   * other `tx` must refuse such a late statement itself, as Prisma does.
   *
   * A client of `pg` without an open transaction is a `TypeError`.
   *
   * If a URL is configured, the client asks the server once whether it reads an outbox, and logs a warning if not. The
   * row is written in any case.
   *
   * If the client's URL or token names a namespace, so does the row, and an outbox that feeds another namespace refuses
   * it.
   *
   * Only the server can detect an unknown `exchange`, or an idempotency key of another kind or payload.
   * `windlass outbox list` shows the rows that it has refused.
   */
  tx?: Transaction | undefined;
}

/** The two values for `INSERT INTO windlass_outbox (id, job) VALUES ($1::text::uuid, $2::text::json)`. */
export interface OutboxRow {
  /** The job's id, a UUID. */
  id: string;
  /** The job as JSON text. */
  job: string;
}

/** Returns the function that runs statements in `tx`, or throws if `tx` is not a transaction. */
export function queryOf(tx: Transaction): Query {
  if (isPrisma(tx)) {
    if (tx.$connect)
      throw new TypeError(
        "tx is the Prisma client, which would insert the job outside your transaction; pass the parameter of the function in $transaction",
      );
    return (sql, values) => tx.$executeRawUnsafe(sql, ...values);
  }
  // In postgres.js only a transaction has `savepoint`.
  if (typeof tx === "function" && "savepoint" in tx && "unsafe" in tx)
    return (sql, values) => (tx.unsafe as Query)(sql, values);
  // The other objects of postgres.js and those of Knex are functions too, but calling them does not run a statement.
  if (typeof tx === "function" && !("unsafe" in tx) && !("raw" in tx)) return tx;
  if (typeof tx !== "object" || tx === null || !("query" in tx) || typeof tx.query !== "function") {
    throw new TypeError("tx must have a method query(sql, values) or be such a function; for other drivers, see row()");
  }
  if (isPool(tx)) {
    throw new TypeError(
      "tx is a pool, which would insert the job outside your transaction; pass the client that ran BEGIN",
    );
  }
  return (sql, values) => tx.query(sql, values);
}

/** Recognises Prisma's client and its transactions. */
function isPrisma(tx: Transaction): tx is PrismaTransaction {
  return typeof (tx as Partial<PrismaTransaction> | null)?.$executeRawUnsafe === "function";
}

/** Recognises the pools of `pg`, pg-promise and Sequelize, and TypeORM's data source and its shared manager. */
function isPool(tx: object): boolean {
  if ("@instanceof" in tx && tx["@instanceof"] === Symbol.for("EntityManager"))
    return !("queryRunner" in tx && tx.queryRunner);
  return ["idleCount", "$pool", "createQueryRunner", "connectionManager"].some((name) => name in tx);
}

/** Returns the keys that make a row or a schedule a message. */
export function publishFields(kind: string, { queue, exchange }: MergedOptions): object {
  return queue === undefined ? { publish: kind, exchange } : {};
}

/**
 * Returns the headers of a row with the name of its namespace, so that the outbox of another one refuses it. The name
 * is left out if it does not fit.
 */
export function headersOfRow(fields: Record<string, unknown>, namespace: string): Record<string, string> {
  const { headers, group, needs, unique } = fields as {
    headers?: Record<string, string>;
    group?: string;
    needs?: string[];
    unique?: { rerun?: true };
  };
  const own = withHeader(headers, NAMESPACE_HEADER);
  const named = { ...own, [NAMESPACE_HEADER]: namespace };
  const stored = {
    ...(group && { "windlass-group": group }),
    ...(needs?.length && { "windlass-needs": needs.join(",") }),
    // The server adds `until` to `rerun`.
    ...(unique && { "windlass-unique": JSON.stringify(unique.rerun ? { ...unique, until: "start" } : unique) }),
  };
  return fitsHeaders({ ...named, ...stored }) ? named : own;
}

export function rowOf({ id, fields, payload, outgoing }: EncodedJob): OutboxRow {
  return { id, job: withPayload({ ...fields, ...publishFields(outgoing.kind, outgoing) }, payload) };
}

export async function insertRows(jobs: EncodedJob[], query: Query): Promise<void> {
  // The cast to text keeps drivers from encoding the JSON a second time.
  const rows = jobs.map((_, index) => `($${2 * index + 1}::text::uuid, $${2 * index + 2}::text::json)`);
  const values = jobs.map(rowOf).flatMap(({ id, job }) => [id, job]);
  const running = query(`INSERT INTO windlass_outbox (id, job) VALUES ${rows.join(", ")}`, values);
  if (typeof running?.then !== "function") throw new TypeError("tx must return the promise of its statement");
  await running;
}

const asked = new WeakSet<Backend>();

/**
 * Warns once if the server says that it reads no outbox. It never rejects, because the outbox must work without a
 * server.
 */
export async function warnIfUnread(members: readonly Backend[], log: Log): Promise<void> {
  if (asked.has(members[0])) return;
  asked.add(members[0]);
  const answers = await Promise.all(members.map((member) => member.hasOutbox().catch(() => undefined)));
  if (answers.every((answer) => answer === false)) {
    const [url] = members[0].endpoint.urls;
    const namespace = namespaceOf(members[0].endpoint);
    const subject = namespace === undefined ? url : `the namespace ${namespace} at ${url}`;
    const advice = `start the server with --outbox in the form NAMESPACE/NAME URL, as in "${namespace ?? "default"}/main postgres://…"`;
    log(
      "warn",
      `a job was written to the outbox, but ${subject} reads none; ${advice}; one table can feed only one namespace`,
    );
  }
}

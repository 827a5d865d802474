// Finds the transactions that a handler has opened with `pg`, which Drizzle, Knex, Kysely, Prisma and TypeORM can use too.
//
// The driver has no events for statements, so its method `query` is wrapped once a handler runs. It is never imported.

import { createRequire } from "node:module";
import { type CallContext, currentCall } from "./call-context.js";
import { currentPlace } from "./steps/place.js";

interface Client {
  query(...args: unknown[]): unknown;
  once(event: "end", listener: () => void): unknown;
}

const CLIENT_FILE = /[\\/]node_modules[\\/]pg[\\/]lib[\\/]client\.js$/;
const BEGINS = /^\s*(begin|start\s+transaction)\b/i;
const ENDS = /(^|;)\s*(commit|end|abort|rollback(?!(\s+(work|transaction))?\s+to\b)|prepare\s+transaction)\b/i;
/** How often the loaded modules are searched while they do not include the driver. */
const SEARCH_EVERY_MS = 1_000;

/** The connections in a transaction, with the place where it began. Steps run side by side, each with its own. */
const open = new Map<Client, { call: CallContext; step: object | undefined }>();
const watched = new WeakSet<Client>();
let searchedAt = -Infinity;
let isWrapped = false;

/** Starts to record transactions, if the application has loaded the driver. */
export function watchTransactions(): void {
  if (isWrapped || performance.now() - searchedAt < SEARCH_EVERY_MS) return;
  searchedAt = performance.now();
  // `pg` is CommonJS, so it is listed here even if it was imported.
  const { cache } = createRequire(process.execPath);
  for (const file of Object.keys(cache).filter((name) => CLIENT_FILE.test(name))) {
    const prototype = (cache[file]?.exports as { prototype?: Client } | undefined)?.prototype;
    if (typeof prototype?.query !== "function") continue;
    const { query } = prototype;
    prototype.query = function (this: Client, ...args: unknown[]): unknown {
      record(this, args[0]);
      return query.apply(this, args);
    };
    isWrapped = true;
  }
}

function record(client: Client, statement: unknown): void {
  const text = typeof statement === "string" ? statement : (statement as { text?: unknown } | null | undefined)?.text;
  if (typeof text !== "string" || !(open.has(client) || BEGINS.test(text))) return;
  const call = currentCall.getStore();
  if (ENDS.test(text)) return void open.delete(client);
  if (open.has(client) || !call) return;
  open.set(client, { call, step: currentPlace.getStore()?.inside });
  if (!watched.has(client)) client.once("end", () => open.delete(client));
  watched.add(client);
}

/** Returns whether the call has a transaction open that began in one of these steps. `undefined` stands for the handler itself. */
export function isInTransaction(call: CallContext | undefined, steps: readonly (object | undefined)[]): boolean {
  return [...open.values()].some((it) => it.call === call && steps.includes(it.step));
}

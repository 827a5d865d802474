// Recognises a server that is too old for a request, and explains it.

import { isUnknownRoute } from "./connection.js";
import { hasCode, WindlassError } from "./errors.js";

/** The keys of requests that servers before 0.1.2 refuse. */
const NEW_KEY = /there is no key "(forget|signals|digest|deadline_ms|on_failure|consumer_expiry_ms)"/;

/** Returns whether the server has refused a key that version 0.1.2 has added. */
export const lacksKey = (error: unknown): error is WindlassError => hasCode(error, "invalid") && NEW_KEY.test(error.message);

/** Returns whether the server has refused a digest, as one does that accepts only 128 bytes. */
export const refusesLongDigest = (error: unknown): boolean => hasCode(error, "invalid") && /a digest .*may have \d+ bytes/.test(error.message);

/** Returns whether the server has no route for a request. */
export const lacksRoute = (error: unknown): error is WindlassError => error instanceof WindlassError && isUnknownRoute(error);

export const tooOld = (what: string): string => `${what} needs a Windlass server of version 0.1.2 or later`;

/** Returns a handler of errors that replaces the refusal of an old server with an error that has the code `unsupported`. */
export function explainOldServer(what: string): (error: unknown) => never {
  return (error) => {
    throw lacksKey(error) || lacksRoute(error) ? new WindlassError("unsupported", tooOld(what), { status: error.status, cause: error }) : error;
  };
}

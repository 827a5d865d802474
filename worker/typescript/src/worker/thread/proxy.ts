// Recognises the responses that come from a proxy instead of the server.

import type { Connection, Request } from "../../connection.js";
import { hasCode, WindlassError } from "../../errors.js";

/** A proxy that passes this many heartbeats of a job, but not another request of it, refuses that request's content. */
const RENEWALS_MAX = 15;

/** Sends a request once. A successful response that is not JSON or lacks `request.expects` is an error with the code `http`. */
export async function ask<Body>(connection: Connection, request: Request, timeoutMs: number): Promise<{ text: string; body: Body }> {
  const text = await connection.send(request, timeoutMs);
  try {
    const body = JSON.parse(text);
    if (request.expects === undefined || request.expects in body) return { text, body };
  } catch {
    // The error below describes this case too.
  }
  throw new WindlassError("http", `the response to ${request.method} ${request.path} is not that of a Windlass server`, { status: 200 });
}

export function isFromProxy(error: unknown): error is WindlassError {
  return hasCode(error, "http");
}

/**
 * Returns whether repeating a request that a proxy has refused is pointless, as with a size limit or a firewall's rule.
 * `renewals` is the number of times that the job's lease was renewed since the first refusal.
 */
export function isRefusedForGood(status: number, renewals: number): boolean {
  return status === 413 || renewals >= RENEWALS_MAX;
}

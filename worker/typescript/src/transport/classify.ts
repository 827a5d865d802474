// Decides what the error of a request means. No other file knows the statuses of proxies.

import { hasCode, type Meaning, QueueFull, Unreachable, WindlassError } from "../common.js";
import type { Reply, Request } from "./request.js";

const CONNECT_ERRORS = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];

/** The title of a proxy's error page often names the cause, and is expected within this many characters. */
const TITLE_SEARCH_LENGTH = 2_000;

/** A gateway cannot reach the server. Cloudflare uses the statuses from 520 on. */
const OUTAGE_STATUSES = [502, 503, 504, 520, 521, 522, 523, 524];

/**
 * Returns the meaning that the server has stated, or else derives it. The reason is `foreign` if another program, such
 * as a proxy, has responded in place of the server.
 */
export function classify(error: unknown): Meaning {
  if (!(error instanceof WindlassError)) return { reason: "internal", effect: "unknown", retry: "never" };
  const { code, status, meaning } = error;
  if (meaning?.retry) return meaning;
  const reason = meaning?.reason ?? (code !== "http" ? code : status === 413 ? "too_large" : "foreign");
  if (reason === "database_unavailable") return { reason, effect: "none", retry: "after_outage" };
  if (reason === "queue_full" || reason === "store_full") return { reason, effect: "none", retry: "after_room" };

  const wasRefused = status >= 300 && status < 500 && code !== "stale_lease";
  const effect = wasRefused || CONNECT_ERRORS.includes(networkError(error.cause).code) ? "none" : "unknown";
  if ([408, 429].includes(status) || code === "timeout") return { reason, effect, retry: "soon" };
  const isOutage = OUTAGE_STATUSES.includes(status) || ["unreachable", "store_failed", "unavailable"].includes(code);
  return { reason, effect, retry: isOutage ? "after_outage" : code === "busy" ? "soon" : "never" };
}

export const isRetryable = (error: unknown): boolean => classify(error).retry !== "never";

/** Whether a request is retried by default. `timeout` is the regular end of a wait, and a queue may stay full. */
export function isTransient(error: unknown): boolean {
  return isRetryable(error) && !hasCode(error, "timeout", "queue_full");
}

export const isForeign = (error: unknown): boolean => classify(error).reason === "foreign";

export const isTooLarge = (error: unknown): boolean => classify(error).reason === "too_large";

/** Returns the error of the network behind that of a transport. `fetch` wraps it. */
function networkError(failure: unknown): { code: string; message: string } {
  return Object((failure as Error | undefined)?.cause ?? failure);
}

/** Converts the failure of a transport to its error. */
export function unreachable(url: string, failure: unknown): Unreachable {
  const { message, code } = networkError(failure);
  return new Unreachable(`${url}: ${message || code}${portHint(url)}`, failure);
}

function portHint(url: string): string {
  return new URL(url).port === "7421"
    ? "; 7421 is the default native port, but this package needs the HTTP port, by default 7420"
    : "";
}

/** Converts a response that is not the expected one to its error. */
export function responseError(url: string, { status, text }: Reply): WindlassError {
  try {
    const { code, detail, reason, effect, retry, ...limit } = JSON.parse(text);
    if (code === "queue_full") return new QueueFull(detail, limit);
    if (typeof code === "string" && typeof detail === "string") {
      // An unknown route must not be taken for a missing job.
      const error = new WindlassError(reason === "unknown_route" ? "unsupported" : code, detail, { status, reason });
      error.meaning = { reason, effect, retry };
      return error;
    }
  } catch {
    // The response comes from a proxy or from another program.
  }
  const hint =
    status === 413 ? "; a proxy limits the size of requests, in nginx with client_max_body_size" : portHint(url);
  const title = /<title>([ -;=?-~]{1,200})<\/title>/i.exec(text.slice(0, TITLE_SEARCH_LENGTH))?.[1];
  const problem = `${url} responded with status ${status}, but not as a Windlass server does`;
  return new WindlassError("http", `${problem}${title ? ` ("${title}")` : ""}${hint}`, { status });
}

/** Returns the error for a successful response with the JSON of another program, such as a proxy or a test's stub. */
export function foreignResponse({ method, path }: Request): WindlassError {
  return new WindlassError("http", `the response to ${method} ${path} is not that of a Windlass server`, {
    status: 200,
  });
}

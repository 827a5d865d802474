// Sends requests to the HTTP API, and moves on to the next node when one fails.

import { Countdown } from "./countdown.js";
import { sleep, TIMER_MS_MAX } from "./duration.js";
import { type Endpoint, reloadToken } from "./endpoint.js";
import { messageOf, QueueFull, StoreFull, Unreachable, WindlassError } from "./errors.js";
import { parseResponse } from "./json.js";
import { withoutBase64 } from "./names.js";

export { segment } from "./names.js";

/** The longest pause between two tries. A restarted server waits only three seconds for its workers. */
const PAUSE_MS_MAX = 1_000;

export interface Request {
  method: string;
  /** The path below `/api/v1`, with its query. */
  path: string;
  body?: string;
  idempotencyKey?: string;
  /** How long the server may hold the request on purpose. This is added to the timeouts. */
  waitMs?: number;
  signal?: AbortSignal | undefined;
  /** Whether a binary response is expected. Only `fetchTransport` supports this. */
  isDownload?: boolean;
  /** Whether the response is a JSON array instead of an object. */
  isList?: boolean;
  /** Whether the request must not take effect twice. It is then repeated only while it cannot have taken effect. */
  isOnceOnly?: boolean;
  /** Whether `StoreFull` is thrown without retries, unless its cause is an outage. */
  failsIfFull?: boolean;
  /** A member of the server's response, by which it differs from a successful response of a proxy. */
  expects?: string;
}

interface Reply {
  status: number;
  text: string;
  /** The unread body of a download that has begun. The request's timeout and signal do not apply to it. */
  stream?: ReadableStream<Uint8Array>;
}

/** Sends one HTTP request, and rejects if no complete response has arrived within `timeoutMs`. */
export type Transport = (
  url: string,
  headers: Record<string, string>,
  request: Request,
  timeoutMs: number,
) => Promise<Reply>;

/** Returns whether the request is worth repeating. A full queue is left to the caller, because it may stay full. */
export function isTransient(error: unknown): error is WindlassError {
  // The code `timeout` is the regular end of a wait. Any other status 504 comes from a proxy.
  // Status 408 ends a connection on which no request arrived in time, as when the event loop was blocked after connecting.
  return error instanceof WindlassError && [0, 408, 429, 502, 503, 504].includes(error.status) && !["timeout", "queue_full"].includes(error.code);
}

/** Returns the error of the network behind that of a transport. `fetch` wraps it, and `node:http` does not. */
function causeOf(failure: unknown): { code?: string } | undefined {
  return (failure as Error | undefined)?.cause ?? failure ?? undefined;
}

/** The server's refusal while its database is unavailable. */
class DatabaseAway extends WindlassError {}

/** Returns whether the error of one try rules out an effect. A server that is stopping rules out none. */
export function hadNoEffect(error: WindlassError): boolean {
  // A proxy redirects or refuses a request without passing it on.
  if (error.code === "http" && error.status >= 300 && error.status < 500) return true;
  const code = causeOf(error.cause)?.code ?? "";
  return [408, 429].includes(error.status) || error.code === "store_full" || ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"].includes(code);
}

/** Returns the pause after this many consecutive failures. The first may be only an idle connection that was closed. */
export function pauseMs(failures: number): number {
  return failures <= 1 ? 0 : Math.min(25 * 2 ** failures, PAUSE_MS_MAX) * (0.5 + Math.random() / 2);
}

export class Connection {
  readonly endpoint: Endpoint;
  /** Whether a call has succeeded, which shows that the URL is right. */
  hasBeenServed = false;
  readonly #transport: Transport;
  #node = 0;

  constructor(endpoint: Endpoint, transport: Transport) {
    this.endpoint = endpoint;
    this.#transport = transport;
  }

  /** Sends a request once, and returns the body of a successful response. */
  async send(request: Request, timeoutMs: number): Promise<string> {
    return (await this.#exchange(request, timeoutMs)).text;
  }

  /** Sends a request and decodes the response. Retries transient errors, and throws `Unreachable` after `giveUpMs`. */
  async call<Response>(request: Request, giveUpMs: number): Promise<Response> {
    return this.#decode(request, (await this.#repeat(request, giveUpMs)).text);
  }

  /** Like `call`, but tries only once. */
  async callOnce<Response>(request: Request, timeoutMs: number): Promise<Response> {
    return this.#decode(request, (await this.#exchange(request, timeoutMs)).text);
  }

  /** Like `call`, but returns the body of a binary response as soon as it begins. */
  async download(request: Request, giveUpMs: number): Promise<ReadableStream<Uint8Array>> {
    return (await this.#repeat({ ...request, isDownload: true }, giveUpMs)).stream as ReadableStream<Uint8Array>;
  }

  #decode<Response>(request: Request, text: string): Response {
    const response = decode<Response>(request, text);
    this.hasBeenServed = true;
    return response;
  }

  async #exchange(request: Request, timeoutMs: number, mayReloadToken = true): Promise<Reply> {
    const { urls, headers: common } = this.endpoint;
    const headers = request.idempotencyKey === undefined ? common : { ...common, "idempotency-key": request.idempotencyKey };
    const node = this.#node;
    const limitMs = Math.min(timeoutMs + (request.waitMs ?? 0), TIMER_MS_MAX);
    let error: WindlassError;
    try {
      const reply = await this.#transport(`${urls[node]}/api/v1${request.path}`, headers, request, limitMs);
      const { status, text, stream } = reply;
      if (status >= 200 && status < 300 && (request.isDownload ? stream : text.startsWith(request.isList ? "[" : "{"))) return reply;
      error = responseError(urls[node], status, text);
    } catch (failure) {
      request.signal?.throwIfAborted();
      const cause = causeOf(failure);
      error = new Unreachable(`${urls[node]}: ${messageOf(cause) || cause?.code}${portHint(urls[node])}`, failure);
    }
    if (isUnknownRoute(error) && withoutBase64(request.path) !== request.path) {
      return this.#exchange({ ...request, path: withoutBase64(request.path) }, timeoutMs, mayReloadToken);
    }
    // A request that is waiting when its token expires or is revoked ends with `denied` instead of status 401.
    const mayBeStaleToken = error.status === 401 || (error.code === "denied" && request.waitMs !== undefined && !request.isOnceOnly);
    if (mayBeStaleToken && mayReloadToken && this.#replaceToken(common.authorization, error)) return this.#exchange(request, timeoutMs, false);
    if ((error.code === "http" || isTransient(error)) && node === this.#node) this.#node = (node + 1) % urls.length;
    throw error;
  }

  /** Returns whether there is another token to try. A concurrent request may have read it already. */
  #replaceToken(refused: string | undefined, error: WindlassError): boolean {
    try {
      reloadToken(this.endpoint);
    } catch (problem) {
      throw new WindlassError(error.code, `${error.message}; ${messageOf(problem)}`, { status: error.status });
    }
    return this.endpoint.headers.authorization !== refused;
  }

  async #repeat(request: Request, giveUpMs: number): Promise<Reply> {
    const countdown = new Countdown(giveUpMs);
    try {
      return await this.#repeatWithin(request, giveUpMs, countdown);
    } finally {
      countdown.cancel();
    }
  }

  async #repeatWithin(request: Request, giveUpMs: number, countdown: Countdown): Promise<Reply> {
    // A node that does not respond must leave time for the others.
    const shareMs = giveUpMs / this.endpoint.urls.length;
    /** The latest error of a try that may have taken effect. */
    let doubt: WindlassError | undefined;
    let timeoutMinMs = 1;
    for (let failures = 1; ; failures++) {
      try {
        return await this.#exchange(request, Math.max(timeoutMinMs, Math.min(shareMs, countdown.leftMs)));
      } catch (error) {
        if (!isTransient(error)) throw error;
        if (!hadNoEffect(error)) doubt = error;
        if (request.isOnceOnly && doubt) {
          throw new Unreachable(`the request was not confirmed, and may or may not have taken effect (${error.message})`, error);
        }
        const pause = pauseMs(failures);
        const isRefused = error.code === "store_full" && !doubt;
        // If the last try were cut short, the caller could no longer be told that nothing was stored.
        timeoutMinMs = isRefused ? Math.min(shareMs, 2_000) : 1;
        if (pause >= countdown.leftMs || (isRefused && request.failsIfFull && !(error instanceof DatabaseAway))) {
          if (isRefused) throw new StoreFull(error.message, error, error instanceof DatabaseAway);
          // The server's refusal says that nothing was stored, which is true only of the last try.
          const last = error.code === "store_full" && doubt ? `an earlier try may have taken effect: ${doubt.message}; now the store takes no writes` : error.message;
          throw new Unreachable(`no Windlass server accepted the request within ${giveUpMs} ms (${last})`, error);
        }
        await sleep(pause, request.signal);
      }
    }
  }
}

function decode<Response>({ method, path, expects }: Request, text: string): Response {
  try {
    const body = parseResponse<Response & object>(text);
    // The server never responds with an empty object.
    if (expects === undefined ? Array.isArray(body) || Object.keys(body).length > 0 : expects in body) return body;
  } catch {
    // The error below describes this case too.
  }
  throw foreignResponse(method, path);
}

/** Returns the error for a successful response that another program has sent, such as a proxy or the stub of a test. */
export function foreignResponse(method: string, path: string): WindlassError {
  return new WindlassError("http", `the response to ${method} ${path} is not that of a Windlass server`, { status: 200 });
}

/** Returns whether the server has no route for the request, as opposed to no such job or queue. */
export function isUnknownRoute({ code, message }: WindlassError): boolean {
  return ["method_not_allowed", "unsupported"].includes(code) || (code === "not_found" && message.includes("/api/v1/"));
}

function portHint(url: string): string {
  return new URL(url).port === "7421" ? "; 7421 is the default native port, but this package needs the HTTP port, by default 7420" : "";
}

function responseError(url: string, status: number, text: string): WindlassError {
  try {
    const { code, detail, ...members } = JSON.parse(text);
    if (code === "queue_full") return new QueueFull(detail, members);
    if (code === "store_full" && members.outage === true) return new DatabaseAway(code, detail, { status });
    // A server without namespaces names the unknown route. That must not be taken for a missing job.
    if (code === "not_found" && / \/n\/[^/]+\/api\/v1\//.test(detail)) {
      return new WindlassError("unsupported", `${detail}; the server may be too old for namespaces`, { status });
    }
    if (typeof code === "string" && typeof detail === "string") return new WindlassError(code, detail, { status });
  } catch {
    // The response comes from a proxy or from another program.
  }
  const hint = status === 413 ? "; a proxy limits the size of requests, in nginx with client_max_body_size" : portHint(url);
  return new WindlassError("http", `${url} responded with status ${status}, but not as a Windlass server does${hint}`, { status });
}

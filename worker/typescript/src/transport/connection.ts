// Sends requests to the nodes of one namespace.

import { Countdown, hasCode, messageOf, StoreFull, Unreachable, type WindlassError } from "../common.js";
import { classify, isTransient } from "./classify.js";
import { type Endpoint, reloadToken } from "./endpoint.js";
import { Race } from "./race.js";
import type { Answer, Request, Transport } from "./request.js";
import { retry, unconfirmed } from "./retry.js";
import { defaultTransport } from "./socket-transport.js";

/** The last try gets at least this long. Cutting it short would leave its effect in doubt. */
export const TRY_MS_MIN = 1_000;

export class Connection {
  readonly endpoint: Endpoint;
  /** Whether a call has succeeded, which shows that the URL is right. */
  hasBeenServed = false;
  readonly transport: Transport;
  readonly apis: URL[];
  /** The index of the URL that gets the next request. */
  node = 0;
  /** The number of tries that have sent a copy and not ended. */
  races = 0;
  /** How late the last response was. A server that is only slow should not get each request several times. */
  latencyMs = 0;

  constructor(endpoint: Endpoint, transport = defaultTransport()) {
    this.endpoint = endpoint;
    this.transport = transport;
    this.apis = endpoint.urls.map((url) => new URL(`${url}/api/v1`));
  }

  /**
   * Returns the decoded response. Retries transient errors, and throws `Unreachable` after `leftMs`. That is less than
   * `giveUpMs`, which the error states, if the call has already waited behind others.
   */
  call<Body>(request: Request, giveUpMs: number, leftMs = giveUpMs): Promise<Body> {
    // A node that does not respond must leave time for the others.
    const shareMs = leftMs / this.apis.length;
    const { authorization } = this.endpoint.headers;
    // Most calls need only one try, so the call's own countdown begins when that try has failed.
    const retryAfter = (error: WindlassError, usedMs: number): Promise<Answer<Body>> => {
      const countdown = new Countdown(Math.max(0, leftMs - usedMs));
      const tryMs = (): number => Math.min(shareMs, Math.max(countdown.leftMs, TRY_MS_MIN));
      let isFull = false;
      return retry(() => this.send<Body>(request, tryMs()), {
        first: this.#sendWithNewToken(request, tryMs(), error, authorization),
        isOnceOnly: request.isOnceOnly,
        signal: request.signal,
        when(error) {
          isFull = classify(error).retry === "after_room";
          return isTransient(error);
        },
        leftMs: () => (isFull && request.failsIfFull ? 0 : countdown.leftMs),
        giveUp: (error, doubt) => finalError(error, doubt, giveUpMs),
      }).finally(() => countdown.cancel());
    };
    return new Promise((resolve, reject) => {
      const succeed = ({ body }: Answer<Body>): void => resolve(body);
      new Race(this, request, shareMs, succeed, (error, usedMs) => retryAfter(error, usedMs).then(succeed, reject));
    });
  }

  /** Makes one try. It sends the request again only with a rotated token. */
  send<Body>(request: Request, timeoutMs: number, mayReloadToken = true): Promise<Answer<Body>> {
    const { authorization } = this.endpoint.headers;
    return new Promise((resolve) => {
      const recover = (error: WindlassError): void =>
        resolve(this.#sendWithNewToken(request, timeoutMs, error, authorization, mayReloadToken));
      new Race(this, request, timeoutMs, resolve, recover);
    });
  }

  /** Throws the error of a try, unless the server has refused the token in `authorization` and there is a new one. */
  async #sendWithNewToken<Body>(
    request: Request,
    timeoutMs: number,
    error: WindlassError,
    authorization: string | undefined,
    mayReloadToken = true,
  ): Promise<Answer<Body>> {
    request.signal?.throwIfAborted();
    const isStale = error.status === 401 || (!request.isOnceOnly && classify(error).reason === "token_ended");
    if (!isStale || !mayReloadToken) throw error;
    try {
      reloadToken(this.endpoint);
    } catch (problem) {
      error.message += `; ${messageOf(problem)}`;
    }
    if (this.endpoint.headers.authorization === authorization) throw error;
    return this.send(request, timeoutMs, false);
  }
}

/** Returns the error with which a call gives up. */
function finalError(last: unknown, doubt: unknown, giveUpMs: number): unknown {
  if (hasCode(last, "store_failed")) return last;
  const isFull = hasCode(last, "store_full");
  if (isFull && doubt) return unconfirmed(doubt);
  const { reason, retry } = classify(last);
  const error = isFull
    ? new StoreFull(messageOf(last), last, retry === "after_outage")
    : new Unreachable(`no Windlass server accepted the request within ${giveUpMs} ms (${messageOf(last)})`, last);
  error.meaning = { reason: isFull ? reason : error.code, retry, effect: doubt ? "unknown" : "none" };
  return error;
}

// One try of a request. While it gets no response, copies are sent on new connections and to the other nodes.

import { Countdown, onAbort, parseResponse, WindlassError } from "../common.js";
import { classify, foreignResponse, isForeign, isTransient, responseError, unreachable } from "./classify.js";
import type { Connection } from "./connection.js";
import type { Answer, Flight, Reply, Request } from "./request.js";

/** After this much silence a request is also sent on a new connection. A large body adds time for its upload and commit. */
const SILENCE_MS = 1_000;
const UPLOAD_BYTES_PER_MS = 50;
/** The number of connections that one try may use, and of the tries that may use several at once. */
const FLIGHTS_MAX = 5;
const RACES_MAX = 8;

/** Gets the error of a try and its duration. The error may be missing if the request's signal was aborted. */
type OnFailure = (error: WindlassError, usedMs: number) => void;

/**
 * The first success wins. An error or a duplicate may be the effect of another copy, so it counts only when the others
 * have ended or timed out.
 */
export class Race<Body> {
  readonly #connection: Connection;
  readonly #request: Request;
  readonly #resolve: (answer: Answer<Body>) => void;
  readonly #reject: OnFailure;
  readonly #countdown: Countdown;
  readonly #stopListening: () => void;
  readonly #firstNode: number;
  readonly #flights: Flight[] = [];
  #started = 0;
  #startedAtMs = 0;
  #answer: Answer<Body> | undefined;
  #error: unknown;
  /** The failure of a copy that may have taken effect. A later refusal must not hide it. */
  #doubt: unknown;

  constructor(
    connection: Connection,
    request: Request,
    timeoutMs: number,
    resolve: (answer: Answer<Body>) => void,
    reject: OnFailure,
  ) {
    request.signal?.throwIfAborted();
    this.#connection = connection;
    this.#request = request;
    this.#resolve = resolve;
    this.#reject = reject;
    this.#firstNode = connection.node;
    this.#countdown = new Countdown(
      timeoutMs + (request.waitMs ?? 0),
      () => this.#end(),
      () => this.#copyIfSilent(),
    );
    this.#stopListening = onAbort(request.signal, () => this.#end());
    this.#fly();
  }

  get #mayRace(): boolean {
    return this.#request.mayRace ?? this.#request.method === "GET";
  }

  #fly(): void {
    const connection = this.#connection;
    const { headers, urls } = connection.endpoint;
    const { idempotencyKey, waitMs = 0 } = this.#request;
    const node = (this.#firstNode + this.#started) % urls.length;
    const startMs = (this.#startedAtMs = this.#countdown.usedMs);
    const flight: Flight = { api: connection.apis[node], headers, isCopy: this.#started++ > 0, state: "sent" };
    if (idempotencyKey) flight.headers = { ...headers, "idempotency-key": idempotencyKey };
    this.#flights.push(flight);
    const fail = (error: unknown): void => {
      if (this.#remove(flight))
        this.#onError(node, error instanceof WindlassError ? error : unreachable(urls[node], error));
    };
    connection.transport(this.#request, flight).then((reply) => {
      try {
        const answer = decode<Body>(urls[node], this.#request, reply);
        if (!this.#remove(flight)) return;
        if (flight.isCopy) connection.node = node;
        connection.hasBeenServed = true;
        connection.latencyMs = this.#countdown.usedMs - startMs - waitMs;
        this.#onAnswer(answer);
      } catch (error) {
        fail(error);
      }
    }, fail);
  }

  #onAnswer(answer: Answer<Body>): void {
    const { onSurplus, reportsDuplicate } = this.#request;
    if (onSurplus && this.#answer) onSurplus(answer.body);
    else if (onSurplus) this.#resolve(answer);
    this.#answer = answer;
    const needsOthers = onSurplus || (reportsDuplicate && /"duplicate(_of"|":true)/.test(answer.text));
    if (this.#flights.length === 0 || !needsOthers) this.#end();
  }

  #onError(node: number, error: WindlassError): void {
    if (isTransient(error) || isForeign(error)) {
      this.#leave(node);
      if (classify(error).effect === "unknown") this.#doubt = error;
      if (this.#flights.length > 0) return;
    }
    this.#error ??= isTransient(error) ? (this.#doubt ?? error) : error;
    if (this.#flights.length === 0 || this.#request.method === "GET") this.#end();
  }

  #copyIfSilent(): void {
    const { body = "", waitMs = 0 } = this.#request;
    const states = this.#flights.map(({ state }) => state);
    if (this.#answer || this.#error || states.includes("receiving") || this.#started === FLIGHTS_MAX) return;
    const isSent = states.includes("sent");
    const expectedMs = isSent ? waitMs + Math.floor(body.length / UPLOAD_BYTES_PER_MS) : 0;
    // A connect that is given up gets more time each round, so that a slow network still works.
    const silenceMs = Math.max(SILENCE_MS * (this.#mayRace ? 1 : this.#started), 2 * this.#connection.latencyMs);
    if (this.#countdown.usedMs - this.#startedAtMs < expectedMs + silenceMs || (isSent && !this.#mayRace)) return;
    if (this.#started === 1) {
      if (this.#connection.races >= RACES_MAX) return;
      this.#connection.races++;
    }
    // Any request can move to another connection while none of its bytes has been sent.
    if (!this.#mayRace) this.#cancelFlights();
    this.#fly();
  }

  #cancelFlights(): void {
    for (const flight of this.#flights.splice(0)) flight.cancel?.();
  }

  /** Returns false if the flight was cancelled. */
  #remove(flight: Flight): boolean {
    const index = this.#flights.indexOf(flight);
    if (index >= 0) this.#flights.splice(index, 1);
    return index >= 0;
  }

  #end(): void {
    this.#countdown.cancel();
    this.#stopListening();
    this.#cancelFlights();
    if (this.#started > 1) this.#connection.races--;
    if (this.#answer) return this.#resolve(this.#answer);
    const { usedMs } = this.#countdown;
    if (this.#error || this.#request.signal?.aborted) return this.#reject(this.#error as WindlassError, usedMs);
    this.#leave(this.#firstNode);
    const url = this.#connection.endpoint.urls[this.#firstNode];
    this.#reject(unreachable(url, new Error(`no response within ${usedMs} ms`)), usedMs);
  }

  /** Moves on to the next node, unless a concurrent request has already done so. */
  #leave(node: number): void {
    if (node === this.#connection.node) this.#connection.node = (node + 1) % this.#connection.apis.length;
  }
}

/** Throws unless the reply is the server's successful response. The body of a download is its stream. */
function decode<Body>(url: string, request: Request, reply: Reply): Answer<Body> {
  const { status, text, stream } = reply;
  const { isDownload, isList, expects } = request;
  if (status >= 300 || !(isDownload ? stream : text.startsWith(isList ? "[" : "{"))) throw responseError(url, reply);
  if (stream) return { body: stream as Body, text };
  try {
    const body = parseResponse<Body & object>(text);
    // The server never responds with an empty object.
    if (isList || (expects ? expects in body : Object.keys(body).length > 0)) return { body, text };
  } catch {
    // The error below describes this case too.
  }
  throw foreignResponse(request);
}

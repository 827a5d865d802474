// Limits the requests that a client has in flight, and thereby its connections, to 56. `Upgrades` may keep 4 more.

import { canShareRequests, deadlineIn, onTimeOrAbort } from "../common.js";
import type { Connection } from "./connection.js";
import { Outage } from "./outage.js";
import type { Request } from "./request.js";

const CALLS_MAX = 24;
const LONG_WAITS_MAX = 24;
/** Further waits take turns on this many connections. */
const TURNS_MAX = 8;
/** The more waits are in the line, the shorter is a turn. */
const TURN_MS_MIN = 100;
const TURN_MS_MAX = 1_000;
/** The longest wait of one request. Proxies often end requests after a minute. */
const WAIT_MS_MAX = 30_000;

/** Returns the request that waits on the server for `waitMs`. */
type WaitRequest = (waitMs: number) => Request;

export class Pool {
  readonly #connection: Connection;
  readonly #giveUpMs: number;
  readonly #calls = new Slots(CALLS_MAX);
  readonly #longWaits = new Slots(LONG_WAITS_MAX);
  readonly #turns = new Slots(TURNS_MAX);
  readonly #outage = new Outage();

  constructor(connection: Connection, giveUpMs: number) {
    this.#connection = connection;
    this.#giveUpMs = giveUpMs;
  }

  /**
   * Like `Connection.call`. A request with `waitMs`, such as that of a stream's reader, has a connection of its own.
   */
  call<Response>(request: Request, giveUpMs = this.#giveUpMs, leftMs = giveUpMs): Promise<Response> {
    if (request.waitMs) return this.#connection.call(request, giveUpMs, leftMs);
    return this.#inSlot((ms) => this.#connection.call(request, giveUpMs, ms), leftMs, request.signal);
  }

  /**
   * Sends a request that waits for `waitMs` or less, which may be infinite. It is sent once, and the caller repeats it,
   * because only the caller knows how much of its timeout is left.
   */
  async wait<Response>(request: WaitRequest, waitMs: number, signal: AbortSignal | undefined): Promise<Response> {
    const send = (ms: number, giveUpMs = this.#giveUpMs): Promise<Response> =>
      this.#connection.send<Response>({ ...request(ms), waitMs: ms, signal }, giveUpMs).then(({ body }) => body);
    if (!canShareRequests) return send(Math.min(waitMs, WAIT_MS_MAX));
    if (waitMs > 0) {
      if (this.#longWaits.tryTake())
        return send(Math.min(waitMs, WAIT_MS_MAX)).finally(() => this.#longWaits.release());
      const leftMs = deadlineIn(waitMs);
      if (this.#turns.tryTake() || (await this.#turns.take(signal, waitMs))) {
        const turnMs = Math.max(TURN_MS_MIN, (TURN_MS_MAX * TURNS_MAX) / (TURNS_MAX + this.#turns.waiting));
        return send(Math.min(Math.ceil(turnMs), leftMs())).finally(() => this.#turns.release());
      }
    }
    return this.#inSlot(async (leftMs) => send(0, leftMs), this.#giveUpMs, signal);
  }

  /** `send` must reject instead of throwing, or else its slot is lost. */
  #inSlot<Response>(
    send: (leftMs: number) => Promise<Response>,
    giveUpMs: number,
    signal: AbortSignal | undefined,
  ): Promise<Response> {
    if (!canShareRequests) return send(giveUpMs);
    if (this.#calls.tryTake()) return this.#releaseAfter(send(giveUpMs));
    const since = performance.now();
    return this.#calls.take(signal, Infinity).then(() => {
      const leftMs = this.#outage.leftMs(since, giveUpMs);
      if (leftMs > 0 || !this.#outage.error) return this.#releaseAfter(send(leftMs));
      this.#calls.release();
      throw this.#outage.error;
    });
  }

  #releaseAfter<Response>(call: Promise<Response>): Promise<Response> {
    return call.then(
      (response) => {
        this.#outage.note();
        this.#calls.release();
        return response;
      },
      (error) => {
        this.#outage.note(error);
        this.#calls.release();
        throw error;
      },
    );
  }
}

/** A semaphore that serves its line in order. */
class Slots {
  #free: number;
  readonly #line = new Set<() => void>();

  constructor(count: number) {
    this.#free = count;
  }

  get waiting(): number {
    return this.#line.size;
  }

  tryTake(): boolean {
    if (this.#free === 0) return false;
    this.#free--;
    return true;
  }

  /**
   * Joins the line after `tryTake` has failed. Resolves to false after `timeoutMs`, and rejects with the signal's
   * reason.
   */
  take(signal: AbortSignal | undefined, timeoutMs: number): Promise<boolean> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const leave = (hasSlot: boolean): void => {
        this.#line.delete(admit);
        cancel();
        if (!hasSlot && signal?.aborted) reject(signal.reason);
        else resolve(hasSlot);
      };
      const admit = (): void => leave(true);
      const cancel = onTimeOrAbort(timeoutMs, signal, () => leave(false));
      this.#line.add(admit);
    });
  }

  release(): void {
    const [admit] = this.#line;
    if (admit) admit();
    else this.#free++;
  }
}

// Sends enqueues as frames on connections that were upgraded from HTTP, which the server handles faster.
//
// No call waits for an upgrade: connections are opened in the background, and a request uses HTTP unless one is idle.
// A failure is reported like that of an HTTP connection, so `Connection` decides whether the request is sent again.

import { clearRealTimeout, inNextTurn, setRealTimeout } from "../common.js";
import { requestFrame, responseIn } from "./frames.js";
import { connect, IDLE_MS_MAX, type Link, requestHead } from "./link.js";
import type { Flight, Reply, Request, Transport } from "./request.js";

const LINKS_MAX = 4;
/** After a reload, a proxy keeps its old process and configuration for as long as a connection is open. */
const AGE_MS_MAX = 30_000;
const HANDSHAKE_MS_MAX = 5_000;
const HEAD_BYTES_MAX = 64 * 1024;
/** No connection is upgraded for this long after a refusal, or after a request that got no response. */
const PAUSE_MS = 120_000;

/** The upgraded connections of one client. */
export class Upgrades {
  readonly #http: Transport;
  readonly #nodes = new Map<URL, NodeLinks>();

  constructor(http: Transport) {
    this.#http = http;
  }

  send(request: Request, flight: Flight): Promise<Reply> {
    // A copy follows a silent connection, and needs a new one.
    if (flight.isCopy) return this.#http(request, flight);
    const links = this.#linksFor(flight);
    const sent = links.send(request.body as string, flight);
    if (sent) return sent;
    const needsLink = links.hasNoSpare;
    return this.#http(request, flight).then((reply) => {
      // A confirmation shows that the server is reachable, and that it accepts the token.
      if (needsLink && reply.status < 300) links.openIfFrequent();
      return reply;
    });
  }

  /** A connection keeps the rights of the token that has opened it, so another token gets new connections. */
  #linksFor(flight: Flight): NodeLinks {
    let links = this.#nodes.get(flight.api);
    if (!links || links.headers.authorization !== flight.headers.authorization)
      this.#nodes.set(flight.api, (links = new NodeLinks(flight)));
    return links;
  }
}

/** The connections to one node with one token. */
class NodeLinks {
  readonly headers: Flight["headers"];
  readonly #api: URL;
  /** The most recently used is last. */
  readonly #idle: Link[] = [];
  #busy = 0;
  #isOpening = false;
  #isSweeping = false;
  #httpRequestAt = -Infinity;
  #pausedUntil = 0;

  constructor({ api, headers }: Flight) {
    this.#api = api;
    this.headers = headers;
  }

  get hasNoSpare(): boolean {
    return this.#idle.length === 0 && !this.#isOpening;
  }

  /** Opens a connection if requests lack one often enough to use it before it is dropped. */
  openIfFrequent(): void {
    const now = Date.now();
    const isFrequent = now - this.#httpRequestAt < IDLE_MS_MAX;
    this.#httpRequestAt = now;
    if (!isFrequent || now < this.#pausedUntil) return;
    if (this.#isOpening || this.#idle.length + this.#busy >= LINKS_MAX) return;
    this.#isOpening = true;
    inNextTurn(() => this.#open());
  }

  /** Returns undefined if the request must use HTTP. */
  send(body: string, flight: Flight): Promise<Reply> | undefined {
    this.#dropStale();
    const frame = this.#idle.length > 0 && requestFrame(body);
    if (!frame) return undefined;
    const link = this.#idle.pop() as Link;
    this.#busy++;
    link.socket.ref().write(frame);
    return new Promise((resolve, reject) => {
      const end = (isAnswered = false): void => {
        flight.cancel = undefined;
        this.#busy--;
        if (isAnswered) return this.#keep(link);
        this.#fail(link);
        // The idle connections may have the same fault, so the request is sent again over HTTP.
        for (const { socket } of this.#idle.splice(0)) socket.destroy();
      };
      flight.cancel = end;
      read(link, responseIn, (reply, error) => {
        end(reply !== undefined);
        if (reply) resolve(reply);
        else reject(error);
      });
    });
  }

  #open(): void {
    const headers = { ...this.headers, connection: "Upgrade", upgrade: "windlass" };
    const head = requestHead("POST", "/jobs/upgrade", { api: this.#api, headers }, 0);
    const link = connect(this.#api, () => link.socket.write(head));
    link.socket.unref();
    const end = (isAccepted = false): void => {
      clearRealTimeout(timer);
      this.#isOpening = false;
      if (isAccepted) this.#keep(link);
      else this.#fail(link);
    };
    const timer = setRealTimeout(end, HANDSHAKE_MS_MAX).unref();
    read(link, acceptanceIn, end);
  }

  #keep(link: Link): void {
    link.receive = undefined;
    link.idleSince = Date.now();
    if (link.idleSince - link.openedAt >= AGE_MS_MAX) return void link.socket.destroy();
    link.socket.unref();
    this.#idle.push(link);
    if (!this.#isSweeping) this.#sweep();
  }

  #fail(link: Link): void {
    link.receive = undefined;
    link.socket.destroy();
    this.#pausedUntil = Date.now() + PAUSE_MS;
  }

  /** Closes unused connections even if no request follows, because they count towards the namespace's limit. */
  #sweep(): void {
    this.#dropStale();
    this.#isSweeping = this.#idle.length > 0;
    if (this.#isSweeping) setRealTimeout(() => this.#sweep(), IDLE_MS_MAX).unref();
  }

  #dropStale(): void {
    const idle = this.#idle;
    while (idle.length > 0 && Date.now() - idle[0].idleSince >= IDLE_MS_MAX) idle.shift()?.socket.destroy();
    while (idle.at(-1)?.socket.destroyed) idle.pop();
  }
}

/** Collects the bytes that arrive until `decode` returns a value or throws. `end` must unset `link.receive`. */
function read<Value>(
  link: Link,
  decode: (bytes: Buffer) => Value | undefined,
  end: (value: Value | undefined, error?: unknown) => void,
): void {
  let earlier: Buffer | undefined;
  const receive: Link["receive"] = (event) => {
    let value: Value | undefined;
    try {
      if (!Buffer.isBuffer(event)) throw event ?? new Error("the connection was closed");
      const bytes = earlier ? Buffer.concat([earlier, event]) : event;
      value = decode(bytes);
      if (value === undefined) return void (earlier = Buffer.from(bytes));
    } catch (error) {
      return end(undefined, error);
    }
    end(value);
  };
  link.receive = receive;
}

/**
 * Returns whether the server has accepted the upgrade, or undefined if more bytes are needed. The head only switches the
 * protocol. The first frame follows it when the server has checked the token and the namespace.
 */
function acceptanceIn(bytes: Buffer): boolean | undefined {
  const headBytes = bytes.indexOf("\r\n\r\n");
  if (headBytes < 0) return bytes.length > HEAD_BYTES_MAX ? false : undefined;
  if (!/^HTTP\/1\.1 101\b/.test(bytes.toString("latin1", 0, headBytes))) return false;
  const first = responseIn(bytes.subarray(headBytes + "\r\n\r\n".length));
  return first && first.status === 101 && first.text === "";
}

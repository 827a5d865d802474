// A request to the HTTP API, and the interface of the transports that send it.

export interface Request {
  method: string;
  /** The path below `/api/v1`, with its query. */
  path: string;
  body?: string;
  /**
   * Whether a copy may be sent while the first connection is silent. Either may arrive after the caller's next request,
   * so the request must not replace a value. Defaults to true for `GET`.
   */
  mayRace?: boolean;
  /** Whether it may be sent on an upgraded connection, which takes only the bodies of `/jobs` and `/jobs/batch`. */
  mayUpgrade?: boolean;
  /** Whether the caller is told if the request was a duplicate, which it must not become through its own copy. */
  reportsDuplicate?: boolean;
  /** Gets the responses to the copies that have lost the race. Without it, those copies are cancelled. */
  onSurplus?(body: unknown): void;
  idempotencyKey?: string;
  /** How long the server may hold the request on purpose. This is added to the timeouts. */
  waitMs?: number;
  signal?: AbortSignal;
  /** Whether a binary response is expected. Only `fetchTransport` supports this. */
  isDownload?: boolean;
  /** Whether the response is a JSON array instead of an object. */
  isList?: boolean;
  /** Whether the request must not take effect twice. It is then repeated only while it cannot have taken effect. */
  isOnceOnly?: boolean;
  /** Whether `StoreFull` is thrown without retries, unless its cause is an outage. */
  failsIfFull?: boolean;
  /** Whether a worker sends it although the job's lease has ended. */
  outlivesLease?: boolean;
  /** A member of the server's response, by which it differs from a successful response of a proxy. */
  expects?: string;
}

export interface Reply {
  status: number;
  text: string;
  /** The unread body of a download that has begun. The request's timeout and signal do not apply to it. */
  stream?: ReadableStream<Uint8Array>;
}

/** A request on one connection. The transport updates `state` and sets `cancel`. */
export interface Flight {
  api: URL;
  headers: Record<string, string>;
  /** Whether it follows a silent flight, and so needs a new connection. */
  isCopy: boolean;
  state: "connecting" | "sent" | "receiving";
  cancel?: () => void;
}

export type Transport = (request: Request, flight: Flight) => Promise<Reply>;

/** A successful response, decoded and as text. */
export interface Answer<Body> {
  body: Body;
  text: string;
}

// Sends requests with `fetch`, which every runtime has.

import type { Transport } from "./request.js";

/** The type of the option `fetch`. It is the part of the global `fetch` that the client uses. */
export type Fetch = (
  url: string,
  options: {
    method: string;
    headers: Record<string, string>;
    body?: string;
    signal: AbortSignal;
    redirect: "manual";
    cache: "no-store";
  },
) => Promise<Pick<Response, "status" | "headers" | "body" | "text">>;

/** Returns a transport that calls `send`, or by default the global `fetch`. */
export function fetchTransport(send: Fetch = (url, options) => fetch(url, options)): Transport {
  return async ({ method, path, body, isDownload }, flight) => {
    const stop = new AbortController();
    flight.cancel = () => stop.abort();
    // Following a redirect would turn a POST into a GET. Some frameworks cache responses unless told not to.
    const response = await send(flight.api + path, {
      method,
      headers: flight.headers,
      body,
      signal: stop.signal,
      redirect: "manual",
      cache: "no-store",
    });
    flight.state = "receiving";
    if (isDownload && response.body && response.headers.get("content-type") === "application/octet-stream") {
      return { status: response.status, text: "", stream: response.body };
    }
    return { status: response.status, text: await response.text() };
  };
}

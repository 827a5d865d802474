// Sends requests with `fetch`, which every runtime has.

import { onAbort } from "./abort.js";
import type { Transport } from "./connection.js";
import { Countdown } from "./countdown.js";

/** The type of the option `fetch`. It is the part of the global `fetch` that the client uses. */
export type Fetch = (
  url: string,
  options: { method: string; headers: Record<string, string>; body?: string; signal: AbortSignal; redirect: "manual"; cache: "no-store" },
) => Promise<Pick<Response, "status" | "headers" | "body" | "text">>;

/** Returns a transport that calls `send`, or by default the global `fetch`. */
export function fetchTransport(send: Fetch = (url, options) => fetch(url, options)): Transport {
  return async (url, headers, { method, body, signal, isDownload }, timeoutMs) => {
    signal?.throwIfAborted();
    const stop = new AbortController();
    const abort = (): void => stop.abort(new Error(`no response within ${Math.round(timeoutMs)} ms`));
    const countdown = new Countdown(timeoutMs, abort);
    const stopListening = onAbort(signal, abort);
    try {
      // Following a redirect would turn a POST into a GET. Some frameworks cache responses unless told not to.
      const response = await send(url, { method, headers, body, signal: stop.signal, redirect: "manual", cache: "no-store" });
      if (isDownload && response.body && response.headers.get("content-type") === "application/octet-stream") {
        return { status: response.status, text: "", stream: response.body };
      }
      return { status: response.status, text: await response.text() };
    } finally {
      countdown.cancel();
      stopListening();
    }
  };
}

// Sends requests with `node:http`, which needs a third of the processor time of Node's `fetch`.

import type { Agent } from "node:http";
import { onAbort } from "./abort.js";
import type { Transport } from "./connection.js";
import { Countdown } from "./countdown.js";
import { builtin } from "./runtime.js";

/** The server closes a connection after five idle seconds, so the client does it earlier. */
const IDLE_MS_MAX = 4_000;
/** Far more than any page of the API, and less than the longest string. */
const RESPONSE_BYTES_MAX = 256 * 1024 * 1024;

type Module = Pick<typeof import("node:http"), "request" | "Agent" | "globalAgent">;

const clients: Partial<Record<"node:http" | "node:https", { module: Module; agent: Agent }>> = {};
const idleSince = new WeakMap<object, number>();

function open(module: Module): { module: Module; agent: Agent } {
  // With `NODE_USE_ENV_PROXY`, Node configures only the global agent.
  const { proxyEnv } = (module.globalAgent as { options?: { proxyEnv?: object } }).options ?? {};
  const agent = new module.Agent({ keepAlive: true, timeout: IDLE_MS_MAX, ...(proxyEnv && { proxyEnv }) });
  agent.on("free", (socket: object) => idleSince.set(socket, Date.now()));
  return { module, agent };
}

/** The agent's own timer does not run while the event loop is blocked or the process is frozen. */
function closeStaleConnections(agent: Agent): void {
  for (const socket of Object.values(agent.freeSockets ?? {}).flat()) {
    if (socket && Date.now() - (idleSince.get(socket) ?? 0) >= IDLE_MS_MAX) socket.destroy();
  }
}

/** Needs Node's modules, and does not support downloads. */
export const httpTransport: Transport = (url, headers, { method, body, signal, isOnceOnly }, timeoutMs) =>
  new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const name = url.startsWith("https:") ? "node:https" : "node:http";
    const { module, agent } = (clients[name] ??= open(builtin(name) as Module));
    // Any other request is simply repeated if the server has closed its connection.
    if (isOnceOnly) closeStaleConnections(agent);
    const sent = module.request(url, { method, headers, agent }, (response) => {
      const chunks: Buffer[] = [];
      let bytes = 0;
      response.on("data", (chunk: Buffer) => {
        if ((bytes += chunk.length) <= RESPONSE_BYTES_MAX) chunks.push(chunk);
        else fail(new Error(`the response has more than ${RESPONSE_BYTES_MAX} bytes`));
      });
      response.on("error", fail);
      response.on("end", () => {
        stopWatching();
        resolve({ status: response.statusCode ?? 0, text: Buffer.concat(chunks).toString() });
      });
    });
    const countdown = new Countdown(timeoutMs, () => fail(new Error(`no response within ${Math.round(timeoutMs)} ms`)));
    const stopListening = onAbort(signal, () => fail(new Error("the request was aborted")));
    function stopWatching(): void {
      countdown.cancel();
      stopListening();
    }
    function fail(error: Error): void {
      stopWatching();
      reject(error);
      sent.destroy();
    }
    sent.on("error", fail);
    sent.end(body);
  });

// Sends requests on plain sockets, which needs a third of the processor time of `node:http`.

import { builtin, canShareRequests, IS_BUN } from "../common.js";
import { fetchTransport } from "./fetch-transport.js";
import { connect, IDLE_MS_MAX, type Link, requestHead } from "./link.js";
import type { Transport } from "./request.js";
import { ResponseReader } from "./response-reader.js";
import { Upgrades } from "./upgrades.js";

/** The idle connections by origin, with the most recently used last. Their number is bounded by `Pool`. */
const idleLinks = new Map<string, Link[]>();

/** Returns the fastest transport that the runtime has. Downloads and forward proxies are left to `fetch`. */
export function defaultTransport(): Transport {
  const web = fetchTransport();
  // Node uses the proxy variables only on request, and then configures its global agent. Bun always uses them.
  const hasProxy = IS_BUN
    ? Object.keys(process.env).some((name) => /^https?_proxy$/i.test(name))
    : Object(builtin?.("node:http").globalAgent).options?.proxyEnv;
  if (!canShareRequests || hasProxy) return web;
  const upgrades = new Upgrades(sendOnSocket);
  return (request, flight) =>
    request.mayUpgrade ? upgrades.send(request, flight) : (request.isDownload ? web : sendOnSocket)(request, flight);
}

const sendOnSocket: Transport = ({ method, path, body = "" }, flight) =>
  new Promise((resolve, reject) => {
    const { api } = flight;
    const { origin } = api;
    const idle = idleLinks.get(origin) ?? [];
    idleLinks.set(origin, idle);
    // After a silent connection the idle ones are suspect too, because they may lead to the same lost machine.
    while (idle.length > 0 && (flight.isCopy || Date.now() - idle[0].idleSince >= IDLE_MS_MAX))
      idle.shift()?.socket.destroy();
    let reused = idle.pop();
    while (reused?.socket.destroyed) reused = idle.pop();

    const head = requestHead(method, path, flight, Buffer.byteLength(body));
    const write = (): void => {
      flight.state = "sent";
      socket.write(head + body);
    };
    const link = reused ?? connect(api, write);
    const socket = link.socket.ref();
    if (reused) write();
    else flight.state = "connecting";

    const reader = new ResponseReader();
    const release = (): void => {
      link.receive = flight.cancel = undefined;
      link.idleSince = Date.now();
      socket.unref();
      // A server can refuse a request before it has read the whole body.
      if (reader.isReusable && socket.writableLength === 0) idle.push(link);
      else socket.destroy();
    };
    flight.cancel = release;
    const receive: Link["receive"] = (event) => {
      flight.state = "receiving";
      try {
        if (event && !Buffer.isBuffer(event)) throw event;
        const reply = reader.push(event && Buffer.from(event));
        if (!reply) return;
        resolve(reply);
      } catch (error) {
        reject(error);
      }
      release();
    };
    link.receive = receive;
  });

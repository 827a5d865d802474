// Sends requests on plain sockets, which needs a third of the processor time of `node:http`.

import type { Socket } from "node:net";
import type { SecureContext } from "node:tls";
import { builtin, canShareRequests, IS_BUN } from "../common.js";
import { fetchTransport } from "./fetch-transport.js";
import type { Transport } from "./request.js";
import { ResponseReader } from "./response-reader.js";

/** A proxy may close a connection after five idle seconds, so the client stops using it earlier. */
const IDLE_MS_MAX = 4_000;
const READ_BYTES = 64 * 1024;

interface Link {
  socket: Socket;
  idleSince: number;
  /** Gets each chunk, an error, or undefined at the end of the stream. It is unset while the connection is idle. */
  receive?: (event?: Buffer | Error) => void;
}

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
  return (request, flight) => (request.isDownload ? web : sendOnSocket)(request, flight);
}

const sendOnSocket: Transport = ({ method, path, body = "" }, flight) =>
  new Promise((resolve, reject) => {
    const { api, headers } = flight;
    const { origin } = api;
    const idle = idleLinks.get(origin) ?? [];
    idleLinks.set(origin, idle);
    // After a silent connection the idle ones are suspect too, because they may lead to the same lost machine.
    while (idle.length > 0 && (flight.isCopy || Date.now() - idle[0].idleSince >= IDLE_MS_MAX))
      idle.shift()?.socket.destroy();
    let reused = idle.pop();
    while (reused?.socket.destroyed) reused = idle.pop();

    let head = `${method} ${api.pathname}${path} HTTP/1.1\r\nhost: ${api.host}\r\ncontent-length: ${Buffer.byteLength(body)}\r\n`;
    // Web application firewalls refuse requests without this header.
    head += "user-agent: windlass-queue-typescript\r\n";
    for (const name in headers) head += `${name}: ${headers[name]}\r\n`;
    const write = (): void => {
      flight.state = "sent";
      socket.write(`${head}\r\n${body}`);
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
    link.receive = (event) => {
      flight.state = "receiving";
      try {
        if (event && !Buffer.isBuffer(event)) throw event;
        const reply = reader.push(event);
        if (!reply) return;
        resolve(reply);
      } catch (error) {
        reject(error);
      }
      release();
    };
  });

let renewed: { at: number; context: SecureContext } | undefined;

/** Node reads `NODE_EXTRA_CA_CERTS` only at its start, but an authority may be renewed while a worker runs. */
function renewedAuthorities(): SecureContext | undefined {
  const [path, fs, tls] = [
    process.env.NODE_EXTRA_CA_CERTS,
    process.getBuiltinModule("node:fs"),
    process.getBuiltinModule("node:tls"),
  ];
  try {
    const at = path ? fs.statSync(path).mtimeMs : 0;
    if (path && at > Date.now() - process.uptime() * 1_000 && at !== renewed?.at) {
      const trusted: string[] = Object(tls).getCACertificates?.() ?? tls.rootCertificates;
      renewed = { at, context: tls.createSecureContext({ ca: [...trusted, fs.readFileSync(path, "utf8")] }) };
    }
  } catch {
    // While the file is unusable, the last content stays in use.
  }
  return renewed?.context;
}

function connect({ protocol, hostname, port }: URL, onConnect: () => void): Link {
  const net = process.getBuiltinModule("node:net");
  const host = hostname.replace(/^\[|\]$/g, "");
  const receive = (event?: Buffer | Error): boolean => {
    if (link.receive) link.receive(event);
    else socket.destroy();
    return true;
  };
  // This bypasses the socket's stream, and the buffer that it allocates for each read.
  const buffer = Buffer.allocUnsafe(READ_BYTES);
  const onread = { buffer, callback: (bytes: number) => receive(Buffer.from(buffer.subarray(0, bytes))) };
  const socket =
    protocol === "https:"
      ? process.getBuiltinModule("node:tls").connect(
          {
            host,
            port: Number(port || 443),
            servername: net.isIP(host) ? undefined : host,
            secureContext: renewedAuthorities(),
          },
          onConnect,
        )
      : net.connect({ host, port: Number(port || 80), ...(!IS_BUN && { onread }) }, onConnect);
  const link: Link = { socket: socket.setNoDelay(), idleSince: 0 };
  for (const name of ["data", "end", "error"]) socket.on(name, receive);
  return link;
}

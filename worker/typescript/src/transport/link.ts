// Opens a connection to a server, with or without TLS, and writes the head of a request for it.

import type { Socket } from "node:net";
import type { SecureContext } from "node:tls";
import { IS_BUN } from "../common.js";
import type { Flight } from "./request.js";

/** A proxy may close a connection after five idle seconds, so the client stops using it earlier. */
export const IDLE_MS_MAX = 4_000;
const READ_BYTES = 64 * 1024;

/** @internal */
export interface Link {
  socket: Socket;
  openedAt: number;
  idleSince: number;
  /**
   * Gets each chunk, an error, or undefined at the end of the stream. The next read may overwrite the chunk. It is unset
   * while the connection is idle.
   */
  receive?: (event?: Buffer | Error) => void;
}

/** Returns the head of an HTTP request, with the empty line at its end. */
export function requestHead(
  method: string,
  path: string,
  { api, headers }: Pick<Flight, "api" | "headers">,
  bodyBytes: number,
): string {
  let head = `${method} ${api.pathname}${path} HTTP/1.1\r\nhost: ${api.host}\r\ncontent-length: ${bodyBytes}\r\n`;
  // Web application firewalls refuse requests without this header.
  head += "user-agent: windlass-queue-typescript\r\n";
  for (const name in headers) head += `${name}: ${headers[name]}\r\n`;
  return `${head}\r\n`;
}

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

/** @internal */
export function connect({ protocol, hostname, port }: URL, onConnect: () => void): Link {
  const net = process.getBuiltinModule("node:net");
  const host = hostname.replace(/^\[|\]$/g, "");
  const receive = (event?: Buffer | Error): boolean => {
    if (link.receive) link.receive(event);
    else socket.destroy();
    return true;
  };
  // This bypasses the socket's stream, and the buffer that it allocates for each read.
  const buffer = Buffer.allocUnsafe(READ_BYTES);
  const onread = { buffer, callback: (bytes: number) => receive(buffer.subarray(0, bytes)) };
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
  const link: Link = { socket: socket.setNoDelay(), openedAt: Date.now(), idleSince: 0 };
  for (const name of ["data", "end", "error"]) socket.on(name, receive);
  return link;
}

// A TCP relay in front of a server. It shows which transport the enqueues use, and injects faults.

import { once } from "node:events";
import net from "node:net";
import { defer, until } from "./server.js";

export const REFUSAL = "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";

/**
 * Counts the `upgrades` that were requested, and the enqueues that arrive as `frames` or as `posts`. `upgraded` has the
 * upgraded sockets that are open. A test may set two hooks, which get the client's socket:
 *
 * - `onUpgrade(socket)` handles a request for an upgrade in place of the server.
 * - `onResponse(socket, bytes)` gets the server's response to a frame in place of the client.
 */
export async function relay(t, site, hooks) {
  const front = { upgrades: 0, frames: 0, posts: 0, upgraded: new Set(), ...hooks };
  const sockets = new Set();
  const listener = net.createServer({ noDelay: true }, (client) => {
    const server = net.connect({ host: "127.0.0.1", port: new URL(site.url).port, noDelay: true });
    let hasSentFrame = false;
    sockets.add(client);
    client.on("error", () => {}).on("close", () => (server.destroy(), front.upgraded.delete(client)));
    server.on("error", () => {}).on("close", () => client.end());
    client.on("data", (bytes) => {
      const [, path] = /^POST \S*\/api\/v1\/jobs(\S*)/.exec(bytes.toString("latin1")) ?? [];
      hasSentFrame = front.upgraded.has(client);
      if (hasSentFrame) front.frames++;
      else if (path === "" || path === "/batch") front.posts++;
      else if (path === "/upgrade") front.upgrades++;
      if (path === "/upgrade" && front.onUpgrade) front.onUpgrade(client);
      else server.write(bytes);
    });
    server.on("data", (bytes) => {
      if (bytes.toString("latin1").startsWith("HTTP/1.1 101")) front.upgraded.add(client);
      if (hasSentFrame && front.onResponse) front.onResponse(client, bytes);
      else client.write(bytes);
    });
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  front.url = `http://127.0.0.1:${listener.address().port}`;
  front.close = () => (listener.close(), sockets.forEach((socket) => socket.destroy()));
  defer(t, front.close);
  return front;
}

/** Starts a relay that keeps its clients on HTTP. */
export const httpRelay = (t, site) => relay(t, site, { onUpgrade: (socket) => socket.end(REFUSAL) });

/** Enqueues into the queue `warm-up` until `isReached` holds. */
export function enqueueUntil(jobs, isReached) {
  const type = jobs.define("warm-up", { queue: "warm-up" });
  return until(() => type.enqueue().then(isReached));
}

/** Resolves when the client has an upgraded connection through `front`, which its next enqueue will use. */
export function untilUpgraded(jobs, front) {
  const { frames } = front;
  return enqueueUntil(jobs, () => front.frames > frames);
}

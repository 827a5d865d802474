// Sends requests with `node:http`, which needs a fraction of the processor time of Node's `fetch`.

import http from "node:http";
import https from "node:https";
import type { Transport } from "../../connection.js";

/** The server closes a connection after five idle seconds, so the agent does it earlier. */
const AGENT_OPTIONS = { keepAlive: true, timeout: 4_000 };

const plain = { request: http.request, agent: new http.Agent(AGENT_OPTIONS) };
const secure = { request: https.request, agent: new https.Agent(AGENT_OPTIONS) };

export const nodeTransport: Transport = (url, headers, { method, body }, timeoutMs) =>
  new Promise((resolve, reject) => {
    const { request, agent } = url.startsWith("https:") ? secure : plain;
    const fail = (error: Error): void => {
      clearTimeout(timer);
      reject(error);
    };
    const sent = request(url, { method, headers, agent }, (response) => {
      const chunks: Buffer[] = [];
      response.on("data", (chunk: Buffer) => chunks.push(chunk));
      response.on("error", fail);
      response.on("end", () => {
        clearTimeout(timer);
        resolve({ status: response.statusCode ?? 0, text: Buffer.concat(chunks).toString() });
      });
    });
    const timer = setTimeout(() => sent.destroy(new Error(`no response within ${timeoutMs} ms`)), timeoutMs);
    sent.on("error", fail);
    sent.end(body);
  });

// Starts servers, workers and proxies that end with their test.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

/** Only a failing test reaches this timeout. */
export const TIMEOUT_MS = 60_000;

/** The program that runs the workers of `incidents`. `check-versions` sets it to Bun. */
export const RUNTIME = process.env.WORKER_RUNTIME ?? process.execPath;

// A developer's own settings must not reach the tests.
for (const name of Object.keys(process.env)) if (/^WINDLASS_(?!BINARY$)/.test(name)) delete process.env[name];

/** A reused connection fails if the server closes it at the same moment, and the helpers do not retry. */
const FRESH_CONNECTION = { connection: "close" };

const cleanups = new WeakMap();

/** Like `t.after`, but in reverse order, so that a worker stops before its server. */
export function defer(t, cleanup) {
  if (!cleanups.has(t)) {
    cleanups.set(t, []);
    t.after(async () => {
      for (const next of cleanups.get(t).reverse()) await next();
    });
  }
  cleanups.get(t).push(cleanup);
}

export function temporaryFolder(t) {
  const folder = mkdtempSync(join(tmpdir(), "windlass-typescript-"));
  defer(t, () => rmSync(folder, { recursive: true, force: true }));
  return folder;
}

/** Returns the first truthy value of `condition`. */
export async function until(condition) {
  for (const deadline = Date.now() + TIMEOUT_MS; Date.now() < deadline; await sleep(25)) {
    const value = await condition();
    if (value) return value;
  }
  assert.fail(`timed out: ${condition}`);
}

/** Returns the path of a program, if it is installed. Debian keeps servers outside a user's PATH. */
export const systemProgram = (name) =>
  [...process.env.PATH.split(delimiter), "/usr/sbin"].map((folder) => join(folder, name)).find(existsSync);

/** Starts a process. `lines` collects its stdout and `errors` its stderr. */
export function launch(t, command, args, options = {}) {
  const child = spawn(command, args, {
    ...options,
    env: { ...process.env, NODE_TEST_CONTEXT: undefined, ...options.env },
  });
  Object.assign(child, { lines: [], errors: [], ended: once(child, "close") });
  createInterface(child.stdout).on("line", (line) => child.lines.push(line));
  createInterface(child.stderr).on("line", (line) => child.errors.push(line));
  defer(t, () => (child.kill(options.killSignal ?? "SIGKILL"), child.ended));
  return child;
}

/** Starts a server with a running clock. Unlike `startServer` it redirects nothing, so tests can run concurrently. */
export async function server(
  t,
  { args = [], env = {}, onDisk = false, dataDir = onDisk && join(temporaryFolder(t), "data") } = {},
) {
  const store = dataDir ? ["--data-dir", dataDir] : ["--store", "memory"];
  const fixed = "--json server --http 127.0.0.1:0 --native 127.0.0.1:0 --faktory off --gossip off --log warn".split(
    " ",
  );
  const site = {
    logged: [],
    async start() {
      site.child = launch(t, process.env.WINDLASS_BINARY, [...fixed, ...store, ...args], { env });
      await until(
        () =>
          site.child.lines.length > 0 || (site.child.exitCode !== null && assert.fail(site.child.errors.join("\n"))),
      );
      site.url = `http://${JSON.parse(site.child.lines[0]).http}`;
    },
    async api(method, path, body) {
      const headers = {
        ...FRESH_CONNECTION,
        ...(env.WINDLASS_ADMIN_TOKEN && { authorization: `Bearer ${env.WINDLASS_ADMIN_TOKEN}` }),
      };
      const response = await fetch(`${site.url}/api/v1${path}`, { method, headers, body: JSON.stringify(body) });
      assert.ok(response.ok, `${method} ${path}: ${await response.clone().text()}`);
      return response.json();
    },
    job: ({ id, queue }) => site.api("GET", `/jobs/${id}?queue=${encodeURIComponent(queue)}`),
    list: async (filter = "") => (await site.api("GET", `/jobs?limit=1000&filter=${encodeURIComponent(filter)}`)).jobs,
    state: (handle, state) => until(() => site.job(handle).then((job) => job.state === state && job)),
    client(options) {
      const log = (line) => site.logged.push(line);
      return new Windlass({
        url: site.url,
        giveUpAfter: TIMEOUT_MS,
        logger: { info: log, warn: log, error: log },
        ...options,
      });
    },
  };
  await site.start();
  return site;
}

/** Runs a worker in this process, and returns a function that stops it. */
export function startWorker(t, jobs, handlers, options) {
  const controller = new AbortController();
  const running = work(jobs, handlers, {
    handleSignals: false,
    stopTimeout: "1s",
    signal: controller.signal,
    ...options,
  });
  const stop = () => (controller.abort(), running);
  defer(t, stop);
  return stop;
}

/** Runs `programs/worker.js` as a process. */
export function workerProcess(t, url, options = {}) {
  const program = join(import.meta.dirname, "../programs/worker.js");
  return launch(t, process.execPath, [program, JSON.stringify(options)], { env: { WINDLASS_URL: url } });
}

/**
 * Starts a proxy for `site`. `intercept(request, forward)` returns a response `{ status, body, headers }`, or null to cut
 * the connection. `requests` lists what has arrived. Each server in `site.namespaces` plays the namespace `/n/NAME`.
 */
export async function proxy(t, site, intercept = (_, forward) => forward()) {
  const requests = [];
  const listener = http.createServer(async (incoming, outgoing) => {
    const request = { path: incoming.url.replace("/api/v1", ""), body: String(await buffer(incoming).catch(() => "")) };
    requests.push(Object.defineProperty(request, "agent", { value: incoming.headers["user-agent"] }));
    const forward = async () => {
      const url = site.namespaces
        ? incoming.url.replace(/^\/n\/([^/]+)/, (_, name) => site.namespaces[name].url)
        : site.url + incoming.url;
      const passed = Object.entries(incoming.headers).filter(([name]) =>
        ["idempotency-key", "windlass-timeouts"].includes(name),
      );
      const response = await fetch(url, {
        method: incoming.method,
        headers: { ...FRESH_CONNECTION, ...Object.fromEntries(passed) },
        body: request.body || undefined,
      });
      return { status: response.status, body: await response.text() };
    };
    const response = await intercept(request, () => forward().catch(() => null));
    if (response) outgoing.writeHead(response.status, response.headers).end(response.body);
    else incoming.socket.destroy();
  });
  // Refusing upgrades keeps every enqueue visible to `intercept`.
  listener.on("upgrade", (_, socket) => socket.destroy());
  await once(listener.listen(0, "127.0.0.1"), "listening");
  defer(t, () => listener.close().closeAllConnections());
  return { url: `http://127.0.0.1:${listener.address().port}`, requests };
}

export const problem = (status, code) => ({ status, body: JSON.stringify({ code, detail: `injected ${code}` }) });

export const DATABASE_OUTAGE = {
  status: 503,
  body: JSON.stringify({
    code: "store_full",
    detail: "away",
    reason: "database_unavailable",
    effect: "none",
    retry: "after_outage",
  }),
};

/** A promise with its `resolve` as the method `open`. */
export function gate() {
  let open;
  return Object.assign(new Promise((resolve) => (open = resolve)), { open });
}

export const range = (length) => Array.from({ length }, (_, index) => index);

/** Returns a seeded generator of whole numbers below a limit. */
export function seeded(seed) {
  return (limit) => (seed = (seed * 48_271) % 2_147_483_647) % limit;
}

/** Returns a port for a program that cannot pick one itself. */
export async function freePort() {
  const listener = net.createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  await once(listener, "listening");
  const { port } = listener.address();
  // A connection in TIME_WAIT keeps the system from giving the port to another test.
  await once(net.connect(port, "127.0.0.1").resume(), "close");
  await once(listener.close(), "close");
  return String(port);
}

// Starts a real server for a test.

/// <reference lib="esnext.disposable" preserve="true" />

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { redirect, ServerBackend } from "../client/backend.js";
import type { Handler } from "../client/handler.js";
import { Windlass } from "../client/windlass.js";
import { checkKeys, type Duration, messageOf, milliseconds } from "../common.js";
import { findEndpoint } from "../transport.js";
import { readSettings, type WorkOptions } from "../worker/settings.js";
import { Worker } from "../worker/worker.js";

/** The time for the server's start and for each request. Machines that run tests are often overloaded. */
const TIMEOUT_MS = 60_000;
/** The number of characters of the server's log that are kept for an error message. */
const LOG_LENGTH_MAX = 4_000;
const ARGUMENTS =
  "--json server --test --store memory --http 127.0.0.1:0 --native 127.0.0.1:0 --faktory off --gossip off --log warn";

/** The options of {@link startServer}. */
export interface ServerOptions {
  /**
   * The path of `windlass`. Defaults to `WINDLASS_BINARY`, then to the package `windlass-server`, then to the `PATH`.
   */
  binary?: string | undefined;
  /** Further arguments of `windlass server`, such as `["--outbox", databaseUrl]`. */
  args?: readonly string[] | undefined;
}

/**
 * A server with an empty store in memory. {@link startServer} returns it. Delays, backoff, sleeps, schedules, rate
 * limits and throttles move with {@link advance}, while leases and timeouts follow the real time.
 */
export class TestServer {
  /** The server's URL, for `WINDLASS_URL` of other processes. It also serves the dashboard. */
  readonly url: string;
  readonly #child: ChildProcess;
  readonly #backend: ServerBackend;
  readonly #restore: () => void;

  /** @internal */
  constructor(child: ChildProcess, url: string) {
    this.url = url;
    this.#child = child;
    this.#backend = new ServerBackend(findEndpoint({ url, token: "" }), TIMEOUT_MS);
    this.#restore = redirect(this.#backend);
  }

  /**
   * Moves the server's clock forward, and resolves once the delayed jobs, retries, sleeps and firings that became due
   * are ready.
   */
  async advance(duration: Duration): Promise<void> {
    const body = JSON.stringify({ ms: milliseconds("the duration", duration) });
    await this.#backend.call("POST", "/test/advance", undefined, { body });
  }

  /**
   * Runs jobs until none is ready, by default one at a time. As in production, an error of a handler is logged and
   * fails the attempt. It does not wait for jobs that a rate limit holds back, and ignores `isolate`.
   *
   * It declares only the failure hooks of the handlers. Call `jobs.apply()` first if the test needs subscriptions,
   * limits or budgets, or the hook of a job that ends before this call.
   */
  async runAll(
    handlers: readonly Handler[],
    options: Pick<WorkOptions, "queues" | "labels" | "concurrency"> = {},
  ): Promise<void> {
    const windlass = new Windlass({ logger: handlers?.[0]?.source?.producer.options.logger });
    const settings = readSettings(handlers, { concurrency: 1, ...options, untilEmpty: true });
    // Isolated handlers run here too, because a job process would run the test file again.
    // The next node of a workflow becomes ready only after the report of the one before has been answered.
    await new Worker(windlass, handlers, { ...settings, isolation: undefined, settle: () => this.advance(0) }).run();
  }

  /** Ends the redirection and the server. Call it after each test unless the server is declared with `await using`. */
  async stop(): Promise<void> {
    this.#restore();
    if (this.#child.exitCode !== null || this.#child.signalCode !== null) return;
    this.#child.ref();
    this.#child.kill();
    await once(this.#child, "exit");
  }

  /** Calls {@link stop} at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }
}

/**
 * Starts a server on free ports, and redirects every `Windlass` of the process to it until `stop()`. Rejects with the
 * server's log if it cannot start, or is not ready after 60 s.
 *
 * The server ignores the `WINDLASS_` variables of the environment, including `WINDLASS_OUTBOX`. For jobs with `tx`,
 * pass `args: ["--outbox", databaseUrl]`, and await the handle's `status()` after the commit, so that the job has
 * arrived before `runAll`.
 */
export async function startServer(options: ServerOptions = {}): Promise<TestServer> {
  checkKeys("startServer()", options, ["binary", "args"]);
  const [command, ...prefix] = findCommand(options.binary ?? process.env.WINDLASS_BINARY?.trim());
  // The developer's own settings, such as a token or an outbox, must not reach this server.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("WINDLASS_")));
  const child = spawn(command, [...prefix, ...ARGUMENTS.split(" "), ...(options.args ?? [])], {
    env,
    stdio: ["ignore", "pipe", "pipe"],
  });
  // SIGKILL would end only the launcher of the package `windlass-server`.
  const kill = (): void => void child.kill();
  process.on("exit", kill);
  child.on("close", () => process.off("exit", kill));
  let log = "";
  child.stderr.setEncoding("utf8").on("data", (text: string) => (log = (log + text).slice(-LOG_LENGTH_MAX)));
  let timer: NodeJS.Timeout | undefined;
  try {
    const line = await new Promise<string>((resolve, reject) => {
      timer = setTimeout(() => reject(new Error(`it was not ready after ${TIMEOUT_MS} ms`)), TIMEOUT_MS);
      createInterface(child.stdout).once("line", resolve);
      child.on("close", (status) => reject(new Error(`it ended with status ${status}`)));
      child.on("error", (error) =>
        reject(new Error(`${error.message}; install windlass-server or set WINDLASS_BINARY`)),
      );
    });
    const { http } = JSON.parse(line);
    if (typeof http !== "string") throw new Error(line);
    // A test that never calls `stop()` must still end.
    for (const part of [child, child.stdout, child.stderr]) (part as { unref?(): void }).unref?.();
    return new TestServer(child, `http://${http}`);
  } catch (error) {
    kill();
    throw new Error(`cannot start the Windlass server: ${messageOf(error)}\n${log}`.trim(), { cause: error });
  } finally {
    clearTimeout(timer);
  }
}

function findCommand(binary: string | undefined): string[] {
  if (binary) return [binary];
  const require = createRequire(join(process.cwd(), "package.json"));
  try {
    const manifest = require.resolve("windlass-server/package.json");
    const { bin } = require(manifest);
    return [process.execPath, join(dirname(manifest), bin.windlass)];
  } catch {
    // The package is not installed.
    return ["windlass"];
  }
}

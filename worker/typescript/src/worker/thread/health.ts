// Detects a blocked main thread, and serves the probes, which a blocked main thread could not answer.

import { writeSync } from "node:fs";
import { createServer } from "node:http";
import { IS_BUN, sleep, within } from "../../common.js";
import type { FromThread, ProbeAddress } from "../protocol.js";
import type { Session } from "./session.js";

const CHECK_EVERY_MS = 1_000;
/**
 * The main thread counts as blocked after this many unanswered checks. Checks are counted instead of time, so
 * that a suspension of the whole process does not count as blocking.
 */
const UNANSWERED_MAX = 3;
const PROBES_MAX = 64;
const PROBE_TIMEOUT_MS = 2_000;
const STACK_WAIT_MS = 500;

export class Health {
  isStopping = false;
  readonly #sessions: Session[];
  readonly #readiness: Int32Array | undefined;
  /** The readiness of the other workers of this process, once this thread serves the probes. */
  #others: Int32Array[] | undefined;
  #unanswered = 0;

  constructor(sessions: Session[], post: (message: FromThread) => void, readiness: Int32Array | undefined) {
    this.#sessions = sessions;
    this.#readiness = readiness;
    void this.#watch(post);
  }

  onAnswer(): void {
    this.#unanswered = 0;
  }

  get #isReady(): boolean {
    return !this.isStopping && this.#sessions.some(({ isServing }) => isServing);
  }

  serve(address: ProbeAddress, others: Int32Array[]): void {
    const isListening = this.#others !== undefined;
    this.#others = others;
    if (isListening) return;
    const server = createServer(({ url = "" }, response) => {
      const text = this.#answer(url.split("?")[0]);
      response
        .writeHead(text === undefined ? 404 : text === "ok" ? 200 : 503)
        .end(`${text ?? "use /healthz or /readyz"}\n`);
    });
    server.maxConnections = PROBES_MAX;
    server
      .setTimeout(PROBE_TIMEOUT_MS)
      .listen(address)
      .on("error", ({ message }) => {
        if (!server.listening) throw new Error(`cannot serve probes: ${message}`);
      });
  }

  #answer(path: string): string | undefined {
    if (path !== "/healthz" && path !== "/readyz") return undefined;
    if (this.#unanswered > UNANSWERED_MAX) return "blocked";
    const isReady = this.#isReady && this.#others?.every((readiness) => Atomics.load(readiness, 0) === 1);
    return isReady || path === "/healthz" ? "ok" : "not ready";
  }

  async #watch(post: (message: FromThread) => void): Promise<never> {
    for (;;) {
      await sleep(CHECK_EVERY_MS);
      if (this.#readiness) Atomics.store(this.#readiness, 0, Number(this.#isReady));
      const missed = this.#unanswered++;
      if (missed === 0) post({ type: "ping" });
      if (missed >= UNANSWERED_MAX) for (const session of this.#sessions) void session.notify("blocked");
      // A full or closed stderr must not end the worker.
      if (missed === UNANSWERED_MAX && this.#sessions.some(({ hasOpenJobs }) => hasOpenJobs))
        logBlock().catch(() => {});
    }
  }
}

/**
 * Logs that the event loop is blocked, and where. It writes to stderr, because the application's logger runs
 * in the blocked main thread.
 */
async function logBlock(): Promise<void> {
  writeSync(
    2,
    "windlass: the event loop is blocked, so the worker takes no jobs; run handlers that block with the option isolate\n",
  );
  if (IS_BUN) return;
  const inspector = new (await import("node:inspector/promises")).Session();
  inspector.connectToMainThread();
  // The inspector can interrupt running JavaScript to get its stack, but not a native call such as
  // `execSync`.
  const logged = inspector
    .post("Runtime.evaluate", { expression: "new Error().stack" })
    .then(({ result }) => writeSync(2, `${String(result.value).split("\n").slice(2).join("\n")}\n`));
  await within(logged, STACK_WAIT_MS).finally(() => inspector.disconnect());
}

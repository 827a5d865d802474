// Enforces the stop timeout while a handler blocks the main thread, which then cannot even receive the signal.

import { writeSync } from "node:fs";
import { IS_BUN, sleep } from "../../common.js";
import { listenInThread } from "../../patches/thread-signals.js";
import { descendantsOf, kill } from "../process/process-tree.js";
import { type FromThread, SIGNAL_REPEAT_MS } from "../protocol.js";
import type { Session } from "./session.js";

/** The main thread counts as blocked if it leaves this many checks in a row unanswered. */
const UNANSWERED_MAX = 12;
const CHECK_EVERY_MS = 250;
const REPORT_WAIT_MS = 1_500;
const CAUSE = "the event loop was blocked beyond the stop timeout; run handlers that block with the option isolate";

export class BlockedStop {
  readonly #sessions: Session[];
  readonly #post: (message: FromThread) => void;
  #firstSignalAt: number | undefined;
  #isChecking = false;
  #unanswered = 0;

  constructor(sessions: Session[], post: (message: FromThread) => void, stopTimeoutMs: number) {
    this.#sessions = sessions;
    this.#post = post;
    const onSignal = (): void => {
      if (this.#firstSignalAt === undefined) void sleep(stopTimeoutMs).then(() => this.#check());
      else if (performance.now() - this.#firstSignalAt >= SIGNAL_REPEAT_MS) void this.#check();
      for (const session of sessions) void session.announceStop();
      this.#firstSignalAt ??= performance.now();
    };
    if (!listenInThread(onSignal) && !IS_BUN)
      post({ type: "log", level: "warn", message: "cannot receive signals while the event loop is blocked" });
  }

  /** Whether a signal has arrived, and neither the stop timeout nor a second signal has followed. */
  get hasTimeLeft(): boolean {
    return this.#firstSignalAt !== undefined && !this.#isChecking;
  }

  onAnswer(): void {
    this.#unanswered = 0;
  }

  async #check(): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    while (this.#unanswered++ < UNANSWERED_MAX || !this.#sessions.some((session) => session.hasOpenJobs)) {
      if (this.#unanswered === 1) this.#post({ type: "overdue" });
      await sleep(CHECK_EVERY_MS);
    }
    await Promise.race([
      Promise.all(this.#sessions.map((session) => session.interruptAll(CAUSE))),
      sleep(REPORT_WAIT_MS),
    ]);
    try {
      // Write to stderr, because the application's logger runs in the blocked main thread.
      writeSync(2, `windlass: ending the process, because ${CAUSE}\n`);
    } finally {
      for (const { pid } of descendantsOf([process.pid])) kill(pid);
      kill(process.pid);
    }
  }
}

// Starts job processes on demand, and keeps the idle ones for later jobs. The worker's slots limit their number.

import { realpathSync, statSync } from "node:fs";
import { Countdown, type Log, orElse } from "../../common.js";
import type { Isolation } from "../settings.js";
import { JobProcess } from "./job-process.js";
import { type Assignment, type JobCall, keyOf } from "./protocol.js";

/** How long a program may take to reach `work`. */
const START_TIMEOUT_MS = 120_000;
const SLOW_START_MS = 10_000;

/**
 * The program has ended or exceeded its memory limit before it could take a job. Unless it has worked before,
 * every start will fail in the same way.
 */
export class WrongProgram extends Error {}

export class Pool {
  /** Whether the program has ever reached `work`. */
  hasWorked = false;
  readonly #program: string;
  readonly #assignment: Assignment;
  readonly #call: JobCall;
  readonly #log: Log;
  #checkedAt = Date.now();
  readonly #all = new Set<JobProcess>();
  readonly #idle = new Set<JobProcess>();

  constructor({ program, handlers, maxMemoryBytes }: Isolation, releaseOnStop: boolean, call: JobCall, log: Log) {
    // Resolve links now. A deployment may move a link such as `current`, and later processes must still run
    // this release.
    this.#program = orElse(() => realpathSync(program), program);
    this.#assignment = { workerPid: process.pid, handlers: [...handlers].map(keyOf), maxMemoryBytes, releaseOnStop };
    this.#call = call;
    this.#log = log;
  }

  /** Returns a process that is ready for a call. Pass it to `putBack` afterwards. */
  async take(): Promise<JobProcess> {
    for (const idle of this.#idle) {
      this.#idle.delete(idle);
      if (idle.isAlive) return idle;
    }
    const changedAt = orElse(() => statSync(this.#program).ctimeMs, 0);
    if (changedAt > this.#checkedAt)
      this.#log("warn", `${this.#program} has changed, and new isolated jobs run the new code; restart the worker`);
    this.#checkedAt = Date.now();
    const started = new JobProcess(this.#program, this.#assignment, this.#call);
    this.#all.add(started);
    void started.ended.then(() => this.#all.delete(started));
    const limit = new Countdown(START_TIMEOUT_MS, () => void started.kill());
    const slow = `a process for isolated jobs has not reached work() in ${this.#program} after ${SLOW_START_MS} ms`;
    const warning = new Countdown(SLOW_START_MS, () =>
      this.#log("warn", `${slow}; its job waits, and the process is killed after ${START_TIMEOUT_MS} ms`),
    );
    const how = await Promise.race([started.ready, started.ended]);
    limit.cancel();
    warning.cancel();
    if (how !== undefined) {
      const rule = `${this.#program} must call work() with the same handlers within ${START_TIMEOUT_MS} ms and keep running`;
      throw new (started.hasEndedOnPurpose ? WrongProgram : Error)(
        `cannot run an isolated job: ${rule}, but ${how}; if the program also listens on a port, for example, set isolateProgram to a file that only calls work()`,
      );
    }
    this.hasWorked = true;
    return started;
  }

  putBack(used: JobProcess): void {
    if (used.isAlive) this.#idle.add(used);
  }

  announceStop(): void {
    for (const member of this.#all) member.announceStop();
  }

  async killAll(): Promise<void> {
    await Promise.all([...this.#all].map((member) => member.kill()));
  }
}

// Kills a job process that exceeds its memory limit or has lost its worker, even while a handler blocks the event loop.

import { once } from "node:events";
import { Worker as Thread } from "node:worker_threads";
import { type Assignment, REASON_FD } from "./protocol.js";

const CHECK_EVERY_MS = 100;
/**
 * The watchdog waits this many checks after the worker has ended, so that the worker's exit guard acts first.
 * The guard can find subprocesses outside of the process group only while their parents are alive.
 */
const CHECKS_WITHOUT_WORKER = 10;

/** The code of the watchdog's thread. It is a string, because bundlers would not copy a separate file. */
const SOURCE = `
  const { workerPid, maxMemoryBytes = Infinity, leftBytes } = require("node:worker_threads").workerData;
  const end = () => process.kill(process.platform === "win32" ? process.pid : -process.pid, "SIGKILL");
  let checksWithoutWorker = 0;
  setInterval(() => {
    if (process.ppid !== workerPid && ++checksWithoutWorker >= ${CHECKS_WITHOUT_WORKER}) end();
    if (process.memoryUsage.rss() - Number(Atomics.load(leftBytes, 0)) <= maxMemoryBytes) return;
    try {
      require("node:fs").writeSync(${REASON_FD}, "the job used more than its memory limit of " + maxMemoryBytes + " bytes");
    } finally {
      end();
    }
  }, ${CHECK_EVERY_MS});
`;

/**
 * Starts the watchdog, and resolves when it runs. The number of bytes in `leftBytes` does not count towards
 * the memory limit.
 */
export async function startWatchdog(assignment: Assignment, leftBytes: BigInt64Array): Promise<void> {
  await once(new Thread(SOURCE, { eval: true, execArgv: [], workerData: { ...assignment, leftBytes } }), "online");
}

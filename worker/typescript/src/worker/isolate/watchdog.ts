// Kills a job process that exceeds its memory limit or has lost its worker, even while a handler blocks the event loop.

import { once } from "node:events";
import { Worker as Thread } from "node:worker_threads";
import { type Assignment, REASON_FD } from "./protocol.js";

const CHECK_EVERY_MS = 100;
/**
 * The worker's exit guard goes first, because it finds the subprocesses outside of the process group only while their
 * parents live.
 */
const CHECKS_WITHOUT_WORKER = 10;

/** This is text for the same reason as the network thread: bundlers do not copy the file of a thread. */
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

/** Resolves when the watchdog runs. The number in `leftBytes` does not count towards the limit. */
export async function startWatchdog(assignment: Assignment, leftBytes: BigInt64Array): Promise<void> {
  await once(new Thread(SOURCE, { eval: true, execArgv: [], workerData: { ...assignment, leftBytes } }), "online");
}

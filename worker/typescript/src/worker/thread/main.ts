// The entry point of the network thread. `build.js` bundles it into a string.

import tls from "node:tls";
import { parentPort, workerData } from "node:worker_threads";
import { WindlassError } from "../../common.js";
import { Connection, type Endpoint } from "../../transport.js";
import type { Calls, FromThread, ThreadSettings, ToThread } from "../protocol.js";
import { errorReply } from "../replies.js";
import { BlockedStop } from "./blocked-stop.js";
import { Health } from "./health.js";
import { largestBacklog, Session } from "./session.js";

const post = (message: FromThread): void => parentPort?.postMessage(message);
// With this header the server leaves timeouts to the worker, which knows when a handler starts and when it ends.
const connect = (endpoint: Endpoint): Connection =>
  new Connection({ ...endpoint, headers: { ...endpoint.headers, "windlass-timeouts": "worker" } });
const settings = workerData as ThreadSettings;
if (settings.certificates) Object(tls).setDefaultCACertificates?.(settings.certificates);
const sessions = settings.endpoints.map(
  (endpoint, namespace) => new Session(connect(endpoint), namespace, post, settings),
);
const blockedStop =
  settings.stopTimeoutMs === undefined ? undefined : new BlockedStop(sessions, post, settings.stopTimeoutMs);
const health = new Health(sessions, post, settings.readiness);
// Finds the session of a lease. Leases of different namespaces cannot be equal, because a lease contains its
// worker's id, which differs between namespaces.
const sessionOf = (lease: string): Session =>
  sessions.find((session) => session.holds(lease)) ?? sessions.find((session) => session.hasHeld(lease)) ?? sessions[0];

const inAll = async (run: (session: Session) => Promise<void>): Promise<void> =>
  void (await Promise.all(sessions.map(run)));

const calls: Calls = {
  fetch: (request, options, namespace) => sessions[namespace].fetch(request, options),
  progress: (lease, ...report) => sessionOf(lease).progress(lease, ...report),
  request: (lease, request) => sessionOf(lease).request(lease, request),
  backlog: async (queues) => largestBacklog(await Promise.all(sessions.map((session) => session.backlog(queues)))),
  forget: (lease) => sessionOf(lease).forget(lease),
  flush: () => inAll((session) => session.flush()),
  announceStop: () => {
    health.isStopping = true;
    return inAll((session) => session.announceStop());
  },
  leave: () => inAll((session) => session.leave(() => blockedStop?.hasTimeLeft ?? false)),
};

parentPort?.on("message", async (message: ToThread) => {
  if (message.type === "report") return sessionOf(message.lease).report(message.lease, message);
  if (message.type === "emit") return sessionOf(message.lease).emit(message.lease, message.event);
  if (message.type === "pong") return health.onAnswer();
  if (message.type === "probes") return health.serve(message.address, message.others);
  if (message.type === "alive") return blockedStop?.onAnswer();
  if (message.type === "exit") {
    await inAll((session) =>
      message.isInterruption ? session.interruptAll(message.reason) : session.reportExit(message.reason),
    );
    Atomics.store(message.done, 0, 1);
    return void Atomics.notify(message.done, 0);
  }
  const { call, name, args } = message;
  try {
    post({ type: "reply", call, value: await Reflect.apply(calls[name], calls, args) });
  } catch (error) {
    if (!(error instanceof WindlassError)) throw error;
    post(errorReply(call, error));
  }
});

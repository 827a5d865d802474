// The entry of the network thread. `build.js` bundles it into a string.

import { parentPort, workerData } from "node:worker_threads";
import { Connection } from "../../connection.js";
import { WindlassError } from "../../errors.js";
import type { FromThread, ToThread } from "../protocol.js";
import { Session } from "./session.js";
import { nodeTransport } from "./transport.js";

const post = (message: FromThread): void => parentPort?.postMessage(message);
const session = new Session(new Connection(workerData, nodeTransport), post);

parentPort?.on("message", async (message: ToThread) => {
  if (message.type === "report") return session.report(message.lease, message);
  const { call, name, args } = message;
  try {
    post({ type: "reply", call, value: await Reflect.apply(session[name], session, args) });
  } catch (error) {
    if (!(error instanceof WindlassError)) throw error;
    post({ type: "reply", call, error: { code: error.code, message: error.message, status: error.status } });
  }
});

// Lets the network thread release the jobs of a worker whose event loop is blocked at a stop.

import { constants } from "node:os";
import { STOP_SIGNALS } from "../worker/protocol.js";

/**
 * Node's public API delivers signals only to the main thread, so this uses the binding behind it. In a runtime without
 * that binding, a blocked worker stops only when its event loop runs again. Returns whether it listens.
 */
export function listenInThread(listener: () => void): boolean {
  try {
    // Loading the module prints a warning that the application could do nothing about.
    process.emitWarning = () => {};
    const { Signal } = process
      .getBuiltinModule("node:module")
      .createRequire(process.execPath)("internal/test/binding")
      .internalBinding("signal_wrap");
    for (const name of STOP_SIGNALS) Object.assign(new Signal(), { onsignal: listener }).start(constants.signals[name]);
    return true;
  } catch {
    return false;
  }
}

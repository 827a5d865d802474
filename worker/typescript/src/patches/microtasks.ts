// Keeps an error in one job's microtask from ending the process, and with it all other jobs.

import type { Log } from "../common.js";
import { currentCall } from "../worker/call-context.js";
import { patch } from "./install.js";

/** Node has left the context of a microtask when it reports its error, so the error is thrown again in a later tick. */
export function traceMicrotasks(log: Log): void {
  patch(globalThis, "queueMicrotask", log, (original) => (callback) => {
    if (!currentCall.getStore() || typeof callback !== "function") return original(callback);
    original(() => {
      try {
        callback();
      } catch (thrown) {
        process.nextTick(() => {
          throw thrown;
        });
      }
    });
  });
}

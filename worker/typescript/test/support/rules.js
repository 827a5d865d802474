// Lets one test run with the fake and with a real server. Both redirect the whole process.

import { Dead } from "windlass-queue";
import { fake, startServer } from "windlass-queue/testing";

export const quiet = { info() {}, warn() {}, error() {} };
export const WAIT = { timeout: "1m" };

export const HELPERS = {
  async fake(t) {
    const queue = fake();
    t.after(queue.restore);
    // The fake stops at each error of a handler, and the server does not.
    const runAll = (handlers, expected) =>
      queue
        .runAll(handlers)
        .catch((error) =>
          error instanceof Dead || expected?.test(error.message) ? runAll(handlers, expected) : Promise.reject(error),
        );
    return { runAll, advance: (time) => queue.advance(time) };
  },
  async server(t) {
    const server = await startServer();
    t.after(() => server.stop());
    return {
      runAll: (handlers) => server.runAll(handlers, { concurrency: 20 }),
      advance: (time) => server.advance(time),
    };
  },
};

export const statesOf = ({ nodes }) =>
  Object.fromEntries(Object.entries(nodes).map(([name, { state }]) => [name, state]));

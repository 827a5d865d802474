/**
 * Helpers for the tests of an application. They need Node. {@link fake} records jobs in memory and needs no server.
 * {@link startServer} starts a real server whose clock the test controls. Both redirect every `Windlass` of the
 * process, so the tests of one process must not use them concurrently.
 *
 * @module windlass-queue/testing
 */

export { type Fake, fake, type Recorded } from "./testing/fake.js";
export { type ServerOptions, startServer, type TestServer } from "./testing/server.js";

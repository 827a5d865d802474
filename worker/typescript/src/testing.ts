// The entry `windlass-queue/testing`, for Node.

export { type Fake, fake, type Recorded } from "./testing/fake.js";
export { type ServerOptions, startServer, type TestServer } from "./testing/server.js";

// Requests to the HTTP API: addresses, connections, errors and retries.

export * from "./transport/caller.js";
export * from "./transport/classify.js";
export * from "./transport/connection.js";
export * from "./transport/endpoint.js";
export * from "./transport/fetch-transport.js";
export * from "./transport/names.js";
export * from "./transport/outage.js";
export * from "./transport/pool.js";
export * from "./transport/request.js";
export * from "./transport/retry.js";

// The development checks, which look for mistakes in the application. A production worker does not load them.

export * from "./checks/transactions.js";
export * from "./worker/unfinished.js";

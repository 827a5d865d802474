// Errors, values, argument checks and timers. This folder imports no code from the others.

export * from "./common/abort.js";
export * from "./common/brand.js";
export * from "./common/canonical-json.js";
export * from "./common/check.js";
export * from "./common/countdown.js";
export * from "./common/duration.js";
export * from "./common/eager.js";
export * from "./common/errors.js";
export * from "./common/ids.js";
export * from "./common/json.js";
export * from "./common/limits.js";
export * from "./common/lists.js";
export * from "./common/log.js";
export * from "./common/outcomes.js";
export * from "./common/renewed-map.js";
export * from "./common/runtime.js";
export * from "./common/schema.js";
export * from "./common/size.js";
export * from "./common/stored-form.js";

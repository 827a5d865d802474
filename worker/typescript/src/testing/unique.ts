// Decides for the fake's `find` whether a job still holds its unique key.

import type { JobState } from "../client/handle.js";
import type { Unique } from "../client/options.js";

/** The states in which a job holds its key, for each value of `until`. With `time` it does so in every state. */
const HOLDING_STATES = {
  start: ["ready"],
  end: ["ready", "scheduled", "running"],
  success: ["ready", "scheduled", "running", "dead"],
};

export function holdsKey(unique: Unique | true, state: JobState): boolean {
  // With `rerun`, the server also finds the running job.
  const { until = "end" } = unique === true || unique.rerun ? {} : unique;
  return until === "time" || HOLDING_STATES[until].includes(state);
}

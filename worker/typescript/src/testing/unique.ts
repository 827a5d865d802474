// Compares unique keys for the fake's `find`.

import type { JobState } from "../client/handle.js";
import type { OutgoingJob } from "../client/producer.js";
import { selectPath, stringifyExactly } from "../common.js";

type Keyed = Pick<OutgoingJob, "kind" | "queue" | "payload" | "unique">;

/** The states in which a job holds its key, for each value of `until`. With `time` it does so in every state. */
const HOLDING_STATES = {
  start: ["ready"],
  end: ["ready", "scheduled", "running"],
  success: ["ready", "scheduled", "running", "dead"],
};

/** Returns whether `job` holds the unique key of `wanted` in this state. */
export function holdsKey(job: Keyed, state: JobState, wanted: Keyed): boolean {
  if (!job.unique || job.queue !== wanted.queue) return false;
  // With `rerun`, the server also finds the running job.
  const { until = "end" } = job.unique === true || job.unique.rerun ? {} : job.unique;
  return (until === "time" || HOLDING_STATES[until].includes(state)) && keyOf(job) === keyOf(wanted);
}

function keyOf({ kind, payload, unique }: Keyed): string {
  const { key, by, per } = typeof unique === "object" ? unique : {};
  const values = key ?? (by?.length ? by.map((path) => selectPath(payload, path)) : { payload });
  return stringifyExactly([per === "queue" ? null : kind, values]);
}

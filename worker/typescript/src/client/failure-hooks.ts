// Names the failure hooks of job types, and describes the job that a hook follows.

import { kindName } from "../common.js";

/** The header of a failure hook that holds the JSON of its `EndedJob`. */
export const ENDED_HEADER = "windlass-ended";

/** The job whose end has started a failure hook. It is in the same queue as the hook. */
export interface EndedJob {
  /** The job's id. */
  id: string;
  /** The job's kind. */
  kind: string;
  /** How the job has ended. */
  state: "dead" | "cancelled" | "expired";
  /** Why the job has ended, with its last error. It is cut at 4 KiB. */
  reason: string;
  /** The job's group, or undefined if it has none. The hook itself has none. */
  group: string | undefined;
}

export type EndedJson = Omit<EndedJob, "group"> & { group: string | null };

export const endedOf = (json: EndedJson): EndedJob => ({ ...json, group: json.group ?? undefined });

export const hookKindOf = (kind: string): string => kindName("the kind of a failure hook", `${kind}.failed`);

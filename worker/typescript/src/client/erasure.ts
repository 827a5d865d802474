// Starts erasures, and reads their progress.

import type { Backend } from "./backend.js";

/** An erasure at the moment of a request. */
export interface Erasure {
  /** The number of the erasure. */
  id: number;
  /** Where the data still is. After `deleting`, nothing can be read. */
  state: "deleting" | "in_store" | "in_backup" | "done";
  /** What has been deleted. Shared workflows also have jobs that do not match, so they stay. */
  counts: { jobs: number; messages: number; schedules: number; workflows: number; sharedWorkflows: number };
  /** The ids of the first hundred shared workflows. Their later jobs and their parents may have copies. */
  shared: string[];
  /** The time by which the store has no copy. */
  storeDeadline: Date;
  /** The time by which the continuous backup has no copy either. */
  lastCopyAt: Date;
  /** Why the erasure cannot go on at the moment. */
  obstacle: string | undefined;
}

interface ErasureJson extends Pick<Erasure, "id" | "state" | "shared"> {
  counts: Record<"jobs" | "messages" | "schedules" | "workflows" | "shared_workflows", number>;
  store_deadline: number;
  last_copy_at: number;
  obstacle: string | null;
}

function erasureOf(json: ErasureJson): Erasure {
  const { jobs, messages, schedules, workflows, shared_workflows: sharedWorkflows } = json.counts;
  return {
    id: json.id,
    state: json.state,
    counts: { jobs, messages, schedules, workflows, sharedWorkflows },
    shared: json.shared,
    storeDeadline: new Date(json.store_deadline),
    lastCopyAt: new Date(json.last_copy_at),
    obstacle: json.obstacle ?? undefined,
  };
}

export async function startErasure(backend: Backend, filter: string): Promise<Erasure> {
  const request = { method: "POST", path: "/erasures", expects: "counts", body: JSON.stringify({ filter }) };
  return erasureOf(await backend.callErasures<ErasureJson>(request));
}

export async function getErasure(backend: Backend, id: number): Promise<Erasure> {
  const request = { method: "GET", path: `/erasures/${encodeURIComponent(id)}`, expects: "counts" };
  return erasureOf(await backend.callErasures<ErasureJson>(request));
}

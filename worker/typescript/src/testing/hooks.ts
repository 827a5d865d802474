// The failure hooks of the fake's jobs. The fake knows the hooks only from the handlers of `runAll`, so it notes each
// end, and enqueues the hook there.

import { type EndedJob, hookKindOf } from "../client/failure-hooks.js";
import { SUBJECT_HEADER } from "../client/options.js";
import { stringifyExactly, timeOrderedId } from "../common.js";
import type { Entry, MemoryBackend } from "./backend.js";

/** Ends a job without success. */
export function failJob(entry: Entry, state: EndedJob["state"], reason: string): void {
  const { job, recorded } = entry;
  Object.assign(job, { state, reason });
  if (job.ended || (state === "cancelled" && entry.skipsHook)) return;
  (entry.ends ??= []).push({ id: recorded.id, kind: job.kind, state, reason, group: recorded.group || null });
}

/** Enqueues a hook for each noted end of a job with one of these kinds. Returns whether there was any. */
export function startHooks(backend: MemoryBackend, kinds: ReadonlySet<string>): boolean {
  const count = backend.entries.size;
  for (const entry of backend.entries.values()) {
    const { job, recorded, ends, steps } = entry;
    if (!ends?.length || !kinds.has(job.kind)) continue;
    entry.isClosed = steps !== undefined && steps.onCancel !== "woken" && ["dead", "cancelled"].includes(job.state);
    const { queue, payload, priority, tags, subject } = recorded;
    const headers = Object.fromEntries(
      Object.entries(recorded.headers).filter(([name]) => name === SUBJECT_HEADER || !name.startsWith("windlass-")),
    );
    const outgoing = { kind: hookKindOf(job.kind), queue, payload, priority, tags, subject, headers };
    for (const ended of ends.splice(0)) {
      job.hook = timeOrderedId();
      backend.record({ id: job.hook, fields: {}, payload: stringifyExactly(payload), outgoing }).job.ended = ended;
    }
  }
  return backend.entries.size > count;
}

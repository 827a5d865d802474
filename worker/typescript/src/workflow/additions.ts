// Adds any number of jobs to a batch, in requests that can be repeated.

import { type Draft, jobDraftOf, type JobRequest } from "../client/draft.js";
import { BATCH_BYTES_MAX, BATCH_JOBS_MAX, type Producer } from "../client/producer.js";
import { canonicalJson, derivedId, hasCode } from "../common.js";
import { isTooLarge } from "../transport.js";
import type { Addition, NodeJob, WorkflowBackend } from "./backend.js";

/** The jobs for a batch: any iterable, also an asynchronous one, of the values that {@link JobType.job} returns. */
export type JobSource<Result = unknown> = Iterable<JobRequest<Result>> | AsyncIterable<JobRequest<Result>>;

/** `oldKey` is the idempotency key that versions before 0.1.2 gave the request, if they may have filled the batch. */
type Identity = Addition & { oldKey?: string };

/** Returns the identity of the next request, which has these jobs. */
export type Keys = (drafts: Draft[]) => Identity | Promise<Identity>;

interface Destination {
  producer: Producer;
  backend: WorkflowBackend;
  workflow: string;
  /** The workflow's name, if `workflow` is its id. */
  name?: string;
  node: string;
}

/**
 * Derives keys from `scope` and the jobs themselves. A key that only counted the requests would drop new jobs when a
 * repeated run skips some requests, as it does behind a saved step or cursor.
 */
export function keysByContent(scope: string, mayBeOld: boolean): Keys {
  const [current, old] = [contentKeys(scope, canonicalJson), contentKeys(scope, (json) => json)];
  return async (drafts) => ({ key: await current(drafts), ...(mayBeOld && { oldKey: await old(drafts) }) });
}

function contentKeys(scope: string, encode: (json: string) => string): (drafts: Draft[]) => Promise<string> {
  const seen = new Map<string, number>();
  return async (drafts) => {
    const lines = drafts.map(
      ({ options, kind, callerJson }) =>
        `\n${JSON.stringify([options.queue, options.group, kind])}${encode(callerJson)}`,
    );
    const digest = await derivedId(JSON.stringify(scope) + lines.join(""));
    const count = (seen.get(digest) ?? 0) + 1;
    seen.set(digest, count);
    return `${digest}.${count}`;
  };
}

/** Identifies jobs by their position, for a batch that has only one source. */
export function keysByPosition(): Keys {
  let jobs = 0;
  return ({ length }) => ({ offset: (jobs += length) - length });
}

/** Returns the job of a request after checking its payload. */
export async function checkedJob(request: JobRequest): Promise<Draft> {
  return jobDraftOf(request, "a batch").checked();
}

/** Returns the number of jobs in `source`. `check` may be replaced if the jobs have already been checked. */
export async function addAll(
  to: Destination,
  source: JobSource,
  keys: Keys,
  check: (request: JobRequest) => Draft | Promise<Draft> = checkedJob,
): Promise<number> {
  if (typeof source !== "object" || source === null || !(Symbol.iterator in source || Symbol.asyncIterator in source)) {
    throw new TypeError("the jobs of a batch must be an array or another iterable, as in [send.job(payload)]");
  }
  let drafts: Draft[] = [];
  let [count, bytes] = [0, 0];
  const flush = async (): Promise<void> => {
    const identity = await keys(drafts);
    await to.producer.sendToWorkflow(
      to.name ?? to.workflow,
      drafts,
      async (jobs) => (await wasAddedWithOldKey(to, jobs, identity)) || addInParts(to, jobs, identity),
    );
    [drafts, bytes] = [[], 0];
  };
  for await (const request of source) {
    const draft = await check(request);
    drafts.push(draft);
    count++;
    // Options do not count, because hooks and clocks change them, and a repeated run must form the same requests.
    bytes += draft.payloadBytes;
    if (drafts.length >= BATCH_JOBS_MAX || bytes >= BATCH_BYTES_MAX) await flush();
  }
  if (drafts.length > 0) await flush();
  return count;
}

/**
 * Earlier versions hashed the payloads with unsorted keys, and may have begun to fill this batch. The request for the
 * second position adds nothing: it is a duplicate if the batch knows the key, and otherwise leaves a gap.
 */
async function wasAddedWithOldKey(to: Destination, jobs: NodeJob[], { key, oldKey }: Identity): Promise<boolean> {
  if (oldKey === undefined || key === oldKey) return false;
  try {
    await to.backend.add(to.workflow, to.node, jobs.slice(0, 1), { key: oldKey, offset: 1 });
    return true;
  } catch (error) {
    if (!hasCode(error, "conflict", "queue_full")) throw error;
    return false;
  }
}

/**
 * Halves a request that could never be accepted, because of its size or of a queue's length limit. The halves keep the
 * key and have offsets, so another run may split the same jobs differently.
 */
async function addInParts(to: Destination, jobs: NodeJob[], { key, offset }: Addition): Promise<void> {
  try {
    await to.backend.add(to.workflow, to.node, jobs, { key, offset });
  } catch (error) {
    if (jobs.length === 1 || !isTooLarge(error)) throw error;
    const half = jobs.length >> 1;
    await addInParts(to, jobs.slice(0, half), { key, offset: offset ?? 0 });
    await addInParts(to, jobs.slice(half), { key, offset: (offset ?? 0) + half });
  }
}

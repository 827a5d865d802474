// Adds any number of jobs to a batch, in requests that can be repeated.

import { isTooLarge } from "../errors.js";
import { derivedId } from "../ids.js";
import { type Draft, draftOf, type JobRequest } from "../job-type.js";
import { BATCH_BYTES_MAX, BATCH_JOBS_MAX, checkPayload, type Producer } from "../producer.js";
import type { NodeJob, WorkflowBackend } from "./backend.js";

export type JobSource<Result = unknown> = Iterable<JobRequest<Result>> | AsyncIterable<JobRequest<Result>>;

/** Returns the idempotency key of the next request, which has these jobs. */
export type Keys = (drafts: Draft[]) => string | Promise<string>;

export interface Destination {
  producer: Producer;
  backend: WorkflowBackend;
  workflow: string;
  node: string;
}

/**
 * Derives keys from `scope` and the jobs themselves. A key that only counted the requests would drop new jobs when a
 * repeated run skips some requests, as it does behind a saved step or cursor.
 */
export function keysByContent(scope: string): Keys {
  const seen = new Map<string, number>();
  return async (drafts) => {
    const lines = drafts.map(({ options, kind, json }) => `\n${JSON.stringify([options.queue, options.group, kind])}${json}`);
    const digest = await derivedId(JSON.stringify(scope) + lines.join(""));
    const count = (seen.get(digest) ?? 0) + 1;
    seen.set(digest, count);
    return `${digest}.${count}`;
  };
}

/** Returns the job of a request after checking its payload. */
export async function checkedJob(request: JobRequest): Promise<Draft> {
  const draft = draftOf(request);
  if (draft.options.queue === undefined) throw new TypeError("a batch takes jobs; send a message with publish()");
  await checkPayload(draft);
  return draft;
}

/** Returns the number of jobs in `source`. `check` may be replaced if the jobs have already been checked. */
export async function addAll(to: Destination, source: JobSource, keys: Keys, check: (request: JobRequest) => Draft | Promise<Draft> = checkedJob): Promise<number> {
  if (typeof source !== "object" || source === null || !(Symbol.iterator in source || Symbol.asyncIterator in source)) {
    throw new TypeError("the jobs of a batch must be an array or another iterable, as in [send.job(payload)]");
  }
  let drafts: Draft[] = [];
  let [count, bytes] = [0, 0];
  const flush = async (): Promise<void> => {
    const key = await keys(drafts);
    await to.producer.sendToWorkflow(to.workflow, drafts, (jobs) => addInParts(to, jobs, key));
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

/** Halves a request that could never be accepted, because of its size or of a queue's length limit. */
async function addInParts(to: Destination, jobs: NodeJob[], key: string): Promise<void> {
  try {
    await to.backend.add(to.workflow, to.node, jobs, key);
  } catch (error) {
    if (jobs.length === 1 || !isTooLarge(error)) throw error;
    await addInParts(to, jobs.slice(0, jobs.length >> 1), `${key}a`);
    await addInParts(to, jobs.slice(jobs.length >> 1), `${key}b`);
  }
}

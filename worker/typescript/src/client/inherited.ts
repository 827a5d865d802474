// Decides which headers a new job inherits from the running one.

import { callingJobs } from "../transport.js";
import { SUBJECT_HEADER, withHeader } from "./options.js";
import type { OutgoingJob } from "./producer.js";

const UNIQUE_HEADER = "windlass-unique";

/** Gives a job the subject of the running jobs, if they have the same one. */
export function asEnqueuedByCaller(job: OutgoingJob): OutgoingJob {
  const jobs = callingJobs();
  const subject = jobs[0]?.headers[SUBJECT_HEADER];
  const isShared = subject && jobs.every(({ headers }) => headers[SUBJECT_HEADER] === subject);
  if (isShared && job.headers?.[SUBJECT_HEADER] === undefined) job.subject ??= subject;
  return dropForwardedUnique(job);
}

/**
 * A handler that passes on `job.headers` would give its own unique option to jobs of another kind, and the server would
 * skip some of them.
 */
function dropForwardedUnique(job: OutgoingJob): OutgoingJob {
  const value = job.headers?.[UNIQUE_HEADER];
  if (value === undefined) return job;
  const sources = callingJobs().filter(({ headers }) => headers[UNIQUE_HEADER] === value);
  const isForwarded = sources.length > 0 && sources.every(({ kind }) => kind !== job.kind);
  // A hook may have assigned the running job's own object, which must not change.
  if (isForwarded || job.unique !== undefined) job.headers = withHeader(job.headers, UNIQUE_HEADER);
  return job;
}

// Gives each call of a handler its own Sentry scope, and sends one event for each failed attempt.

import type { Job } from "../client/handler.js";
import { isError, messageOf } from "../common.js";

interface Scope {
  setTags(tags: Record<string, string>): unknown;
  setTransactionName(name: string): unknown;
  setContext(name: string, context: Record<string, unknown>): unknown;
  setFingerprint(fingerprint: string[]): unknown;
  addEventProcessor(processor: <Event extends { fingerprint?: string[] }>(event: Event) => Event): unknown;
  clearBreadcrumbs(): unknown;
}

/**
 * The type of the option `sentry`. Pass the whole module `@sentry/node` (8 or later), of which Windlass uses these
 * parts.
 */
export interface Sentry {
  /** Gives each call of a handler its own scope. */
  withIsolationScope<Value>(run: (scope: Scope) => Value): Value;
  /** Sends the event of a failed attempt. */
  captureException(error: unknown, hint?: object): unknown;
  /** Sends the buffered events. */
  flush(timeoutMs?: number): PromiseLike<unknown>;
}

export function checkSentry(sentry: Sentry | undefined): void {
  if (
    sentry !== undefined &&
    (typeof sentry?.withIsolationScope !== "function" || typeof sentry.captureException !== "function")
  ) {
    throw new TypeError('sentry must be the whole module, as in: import * as sentry from "@sentry/node"');
  }
}

const tagsOf = ({ kind, queue }: Job): Record<string, string> => ({ "windlass.kind": kind, "windlass.queue": queue });

const contextOf = ({ id, attempt, maxAttempts, group }: Job): Record<string, unknown> => ({
  id,
  attempt,
  max_attempts: maxAttempts,
  group,
});

/**
 * Sentry's default integration `Dedupe` drops an event that equals the one before, even if it is of another job. A part
 * of the fingerprint tells them apart, and is removed afterwards, so that it does not affect the grouping into issues.
 */
const MARK = "windlass attempt ";
const markOf = ({ id, attempt }: Job): string[] => [`${MARK}${id} ${attempt}`];

function withoutMarks<Event extends { fingerprint?: string[] }>(event: Event): Event {
  const fingerprint = event.fingerprint?.filter((part) => !String(part).startsWith(MARK));
  return { ...event, fingerprint: fingerprint?.length ? fingerprint : undefined };
}

/** Runs a call in a scope of its own, so that the user, tags and breadcrumbs of concurrent jobs stay apart. */
export function inScope<Value>(sentry: Sentry, job: Job, run: () => Value): Value {
  return sentry.withIsolationScope((scope) => {
    scope.clearBreadcrumbs();
    scope.setTags(tagsOf(job));
    scope.setTransactionName(job.kind);
    scope.setContext("job", contextOf(job));
    scope.setFingerprint(markOf(job));
    scope.addEventProcessor(withoutMarks);
    return run();
  });
}

/**
 * The errors that were sent. Sentry drops an object that it has seen, but several attempts can fail with the same one.
 */
const sent = new WeakSet<Error>();

/** Sends the event of a failed attempt. The payload is left out, because it may contain personal data. */
export function capture(sentry: Sentry, job: Job, thrown: unknown): void {
  let error = thrown;
  if (isError(thrown) && sent.has(thrown))
    error = Object.assign(new Error(messageOf(thrown), { cause: thrown.cause }), {
      name: thrown.name,
      stack: thrown.stack,
    });
  else if (isError(thrown)) sent.add(thrown);
  sentry.captureException(error, {
    mechanism: { type: "windlass", handled: false },
    captureContext: { tags: tagsOf(job), contexts: { job: contextOf(job) }, fingerprint: markOf(job) },
  });
}

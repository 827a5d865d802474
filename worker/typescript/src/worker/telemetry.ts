// Reports the attempts of one call to OpenTelemetry and Sentry.

import { AsyncResource } from "node:async_hooks";
import type { Handler, Source } from "../client/handler.js";
import type { Producer } from "../client/producer.js";
import { within } from "../common.js";
import { capture, inScope } from "../telemetry/sentry.js";
import type { Span } from "../telemetry/spans.js";
import type { Outcome } from "./attempt.js";
import type { RunningJob } from "./running-job.js";

/** How long a job process waits for its events and spans to be sent. */
const FLUSH_MS_MAX = 1_000;

export class Telemetry {
  readonly #producer: Producer;
  readonly #isMany: boolean;
  /** The jobs whose outcome has not been recorded, with their spans. */
  readonly #open: Map<RunningJob, Span | undefined>;
  /** Runs a function in the Sentry scope of the call, wherever the outcome becomes known. */
  #inScope: (run: () => void) => void = (run) => run();
  #batch: Span | undefined;
  #firstFailure: { error: unknown } | undefined;

  /**
   * Returns undefined if the application uses neither OpenTelemetry nor Sentry. Pass `startedAt` for a call
   * that has already ended.
   */
  static of(handler: Handler, jobs: RunningJob[], startedAt?: Date): Telemetry | undefined {
    const { spans, options } = handler.source.producer;
    return spans || options.sentry ? new Telemetry(handler, jobs, startedAt) : undefined;
  }

  private constructor({ source: { producer }, many }: Handler, jobs: RunningJob[], startedAt: Date | undefined) {
    this.#producer = producer;
    this.#isMany = many !== undefined;
    this.#open = new Map(jobs.map((job) => [job, producer.spans?.process(job, startedAt)]));
    for (const job of jobs) job.telemetry = this;
    const { sentry } = producer.options;
    if (sentry) this.#inScope = inScope(sentry, jobs[0], () => AsyncResource.bind((run: () => void) => run()));
  }

  /** Runs the handler of these jobs in the scope and the span of the call. */
  inside(jobs: RunningJob[], run: () => unknown): unknown {
    const { spans } = this.#producer;
    if (spans && this.#isMany)
      this.#batch = spans.batch(
        jobs[0],
        jobs.map((job) => this.#open.get(job) as Span),
      );
    return this.#within(this.#batch ?? this.#open.get(jobs[0]), run);
  }

  #within(span: Span | undefined, run: () => unknown): unknown {
    let returned: unknown;
    this.#inScope(() => (returned = span ? this.#producer.spans?.inside(span, run) : run()));
    return returned;
  }

  /**
   * Records the outcome of a job. Only the first call counts, because an abandoned handler may still return
   * later.
   */
  end(job: RunningJob, outcome: Outcome): void {
    const span = this.#open.get(job);
    if (!this.#open.delete(job)) return;
    const { spans } = this.#producer;
    const { sentry } = this.#producer.options;
    const failure = !outcome.ok && job.countsAsFailure(outcome.error) ? outcome : undefined;
    try {
      if (sentry && failure) this.#within(span, () => capture(sentry, job, failure.error));
    } catch {
      // A failure of Sentry must not keep the outcome from being reported.
    }
    if (span) spans?.end(span, failure);
    if (!this.#batch) return;
    this.#firstFailure ??= failure;
    if (this.#open.size === 0) spans?.end(this.#batch, this.#firstFailure);
  }
}

/** Sends the buffered events and spans, because the process may be killed next. */
export async function flushTelemetry({ producer }: Source): Promise<void> {
  const flushes = [async () => producer.options.sentry?.flush(FLUSH_MS_MAX), async () => producer.spans?.flush()];
  await within(Promise.allSettled(flushes.map((flush) => flush())), FLUSH_MS_MAX);
}

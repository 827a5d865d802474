// Creates the OpenTelemetry spans `enqueue`, `wait`, `process` and `batch`, with the API that the application passes
// in.

import type { Job } from "../client/handler.js";
import type { OutgoingJob } from "../client/producer.js";
import { isError, messageOf, Snooze } from "../common.js";

/** A job that waits longer begins its own trace, because tracing systems expect traces to be short. */
const SAME_TRACE_MS_MAX = 60_000;
/** The limit for the description of a failed span. The span's event has the whole error. */
const DESCRIPTION_LENGTH_MAX = 500;
/** Versions after 00 may append fields. */
const TRACEPARENT =
  /^(?!ff)(?!00-.{53})[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(?:-|$)/;

interface SpanContext {
  traceId: string;
  spanId: string;
  traceFlags: number;
  traceState?: { serialize(): string };
}

export interface Span {
  spanContext(): SpanContext;
  setAttribute(key: string, value: string): unknown;
  setStatus(status: { code: number; message?: string }): unknown;
  recordException(error: Error): void;
  end(): void;
}

/**
 * The type of the option `opentelemetry`. Pass the whole module `@opentelemetry/api` (1.1 or later), of which Windlass
 * uses these parts.
 */
export interface OpenTelemetry {
  /** The parent of a span that begins a trace. */
  ROOT_CONTEXT: unknown;
  /** The kinds of the spans of enqueues and attempts. */
  SpanKind: { PRODUCER: number; CONSUMER: number };
  /** The status of a refused enqueue or a failed attempt. */
  SpanStatusCode: { ERROR: number };
  /** Parses the header `tracestate` of a job. */
  createTraceState(header?: string): { serialize(): string };
  /** Reads the caller's context, and sets that of a handler. */
  context: { active(): unknown; with(context: unknown, run: () => unknown): unknown };
  /** Creates the spans. */
  trace: {
    getTracer(name: string): { startSpan(name: string, options?: unknown, context?: unknown): Span };
    getTracerProvider?(): unknown;
    setSpan(context: unknown, span: Span): unknown;
    setSpanContext(context: unknown, span: SpanContext): unknown;
  };
}

/** The error of a job or call that has failed. It is wrapped, because `undefined` can be thrown too. */
type Failure = { error: unknown } | undefined;

export class Spans {
  readonly #api: OpenTelemetry;
  readonly #url: () => string | undefined;
  #server: { url: string; attributes: object } | undefined;

  /** `url` returns the address of the server, which is known only at first use. */
  constructor(api: OpenTelemetry, url: () => string | undefined) {
    if (typeof api?.trace?.getTracer !== "function" || typeof api.createTraceState !== "function") {
      throw new TypeError(
        'opentelemetry must be the whole module, as in: import * as opentelemetry from "@opentelemetry/api"',
      );
    }
    this.#api = api;
    this.#url = url;
  }

  /** Starts the span of an outgoing job or message. Also returns the W3C headers that refer to the span. */
  enqueue(job: OutgoingJob, id: string | undefined): [Span, Record<string, string>] {
    const attributes = { ...(id !== undefined && { "messaging.message.id": id }), "messaging.operation.type": "send" };
    const span = this.#start(
      "enqueue",
      job,
      attributes,
      { kind: this.#api.SpanKind.PRODUCER },
      this.#api.context.active(),
    );
    const { traceId, spanId, traceFlags, traceState } = span.spanContext();
    const traceparent = `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, "0")}`;
    const tracestate = traceState?.serialize();
    // Without a tracer provider, the ids are zero.
    return [span, TRACEPARENT.test(traceparent) ? { traceparent, ...(tracestate && { tracestate }) } : {}];
  }

  /**
   * Starts the span of an attempt. If it continues the trace of the enqueue, also records the wait, unless the attempt
   * began at `startTime`.
   */
  process(job: Job, startTime?: Date): Span {
    const { ROOT_CONTEXT, SpanKind, trace } = this.#api;
    const attributes = { "messaging.message.id": job.id, "windlass.job.attempt": job.attempt };
    const enqueue = this.#contextIn(job.headers);
    const [now, enqueuedAt] = [Date.now(), job.enqueuedAt.getTime()];
    let parent = ROOT_CONTEXT;
    if (enqueue && job.attempt === 1 && now - enqueuedAt <= SAME_TRACE_MS_MAX) {
      parent = trace.setSpanContext(ROOT_CONTEXT, enqueue);
      // The server's clock may be ahead of this one.
      if (!startTime)
        this.#start("wait", job, attributes, { startTime: new Date(Math.min(enqueuedAt, now)) }, parent).end();
    }
    const options = { kind: SpanKind.CONSUMER, startTime, links: enqueue ? [{ context: enqueue }] : [] };
    return this.#start("process", job, { ...attributes, "messaging.operation.type": "process" }, options, parent);
  }

  /** Starts the span of a call of a handler for many jobs. It begins a trace, and links to each job's. */
  batch(first: Job, jobs: Span[]): Span {
    const links = jobs.map((job) => ({ context: job.spanContext() }));
    return this.#start(
      "batch",
      first,
      { "messaging.batch.message_count": jobs.length },
      { links },
      this.#api.ROOT_CONTEXT,
    );
  }

  inside(span: Span, run: () => unknown): unknown {
    const { context, trace } = this.#api;
    return context.with(trace.setSpan(context.active(), span), run);
  }

  end(span: Span, failure: Failure): void {
    try {
      if (failure && !(failure.error instanceof Snooze)) {
        const { error } = failure;
        span.setStatus({
          code: this.#api.SpanStatusCode.ERROR,
          message: messageOf(error).slice(0, DESCRIPTION_LENGTH_MAX),
        });
        span.setAttribute("error.type", isError(error) ? error.name : "_OTHER");
        if (isError(error)) span.recordException(error);
      }
    } catch {
      // A thrown value whose properties throw must not keep the outcome from being reported.
    }
    span.end();
  }

  /** Exports the spans that have ended. The API has no method for this, but the providers of the SDK do. */
  async flush(): Promise<void> {
    const provider = this.#api.trace.getTracerProvider?.() as
      { getDelegate?(): { forceFlush?(): Promise<void> } } | undefined;
    await provider?.getDelegate?.().forceFlush?.();
  }

  #contextIn({ traceparent = "", tracestate }: Job["headers"]): (SpanContext & { isRemote: true }) | undefined {
    const [, traceId, spanId, flags] = TRACEPARENT.exec(traceparent.trim()) ?? [];
    if (!traceId) return undefined;
    return {
      traceId,
      spanId,
      traceFlags: parseInt(flags, 16),
      traceState: this.#api.createTraceState(tracestate),
      isRemote: true,
    };
  }

  #serverAttributes(): object | undefined {
    const url = this.#url();
    if (url === undefined) return undefined;
    if (url !== this.#server?.url) {
      const { hostname, port, protocol } = new URL(url);
      this.#server = {
        url,
        attributes: {
          "server.address": hostname.replace(/^\[|\]$/g, ""),
          "server.port": Number(port || (protocol === "https:" ? 443 : 80)),
        },
      };
    }
    return this.#server.attributes;
  }

  #start(operation: string, { kind, queue }: Job | OutgoingJob, more: object, options: object, parent: unknown): Span {
    const attributes = {
      "messaging.system": "windlass",
      "messaging.operation.name": operation,
      "messaging.destination.name": queue ?? kind,
      "windlass.job.kind": kind,
      ...this.#serverAttributes(),
      ...more,
    };
    return this.#api.trace.getTracer("windlass").startSpan(`${operation} ${kind}`, { ...options, attributes }, parent);
  }
}

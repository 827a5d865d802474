//! Creates the spans `enqueue`, `wait`, `process` and `batch` with the global tracer provider.

use std::fmt::Display;
use std::time::SystemTime;

use opentelemetry_0_33::trace::{
    FutureExt, Link, Span as _, SpanBuilder, SpanKind, Status, TraceContextExt, Tracer, WithContext,
};
use opentelemetry_0_33::{Context, KeyValue, global};
use windlass_protocol::failure::headline;
use windlass_protocol::job::JobSpec;
use windlass_protocol::time::Timestamp;
use windlass_protocol::wire::Delivery;

use super::trace_headers;
use crate::job::now;

/// A job that waits longer begins its own trace, because tracing systems expect traces to be short.
const SAME_TRACE_MS_MAX: u64 = 60_000;

/// A span, which ends at the latest when it is dropped. It is `None` if no span is wanted.
pub(crate) struct Span(Option<Context>);

impl Span {
    /// Returns the caller's span, in order to continue it on another thread or to link to it.
    pub(crate) fn current() -> Span {
        Span(Some(Context::current()))
    }

    /// Starts the span of an outgoing job or message, and writes it into the headers. A job that already has
    /// a trace context keeps it and gets no span.
    pub(crate) fn enqueue(destination: &str, job: &mut JobSpec) -> Span {
        if trace_headers::are_set(job) {
            return Span(None);
        }
        let id = job.id.map(|id| KeyValue::new("messaging.message.id", id.to_string()));
        let more = id.into_iter().chain([KeyValue::new("messaging.operation.type", "send")]);
        let span = builder("enqueue", destination, &job.kind, more).with_kind(SpanKind::Producer);
        let context = start(span, &Context::current());
        trace_headers::write(context.span().span_context(), job);
        Span(Some(context))
    }

    /// Starts the span of an attempt. If it continues the trace of the enqueue, also records the wait.
    pub(crate) fn process(job: &Delivery) -> Span {
        let of_job = |operation, more: Option<KeyValue>| {
            let id = KeyValue::new("messaging.message.id", job.id.to_string());
            let attempt = KeyValue::new("windlass.job.attempt", i64::from(job.attempt));
            builder(operation, job.queue.as_str(), &job.kind, [id, attempt].into_iter().chain(more))
        };
        let mut span = of_job("process", Some(KeyValue::new("messaging.operation.type", "process")))
            .with_kind(SpanKind::Consumer);
        let mut parent = Context::new();
        if let Some(enqueue) = trace_headers::read(&job.headers) {
            span = span.with_links(vec![Link::with_context(enqueue.clone())]);
            let now = now();
            if continues_trace(job, now) {
                parent = parent.with_remote_span_context(enqueue);
                // The server's clock may be ahead of this one.
                let wait = of_job("wait", None).with_start_time(SystemTime::from(job.enqueued_at.min(now)));
                tracer().build_with_context(wait, &parent).end();
            }
        }
        Span(Some(start(span, &parent)))
    }

    /// Starts the span of a call of a handler for many jobs. It begins a trace, and links to each job's.
    pub(crate) fn batch(first: &Delivery, jobs: &[Span]) -> Span {
        let contexts = jobs.iter().filter_map(|job| job.0.as_ref());
        let links = contexts.map(|job| Link::with_context(job.span().span_context().clone())).collect();
        let count = i64::try_from(jobs.len()).unwrap_or(i64::MAX);
        let count = KeyValue::new("messaging.batch.message_count", count);
        let span = builder("batch", first.queue.as_str(), &first.kind, [count]).with_links(links);
        Span(Some(start(span, &Context::new())))
    }

    /// Calls a function with this span as the current one.
    pub(crate) fn in_scope<R>(&self, work: impl FnOnce() -> R) -> R {
        let _attached = self.0.clone().map(Context::attach);
        work()
    }

    /// Makes this span the current one whenever the future is polled.
    pub(crate) fn around<F: Future>(&self, work: F) -> WithContext<F> {
        work.with_context(self.0.clone().unwrap_or_default())
    }

    /// Ends the span, even if a handler that did not stop still refers to it.
    pub(crate) fn end(self, error: Option<impl Display>) {
        let Some(context) = self.0 else { return };
        let span = context.span();
        if let Some(error) = error {
            // Errors have no type at this point, and the conventions have this value for that case.
            span.set_attribute(KeyValue::new("error.type", "_OTHER"));
            span.set_status(Status::error(headline(&error.to_string()).to_owned()));
        }
        span.end();
    }
}

fn continues_trace(job: &Delivery, now: Timestamp) -> bool {
    job.attempt == 1 && now.since_ms(job.enqueued_at) <= SAME_TRACE_MS_MAX
}

/// The tracer is not cached, because the application may set its provider after the first job.
fn tracer() -> global::BoxedTracer {
    global::tracer("windlass")
}

fn start(span: SpanBuilder, parent: &Context) -> Context {
    parent.with_span(tracer().build_with_context(span, parent))
}

fn builder(
    operation: &'static str,
    destination: &str,
    kind: &str,
    more: impl IntoIterator<Item = KeyValue>,
) -> SpanBuilder {
    let common = [
        KeyValue::new("messaging.system", "windlass"),
        KeyValue::new("messaging.operation.name", operation),
        KeyValue::new("messaging.destination.name", destination.to_owned()),
        KeyValue::new("windlass.job.kind", kind.to_owned()),
    ];
    SpanBuilder::from_name(format!("{operation} {kind}")).with_attributes(common.into_iter().chain(more))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_test::delivery;

    #[test]
    fn only_a_first_attempt_within_a_minute_continues_the_trace() {
        let job = Delivery { attempt: 1, enqueued_at: Timestamp(1_000), ..delivery(1, "k", "null") };
        let continues = |ms| continues_trace(&job, Timestamp(ms));
        assert_eq!([0, 1_000, 61_000, 61_001].map(continues), [true, true, true, false]);
        assert!(!continues_trace(&Delivery { attempt: 2, ..job }, Timestamp(1_000)));
    }
}

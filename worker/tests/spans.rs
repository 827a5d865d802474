//! Tests the OpenTelemetry spans. They need their own binary, because the global tracer provider adds headers
//! to the jobs of all tests in the process. Each test uses its own job kinds.

use std::sync::LazyLock;
use std::time::Duration;

use opentelemetry_0_33::trace::{
    FutureExt, SpanId, SpanKind, Status, TraceContextExt, Tracer, TracerProvider,
};
use opentelemetry_0_33::{Context, global};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tracing::Instrument;
use tracing_subscriber::prelude::*;
use windlass_worker::testing::{Fake, perform, perform_attempt, perform_many};
use windlass_worker::{Job, JobCtx, Many, Message, Verdict, Worker, WorkerBuilder, outbox};

const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b9c7c989f97918e1-01";

static EXPORTER: LazyLock<(InMemorySpanExporter, SdkTracerProvider)> = LazyLock::new(|| {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    global::set_tracer_provider(provider.clone());
    (exporter, provider)
});

fn worker() -> WorkerBuilder {
    LazyLock::force(&EXPORTER);
    Worker::builder("127.0.0.1:7421")
}

fn job(kind: &str) -> Job {
    Job::new(kind, &()).expect("JSON")
}

fn spans(name: &str) -> Vec<SpanData> {
    let all = EXPORTER.0.get_finished_spans().expect("the exporter is open");
    all.into_iter().filter(|span| span.name == name).collect()
}

fn span(name: &str) -> SpanData {
    let mut found = spans(name);
    assert_eq!(found.len(), 1, "{name}");
    found.remove(0)
}

fn id(span: &SpanData) -> SpanId {
    span.span_context.span_id()
}

fn links(span: &SpanData) -> Vec<SpanId> {
    span.links.iter().map(|link| link.span_context.span_id()).collect()
}

fn attribute(span: &SpanData, key: &str) -> String {
    span.attributes.iter().find(|pair| pair.key.as_str() == key).expect(key).value.to_string()
}

fn traceparent(span: &SpanData) -> String {
    format!("00-{}-{}-0", span.span_context.trace_id(), id(span))
}

#[tokio::test]
async fn request_job_and_child_job_are_one_trace() {
    let worker = worker()
        .handle("order", async |running: JobCtx| running.enqueue(job("receipt")).await.map(drop))
        .handle_blocking("receipt", || {
            global::tracer("shop").in_span("render", |_| Verdict::dead("no\nfont"))
        })
        .build();
    let fake = Fake::new();
    let request = Context::current_with_span(global::tracer("shop").start("request"));
    let order =
        fake.client().enqueue(job("order").queue("shop")).with_context(request).await.expect("stored");
    fake.run_all(&worker).await.expect("a good worker");

    let chain = ["request", "enqueue order", "process order", "enqueue receipt", "process receipt", "render"]
        .map(span);
    for pair in chain.windows(2) {
        assert_eq!(pair[1].parent_span_id, id(&pair[0]), "{}", pair[1].name);
        assert_eq!(pair[1].span_context.trace_id(), pair[0].span_context.trace_id());
    }
    let [_, enqueue, process, _, failed, _] = &chain;
    assert_eq!((&enqueue.span_kind, &process.span_kind), (&SpanKind::Producer, &SpanKind::Consumer));
    assert_eq!((links(process), span("wait order").parent_span_id), (vec![id(enqueue)], id(enqueue)));
    for span in [enqueue, process] {
        assert_eq!(attribute(span, "messaging.message.id"), order.id.to_string());
        assert_eq!(attribute(span, "messaging.destination.name"), "shop");
    }
    assert_eq!((&process.status, &failed.status), (&Status::Unset, &Status::error("no")));
}

#[tokio::test]
async fn retry_begins_a_trace_that_links_to_the_enqueue() {
    let worker = worker().handle("again", async || Verdict::Snooze(Duration::from_secs(1))).build();
    perform_attempt(&worker, job("again").header("traceparent", PARENT), 2).await.expect("a good worker");
    let process = span("process again");
    assert!(!PARENT.contains(&process.span_context.trace_id().to_string()));
    assert_eq!(links(&process), [SpanId::from(0xb9c7_c989_f979_18e1)]);
    assert_eq!((process.parent_span_id, &process.status), (SpanId::INVALID, &Status::Unset));
    assert_eq!(attribute(&process, "windlass.job.attempt"), "2");
    assert_eq!(spans("wait again"), []);
}

#[tokio::test]
async fn job_with_its_own_trace_context_keeps_it() {
    let worker = worker().handle("own", async |job: JobCtx| Verdict::result(job.headers())).build();
    let fake = Fake::new();
    fake.client().enqueue(job("own").header("traceparent", PARENT)).await.expect("stored");
    let done = fake.run_all(&worker).await.expect("a good worker");
    assert_eq!(done[0].verdict, Verdict::result(&[("traceparent", PARENT)]));
    assert_eq!(spans("enqueue own"), []);
    assert!(PARENT.contains(&span("process own").span_context.trace_id().to_string()));
}

#[tokio::test]
async fn bulk_jobs_messages_and_outbox_rows_have_enqueue_spans() {
    let worker = worker().handle("bulk", async || ()).build();
    let fake = Fake::new();
    fake.client().enqueue_many([job("bulk"), job("bulk")]).await.expect("stored");
    fake.run_all(&worker).await.expect("a good worker");
    let parents: Vec<_> = spans("process bulk").iter().map(|span| span.parent_span_id).collect();
    assert_eq!((parents.len(), &parents), (2, &spans("enqueue bulk").iter().map(id).collect()));

    let error = fake.client().publish("a.refused", &1).await.expect_err("the fake cannot publish");
    assert_eq!(span("enqueue a.refused").status, Status::error(error.to_string()));

    let rows = [outbox::row(job("row")), outbox::row(Message::of("a.row", job("a.row")))];
    for (row, name) in rows.into_iter().zip(["enqueue row", "enqueue a.row"]) {
        let (row, span) = (row.expect("a valid row"), span(name));
        assert!(row.job.contains(&traceparent(&span)), "{}", row.job);
        assert_eq!(attribute(&span, "messaging.message.id"), row.id);
    }
}

#[tokio::test]
async fn handler_for_many_jobs_runs_in_a_span_that_links_to_each_job() {
    let index = async |_: Vec<()>| {
        global::tracer("shop").in_span("bulk index", |_| vec![Verdict::done(), Verdict::retry("too large")])
    };
    let worker = worker().handle_many("index", Many::new().max_wait(Duration::from_secs(60)), index).build();
    perform_many(&worker, [job("index"), job("index")]).await.expect("a good worker");
    let (batch, jobs) = (span("batch index"), spans("process index"));
    assert_eq!((span("bulk index").parent_span_id, links(&batch).len()), (id(&batch), 2));
    assert!(jobs.iter().all(|job| links(&batch).contains(&id(job))));
    assert_eq!(jobs.iter().filter(|job| job.status == Status::error("too large")).count(), 1);
    assert_eq!(batch.status, Status::error("too large"));
}

#[tokio::test]
async fn spans_of_the_tracing_crate_join_the_trace() {
    let worker = worker().handle("mixed", async || tracing::info_span!("query").in_scope(|| ())).build();
    // With a single subscriber, a thread that has none would disable the span `job` for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let layer = tracing_opentelemetry::layer().with_tracer(EXPORTER.1.tracer("shop"));
    let _subscribed = tracing_subscriber::registry().with(layer).set_default();
    let fake = Fake::new();
    fake.client().enqueue(job("mixed")).instrument(tracing::info_span!("checkout")).await.expect("stored");
    fake.run_all(&worker).await.expect("a good worker");
    for pair in ["checkout", "enqueue mixed", "process mixed", "job", "query"].map(span).windows(2) {
        assert_eq!(pair[1].parent_span_id, id(&pair[0]), "{}", pair[1].name);
    }
}

#[tokio::test]
async fn job_without_a_valid_trace_context_begins_a_trace() {
    let worker = worker().handle("plain", async || ()).build();
    perform(&worker, job("plain").header("traceparent", "00-1-2-01")).await.expect("a good worker");
    let process = span("process plain");
    assert_eq!((process.parent_span_id, links(&process)), (SpanId::INVALID, vec![]));
}

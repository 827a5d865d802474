//! The fake node's responses to the requests for searches, failures, history, alerts and connections.

use std::collections::BTreeMap;

use windlass_core::failure::Cause;
use windlass_core::filter::Filter;
use windlass_core::job::JobState;
use windlass_core::requests::{
    Alert, AlertCode, Annotation, ApiError, ConnectionView, ErrorCode, FailureId, FailureList, FailureQuery,
    FailureView, JobSummary, JobView, KindSeries, Percentiles, QueueStatus, QueueTrend, Request, Response,
    ScanProgress, SeriesPoint, SeriesView, SummaryQuery, ops,
};
use windlass_core::requests::{Erasure, ErasureCounts};
use windlass_core::time::Timestamp;

use super::fake::FakeData;
use super::made::{HOSTILE, now};

/// The error of the failed attempts in the sample data.
pub(crate) const ERROR: &str = "smtp: 451 4.7.1 greylisted, try again later\n  at mailer::deliver (src/mail.rs:214)\n  at mailer::handle (src/main.rs:58)";
const PAGE: usize = 50;
const MINUTE_MS: u64 = 60_000;

/// Returns the id of a failure in the sample data.
pub(crate) fn failure_id() -> FailureId {
    Cause::new("send_email", ERROR).id()
}

/// Returns `None` for all other requests.
pub(crate) fn respond(data: &FakeData, request: &Request) -> Option<Result<Response, ApiError>> {
    let missing = || ApiError::new(ErrorCode::NotFound, "there is no such thing");
    Some(match request {
        Request::GetQueue(ops::GetQueue { queue }) => {
            let view = data.queues().into_iter().find(|view| view.name == *queue).ok_or_else(missing);
            view.map(|queue| {
                Response::Queue(Box::new(QueueStatus { queue, waits_because: None, growth_per_minute: None }))
            })
        }
        Request::SummarizeJobs(query) => Ok(Response::Summary(Box::new(summary(data, query)))),
        Request::ListFailures(query) => match failures(data, query) {
            list if query.id.is_some() && list.failures.is_empty() => Err(missing()),
            list => Ok(Response::Failures(Box::new(list))),
        },
        Request::PurgeQueue(_) => Ok(Response::Done(ops::Done { count: 0 })),
        Request::GetSeries(_) => Ok(Response::Series(Box::new(series(data)))),
        Request::GetQueueDefaults | Request::ChangeQueueDefaults(_) => {
            Ok(Response::QueueDefaults(Box::default()))
        }
        Request::GetUsage => Ok(Response::Usage(Box::default())),
        Request::AddAnnotation(_) => Ok(Response::Done(ops::Done { count: 1 })),
        Request::ListConnections => Ok(Response::Connections(vec![ConnectionView {
            protocol: "amqp".to_owned(),
            address: "127.0.0.1:51234".to_owned(),
            client: HOSTILE.to_owned(),
            token: None,
            connected_at: Timestamp(now().0 / MINUTE_MS * MINUTE_MS),
            worker: false,
        }])),
        other => Ok(Response::Json(json_result(data, other)?.to_string())),
    })
}

fn scan(data: &FakeData) -> ScanProgress {
    let total = data.jobs.len() as u64;
    let scanned = data.scanned.unwrap_or(total);
    ScanProgress { complete: scanned == total, scanned, total, started_at: now() }
}

fn summary(data: &FakeData, query: &SummaryQuery) -> JobSummary {
    let filter = Filter::parse(&query.filter).expect("the dashboard has validated the filter");
    let found: Vec<&JobView> = data.jobs.values().rev().filter(|view| filter.matches(view, now())).collect();
    let mut summary = JobSummary { scan: scan(data), ..JobSummary::default() };
    found.iter().for_each(|view| *summary.counts.entry(view.state).or_default() += 1);
    let start = query.cursor.as_ref().and_then(|cursor| cursor.parse().ok()).unwrap_or(0);
    summary.next = (found.len() > start + PAGE).then(|| (start + PAGE).to_string());
    summary.jobs = found.into_iter().skip(start).take(PAGE).cloned().collect();
    summary
}

fn failures(data: &FakeData, query: &FailureQuery) -> FailureList {
    let mut all = BTreeMap::new();
    let failed = data.jobs.values().filter(|job| matches!(job.state, JobState::Dead | JobState::Retrying));
    for job in failed.filter(|job| query.queue.as_ref().is_none_or(|queue| job.queue == *queue)) {
        let cause = Cause::new(&job.kind, job.last_error().unwrap_or_default());
        let view = all.entry(cause.id()).or_insert_with(|| FailureView {
            id: cause.id(),
            kind: cause.kind.clone(),
            error: cause.error.clone(),
            queues: vec![job.queue.clone()],
            dead: 0,
            retrying: 0,
            attempts: 0,
            trend: vec![0.0, 0.5, 2.0],
            last_at: job.enqueued_at,
            new: false,
            jobs: Vec::new(),
        });
        *if job.state == JobState::Dead { &mut view.dead } else { &mut view.retrying } += 1;
        view.attempts += u64::from(job.attempt);
        view.jobs.extend((query.id.is_some() && view.jobs.len() < 10).then(|| job.clone()));
    }
    let failures = all.into_values().filter(|view| query.id.is_none_or(|id| id == view.id)).collect();
    FailureList { failures, range_ms: 60 * MINUTE_MS, scan: scan(data), ..FailureList::default() }
}

/// Returns an hour of steady traffic, or no history for a node without jobs.
fn series(data: &FakeData) -> SeriesView {
    let from = Timestamp((now().0 / MINUTE_MS - 59) * MINUTE_MS);
    let empty = SeriesView { from, range_ms: 60 * MINUTE_MS, step_ms: MINUTE_MS, ..SeriesView::default() };
    let Some(job) = data.jobs.values().next() else { return empty };
    let times = Some(Percentiles { p50_ms: 20, p95_ms: 300, p99_ms: 1_500 });
    let point = |minute: u64| SeriesPoint {
        at: from.plus_ms(minute * MINUTE_MS),
        seconds: 60,
        enqueued: 4_800,
        succeeded: 4_200 + minute * 7_919 % 900,
        failed: minute * 31 % 110,
        ready: 40 + minute,
        oldest_wait_ms: 900,
        wait: times,
        run: times,
    };
    SeriesView {
        points: (0..60).map(point).collect(),
        total: point(1),
        previous: Some(point(2)),
        kinds: vec![KindSeries { kind: job.kind.clone(), total: point(1) }],
        queues: vec![QueueTrend {
            queue: job.queue.clone(),
            succeeded: vec![3.0, 4.0],
            failed: vec![0.0, 1.0],
        }],
        annotations: vec![Annotation {
            at: from.plus_ms(MINUTE_MS),
            text: HOSTILE.to_owned(),
            queue: None,
            automatic: false,
        }],
        ..empty
    }
}

fn budget() -> serde_json::Value {
    let rate = |group, used| serde_json::json!({"unit": "tokens", "amount": 9, "per_ms": 60_000, "group": group, "by_operator": true, "used": used});
    serde_json::json!({
        "name": "openai",
        "rates": [rate(None, Some(2.5)), rate(Some(HOSTILE), None)],
        "unlimited": [{"unit": "calls", "group": HOSTILE}],
        "waiting": 1,
        "waiters": [{
            "job": "01890a5d-ac96-774b-bcce-b302099a8057", "queue": "default", "group": HOSTILE, "step": HOSTILE,
            "amounts": {"tokens": 8}, "since": Timestamp(1), "reason": HOSTILE
        }],
        "groups": [{"group": HOSTILE, "waiting": 1, "windows": [{"unit": "tokens", "per_ms": 60_000, "used": 2.5, "limit": 9}]}],
        "history": [{"at": Timestamp(0), "used": {"tokens": 2.5}}]
    })
}

fn json_result(data: &FakeData, request: &Request) -> Option<serde_json::Value> {
    Some(match windlass_core::access::Operation::of(request).name() {
        "dead_letter.return" => serde_json::json!({"count": 0, "queues": {}, "skipped": {}}),
        "step.reset.failures" => serde_json::json!({"count": 0, "next": null}),
        "worker.limit" | "step.late" | "budget.delete" | "budget.correct" => serde_json::json!({"count": 1}),
        "queue.demand" => serde_json::json!({"demand": 1}),
        "queue.declare" | "budget.declare" => serde_json::json!({"may_work": true, "declarations": [
            {"subject": "the limit of the queue default", "outcome": "stored"}
        ]}),
        "job.follow" => {
            let events = serde_json::json!([{"type": "output", "offset": 1, "value": "a"}]);
            serde_json::json!({"jobs": [
                {"index": 0, "queue": "default", "events": events, "offset": 1, "seen": 0, "more": false}
            ]})
        }
        "alert.status" => {
            let alerts =
                data.problems.iter().map(|text| Alert::new(AlertCode::Server, text.clone()).keyed("store"));
            serde_json::json!({"alerts": Vec::from_iter(alerts), "complete": true, "rules": {"silences": {}, "queues": {}}})
        }
        "schedule.runs" => serde_json::json!({"runs": []}),
        "schedule.runs.last" => serde_json::json!({"runs": {}, "open": {}}),
        "clock.accept" => serde_json::json!(windlass_core::requests::ops::HeldData::default()),
        "store.get" | "store.rewrite" => {
            serde_json::json!(windlass_core::requests::ops::StoreStatus::default())
        }
        "erasure.count" => serde_json::json!(ErasureCounts::default()),
        "erasure.start" | "erasure.get" => serde_json::json!(Erasure::new(1, Timestamp(1), Timestamp(2))),
        "erasure.list" => serde_json::json!([Erasure::new(1, Timestamp(1), Timestamp(2))]),
        "budget.list" => serde_json::json!([budget()]),
        "budget.get" | "budget.set" => budget(),
        "budget.draw" => serde_json::json!({"draw": "0".repeat(32), "wait": null}),
        "time.get" => serde_json::json!({"now_ms": 1}),
        "job.delay.explain" | "worker.stopping" | "worker.blocked" | "job.output.emit" | "alert.silence"
        | "queue.alerts.set" | "alert.test" => {
            serde_json::json!({})
        }
        _ => return None,
    })
}

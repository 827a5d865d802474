//! Handles `/api/v1/reports`, with which an HTTP worker reports many outcomes at once. The routes for a
//! single report use the same outcomes.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;
use windlass_protocol::id::{JobId, QueueName, WorkerId};
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::requests::body::{self, Object};
use windlass_protocol::requests::json::{Millis, millis};
use windlass_protocol::requests::ops::ExplainDelay;
use windlass_protocol::requests::{ApiError, ErrorCode, HeldLease, ReportOutcomes};
use windlass_protocol::wire::{ReportResult, Token, Verdict};

use super::http_workers::timeouts;
use super::{BATCH_BODY_BYTES_MAX, json, read_body};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The outcomes of several attempts. Each report is accepted or refused independently of the others.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Reports)]
pub(crate) struct ReportsBody<'a> {
    // The entries are parsed one by one, so that an invalid entry does not fail the request.
    #[serde(borrow)]
    #[schema(value_type = Vec<Report<'_>>, min_items = 1, max_items = 1_000)]
    reports: Vec<&'a RawValue>,
}

/// The outcome of one attempt. Give exactly one of `ack`, `fail`, `snooze` and `release`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Report<'a> {
    id: JobId,
    lease: String,
    #[serde(borrow)]
    #[schema(value_type = Option<AckOutcome<'_>>)]
    ack: Option<Object<AckOutcome<'a>>>,
    #[schema(value_type = Option<FailOutcome>)]
    fail: Option<Object<FailOutcome>>,
    #[schema(value_type = Option<SnoozeOutcome>)]
    snooze: Option<Object<SnoozeOutcome>>,
    #[schema(value_type = Option<ReleaseOutcome>)]
    release: Option<Object<ReleaseOutcome>>,
}

/// The job has succeeded.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AckOutcome<'a> {
    /// Any JSON value. If it is larger than 1 MiB, only a note is stored instead.
    #[serde(borrow)]
    #[schema(value_type = Option<serde_json::Value>)]
    pub(super) result: Option<&'a RawValue>,
    /// Explains why there is no result. Cannot be combined with `result`.
    pub(super) note: Option<String>,
}

/// The attempt has failed.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct FailOutcome {
    #[serde(default)]
    pub(super) error: String,
    /// `retry` (the default), `dead` or `cancelled`.
    #[serde(default)]
    #[schema(value_type = String, pattern = "^(retry|dead|cancelled)$")]
    pub(super) outcome: FailedAs,
    /// The delay before the retry, in milliseconds. It overrides the job's backoff.
    #[serde(default, deserialize_with = "millis")]
    pub(super) retry_in_ms: Option<u64>,
}

/// Whether a failed job is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FailedAs {
    #[default]
    Retry,
    Dead,
    Cancelled,
}

/// The job is postponed. This does not count as an attempt.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SnoozeOutcome {
    pub(super) delay_ms: Millis,
    /// Whether to also start no other job of the same group during the delay.
    #[serde(default)]
    pub(super) throttle: bool,
    /// The reason for the delay. The job's history shows its first 512 bytes.
    pub(super) reason: Option<String>,
}

/// The job is returned to its queue. This does not count as an attempt.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ReleaseOutcome {}

/// The result of each report, in the order of the request.
#[derive(Serialize, ToSchema)]
pub(crate) struct ReportStatuses {
    reports: Vec<ReportStatus>,
}

/// The result of one report.
#[derive(Serialize, ToSchema)]
struct ReportStatus {
    /// The job's id, or null if the report has no valid id.
    id: Option<JobId>,
    /// `recorded`, or the code of an error such as `stale_lease`.
    code: &'static str,
    /// The reason for an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    detail: Option<String>,
}

impl AckOutcome<'_> {
    pub(super) fn verdict(self) -> Result<Verdict, Problem> {
        if self.result.is_some() && self.note.is_some() {
            return Err(Problem::invalid(
                "give either a result or a note that explains why there is none, not both",
            ));
        }
        let result = self.result.map(|result| Payload::json(result.get().to_owned()));
        Ok(Verdict::Done(result.or_else(|| self.note.map(Payload::note))))
    }
}

impl FailOutcome {
    pub(super) fn verdict(self) -> Result<Verdict, Problem> {
        let FailOutcome { error, outcome, retry_in_ms } = self;
        if retry_in_ms.is_some() && outcome != FailedAs::Retry {
            return Err(Problem::invalid("retry_in_ms can only be used with the outcome retry"));
        }
        Ok(match outcome {
            FailedAs::Retry => Verdict::Retry { error, retry_in_ms },
            FailedAs::Dead => Verdict::Dead { error },
            FailedAs::Cancelled => Verdict::Cancelled { reason: error },
        })
    }
}

impl SnoozeOutcome {
    /// Passes the reason to the queue, because a verdict has no field for it, and returns the verdict.
    pub(super) async fn verdict(self, dashboard: &Dashboard, held: &HeldLease) -> Verdict {
        if let Some(reason) = self.reason {
            // The outcome must be recorded even without its reason, and the report gets any lasting error
            // too.
            let _ = dashboard.call(ExplainDelay { lease: held.lease.clone(), reason }).await;
        }
        let Millis(ms) = self.delay_ms;
        if self.throttle { Verdict::Throttle { ms } } else { Verdict::Snooze { ms } }
    }
}

impl ReportStatus {
    fn refuse(&mut self, problem: Problem) {
        (self.code, self.detail) = (problem.code, Some(problem.detail));
    }
}

/// The valid reports of one worker for one queue, which the queue commits together.
#[derive(Default)]
struct QueueReports {
    /// The index of each report in the request.
    indexes: Vec<usize>,
    outcomes: Vec<(JobId, Token, Verdict)>,
}

pub(crate) async fn report_all(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&req, payload, BATCH_BODY_BYTES_MAX).await?;
    let entries = body::object::<ReportsBody<'_>>(&body.bytes)?.reports;
    let (count, max) = (entries.len(), limits::HTTP_REPORTS_MAX);
    if count == 0 || count > max {
        return Err(Problem::invalid(format!("a request must have 1 to {max} reports, not {count}")));
    }
    let mut statuses = Vec::with_capacity(count);
    let mut by_queue: BTreeMap<(WorkerId, QueueName), QueueReports> = BTreeMap::new();
    for (index, entry) in entries.into_iter().enumerate() {
        let mut status = ReportStatus { id: None, code: "recorded", detail: None };
        match read_report(&dashboard, entry).await {
            Ok((HeldLease { worker, lease }, verdict)) => {
                status.id = Some(lease.id);
                let reports = by_queue.entry((worker, lease.queue)).or_default();
                reports.indexes.push(index);
                reports.outcomes.push((lease.id, lease.token, verdict));
            }
            Err(problem) => {
                status.id = id_of(entry);
                status.refuse(problem);
            }
        }
        statuses.push(status);
    }
    // Send to all queues before waiting for any, so that their batches can share a group commit.
    let sent = by_queue
        .into_iter()
        .map(|((worker, queue), reports)| submit(&dashboard, &req, worker, queue, reports));
    for (index, problem) in join_all(sent).await.into_iter().flatten() {
        statuses[index].refuse(problem);
    }
    Ok(json(StatusCode::OK, &ReportStatuses { reports: statuses }))
}

async fn read_report(dashboard: &Dashboard, entry: &RawValue) -> Result<(HeldLease, Verdict), Problem> {
    let Report { id, lease, ack, fail, snooze, release } = body::object(entry.get().as_bytes())?;
    let verdict = match (ack, fail, snooze, release) {
        (Some(Object(ack)), None, None, None) => ack.verdict()?,
        (None, Some(Object(fail)), None, None) => fail.verdict()?,
        (None, None, Some(Object(snooze)), None) => {
            snooze.verdict(dashboard, &HeldLease::from_text(id, &lease)?).await
        }
        (None, None, None, Some(_)) => Verdict::Released,
        _ => {
            return Err(Problem::invalid(
                "a report needs exactly one of the keys ack, fail, snooze and release, such as \"ack\": {}",
            ));
        }
    };
    Ok((HeldLease::from_text(id, &lease)?, verdict))
}

/// Returns the job id of an invalid report, if it has one.
fn id_of(entry: &RawValue) -> Option<JobId> {
    #[derive(Deserialize)]
    struct Id {
        id: JobId,
    }
    serde_json::from_str(entry.get()).ok().map(|Object(Id { id })| id)
}

/// Sends reports to their queue. Returns the index and the error of each report that was not recorded.
async fn submit(
    dashboard: &Dashboard,
    req: &HttpRequest,
    worker: WorkerId,
    queue: QueueName,
    QueueReports { indexes, outcomes }: QueueReports,
) -> Vec<(usize, Problem)> {
    let refused = |(index, result)| match result {
        ReportResult::Recorded => None,
        ReportResult::Refused(code) => Some((index, refusal(code))),
    };
    match dashboard.work(ReportOutcomes { worker, queue, outcomes, timeouts: timeouts(req) }).await {
        Ok(results) => indexes.into_iter().zip(results).filter_map(refused).collect(),
        Err(error) => indexes.into_iter().map(|index| (index, error.clone().into())).collect(),
    }
}

/// Returns the error for a request about a lease that the queue has refused with `code`.
pub(super) fn refusal(code: ErrorCode) -> Problem {
    let text = match code {
        ErrorCode::StaleLease => {
            "the lease has ended because the job is finished or another worker has it; stop working on it"
        }
        _ => "the report was not accepted; send it again",
    };
    ApiError::new(code, text).into()
}

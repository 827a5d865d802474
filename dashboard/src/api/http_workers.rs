//! Handles the routes with which HTTP workers fetch jobs, renew leases, and report progress and results.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;
use windlass_protocol::id::{JobId, QueueName, TypedQueueName};
use windlass_protocol::limits;
use windlass_protocol::requests::body::{self, BodyError};
use windlass_protocol::requests::json::{Millis, millis};
use windlass_protocol::requests::{
    Crash, ErrorCode, FetchJobs, Fetched, HeldLease, HttpWorkerInfo, LeaseStatus, Leave, PayloadJson,
    RenewLeases, Renewed, ReportOutcomes, ReportProgress, Timeouts, worker_from_text, worker_to_text,
};
use windlass_protocol::time::Timestamp;
use windlass_protocol::wire::{Delivery, ReportResult, Token, Verdict};

use super::reports::{AckOutcome, FailOutcome, FailedAs, SnoozeOutcome, refusal};
use super::{JsonRequest, LimitedBody, json, path, read_body, read_up_to};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// Default timeout of a fetch, in milliseconds.
const FETCH_WAIT_MS_DEFAULT: u64 = 20_000;
/// The maximum size of a body without a result. It leaves room for a list of leases, or for a message with
/// its escapes.
const SMALL_BODY_BYTES_MAX: usize = 512 * 1024;

type SmallBody<T> = JsonRequest<T, SMALL_BODY_BYTES_MAX>;
/// The maximum size of a body with a result or an error. A larger body is truncated.
const RESULT_BODY_BYTES_MAX: usize = limits::RESULT_BYTES_MAX + 64 * 1024;

/// A request for jobs. An empty body fetches one job from the queue `default`.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = Fetch)]
pub(crate) struct FetchBody {
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 256)]
    queues: Option<Vec<TypedQueueName>>,
    /// The weight of each queue. A queue that is not listed has weight 1. Weights are ignored with `strict`.
    #[serde(deserialize_with = "weights")]
    #[schema(value_type = BTreeMap<String, u32>)]
    weights: BTreeMap<QueueName, u32>,
    /// Whether a later queue is only served when all earlier ones are empty.
    strict: bool,
    #[schema(minimum = 1, maximum = 100)]
    count: Option<u32>,
    /// The number of free slots that the list of workers shows, if that is more than `count`.
    free_slots: u32,
    /// How long to wait for the first job, in milliseconds. Defaults to 20,000.
    #[serde(deserialize_with = "millis")]
    #[schema(maximum = 50_000)]
    wait_ms: Option<u64>,
    /// How long a lease is valid without a heartbeat, in milliseconds. Defaults to the node's lease time.
    #[serde(deserialize_with = "millis")]
    #[schema(minimum = 1_000, maximum = 3_600_000)]
    lease_ms: Option<u64>,
    /// The worker id from the response to an earlier fetch.
    #[schema(format = "uuid")]
    worker: Option<String>,
    /// A human-readable name for the worker.
    name: String,
    host: String,
    pid: u32,
    client: String,
    /// The job kinds that the worker has handlers for. Jobs of other kinds wait for another worker. If the
    /// list is missing or empty, the worker receives all kinds.
    kinds: Vec<String>,
    /// The worker's labels. It does not receive jobs that need other labels.
    #[schema(max_items = 8)]
    labels: Vec<String>,
}

fn weights<'de, D: Deserializer<'de>>(body: D) -> Result<BTreeMap<QueueName, u32>, D::Error> {
    let wrong = |error: D::Error| {
        D::Error::custom(format!(
            "weights must be an object of queues and numbers, such as {{\"mail\": 3}}: {error}"
        ))
    };
    let weights = BTreeMap::<TypedQueueName, u32>::deserialize(body).map_err(wrong)?;
    Ok(weights.into_iter().map(|(name, weight)| (name.0, weight)).collect())
}

/// The lease of a running job, as the fetch returned it.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Lease)]
pub(crate) struct LeaseBody {
    pub(super) lease: String,
}

/// Reports that a job has succeeded.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Ack)]
pub(crate) struct AckBody<'a> {
    lease: String,
    /// Any JSON value. If it is larger than 1 MiB, only a note is stored instead.
    #[serde(borrow)]
    #[schema(value_type = Option<serde_json::Value>)]
    result: Option<&'a RawValue>,
    /// Explains why there is no result. Cannot be combined with `result`.
    note: Option<String>,
}

/// Reports that an attempt has failed.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Fail)]
pub(crate) struct FailBody {
    lease: String,
    #[serde(default)]
    error: String,
    /// `retry` (the default), `dead` or `cancelled`.
    #[serde(default)]
    #[schema(value_type = String, pattern = "^(retry|dead|cancelled)$")]
    outcome: FailedAs,
    /// The delay before the retry, in milliseconds. It overrides the job's backoff.
    #[serde(default, deserialize_with = "millis")]
    retry_in_ms: Option<u64>,
}

/// Postpones a running job. This does not count as an attempt.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Snooze)]
pub(crate) struct SnoozeBody {
    lease: String,
    delay_ms: Millis,
    /// Whether to also start no other job of the same group during the delay.
    #[serde(default)]
    throttle: bool,
    /// The reason for the delay. The job's history shows its first 512 bytes.
    reason: Option<String>,
}

/// Reports the progress of a running job, and renews its lease.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Progress)]
pub(crate) struct ProgressBody {
    lease: String,
    #[schema(maximum = 100)]
    percent: u8,
    #[serde(default)]
    message: String,
}

/// Renews the leases of running jobs, which must all belong to one worker.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Heartbeat)]
pub(crate) struct HeartbeatBody {
    #[schema(min_items = 1, max_items = 1_000)]
    leases: Vec<NamedLease>,
}

/// Reports that a worker has crashed.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = LostWorker)]
pub(crate) struct LostBody {
    /// The reason for the loss. The history of each affected job shows its first 1,024 bytes.
    reason: String,
    /// The jobs that it has started. Its other jobs use no attempt. By default all of its jobs count as lost.
    started: Option<Vec<JobId>>,
}

/// A job's id and its lease.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamedLease {
    id: JobId,
    lease: String,
}

/// The response to a fetch. The list of jobs is empty if none became ready in time.
#[derive(Serialize, ToSchema)]
#[schema(as = Fetched)]
pub(crate) struct FetchedJson<'a> {
    /// The worker's id. Send it with the next fetch.
    #[schema(format = "uuid")]
    worker: String,
    /// How long a lease is valid, in milliseconds. Each heartbeat restarts this time.
    lease_ms: u64,
    /// How often to send heartbeats, in milliseconds.
    heartbeat_ms: u64,
    jobs: Vec<DeliveryJson<'a>>,
}

/// One job to run.
#[derive(Serialize, ToSchema)]
#[schema(as = Delivery)]
pub(crate) struct DeliveryJson<'a> {
    id: JobId,
    queue: &'a QueueName,
    kind: &'a str,
    #[schema(value_type = serde_json::Value)]
    payload: PayloadJson<'a>,
    /// The lease, which the worker must send with every request about the job.
    lease: String,
    token: Token,
    attempt: u32,
    max_attempts: u32,
    enqueued_at: Timestamp,
    timeout_ms: Option<u64>,
    tags: &'a [String],
    headers: BTreeMap<&'a str, &'a str>,
}

/// The number of objects that the request changed.
#[derive(Serialize, ToSchema)]
pub(crate) struct Count {
    count: u64,
}

/// The state of a lease, which is not the same as the state of the job. It is `held`, or `cancel_requested`
/// if the worker should stop the job.
#[derive(Serialize, ToSchema)]
pub(crate) struct Standing {
    id: JobId,
    state: &'static str,
    lease_ms: u64,
}

/// The state of each lease, which is not the same as the state of its job: `held`, `cancel_requested` or
/// `lost`.
#[derive(Serialize, ToSchema)]
pub(crate) struct Standings {
    lease_ms: u64,
    leases: Vec<LeaseStanding>,
}

/// A job's id and the state of its lease.
#[derive(Serialize, ToSchema)]
pub(crate) struct LeaseStanding {
    id: JobId,
    state: &'static str,
}

/// Returns the side that enforces timeouts, which a worker declares in a header.
pub(super) fn timeouts(req: &HttpRequest) -> Timeouts {
    match req.headers().get("windlass-timeouts") {
        Some(by) if by.as_bytes().eq_ignore_ascii_case(b"worker") => Timeouts::Worker,
        _ => Timeouts::Server,
    }
}

pub(crate) async fn fetch(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let bytes = read_body(&req, payload, SMALL_BODY_BYTES_MAX).await?.bytes;
    let wanted = if bytes.trim_ascii().is_empty() { FetchBody::default() } else { body::object(&bytes)? };
    let queues = match wanted.queues {
        Some(names) => names.into_iter().map(|name| name.0).collect(),
        None => vec![QueueName::default()],
    };
    if let Some(name) = wanted.weights.keys().find(|name| !queues.contains(name)) {
        return Err(Problem::invalid(format!("the queue {name} is listed in weights but not in queues")));
    }
    let weighted = |name: QueueName| {
        let weight = wanted.weights.get(&name).copied().unwrap_or(1);
        (name, weight)
    };
    let id = wanted.worker.as_deref().map(worker_from_text).transpose()?;
    let FetchBody { name, host, pid, client, kinds, labels, .. } = wanted;
    let fetch = FetchJobs {
        worker: HttpWorkerInfo { id, name, host, pid, client, kinds, labels },
        queues: queues.into_iter().map(weighted).collect(),
        strict: wanted.strict,
        count: wanted.count.unwrap_or(1),
        wait_ms: wanted.wait_ms.unwrap_or(FETCH_WAIT_MS_DEFAULT),
        lease_ms: wanted.lease_ms,
        free_slots: wanted.free_slots,
        timeouts: timeouts(&req),
    };
    Ok(json(StatusCode::OK, &fetched_json(&dashboard.work(fetch).await?)))
}

fn fetched_json(fetched: &Fetched) -> FetchedJson<'_> {
    let job = |job| delivery(fetched, job);
    FetchedJson {
        worker: worker_to_text(fetched.worker),
        lease_ms: fetched.lease_ms,
        heartbeat_ms: fetched.heartbeat_ms,
        jobs: fetched.jobs.iter().map(job).collect(),
    }
}

fn delivery<'a>(fetched: &Fetched, job: &'a Delivery) -> DeliveryJson<'a> {
    let lease = windlass_protocol::wire::LeaseRef { queue: job.queue.clone(), id: job.id, token: job.token };
    DeliveryJson {
        id: job.id,
        queue: &job.queue,
        kind: &job.kind,
        payload: PayloadJson(&job.payload),
        lease: HeldLease { worker: fetched.worker, lease }.to_text(),
        token: job.token,
        attempt: job.attempt,
        max_attempts: job.max_attempts,
        enqueued_at: job.enqueued_at,
        timeout_ms: job.timeout_ms,
        tags: &job.tags,
        headers: job.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect(),
    }
}

pub(crate) async fn ack(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_up_to(&req, payload, RESULT_BODY_BYTES_MAX, true).await?;
    let (lease, outcome) = match body::object::<AckBody<'_>>(&body.bytes) {
        Ok(AckBody { lease, result, note }) => (lease, AckOutcome { result, note }),
        Err(error) => {
            let (lease, why) = recover_lease(&req, &body, error)?;
            (lease, AckOutcome { result: None, note: Some(format!("the result was not kept: {why}")) })
        }
    };
    report(&dashboard, &req, &lease, outcome.verdict()?).await
}

/// Extracts the lease from a worker's report that is malformed or too large, and returns it with a
/// description of the problem. The worker has already finished the attempt, so refusing the report would make
/// the job run again.
fn recover_lease(
    req: &HttpRequest,
    body: &LimitedBody,
    error: BodyError,
) -> Result<(String, String), Problem> {
    let id: JobId = path(req, "id")?;
    // Only recover the lease if the JSON is malformed. Valid JSON with invalid contents is a bug in the
    // worker, so that report is refused to let the worker's author see the error.
    let text = if matches!(error, BodyError::Malformed(_)) {
        String::from_utf8_lossy(&body.bytes)
    } else {
        "".into()
    };
    let lease = text.split("\"lease\"").skip(1).find_map(|rest| {
        // Leases contain no characters that need escapes.
        let value = rest.trim_start().strip_prefix(':')?.trim_start().strip_prefix('"')?;
        let (lease, _) = value.split_once('"')?;
        HeldLease::from_text(id, lease).is_ok().then(|| lease.to_owned())
    });
    let why = match body.is_cut {
        true => format!("the report has more than {RESULT_BODY_BYTES_MAX} bytes; put large data elsewhere"),
        false => error.to_string(),
    };
    match lease {
        Some(lease) => Ok((lease, why)),
        None if body.is_cut => Err(Problem::too_large(why)),
        None => Err(error.into()),
    }
}

pub(crate) async fn fail(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_up_to(&req, payload, RESULT_BODY_BYTES_MAX, true).await?;
    let parsed = body::object(&body.bytes).or_else(|error| {
        let (lease, why) = recover_lease(&req, &body, error)?;
        let error = format!("the worker's error message was not kept: {why}");
        Ok::<_, Problem>(FailBody { lease, error, outcome: FailedAs::Retry, retry_in_ms: None })
    });
    let FailBody { lease, error, outcome, retry_in_ms } = parsed?;
    report(&dashboard, &req, &lease, FailOutcome { error, outcome, retry_in_ms }.verdict()?).await
}

pub(crate) async fn snooze(request: SmallBody<SnoozeBody>) -> HttpResult {
    let JsonRequest { dashboard, req, body: SnoozeBody { lease, delay_ms, throttle, reason } } = request;
    let held = HeldLease::from_text(path(&req, "id")?, &lease)?;
    let verdict = SnoozeOutcome { delay_ms, throttle, reason }.verdict(&dashboard, &held).await;
    report(&dashboard, &req, &lease, verdict).await
}

pub(crate) async fn release(request: SmallBody<LeaseBody>) -> HttpResult {
    let JsonRequest { dashboard, req, body: LeaseBody { lease } } = request;
    report(&dashboard, &req, &lease, Verdict::Released).await
}

async fn report(dashboard: &Dashboard, req: &HttpRequest, lease: &str, verdict: Verdict) -> HttpResult {
    let HeldLease { worker, lease } = HeldLease::from_text(path(req, "id")?, lease)?;
    let outcomes = vec![(lease.id, lease.token, verdict)];
    let report = ReportOutcomes { worker, queue: lease.queue, outcomes, timeouts: timeouts(req) };
    match dashboard.work(report).await?[0] {
        ReportResult::Recorded => Ok(json(StatusCode::OK, &Count { count: 1 })),
        ReportResult::Refused(code) => Err(refusal(code)),
    }
}

pub(crate) async fn heartbeat(request: SmallBody<LeaseBody>) -> HttpResult {
    let JsonRequest { dashboard, req, body: LeaseBody { lease } } = request;
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?;
    let (id, timeouts) = (lease.lease.id, timeouts(&req));
    standing(id, &dashboard.work(RenewLeases { leases: vec![lease], timeouts }).await?)
}

pub(crate) async fn progress(request: SmallBody<ProgressBody>) -> HttpResult {
    let JsonRequest { dashboard, req, body: ProgressBody { lease, percent, message } } = request;
    if percent > 100 {
        return Err(Problem::invalid(format!("percent must be from 0 to 100, not {percent}")));
    }
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?;
    let (id, timeouts) = (lease.lease.id, timeouts(&req));
    standing(id, &dashboard.work(ReportProgress { lease, percent, message, timeouts }).await?)
}

/// Responds to a request about one lease. Returns an error if the lease has ended.
fn standing(id: JobId, renewed: &Renewed) -> HttpResult {
    match renewed.leases[0] {
        LeaseStatus::Lost => Err(refusal(ErrorCode::StaleLease)),
        status => {
            Ok(json(StatusCode::OK, &Standing { id, state: state_name(status), lease_ms: renewed.lease_ms }))
        }
    }
}

pub(crate) async fn heartbeat_all(request: SmallBody<HeartbeatBody>) -> HttpResult {
    let JsonRequest { dashboard, req, body: named } = request;
    let leases = named.leases.iter().map(|named| HeldLease::from_text(named.id, &named.lease));
    let leases = leases.collect::<Result<_, _>>()?;
    let Renewed { leases, lease_ms } =
        dashboard.work(RenewLeases { leases, timeouts: timeouts(&req) }).await?;
    let of = |(named, status): (&NamedLease, _)| LeaseStanding { id: named.id, state: state_name(status) };
    Ok(json(
        StatusCode::OK,
        &Standings { lease_ms, leases: named.leases.iter().zip(leases).map(of).collect() },
    ))
}

pub(crate) async fn leave(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    unregister(&dashboard, &req, None).await
}

pub(crate) async fn lose(request: SmallBody<LostBody>) -> HttpResult {
    let JsonRequest { dashboard, req, body: LostBody { reason, started } } = request;
    unregister(&dashboard, &req, Some(Crash { reason, started })).await
}

async fn unregister(dashboard: &Dashboard, req: &HttpRequest, crash: Option<Crash>) -> HttpResult {
    let worker = worker_from_text(req.match_info().query("worker")).map_err(|e| Problem::malformed(e.0))?;
    dashboard.work(Leave { worker, crash }).await?;
    Ok(json(StatusCode::OK, &Count { count: 1 }))
}

fn state_name(standing: LeaseStatus) -> &'static str {
    match standing {
        LeaseStatus::Held => "held",
        LeaseStatus::Cancelled => "cancel_requested",
        LeaseStatus::Lost => "lost",
    }
}

//! Handles the routes for the steps and signals of a job.
//!
//! - In the list of steps, a name can appear twice: once as `saved`, and once in another state.
//! - The libraries save a failure of `try_step` as `{"windlass_failed":{"failures","error","wait","due"}}`,
//!   and a loop as `{"turn","state","done","series"}`. A `run_all` in a turn waits under the name
//!   `NAME@LOOP:TURN`.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;
use windlass_protocol::access::Operation;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, Payload};
use windlass_protocol::limits;
use windlass_protocol::requests::json::millis;
use windlass_protocol::requests::ops::{
    AwaitAny, EndedWaits, OpenWait, Recipient, ReportLateCall, SaveValue, SendSignal, SignalMode,
};
use windlass_protocol::requests::{Forgotten, HeldLease, StepKind, body, ops};
use windlass_protocol::time::Timestamp;
use windlass_protocol::unique::UniqueOption;

use super::http_workers::LeaseBody;
use super::jobs::{IdempotencyKey, queue_of};
use super::workflows::node_of;
use super::{JsonRequest, forward, json, page_limit, path, query, read_body};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body without a value.
const SMALL_BODY_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a body with the value of a step or signal.
const VALUE_BODY_BYTES_MAX: usize = limits::STEP_VALUE_BYTES_MAX
    + SMALL_BODY_BYTES_MAX
    + limits::FORGOTTEN_STEPS_MAX * limits::STEP_NAME_BYTES_MAX;

/// Saves a value of a running job.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = SaveStep)]
pub(crate) struct SaveBody<'a> {
    lease: String,
    /// Any JSON value of up to 4 MiB. Defaults to null.
    #[serde(borrow)]
    #[schema(value_type = Option<serde_json::Value>)]
    value: Option<&'a RawValue>,
    /// The steps and waits to delete in the same commit, unless the value is unchanged.
    forget: Option<Forgotten>,
    /// Further waits to delete with `forget`. A signal with such a name stays, unless it was sent for a turn.
    #[serde(default)]
    abandon: Vec<String>,
    /// A series that takes no further signals.
    close: Option<String>,
    /// Whether the job's attempts stay as they are. By default a new step resets them.
    #[serde(default)]
    keep_attempts: bool,
    /// The earliest time that the step may get, in milliseconds since 1970. The response then has `at`.
    not_before_ms: Option<Timestamp>,
}

/// Asks for a signal, and suspends the running job if the signal has not arrived.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AwaitSignal)]
pub(crate) struct WaitBody {
    lease: String,
    /// How long to wait after the first request with this name, in milliseconds. Defaults to no limit.
    #[serde(default, deserialize_with = "millis")]
    timeout_ms: Option<u64>,
    /// Waits for the first of these 1 to 16 signals. The value is then `{"signal", "value"}`.
    signals: Option<Vec<String>>,
}

/// Asks which waits have ended, and suspends the running job at all of them if none has.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AwaitAny)]
pub(crate) struct WaitsBody {
    lease: String,
    #[schema(min_items = 1, max_items = 256)]
    waits: Vec<OpenWait>,
    /// Whether the job's attempts stay as they are. By default a suspension resets them.
    #[serde(default)]
    keep_attempts: bool,
    /// Whether to suspend the job if no wait has ended. Defaults to `true`.
    suspend: Option<bool>,
    /// The earliest time that a new wait may get, in milliseconds since 1970. A wait that has not ended will
    /// end after this time.
    not_before_ms: Option<Timestamp>,
}

/// Wakes a job whose handler has called a step or wait after its suspension.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = LateCall)]
pub(crate) struct LateCallBody {
    /// The lease that the suspension has ended.
    lease: String,
    /// The name of the step or wait.
    name: String,
}

/// Sends a signal to the job that has a unique key or an idempotency key. Give one of the two.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = SignalByKey)]
pub(crate) struct SignalByKeyBody<'a> {
    /// The job's queue. Defaults to `default`.
    #[serde(default, deserialize_with = "windlass_protocol::id::typed_queue")]
    queue: Option<QueueName>,
    /// The job's kind, which is part of a unique key unless that has `"per": "queue"`.
    kind: Option<String>,
    /// The option `unique` with which the job was enqueued.
    #[schema(value_type = Option<UniqueOption>)]
    unique: Option<body::Object<UniqueOption>>,
    /// The job's payload, if the unique key is computed from it.
    #[serde(borrow)]
    #[schema(value_type = Option<serde_json::Value>)]
    payload: Option<&'a RawValue>,
    /// The `Idempotency-Key` with which the job was enqueued. The header of this request is the signal's own.
    idempotency_key: Option<String>,
    /// The name of the signal, or of its series.
    name: String,
    /// Any JSON value of up to 4 MiB. Defaults to null.
    #[serde(borrow)]
    #[schema(value_type = Option<serde_json::Value>)]
    value: Option<&'a RawValue>,
    /// Whether the signal is the next one of the series `name`.
    #[serde(default)]
    append: bool,
    /// The turn of a loop that the job must be in.
    turn: Option<String>,
}

impl SignalByKeyBody<'_> {
    fn recipient(&self, now: Timestamp) -> Result<Recipient, Problem> {
        let queue = self.queue.clone().unwrap_or_default();
        match (&self.unique, &self.idempotency_key) {
            (Some(body::Object(unique)), None) => {
                let mut job = JobSpec::new(self.kind.clone().unwrap_or_default(), payload_of(self.payload));
                job.set_unique_option(Some(unique));
                Recipient::holder_of(queue, job, now).map_err(|error| Problem::invalid(error.0))
            }
            (None, Some(key)) => Ok(Recipient::Job(JobId::of_key(&queue, 0, key.trim()), Some(queue))),
            _ => {
                Err(Problem::invalid("give either unique or idempotency_key, which say how to find the job"))
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    #[serde(default, deserialize_with = "windlass_protocol::id::typed_queue")]
    queue: Option<QueueName>,
    cursor: Option<String>,
    limit: Option<u32>,
}

#[derive(Deserialize)]
struct SignalQuery {
    #[serde(default)]
    replace: bool,
    turn: Option<String>,
}

pub(crate) async fn list(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let ListQuery { queue, cursor, limit } = query(&req)?;
    forward(&dashboard, ops::ListSteps { id: path(&req, "id")?, queue, cursor, limit: page_limit(limit)? })
        .await
}

pub(crate) async fn save(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&req, payload, VALUE_BODY_BYTES_MAX).await?;
    let SaveBody { lease, value, forget, abandon, close, keep_attempts, not_before_ms } =
        body::object(&body.bytes)?;
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?.lease;
    let (name, value) = (path(&req, "name")?, payload_of(value));
    forward(
        &dashboard,
        SaveValue { lease, name, value, forget, abandon, close, keep_attempts, not_before_ms },
    )
    .await
}

pub(crate) async fn wait(request: JsonRequest<WaitBody, SMALL_BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, req, body: WaitBody { lease, timeout_ms, signals } } = request;
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?.lease;
    if signals.as_ref().is_some_and(Vec::is_empty) {
        return Err(Problem::invalid(format!("a wait takes 1 to {} signals", limits::AWAITED_SIGNALS_MAX)));
    }
    let wait = OpenWait::new(path(&req, "name")?, signals.unwrap_or_default(), timeout_ms);
    let mut waits = await_any(&dashboard, AwaitAny::new(lease, vec![wait])).await?;
    Ok(json(StatusCode::OK, &waits.ended.pop().or(waits.suspended)))
}

pub(crate) async fn wait_for_any(request: JsonRequest<WaitsBody, VALUE_BODY_BYTES_MAX>) -> HttpResult {
    let WaitsBody { lease, waits, keep_attempts, suspend, not_before_ms } = request.body;
    let lease = HeldLease::from_text(path(&request.req, "id")?, &lease)?.lease;
    let call = AwaitAny { lease, waits, keep_running: suspend == Some(false), keep_attempts, not_before_ms };
    Ok(json(StatusCode::OK, &EndedWaits { suspended: None, ..await_any(&request.dashboard, call).await? }))
}

async fn await_any(dashboard: &Dashboard, call: AwaitAny) -> Result<EndedWaits, Problem> {
    dashboard.call(call).await.map_err(|error| Problem::of(error, Operation::AwaitAny))
}

pub(crate) async fn wake(request: JsonRequest<LateCallBody, SMALL_BODY_BYTES_MAX>) -> HttpResult {
    let lease = HeldLease::from_text(path(&request.req, "id")?, &request.body.lease)?.lease;
    forward(&request.dashboard, ReportLateCall { lease, name: request.body.name }).await
}

pub(crate) async fn wake_on_cancel(request: JsonRequest<LeaseBody, SMALL_BODY_BYTES_MAX>) -> HttpResult {
    let lease = HeldLease::from_text(path(&request.req, "id")?, &request.body.lease)?.lease;
    forward(&request.dashboard, ops::WakeOnCancel { lease }).await
}

pub(crate) async fn cancel_children(request: JsonRequest<LeaseBody, SMALL_BODY_BYTES_MAX>) -> HttpResult {
    let lease = HeldLease::from_text(path(&request.req, "id")?, &request.body.lease)?.lease;
    forward(&request.dashboard, ops::CancelChildren { lease, step: path(&request.req, "name")? }).await
}

pub(crate) async fn reset_step(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    reset(&dashboard, &req, StepKind::Step).await
}

pub(crate) async fn reset_signal(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    reset(&dashboard, &req, StepKind::Wait).await
}

async fn reset(dashboard: &Dashboard, req: &HttpRequest, kind: StepKind) -> HttpResult {
    let (id, queue, name) = (path(req, "id")?, queue_of(req)?, path(req, "name")?);
    forward(dashboard, ops::ResetStep { id, queue, name, kind }).await
}

pub(crate) async fn append(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let signal = read_signal(&req, payload, job_of(&req)?).await?;
    forward(&dashboard, SendSignal { mode: SignalMode::Append, ..signal }).await
}

pub(crate) async fn signal_by_key(
    dashboard: Dashboard,
    req: HttpRequest,
    payload: web::Payload,
) -> HttpResult {
    let bytes = read_body(&req, payload, VALUE_BODY_BYTES_MAX).await?;
    let body: SignalByKeyBody<'_> = body::object(&bytes.bytes)?;
    let (to, key) = (body.recipient(dashboard.now())?, key_of(&req)?);
    let mode = if body.append { SignalMode::Append } else { SignalMode::Single };
    let signal =
        SendSignal { to, name: body.name, mode, value: payload_of(body.value), key, turn: body.turn };
    forward(&dashboard, signal).await
}

pub(crate) async fn signal_node(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    send_signal(&dashboard, &req, payload, Recipient::Node(node_of(&req)?)).await
}

pub(crate) async fn signal(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    send_signal(&dashboard, &req, payload, job_of(&req)?).await
}

async fn send_signal(
    dashboard: &Dashboard,
    req: &HttpRequest,
    payload: web::Payload,
    to: Recipient,
) -> HttpResult {
    let (signal, SignalQuery { replace, turn }) = (read_signal(req, payload, to).await?, query(req)?);
    let mode = if replace { SignalMode::Replace } else { SignalMode::Single };
    forward(dashboard, SendSignal { mode, turn, ..signal }).await
}

fn job_of(req: &HttpRequest) -> Result<Recipient, Problem> {
    Ok(Recipient::Job(path(req, "id")?, queue_of(req)?))
}

async fn read_signal(req: &HttpRequest, payload: web::Payload, to: Recipient) -> Result<SendSignal, Problem> {
    let body = read_body(req, payload, VALUE_BODY_BYTES_MAX).await?;
    let signal = SendSignal::new(to, path(req, "name")?, signal_value(&body.bytes)?);
    Ok(SendSignal { key: key_of(req)?, ..signal })
}

fn key_of(req: &HttpRequest) -> Result<Option<String>, Problem> {
    Ok(IdempotencyKey::of(req)?.map(|key| key.as_str().to_owned()))
}

/// Parses the value of a signal. An empty text means null.
fn signal_value(bytes: &[u8]) -> Result<Payload, Problem> {
    let is_empty = windlass_protocol::text::unmarked(bytes).trim_ascii().is_empty();
    Ok(payload_of(if is_empty { None } else { Some(body::read(bytes)?) }))
}

fn payload_of(value: Option<&RawValue>) -> Payload {
    Payload::json(Bytes::copy_from_slice(value.map_or("null", RawValue::get).as_bytes()))
}

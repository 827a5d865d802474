//! Handles the routes for the steps and signals of a job.

use actix_web::{HttpRequest, web};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;
use windlass_core::id::QueueName;
use windlass_core::job::Payload;
use windlass_core::limits;
use windlass_core::requests::json::millis;
use windlass_core::requests::{HeldLease, Request, body};

use super::jobs::queue_of;
use super::{JsonRequest, forward, page_limit, path, query, read_body};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body without a value.
const SMALL_BODY_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a body with the value of a step or signal.
const VALUE_BODY_BYTES_MAX: usize = limits::STEP_VALUE_BYTES_MAX + SMALL_BODY_BYTES_MAX;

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
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    queue: Option<QueueName>,
    cursor: Option<String>,
    limit: Option<u32>,
}

#[derive(Deserialize)]
struct SignalQuery {
    #[serde(default)]
    replace: bool,
}

pub(crate) async fn list(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let ListQuery { queue, cursor, limit } = query(&req)?;
    let request = Request::ListSteps { id: path(&req, "id")?, queue, cursor, limit: page_limit(limit)? };
    forward(&dashboard, request).await
}

pub(crate) async fn save(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&dashboard, &req, payload, VALUE_BODY_BYTES_MAX).await?;
    let SaveBody { lease, value } = body::object(&body.bytes)?;
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?.lease;
    forward(&dashboard, Request::SaveStep { lease, name: path(&req, "name")?, value: payload_of(value) })
        .await
}

pub(crate) async fn wait(request: JsonRequest<WaitBody, SMALL_BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, req, body: WaitBody { lease, timeout_ms } } = request;
    let lease = HeldLease::from_text(path(&req, "id")?, &lease)?.lease;
    forward(&dashboard, Request::AwaitSignal { lease, name: path(&req, "name")?, timeout_ms }).await
}

pub(crate) async fn signal(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&dashboard, &req, payload, VALUE_BODY_BYTES_MAX).await?;
    let (id, queue, name) = (path(&req, "id")?, queue_of(&req)?, path(&req, "name")?);
    let (value, SignalQuery { replace }) = (signal_value(&body.bytes)?, query(&req)?);
    forward(&dashboard, Request::SignalJob { id, queue, name, value, replace }).await
}

/// Parses the value of a signal. An empty text means null.
fn signal_value(bytes: &[u8]) -> Result<Payload, Problem> {
    let is_empty = body::unmarked(bytes)?.trim_ascii().is_empty();
    Ok(payload_of(if is_empty { None } else { Some(body::read(bytes)?) }))
}

fn payload_of(value: Option<&RawValue>) -> Payload {
    Payload::json(Bytes::copy_from_slice(value.map_or("null", RawValue::get).as_bytes()))
}

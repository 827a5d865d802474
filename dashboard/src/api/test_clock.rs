//! Handles `/api/v1/test`, which exists only on a server that was started with `--test`.

use actix_web::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use windlass_protocol::limits;
use windlass_protocol::requests::json::Millis;
use windlass_protocol::time::Timestamp;

use super::{JsonRequest, json};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body, which contains only one number.
const BODY_BYTES_MAX: usize = 1024;

/// Moves the clock of a test server forward.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Advance {
    /// The time to skip, in milliseconds. At most ten years.
    ms: Millis,
}

/// The clock of a test server.
#[derive(Serialize, ToSchema)]
pub(crate) struct TestClock {
    now_ms: Timestamp,
}

pub(crate) async fn get(dashboard: Dashboard) -> HttpResult {
    Ok(json(StatusCode::OK, &TestClock { now_ms: dashboard.now() }))
}

pub(crate) async fn advance(request: JsonRequest<Advance, BODY_BYTES_MAX>) -> HttpResult {
    let (Millis(ms), max) = (request.body.ms, limits::DELAY_MS_MAX);
    if ms > max {
        return Err(Problem::invalid(format!("ms must be at most {max} (ten years), not {ms}")));
    }
    let now_ms = request.dashboard.inner.backend.advance_clock(ms).await?;
    Ok(json(StatusCode::OK, &TestClock { now_ms }))
}

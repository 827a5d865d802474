//! Handles `/api/v1/bulk`, the routes for bulk operations.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use windlass_protocol::requests::{BulkSpec, ops};

use super::{JsonRequest, forward, json};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body. It leaves room for a filter and a reason, including escapes.
const BODY_BYTES_MAX: usize = 64 * 1024;

pub(crate) async fn start(request: JsonRequest<BulkSpec, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body: spec, .. } = request;
    let view = dashboard.call(spec).await?;
    // Respond with 202, because the operation continues in the background.
    Ok(json(StatusCode::ACCEPTED, &view))
}

pub(crate) async fn get(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::GetBulk { id: number(&req)? }).await
}

pub(crate) async fn cancel(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::CancelBulk { id: number(&req)? }).await
}

/// Returns the id of the bulk operation in the URL's path.
pub(crate) fn number(req: &HttpRequest) -> Result<u64, Problem> {
    let text = req.match_info().query("bulk");
    text.parse()
        .map_err(|_| Problem::malformed(format!("the id of a bulk operation must be a number, not {text:?}")))
}

//! Handles `/api/v1/erasures`.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;
use windlass_protocol::requests::ops;

use super::{JsonRequest, forward, json};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body. It leaves room for a filter with escapes.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// The selection of the data to erase.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewErasure)]
pub(crate) struct Selection {
    /// A filter, such as `subject:user/42`. One that matches nearly everything is refused.
    #[schema(min_length = 1)]
    filter: String,
}

pub(crate) async fn start(request: JsonRequest<Selection, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body: Selection { filter }, .. } = request;
    Ok(json(StatusCode::ACCEPTED, &dashboard.call(ops::StartErasure { filter }).await?))
}

pub(crate) async fn get(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let text = req.match_info().query("erasure");
    let invalid = |_| Problem::malformed(format!("the id of an erasure must be a number, not {text:?}"));
    forward(&dashboard, ops::GetErasure { id: text.parse().map_err(invalid)? }).await
}

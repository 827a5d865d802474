//! Handles the routes that explain what is going on: failures, searches, history and annotations.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;
use windlass_protocol::requests::{Alert, FailureId, FailureQuery, ops};

use super::{JsonRequest, Segment, forward, json, path, query};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body with an annotation.
const ANNOTATION_BODY_BYTES_MAX: usize = 4 * 1024;

impl Segment for FailureId {
    fn read(raw: &str) -> Result<FailureId, Problem> {
        String::read(raw)?.parse::<FailureId>().map_err(|error| Problem::malformed(error.0))
    }
}

pub(crate) async fn failures(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, query::<FailureQuery>(&req)?).await
}

pub(crate) async fn failure(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let query = FailureQuery { id: Some(path(&req, "failure")?), ..query(&req)? };
    forward(&dashboard, query).await
}

pub(crate) async fn summary(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, query::<ops::SummarizeJobs>(&req)?).await
}

pub(crate) async fn series(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, query::<ops::GetSeries>(&req)?).await
}

pub(crate) async fn alerts(dashboard: Dashboard) -> HttpResult {
    let status = dashboard.call(ops::GetAlerts { brief: true }).await?;
    Ok(json(StatusCode::OK, &Vec::from_iter(status.alerts.into_iter().map(Alert::from))))
}

/// An event to mark in the charts at the current time.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewAnnotation {
    /// One line, such as `deploy 1.4.2`.
    #[schema(min_length = 1, max_length = 200)]
    text: String,
}

pub(crate) async fn annotate(request: JsonRequest<NewAnnotation, ANNOTATION_BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body: NewAnnotation { text }, .. } = request;
    Ok(json(StatusCode::CREATED, &dashboard.call(ops::AddAnnotation { text }).await?))
}

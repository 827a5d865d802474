//! Handles `/api/v1/tokens`, `/api/v1/cluster/tokens` and `/api/v1/audit`, the routes for access tokens and
//! the audit log.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use serde::Deserialize;
use windlass_core::requests::{AccessTokenSpec, CreatedAccessToken, Request, Response};

use super::{JsonRequest, forward, json, path, query, unexpected};
use crate::Dashboard;
use crate::problem::HttpResult;

/// The maximum size of a body. It leaves room for a name and 64 queue patterns, including escapes.
const BODY_BYTES_MAX: usize = 64 * 1024;

pub(crate) async fn create(request: JsonRequest<AccessTokenSpec, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body: spec, .. } = request;
    let made: Box<CreatedAccessToken> = dashboard.ask(Request::CreateToken(spec)).await?;
    Ok(json(StatusCode::CREATED, &made))
}

pub(crate) async fn create_for_cluster(request: JsonRequest<AccessTokenSpec, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body: spec, .. } = request;
    let made: Box<CreatedAccessToken> = dashboard.ask(Request::CreateClusterToken(spec)).await?;
    Ok(json(StatusCode::CREATED, &made))
}

pub(crate) async fn revoke(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let token: String = path(&req, "token")?;
    match dashboard.call(Request::RevokeToken { token }).await? {
        Response::Tokens(tokens) if tokens.len() == 1 => Ok(json(StatusCode::OK, &tokens[0])),
        other => Err(unexpected(&other).into()),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Page {
    before: Option<u64>,
    limit: Option<u32>,
}

pub(crate) async fn audit(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let Page { before, limit } = query(&req)?;
    forward(&dashboard, Request::ListAudit { before, limit }).await
}

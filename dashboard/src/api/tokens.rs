//! Handles `/api/v1/tokens`, `/api/v1/cluster/tokens` and `/api/v1/audit`, the routes for access tokens and
//! the audit log.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;
use windlass_protocol::access::{QueuePattern, TokenRole};
use windlass_protocol::requests::{AccessTokenSpec, ops};

use super::{JsonRequest, forward, json, query};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body. It leaves room for a name, 64 queues and 64 topics, including escapes.
const BODY_BYTES_MAX: usize = 128 * 1024;

/// An access token to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewAccessToken {
    /// A name that no other token has.
    #[schema(min_length = 1, max_length = 64, pattern = "^[A-Za-z0-9_.@/-]+$")]
    name: String,
    #[schema(value_type = String, pattern = "^(producer|web|worker|viewer|operator|admin)$")]
    role: TokenRole,
    /// Limits the token to these queues, or to prefixes followed by `*`. Defaults to all queues.
    #[serde(default)]
    #[schema(max_items = 64)]
    queues: Vec<QueuePattern>,
    /// The topic patterns that a token with `queues` may subscribe to, such as `orders.#`. Defaults to none.
    #[serde(default)]
    #[schema(max_items = 64)]
    topics: Vec<String>,
    /// The lifetime in milliseconds. By default the token never expires.
    #[schema(minimum = 1)]
    expires_in_ms: Option<u64>,
    /// Whether the token also gets a password for the Faktory port, which the server has to store.
    #[serde(default)]
    faktory: bool,
    /// Whether the token is for a proxy that signs people in. `role` is then the highest that it may give.
    #[serde(default)]
    proxy: bool,
}

impl NewAccessToken {
    fn into_spec(self) -> Result<AccessTokenSpec, Problem> {
        let NewAccessToken { name, role, queues, topics, expires_in_ms, faktory, proxy } = self;
        let (name, role) = role.for_proxy(proxy).to_stored(name)?;
        Ok(AccessTokenSpec { name, role, queues, topics, expires_in_ms, faktory })
    }
}

pub(crate) async fn create(request: JsonRequest<NewAccessToken, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body, .. } = request;
    let made = dashboard.call(ops::CreateToken { spec: body.into_spec()? }).await?;
    Ok(json(StatusCode::CREATED, &made))
}

pub(crate) async fn create_for_cluster(request: JsonRequest<NewAccessToken, BODY_BYTES_MAX>) -> HttpResult {
    let JsonRequest { dashboard, body, .. } = request;
    let made = dashboard.call(ops::CreateClusterToken { spec: body.into_spec()? }).await?;
    Ok(json(StatusCode::CREATED, &made))
}

pub(crate) async fn audit(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, query::<ops::ListAudit>(&req)?).await
}

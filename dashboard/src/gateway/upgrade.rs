//! Recognises the request that upgrades a connection to frames for enqueues (docs/adr/0049).
//!
//! It is a `POST` below `/api/v1/jobs`, so that a proxy's rules for enqueues apply to it too. Every node
//! answers it itself, because the upgraded connection is routed like a native one.

use actix_web::http::{Method, header};
use actix_web::{HttpRequest, HttpResponse, ResponseError};
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{ApiError, ErrorCode};

use super::Gateway;
use crate::problem::Problem;
use crate::sign_in::token_of;
use crate::{base_path, browser_security};

const PATH: &str = "/api/v1/jobs/upgrade";

/// The parts of an upgrade request with which the namespace authenticates the connection.
#[derive(Debug)]
pub struct UpgradeRequest {
    /// The namespace in the URL.
    pub namespace: Option<NamespaceName>,
    /// The access token.
    pub token: Option<String>,
    /// The name and version of the client.
    pub client: String,
}

/// Takes a connection away from the HTTP server, which must then drop the request without a response. It
/// returns `false` if there is no room. Insert it into the connection's data in the `on_connect` hook.
pub struct Upgrader(pub Box<dyn Fn(UpgradeRequest) -> bool>);

pub(super) fn is_requested(req: &HttpRequest) -> bool {
    req.path().ends_with(PATH)
        && req.method() == Method::POST
        && base_path::split(req.path()).map_or(req.path(), |(_, path)| path) == PATH
}

/// Returns the refusal of an upgrade request. It never returns if the connection is upgraded.
pub(super) async fn answer(gateway: &Gateway, req: &HttpRequest) -> HttpResponse {
    match upgrade(gateway, req) {
        Ok(()) => std::future::pending().await,
        Err(problem) => problem.error_response(),
    }
}

fn upgrade(gateway: &Gateway, req: &HttpRequest) -> Result<(), Problem> {
    browser_security::check(req.method(), PATH, req.headers(), &gateway.shared.options)?;
    let text = |name| req.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // The HTTP server may already have read a body, or a part of it.
    let has_body =
        !matches!(text(header::CONTENT_LENGTH), "" | "0") || !text(header::TRANSFER_ENCODING).is_empty();
    let asks = text(header::UPGRADE).eq_ignore_ascii_case("windlass") && !has_body;
    let Some(Upgrader(take_connection)) = req.conn_data().filter(|_| asks) else {
        let detail =
            "this route needs the header Upgrade: windlass and no body; a proxy may have removed the header";
        return Err(Problem::malformed(detail));
    };
    let request = UpgradeRequest {
        namespace: base_path::split(req.path()).map(|(name, _)| base_path::parse_name(name)).transpose()?,
        token: token_of(req).map(Into::into),
        client: text(header::USER_AGENT).to_owned(),
    };
    let full = || ApiError::new(ErrorCode::Busy, "there is no room for an upgraded connection; use HTTP");
    if take_connection(request) { Ok(()) } else { Err(Problem::not_sent(full())) }
}

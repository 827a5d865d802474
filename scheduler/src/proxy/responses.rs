//! Builds the responses that a standby sends itself, in the format of each protocol: errors, health probes
//! and metrics. On a TLS port the standby cannot respond, because only the owner decrypts the traffic.

use std::fmt::Write as _;

use actix_web::HttpResponse;
use actix_web::body::MessageBody as _;
use bytes::Bytes;
use windlass_broker::listener::native_refusal;
use windlass_core::requests::{ApiError, ErrorCode, NodeState};
use windlass_dashboard::{METRICS_TYPE, NodeFigures, node_metrics};

use super::{Protocol, RelayConfig};

/// Response to a client that does not complete its HTTP request in time.
pub(super) const REQUEST_TIMEOUT: &str =
    "HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// Returns the retryable error that is sent while there is no owner. If `page` holds a browser's
/// `Accept-Language` header, returns an HTML page in the best matching language.
pub(super) fn unavailable(config: &RelayConfig, why: String, page: Option<String>) -> Bytes {
    match page {
        Some(languages) => answer(windlass_dashboard::standby_page(&config.node, &why, &languages), true),
        None => refusal(config, ApiError::new(ErrorCode::Unavailable, why)),
    }
}

/// Returns the response for a request that the owner has not answered. A load balancer such as nginx takes a
/// connection that is closed without one for a failure of this node, which may be the only one that works.
pub(super) fn unanswered(config: &RelayConfig) -> Option<Bytes> {
    (config.protocol == Protocol::Http && !config.tls)
        .then(|| answer(windlass_dashboard::no_response(), true))
}

/// Returns the error that is sent when a connection limit is reached.
pub(super) fn busy(config: &RelayConfig, text: String) -> Bytes {
    refusal(config, ApiError::new(ErrorCode::Busy, text))
}

fn refusal(config: &RelayConfig, error: ApiError) -> Bytes {
    match config.protocol {
        _ if config.tls => Bytes::new(),
        Protocol::Native => native_refusal(error),
        Protocol::Http => problem(error, true),
        Protocol::Faktory => windlass_faktory::refusal(&error.message),
        // AMQP clients treat a connection that is closed early as an unavailable server, and retry.
        Protocol::Amqp => Bytes::new(),
    }
}

/// Returns the response to `/readyz` when no owner is known.
pub(super) fn not_ready(body: bool) -> Bytes {
    let text = "this node is a standby and no owner is known";
    problem(ApiError::new(ErrorCode::Unavailable, text), body)
}

/// Returns a successful response to a health probe, with the same text that an owner sends.
pub(super) fn probe_ok(text: &str, body: bool) -> Bytes {
    let head = [("content-type", "text/plain; charset=utf-8")];
    response("200 OK", head.into_iter(), text.as_bytes(), body)
}

/// Returns the response with this node's metrics.
pub(super) fn metrics(config: &RelayConfig, body: bool) -> Bytes {
    let figures = NodeFigures {
        name: config.node.to_string(),
        state: NodeState::Standby,
        has_owner: config.owner.borrow().is_some(),
        rss_bytes: crate::system::resident_bytes(),
        relays: config.traffic.all(),
        refused: Vec::new(),
        // This response is only sent on ports without TLS, so there is no certificate.
        tls_ends_at: None,
    };
    let head = [("content-type", METRICS_TYPE)];
    response("200 OK", head.into_iter(), node_metrics(&figures).as_bytes(), body)
}

/// Formats an error as a response of the HTTP API.
fn problem(error: ApiError, body: bool) -> Bytes {
    answer(windlass_dashboard::refusal(error), body)
}

fn answer(answer: HttpResponse, body: bool) -> Bytes {
    let status = answer.status().to_string();
    let (head, text) = answer.into_parts();
    let text = text.try_into_bytes().unwrap_or_default();
    let headers = head.headers().iter();
    // The conversion cannot fail, because all header values of these responses are text.
    let headers = headers.map(|(name, value)| (name.as_str(), value.to_str().unwrap_or_default()));
    response(&status, headers, &text, body)
}

fn response<'a>(
    status: &str,
    headers: impl Iterator<Item = (&'a str, &'a str)>,
    text: &[u8],
    body: bool,
) -> Bytes {
    let mut out = format!("HTTP/1.1 {status}\r\n");
    for (name, value) in headers {
        // Writing to a string cannot fail.
        let _ = write!(out, "{name}: {value}\r\n");
    }
    let _ =
        write!(out, "cache-control: no-store\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", text.len());
    let mut out = out.into_bytes();
    if body {
        out.extend_from_slice(text);
    }
    out.into()
}

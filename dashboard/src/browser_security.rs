//! Protects against malicious websites with a host check, an origin check and security headers.
//!
//! - A `Host` header must contain a loopback name, an IP address or a configured name. So a foreign page
//!   cannot reach this node by resolving its own name to it (DNS rebinding).
//! - A browser may only make changes from this node's own pages, as shown by `Sec-Fetch-Site`, or `Origin` in
//!   older browsers. Programs send neither header and are not affected.
//! - A read-only node refuses all methods except GET and HEAD, whatever its pages offer.

use std::net::IpAddr;

use actix_web::body::{BoxBody, EitherBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, ResponseError};
use windlass_protocol::access::Denial;

use crate::layout::broken_pair;
use crate::problem::Problem;
use crate::{Options, sign_in};

/// The content security policy. It forbids inline scripts, inline styles and content from other sites, so
/// that user text that is inserted as markup by mistake is harmless.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      font-src 'self'; manifest-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The HSTS header, which makes browsers use only TLS for half a year. It affects the whole host name, so it
/// is only sent if this node itself uses TLS, and it excludes subdomains.
const TLS_ONLY: HeaderValue = HeaderValue::from_static("max-age=15552000");

/// The headers of all responses. Their policy is enough for JSON, and short because programs must parse it.
const HEADERS: [(HeaderName, HeaderValue); 4] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'")),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
];

/// The headers of responses other than JSON. They take precedence over [`HEADERS`].
const PAGE_HEADERS: [(HeaderName, HeaderValue); 3] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (HeaderName::from_static("cross-origin-opener-policy"), HeaderValue::from_static("same-origin")),
];

pub(crate) async fn guard(
    req: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<EitherBody<impl MessageBody, BoxBody>>, Error> {
    let dashboard = sign_in::caller_of(req.request());
    let options = dashboard.options();
    let checked = check(req.method(), req.path(), req.headers(), options);
    let mut response = match checked.and_then(|()| check_query(req.query_string())) {
        Ok(()) => next.call(req).await?.map_into_left_body(),
        Err(problem) => {
            // Do not report these refusals, since neither a write to a read-only node nor a malformed query
            // indicates an attack.
            if !matches!(problem.code, "read_only" | "malformed") {
                dashboard.refused(req.request(), Denial::Site, &problem.detail);
            }
            req.into_response(problem.error_response()).map_into_right_body()
        }
    };
    add_headers(response.headers_mut(), options);
    Ok(response)
}

/// Adds the security headers that a response does not have yet, and forbids caching by default.
pub(crate) fn add_headers(headers: &mut HeaderMap, options: &Options) {
    let tls_only = options.tls.then_some((header::STRICT_TRANSPORT_SECURITY, TLS_ONLY));
    let no_store = (header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let is_json = text(headers, header::CONTENT_TYPE) == Some(windlass_protocol::job::JSON);
    let of_pages = (!is_json).then_some(PAGE_HEADERS).into_iter().flatten();
    for (name, value) in of_pages.chain(HEADERS).chain(tls_only).chain([no_store]) {
        if !headers.contains_key(&name) {
            headers.insert(name, value);
        }
    }
}

pub(crate) fn check(
    method: &Method,
    path: &str,
    headers: &HeaderMap,
    options: &Options,
) -> Result<(), Problem> {
    let host = text(headers, header::HOST);
    if let Some(host) = host
        && !host_is_known(host, &options.hosts)
    {
        let detail = format!(
            "the host name {host:?} is not allowed on this node; use an IP address, or add the name to \
             the allowed hosts with --hosts"
        );
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, "unknown_host", "Unknown host", detail));
    }
    if method == Method::GET || method == Method::HEAD {
        return Ok(());
    }
    if !origin_is_ours(headers, host) {
        let detail = "requests from another website are not allowed to make changes";
        return Err(Problem::new(StatusCode::FORBIDDEN, "cross_site", "Refused", detail));
    }
    // Signing in and out changes nothing on the node.
    if options.read_only && !matches!(path, "/login" | "/logout") {
        let detail = "this node is read-only and does not accept changes";
        return Err(Problem::new(StatusCode::FORBIDDEN, "read_only", "Read-only", detail));
    }
    Ok(())
}

fn check_query(query: &str) -> Result<(), Problem> {
    match broken_pair(query) {
        Some(name) => Err(Problem::malformed(format!("the URL parameter {name} is not valid UTF-8"))),
        None => Ok(()),
    }
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// The host without its port and without the brackets of an IPv6 address.
fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    }
}

fn host_is_known(host: &str, allowed: &[String]) -> bool {
    let name = without_port(host);
    // IP addresses are always accepted, because DNS rebinding needs a host name.
    name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || name.to_ascii_lowercase().ends_with(".localhost")
        || allowed.iter().any(|known| known.eq_ignore_ascii_case(name) || known.eq_ignore_ascii_case(host))
}

fn origin_is_ours(headers: &HeaderMap, host: Option<&str>) -> bool {
    if let Some(site) = text(headers, HeaderName::from_static("sec-fetch-site")) {
        return matches!(site, "same-origin" | "none");
    }
    match text(headers, header::ORIGIN) {
        None => true,
        Some(origin) => {
            let ours = origin.split_once("://").map(|(_, rest)| rest);
            ours.is_some() && ours == host
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ip_addresses_localhost_and_configured_hosts_are_accepted() {
        let allowed = vec!["jobs.example.org".to_owned()];
        for good in
            ["127.0.0.1:7420", "[::1]:7420", "LOCALHOST", "a.localhost:1", "Jobs.example.org:80", "10.0.0.7"]
        {
            assert!(host_is_known(good, &allowed), "{good}");
        }
        for bad in [
            "evil.example",
            "localhost.evil.example:7420",
            "127.0.0.1.evil.example",
            "",
            "jobs.example.org.evil",
        ] {
            assert!(!host_is_known(bad, &allowed), "{bad}");
        }
    }
}

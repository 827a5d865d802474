//! Handles query parameters and bodies that a route of the API does not have.
//!
//! They are meant to narrow the request, as `?dry_run=true` or `{"kind":"mail"}` do. A request that changes
//! or deletes what exists is therefore refused. Requests that add to it, and those of workers, are executed,
//! because refusing them would stop work; the first one logs a warning.

use std::sync::Once;

use actix_web::dev::ServiceRequest;
use actix_web::{HttpMessage, HttpRequest};
use windlass_core::access::Need;

use super::read_up_to;
use crate::Dashboard;
use crate::layout::pairs;
use crate::openapi::OperationDoc;
use crate::problem::Problem;
use crate::routes::{Gate, Route, RouteMethod};

/// Only this many bytes of an unexpected body are kept, which is enough to tell that it is not empty.
const BODY_BYTES_MAX: usize = 64;

/// Checks a request against the description of its route.
pub(crate) async fn check(
    dashboard: &Dashboard,
    route: &Route,
    req: &mut ServiceRequest,
) -> Result<(), Problem> {
    let Some(doc) = route.doc.as_ref().filter(|_| route.verb != RouteMethod::Get) else { return Ok(()) };
    let is_strict = match route.gate {
        Gate::Needs(Need::Steer | Need::Manage) => true,
        Gate::Needs(Need::Work) => false,
        // A `POST` with a body adds or finds something, except for the update of a job.
        _ => route.verb != RouteMethod::Post || !doc.has_body() || route.path.ends_with("/update"),
    };
    if let Some(text) = unknown_parameter(doc, req.request()) {
        if is_strict {
            return Err(Problem::malformed(text));
        }
        static WARNING: Once = Once::new();
        WARNING.call_once(|| tracing::warn!(route = route.path, "a parameter is ignored: {text}"));
    }
    if is_strict && !doc.has_body() {
        let payload = req.take_payload();
        let body = read_up_to(dashboard, req.request(), payload, BODY_BYTES_MAX, true).await?;
        let text: Vec<u8> = body.bytes.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        // Some clients cannot send a POST without a body.
        if body.is_cut || ![&b""[..], b"{}", b"null", b"\"\""].contains(&text.as_slice()) {
            return Err(Problem::malformed(format!("this route takes no body; {}", parameters_of(doc))));
        }
    }
    Ok(())
}

/// Returns whether a parameter has such a name as clients add to avoid caches.
pub(super) fn avoids_caches(name: &str) -> bool {
    name.starts_with('_')
}

/// Describes the first query parameter that the route does not have.
fn unknown_parameter(doc: &OperationDoc, req: &HttpRequest) -> Option<String> {
    let is_known = |name: &str| avoids_caches(name) || doc.parameters().any(|known| known == name);
    let (name, _) = pairs(req.query_string()).find(|(name, _)| !is_known(name))?;
    let advice = if doc.has_body() { "; other options belong in its body" } else { "" };
    Some(format!("this route has no query parameter {name:.100?}; {}{advice}", parameters_of(doc)))
}

fn parameters_of(doc: &OperationDoc) -> String {
    let names: Vec<_> = doc.parameters().collect();
    if names.is_empty() {
        "it has no query parameters".to_owned()
    } else {
        format!("its query parameters are {}", names.join(", "))
    }
}

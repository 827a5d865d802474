//! Refuses query parameters and bodies that a route of the API does not have, because they may be meant to
//! narrow or delay the request, as `?dry_run=true` or `{"kind":"mail"}` are.
//!
//! Parameters that begin with `_`, and a body that has nothing but remarks, are allowed.

use std::collections::BTreeMap;

use actix_web::HttpMessage;
use actix_web::dev::ServiceRequest;
use serde_json::value::RawValue;
use windlass_protocol::access::Need;
use windlass_protocol::requests::body;

use super::read_up_to;
use crate::layout::pairs;
use crate::openapi::OperationDoc;
use crate::problem::Problem;
use crate::routes::{Gate, Route, RouteMethod};

/// The maximum size of an unexpected body that can be ignored.
const BODY_BYTES_MAX: usize = 4_096;
/// Names that only describe a request.
const REMARKS: [&str; 4] = ["reason", "comment", "note", "message"];

/// Checks a request against the description of its route.
pub(crate) async fn check(route: &Route, req: &mut ServiceRequest) -> Result<(), Problem> {
    // Probes and scrapers may add any parameter.
    let Some(doc) = route.doc.as_ref().filter(|_| route.path.starts_with("/api/v1/")) else { return Ok(()) };
    // Such a route parses its parameters strictly, and can suggest a correction.
    if route.verb == RouteMethod::Get && doc.parameters().next().is_some() {
        return Ok(());
    }
    for (name, _) in pairs(req.query_string()) {
        if !avoids_caches(&name) && doc.parameters().all(|known| known != name) {
            let advice = if doc.has_body() { "; other options belong in its body" } else { "" };
            let known = parameters_of(doc);
            let text = format!("this route has no query parameter {name:.100?}; {known}{advice}");
            return Err(Problem::malformed(text));
        }
    }
    if route.verb != RouteMethod::Get && route.gate != Gate::Needs(Need::Work) && !doc.has_body() {
        let payload = req.take_payload();
        let body = read_up_to(req.request(), payload, BODY_BYTES_MAX, true).await?;
        let is_remark = |name: &String| REMARKS.contains(&name.to_ascii_lowercase().as_str());
        if body.is_cut || !names_in(&body.bytes).is_some_and(|names| names.iter().all(is_remark)) {
            return Err(Problem::malformed(format!("this route takes no body; {}", parameters_of(doc))));
        }
    }
    Ok(())
}

/// Returns the members of a JSON object, or `None` if the body has something else.
fn names_in(body: &[u8]) -> Option<Vec<String>> {
    // Some clients cannot send a POST without a body.
    if matches!(body.trim_ascii(), b"" | b"null" | b"\"\"") {
        return Some(Vec::new());
    }
    let members: BTreeMap<String, Box<RawValue>> = body::object(body).ok()?;
    Some(members.into_keys().collect())
}

/// Returns whether a parameter has such a name as clients add to avoid caches.
pub(super) fn avoids_caches(name: &str) -> bool {
    name.starts_with('_')
}

fn parameters_of(doc: &OperationDoc) -> String {
    let names: Vec<_> = doc.parameters().collect();
    if names.is_empty() {
        "it has no query parameters".to_owned()
    } else {
        format!("its query parameters are {}", names.join(", "))
    }
}

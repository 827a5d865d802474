//! Handles the routes that only pass an operation on, and return its result.

use std::collections::BTreeMap;

use actix_web::{HttpRequest, Route, web};
use serde_json::value::{RawValue, to_raw_value};
use windlass_protocol::access::Operation;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{Request, body};

use super::{JOB_BODY_BYTES_MAX, Segment, forward, read_body};
use crate::problem::Problem;
use crate::{Dashboard, handler};

pub(crate) fn request(read: fn(&HttpRequest) -> Result<Request, Problem>) -> Route {
    handler::to(move |dashboard: Dashboard, req: HttpRequest| async move {
        forward(&dashboard, read(&req)?).await
    })
}

pub(crate) fn call(operation: Operation) -> Route {
    handler::to(move |dashboard: Dashboard, req: HttpRequest, payload: web::Payload| async move {
        let body = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?;
        let request = Request::parse(operation.name(), &arguments(&req, &body.bytes)?);
        forward(&dashboard, request.expect("the operation of a route takes JSON")?).await
    })
}

/// Joins the members of the body and the path segments in one JSON object.
fn arguments(req: &HttpRequest, body: &[u8]) -> Result<Vec<u8>, Problem> {
    let mut members: BTreeMap<String, Box<RawValue>> =
        if body.trim_ascii().is_empty() { BTreeMap::new() } else { body::object(body)? };
    for (name, raw) in req.match_info().iter() {
        let value = match name {
            "queue" | "stream" => to_raw_value(&QueueName::read(raw)?),
            _ => to_raw_value(&String::read(raw)?),
        };
        if members.insert(name.to_owned(), value.expect("a string can be serialised")).is_some() {
            return Err(Problem::invalid(format!("{name} is part of the URL; leave it out of the body")));
        }
    }
    Ok(serde_json::to_vec(&members).expect("the members are JSON"))
}

//! Generates the OpenAPI document from the table of routes and from the types that each route accepts and
//! returns. A test compares the document with the real responses of all routes.

mod operations;
pub(crate) mod query;
mod schema;
mod shapes;
mod workflow_shapes;

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use actix_web::HttpResponse;
use actix_web::http::header::ContentType;
use serde_json::{Map, Value, json};

use self::operations::{BodyDoc, ResponseDoc};
use self::query::{QueryDoc, ValueDoc};
use self::schema::SchemaOf;
use self::shapes::CloudEvent;
use crate::Dashboard;
use crate::api::backup::ARCHIVE_TYPE;
use crate::i18n::Lang;
use crate::problem::{self, ProblemBody};
use crate::routes::{self, Gate, Route};

pub(crate) use operations::{OperationDoc, doc};
pub(crate) use shapes::{NewJobs, NewMessage, NewMessages, Schedule};
pub(crate) use workflow_shapes::{NewWorkflow, SignalValue};

pub(crate) async fn serve(dashboard: Dashboard) -> HttpResponse {
    // Serialising the document for each request would let a burst of them occupy the HTTP threads.
    static TEXTS: [OnceLock<String>; 2] = [const { OnceLock::new() }; 2];
    let has_test_clock = dashboard.has_test_clock();
    let text = TEXTS[usize::from(has_test_clock)].get_or_init(|| value(has_test_clock).to_string());
    let mut response = HttpResponse::Ok();
    response.content_type(ContentType::json());
    if dashboard.inner.base.is_empty() {
        return response.body(text.as_str());
    }
    // Without this, a client that is generated from the document would call the namespace `default`.
    let servers = json!([{ "url": dashboard.inner.base }]);
    response.body(format!(r#"{{"servers":{servers},{}"#, &text[1..]))
}

/// Returns the OpenAPI document of a server with or without a test clock. It is built on first use.
pub(crate) fn value(has_test_clock: bool) -> &'static Value {
    static NORMAL: LazyLock<Value> = LazyLock::new(|| document(false));
    static TEST: LazyLock<Value> = LazyLock::new(|| document(true));
    if has_test_clock { &TEST } else { &NORMAL }
}

fn document(has_test_clock: bool) -> Value {
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    let (mut requests, mut responses) = (Vec::new(), vec![SchemaOf::new::<ProblemBody<'_>>()]);
    for route in routes::served(has_test_clock) {
        let Some(op) = &route.doc else { continue };
        paths.entry(route.path).or_default().insert(route.verb.name().to_lowercase(), operation(route, op));
        match op.body {
            Some(BodyDoc::Json(schema) | BodyDoc::OptionalJson(schema)) => requests.push(schema),
            Some(BodyDoc::Event) => requests.push(SchemaOf::new::<CloudEvent>()),
            Some(BodyDoc::Any) | None => {}
        }
        if let ResponseDoc::One(schema) | ResponseDoc::List(schema) = op.response {
            responses.push(schema);
        }
    }
    let schemas = schema::collect(&requests, &responses);
    let about = "A durable job queue, scheduler and message broker. Times are in milliseconds since the Unix \
                 epoch, UTC. Errors are problem details (RFC 9457) with a stable code. A response with \
                 status 429 or 503 has a Retry-After header that says when to retry. Every path also \
                 exists below /n/{namespace}, where it applies to that namespace.";
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Windlass", "version": env!("CARGO_PKG_VERSION"), "description": about },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "description": "an access token" },
            },
        },
        // The empty object makes authentication optional, because nodes without access tokens do not require
        // it.
        "security": [{ "token": [] }, {}],
    })
}

fn operation(route: &Route, op: &OperationDoc) -> Value {
    let names = route.path.split('{').skip(1).filter_map(|part| part.split('}').next());
    let mut parameters: Vec<Value> = names.map(in_path).chain(op.query.iter().map(in_query)).collect();
    match op.body {
        Some(BodyDoc::Json(schema))
            if matches!(
                &*schema.name(),
                "NewJob" | "NewJobs" | "NewMessage" | "NewMessages" | "NewWorkflow" | "SignalByKey"
            ) =>
        {
            parameters.push(idempotency_key());
        }
        Some(BodyDoc::OptionalJson(schema)) if schema.name() == "JobCopy" => {
            parameters.push(idempotency_key());
        }
        Some(BodyDoc::Any) => parameters.push(idempotency_key()),
        Some(BodyDoc::Event) => parameters.extend(
            EVENT_HEADERS.map(|(name, about)| parameter(name, "header", about, json!({ "type": "string" }))),
        ),
        _ => {}
    }
    let successes = op.statuses.iter().map(|status| (status.to_string(), response(&op.response)));
    let errors = op.error_statuses(route.gate != Gate::Open).into_iter();
    let errors = errors.map(|status| (status.to_string(), problem_response(status)));
    let mut operation = json!({
        "tags": [op.tag],
        "operationId": op.key.trim_start_matches("route."),
        "summary": Lang::En.t(op.key),
        "responses": successes.chain(errors).collect::<Map<_, _>>(),
    });
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    if let Some(body) = &op.body {
        operation["requestBody"] = request_body(body);
    }
    operation
}

fn request_body(body: &BodyDoc) -> Value {
    let content = match body {
        BodyDoc::Json(schema) | BodyDoc::OptionalJson(schema) => {
            json!({ "application/json": { "schema": reference(&schema.name()) } })
        }
        BodyDoc::Any => json!({ "*/*": {} }),
        BodyDoc::Event => json!({
            // In binary mode, the body is data of any type and the attributes are in headers.
            "*/*": {},
            "application/cloudevents+json": { "schema": reference("CloudEvent") },
            "application/cloudevents-batch+json": { "schema": list("CloudEvent") },
        }),
    };
    json!({ "content": content, "required": !matches!(body, BodyDoc::OptionalJson(_)) })
}

fn response(body: &ResponseDoc) -> Value {
    let json = "application/json";
    let (media, schema, about) = match body {
        ResponseDoc::One(schema) => (json, reference(&schema.name()), schema.name().into_owned()),
        ResponseDoc::List(schema) => (json, list(&schema.name()), format!("a list of {}", schema.name())),
        ResponseDoc::AnyObject => (json, json!({ "type": "object" }), "an object".to_owned()),
        ResponseDoc::Text => ("text/plain", json!({ "type": "string" }), "text".to_owned()),
        ResponseDoc::Archive => {
            (ARCHIVE_TYPE, json!({ "type": "string", "format": "binary" }), "an archive".to_owned())
        }
    };
    json!({ "description": about, "content": { media: { "schema": schema } } })
}

fn problem_response(status: u16) -> Value {
    let mut response = json!({
        "description": operations::meaning(status),
        "content": { (problem::MIME): { "schema": reference("Problem") } },
    });
    if matches!(status, 429 | 503) {
        let about = "the number of seconds to wait before retrying";
        response["headers"] =
            json!({ "Retry-After": { "description": about, "schema": { "type": "integer" } } });
    }
    response
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn list(name: &str) -> Value {
    json!({ "type": "array", "items": reference(name) })
}

fn in_path(name: &str) -> Value {
    let (schema, about) = match name {
        "id" => (json!({ "type": "string", "format": "uuid" }), "the job's id"),
        "worker" => (json!({ "type": "string", "format": "uuid" }), "the worker's id"),
        "failure" => (json!({ "type": "string", "pattern": "^[0-9a-f]{16}$" }), "the id of the failure"),
        "bulk" => (json!({ "type": "integer", "minimum": 1 }), "the id of the bulk operation"),
        "erasure" => (json!({ "type": "integer", "minimum": 1 }), "the id of the erasure"),
        "draw" => (json!({ "type": "string", "pattern": "^[0-9a-f]{32}$" }), "the id of the draw"),
        "offset" => (json!({ "type": "integer", "minimum": 0 }), "the position of the first job, from 0"),
        "queue" => (queue_name(), "the queue's name; write / as %2F"),
        "workflow" => (json!({ "type": "string", "minLength": 1 }), "the workflow's name or id"),
        "node" => (json!({ "type": "string", "minLength": 1 }), "the node's name, or its position from 0"),
        "namespace" => (json!({ "type": "string", "minLength": 1, "maxLength": 63 }), "the namespace's name"),
        _ => (json!({ "type": "string", "minLength": 1 }), "the name; write / as %2F"),
    };
    parameter(name, "path", about, schema)
}

fn in_query(query: &QueryDoc) -> Value {
    let schema = match query.value {
        ValueDoc::Text => json!({ "type": "string" }),
        ValueDoc::Queue => queue_name(),
        ValueDoc::State => reference("JobState"),
        ValueDoc::WorkflowState => reference("WorkflowState"),
        ValueDoc::Flag => json!({ "type": "boolean" }),
        ValueDoc::Number(min, max) => json!({ "type": "integer", "minimum": min, "maximum": max }),
    };
    parameter(query.name, "query", query.about, schema)
}

fn queue_name() -> Value {
    json!({ "type": "string", "minLength": 1, "maxLength": windlass_protocol::id::DECLARED_NAME_BYTES_MAX })
}

/// Headers of the binary mode (CloudEvents HTTP binding §3.1).
const EVENT_HEADERS: [(&str, &str); 4] = [
    (
        "ce-specversion",
        "must be 1.0; selects binary mode, in which the body is the event's data and the attributes \
         are ce- headers",
    ),
    ("ce-id", "the event's id (binary mode only)"),
    ("ce-source", "the event's source (binary mode only)"),
    ("ce-type", "the event's type, which becomes the job's kind (binary mode only)"),
];

fn parameter(name: &str, place: &str, about: &str, schema: Value) -> Value {
    // Only path parameters are required.
    json!({ "name": name, "in": place, "description": about, "required": place == "path", "schema": schema })
}

fn idempotency_key() -> Value {
    let about = "repeating a request with the same key and queue does not create a second job";
    let text = json!({ "type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!#-~]+$" });
    parameter("Idempotency-Key", "header", about, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_api_route_has_its_own_description_key() {
        let mut keys = std::collections::BTreeSet::new();
        for route in routes::served(true) {
            assert!(
                route.doc.is_some() || !route.path.starts_with("/api/v1/"),
                "{} is not described",
                route.path
            );
            assert!(route.doc.is_none_or(|doc| keys.insert(doc.key)), "{} reuses a key", route.path);
        }
    }

    #[test]
    fn descriptions_contain_no_rustdoc_links() {
        let text = value(true).to_string();
        let link = text.find("[`").or_else(|| text.find("]("));
        assert_eq!(link.map(|at| text[at..].chars().take(80).collect::<String>()), None);
    }

    #[test]
    fn every_reference_has_its_schema_and_every_schema_is_used() {
        let schemas = value(true)["components"]["schemas"].as_object().unwrap();
        let text = value(true).to_string();
        let used: std::collections::BTreeSet<&str> =
            text.split("\"#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        let known: std::collections::BTreeSet<&str> = schemas.keys().map(String::as_str).collect();
        assert_eq!(used, known);
    }
}

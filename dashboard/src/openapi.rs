//! The OpenAPI document, generated from the table of routes, with parameters and responses from
//! [`operations`] and schemas from [`schema`]. A test compares it with the real responses of all routes.

mod operations;
mod schema;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use actix_web::HttpResponse;
use serde_json::{Map, Value, json};

use crate::i18n::Lang;
use crate::problem;
use crate::routes::{ROUTES, Route};

pub(crate) use schema::{StartRate, Token as TokenSchema};

pub(crate) use operations::{AnswerDoc, BodyDoc, OperationDoc, QueryDoc, ValueDoc, of};

/// The document; constant while the program runs.
static DOCUMENT: LazyLock<Value> = LazyLock::new(document);

pub(crate) async fn serve() -> HttpResponse {
    HttpResponse::Ok().json(value())
}

/// The document, for the page that displays it.
pub(crate) fn value() -> &'static Value {
    &DOCUMENT
}

fn document() -> Value {
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for route in ROUTES {
        if let Some(op) = route.key.and_then(of) {
            let methods = paths.entry(route.path).or_default();
            methods.insert(route.verb.name().to_lowercase(), operation(route, op));
        }
    }
    let schemas: BTreeMap<_, _> = schema::all().into_iter().collect();
    let about = "A durable job queue and task scheduler. Times are milliseconds since the Unix epoch, UTC. Errors are problems in \
                 the sense of RFC 9457, with a stable code. A 429 or 503 says in Retry-After when to come back.";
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
        // Without access tokens, a node needs no authentication.
        "security": [{ "token": [] }, {}],
    })
}

fn operation(route: &Route, op: &OperationDoc) -> Value {
    let key = route.key.unwrap_or_default();
    let names = route.path.split('{').skip(1).filter_map(|part| part.split('}').next());
    let mut parameters: Vec<Value> = names.map(in_path).chain(op.query.iter().map(in_query)).collect();
    match op.body {
        Some(BodyDoc::Json("NewJob" | "NewJobs") | BodyDoc::Data) => parameters.push(idempotency_key()),
        Some(BodyDoc::Event) => parameters.extend(
            EVENT_HEADERS.map(|(name, about)| parameter(name, "header", about, json!({ "type": "string" }))),
        ),
        _ => {}
    }
    let answers = op.answers.iter().map(|(status, answer)| (status.to_string(), response(answer)));
    let problems = op.statuses().into_iter().map(|status| (status.to_string(), problem_response(status)));
    let mut operation = json!({
        "tags": [op.tag],
        "operationId": key.trim_start_matches("route."),
        "summary": Lang::En.t(key),
        "responses": answers.chain(problems).collect::<Map<_, _>>(),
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
        BodyDoc::Json(name) | BodyDoc::Optional(name) => {
            json!({ "application/json": { "schema": reference(name) } })
        }
        BodyDoc::Data => json!({ "*/*": {} }),
        BodyDoc::Event => json!({
            // The binary mode: data of any type, with the attributes in headers.
            "*/*": {},
            "application/cloudevents+json": { "schema": reference("CloudEvent") },
            "application/cloudevents-batch+json": { "schema": list("CloudEvent") },
        }),
    };
    json!({ "content": content, "required": !matches!(body, BodyDoc::Optional(_)) })
}

fn response(answer: &AnswerDoc) -> Value {
    let json = "application/json";
    let (media, schema, about) = match answer {
        AnswerDoc::One(name) => (json, reference(name), (*name).to_owned()),
        AnswerDoc::List(name) => (json, list(name), format!("a list of {name}")),
        AnswerDoc::Any => (json, json!({ "type": "object" }), "an object".to_owned()),
        AnswerDoc::Text => ("text/plain", json!({ "type": "string" }), "text".to_owned()),
    };
    json!({ "description": about, "content": { media: { "schema": schema } } })
}

fn problem_response(status: u16) -> Value {
    let mut response = json!({
        "description": operations::meaning(status),
        "content": { (problem::MIME): { "schema": reference("Problem") } },
    });
    if matches!(status, 429 | 503) {
        let about = "seconds until it is worth another try";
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
        "id" => (json!({ "type": "string", "format": "uuid" }), "the job"),
        "worker" => (json!({ "type": "string", "format": "uuid" }), "the worker"),
        "bulk" => (json!({ "type": "integer", "minimum": 1 }), "the operation"),
        "queue" => (queue_name(), "the queue; / in its name is %2F"),
        _ => (json!({ "type": "string", "minLength": 1 }), "the name; / in it is %2F"),
    };
    parameter(name, "path", about, schema)
}

fn in_query(query: &QueryDoc) -> Value {
    let schema = match query.value {
        ValueDoc::Text => json!({ "type": "string" }),
        ValueDoc::Queue => queue_name(),
        ValueDoc::State => reference("JobState"),
        ValueDoc::Flag => json!({ "type": "boolean" }),
        ValueDoc::Number(min, max) => json!({ "type": "integer", "minimum": min, "maximum": max }),
    };
    parameter(query.name, "query", query.about, schema)
}

fn queue_name() -> Value {
    json!({ "type": "string", "minLength": 1, "maxLength": windlass_core::id::DECLARED_NAME_BYTES_MAX })
}

/// Headers of the binary mode (CloudEvents HTTP binding §3.1).
const EVENT_HEADERS: [(&str, &str); 4] = [
    (
        "ce-specversion",
        "1.0, in the binary form: the body is the data, and each attribute a header that begins with ce-",
    ),
    ("ce-id", "the event's id, in the binary form"),
    ("ce-source", "where the event comes from, in the binary form"),
    ("ce-type", "the event's type, in the binary form; the kind of the job"),
];

fn parameter(name: &str, place: &str, about: &str, schema: Value) -> Value {
    // Only parts of the path are always there.
    json!({ "name": name, "in": place, "description": about, "required": place == "path", "schema": schema })
}

fn idempotency_key() -> Value {
    let about = "the same key again in the same queue makes no second job";
    let text = json!({ "type": "string", "minLength": 1, "maxLength": 255, "pattern": "^[!#-~]+$" });
    parameter("Idempotency-Key", "header", about, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_of_the_api_is_described_and_nothing_else() {
        for route in ROUTES {
            if let Some(key) = route.key {
                assert!(of(key).is_some(), "{} {} is not described", route.verb.name(), route.path);
            }
        }
        for op in operations::ALL {
            assert!(ROUTES.iter().any(|route| route.key == Some(op.key)), "{} is no route", op.key);
        }
    }

    #[test]
    fn every_reference_has_its_schema_and_every_schema_is_used() {
        let schemas = value()["components"]["schemas"].as_object().unwrap();
        let text = value().to_string();
        let used: std::collections::BTreeSet<&str> =
            text.split("\"#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        let known: std::collections::BTreeSet<&str> = schemas.keys().map(String::as_str).collect();
        assert_eq!(used, known);
    }
}

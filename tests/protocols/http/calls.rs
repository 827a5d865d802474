//! Tests that a call and its errors are the same on the native port and over HTTP.

use serde_json::{Value, json};
use windlass_core::requests::ops::ReturnDeadLetters;
use windlass_core::requests::{ErrorCode, Request};
use windlass_worker::Client;

use crate::http::support::ApiServer;

const RETURN: &str = "/api/v1/queues/a%2Fb/dead-letters/return";

#[tokio::test]
async fn call_has_the_same_result_and_audit_entry_on_both_ports() {
    let api = ApiServer::open();
    api.enqueue(json!({"kind": "k", "queue": "a/b"}));
    let client = Client::connect(api.server.address()).await.unwrap();
    let call = ReturnDeadLetters {
        queue: "a/b".parse().unwrap(),
        filter: "kind:k".to_owned(),
        limit: None,
        dry_run: false,
    };
    let result = client.call(call).await.unwrap();
    assert_eq!(result.skipped.values().sum::<u64>(), 1);
    assert_eq!(api.post(RETURN, json!({"filter": "kind:k"})).json(), json!(result));
    let audit = api.get("/api/v1/audit").to_string();
    for part in ["dead_letter.return", "queue a/b: kind:k"] {
        assert_eq!(audit.matches(part).count(), 2, "{audit}");
    }
}

#[tokio::test]
async fn unreadable_call_gets_an_error_on_the_same_connection() {
    let api = ApiServer::open();
    let client = Client::connect(api.server.address()).await.unwrap();
    for (name, json, code) in [
        ("no.such", "{}", ErrorCode::Unsupported),
        ("dead_letter.return", "{", ErrorCode::Invalid),
        ("dead_letter.return", r#"{"queue":"a","dryrun":true}"#, ErrorCode::Invalid),
        ("dead_letter.return", r#"{"queue":"a"}"#, ErrorCode::NotFound),
    ] {
        let request = Request::named(name.to_owned(), json.to_owned());
        assert_eq!(client.call(request).await.unwrap_err().code(), Some(code), "{name} {json}");
    }
}

#[tokio::test]
async fn untyped_request_gets_the_response_of_its_operation() {
    use windlass_worker::Response;
    let api = ApiServer::open();
    let client = Client::connect(api.server.address()).await.unwrap();
    assert_eq!(client.call(Request::ListWorkers).await.unwrap(), Response::Workers(Vec::new()));
    assert_eq!(client.call(Request::ListStreams).await.unwrap(), Response::Streams(Vec::new()));
}

#[test]
fn queue_name_with_spaces_stays_exact_in_an_operation() {
    let queue = windlass_core::id::QueueName::new(" mail").unwrap();
    let request = Request::from(windlass_core::requests::ops::PurgeQueue { queue, all: true });
    let mut bytes = Vec::new();
    windlass_core::wire::encode_into(&mut bytes, &request);
    assert_eq!(windlass_core::wire::decode_exact(&bytes), Ok(request));
}

#[test]
fn errors_have_a_reason_an_effect_and_a_time_to_retry() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k"}));
    api.ask("PATCH", "/api/v1/queues/default/settings", &json!({"max_length": 1}));
    for (method, path, body, expected) in [
        ("POST", "/api/v1/jobs", json!({"kind": "k"}), ["queue_full", "none", "after_room"]),
        ("POST", RETURN, json!({"queue": "other"}), ["invalid", "none", "never"]),
        ("POST", RETURN, Value::Null, ["not_found", "none", "never"]),
        ("GET", RETURN, Value::Null, ["unknown_route", "none", "never"]),
        ("GET", "/api/v1/nothing", Value::Null, ["unknown_route", "none", "never"]),
        ("GET", &format!("/api/v1/jobs/{id}/wait?timeout_ms=1"), Value::Null, ["timeout", "unknown", "soon"]),
    ] {
        let error = api.ask(method, path, &body).json();
        assert_eq!(["reason", "effect", "retry"].map(|member| error[member].clone()), expected, "{error}");
    }
}

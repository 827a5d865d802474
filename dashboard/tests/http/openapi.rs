//! Checks that the OpenAPI document lists every API route, and that real responses match its schemas.

use std::collections::BTreeSet;

use actix_web::http::Method;
use actix_web::test::TestRequest;
use serde_json::{Value, json};
use windlass_dashboard::{Options, ROUTES};

use crate::app;
use crate::fake::Fake;

const ID: &str = "01890a5d-ac96-774b-bcce-b302099a8057";
const LEASE: &str = "1.1.0f1e2d3c4b5a69788796a5b4c3d2e1f0.default";

fn is_api(path: &str) -> bool {
    path.starts_with("/api/v1/")
        || ["/metrics", "/metrics/node", "/metrics/owned", "/healthz", "/readyz"].contains(&path)
}

/// Returns a valid request body for an operation, or `null` if it takes none.
fn body_of(operation: &str) -> Value {
    match operation {
        "enqueue" => {
            json!({"kind": "k", "payload": {"n": 1}, "tags": ["a"], "needs": ["eu"], "run_at": "2030-01-31T09:30:00Z"})
        }
        "batch" => json!([{"kind": "a"}, {"kind": "b", "backoff": {"policy": "fixed", "delay_ms": 5}}]),
        "events" => json!({"specversion": "1.0", "id": "1", "source": "s", "type": "t", "data": 1}),
        "fetch" => {
            json!({"queues": ["a"], "wait_ms": 0, "count": 2, "worker": ID, "weights": {"a": 2}, "labels": ["eu"]})
        }
        "wait_many" => json!({"jobs": [{"id": ID, "queue": "a"}], "timeout_ms": 0}),
        "heartbeat_all" => json!({"leases": [{"id": ID, "lease": LEASE}]}),
        "reports" => {
            let ack = json!({"id": ID, "lease": LEASE, "ack": {"result": [1]}});
            json!({"reports": [ack, {"id": ID, "lease": "malformed", "release": {}}]})
        }
        "ack" => json!({"lease": LEASE, "result": [1]}),
        "fail" => json!({"lease": LEASE, "error": "e", "outcome": "dead"}),
        "snooze" => json!({"lease": LEASE, "delay_ms": 5, "throttle": true}),
        "progress" => json!({"lease": LEASE, "percent": 5, "message": "m"}),
        "worker_lost" => json!({"reason": "signal 11"}),
        "release" | "heartbeat" | "wake_on_cancel" | "children_cancel" => json!({"lease": LEASE}),
        "signal_by_key" => json!({"kind": "k", "unique": {"key": "a"}, "name": "paid", "value": 1}),
        "erasure_count" | "erasure_start" => json!({"filter": "subject:a"}),
        "bulk_start" => {
            json!({"act": "retry", "filter": "state:dead", "reason": "r", "pace": 5, "dry_run": true})
        }
        "groups_put" => {
            json!({"groups": "gold/*", "at_once": 5, "weight": 3, "in_order": true, "dead_blocks": true})
        }
        "kinds_put" => json!({"kind": "send", "at_once": 0, "rate": {"starts": 100, "per_ms": 60_000}}),
        "group_by_put" => json!({"path": "customer.id"}),
        "limits_put" => json!({"at_once": 5, "rate": {"starts": 100, "per_ms": 60_000}}),
        "queue_events_put" => json!({"states": ["dead", "expired"]}),
        "publish" => json!({"order": 7}),
        "message" => json!({"payload": {"order": 7}, "group": "acme", "delay_ms": 5}),
        "publish_many" => json!({"messages": [{"topic": "orders.eu.created", "payload": 1}]}),
        "stream_put" => json!({"topics": ["orders.#"], "max_bytes": null}),
        "consumer_put" => json!({"offset": "first"}),
        "subscribe" | "add_topics" => json!({"topics": ["orders.*.created"]}),
        "exchange_put" => json!({"type": "fanout"}),
        "bind" => json!({"queue": "default", "routing_key": "a"}),
        "length_put" => json!({"max_length": 5, "max_bytes": null}),
        "settings_patch" => json!({"at_once": 5, "max_bytes": null, "retention": {"dead_ms": 1_000}}),
        "defaults_patch" => json!({"retention": {"succeeded_ms": 1_000}}),
        "letters_return" => json!({"filter": "kind:a", "limit": 5, "dry_run": true}),
        "purge" => json!({"all": true}),
        "retention_put" => json!({"finished_max": 5}),
        "token_create" => json!({"name": "t", "role": "worker", "queues": ["mail*"], "faktory": true}),
        "cluster_token_create" => json!({"name": "t", "role": "viewer"}),
        "namespace_put" => json!({"max_connections": 5, "max_bytes": null, "pin": "b"}),
        "schedule_put" => json!({"name": "s", "kind": "k", "cron": "* * * * *", "catch_up": "skip"}),
        "schedule_put_named" => json!({"kind": "k", "every_ms": 1_000}),
        "schedule_trigger" => json!({"nominal": "2026-01-01T03:00:00Z"}),
        "find" => json!({"kind": "sync", "unique": {"key": "shop-7"}}),
        "annotate" => json!({"text": "deploy 1.4.2"}),
        "update" => json!({"priority": 7}),
        "copy" => json!({"changes": {"priority": 7}, "delete": true}),
        "alert_silence" => json!({"key": "wait", "for_ms": 5}),
        "clock_accept" => json!({"dry_run": true}),
        "queue_declare" => json!({"limits": {"at_once": 1}}),
        "queue_alerts" => json!({"off": true}),
        _ => workflow_body_of(operation),
    }
}

fn workflow_body_of(operation: &str) -> Value {
    match operation {
        "workflow_start" => {
            let ship = json!({"kind": "ship", "after": ["mails", {"node": "mails", "on": "end", "as": "n"}]});
            let parent = json!({"job": ID, "lease": LEASE, "step": "s", "node": "ship"});
            json!({"parent": parent, "nodes": {"mails": {"batch": {"results": true}}, "ship": ship}})
        }
        "batch_add" | "batch_add_at" => json!([{"kind": "a", "queue": "a"}, {"kind": "b"}]),
        "step_save" => json!({"lease": LEASE, "value": [1]}),
        "waits" => json!({"lease": LEASE, "waits": [{"name": "w"}]}),
        "wake" => json!({"lease": LEASE, "name": "ask"}),
        "emit" => json!({"lease": LEASE, "events": [{"value": "a"}]}),
        "emit_many" => json!({"jobs": [{"id": ID, "lease": LEASE, "events": [{"log": "a"}]}]}),
        "follow" => json!({"jobs": [{"id": ID}]}),
        "budget_set" | "budget_declare" => {
            json!({"rates": [{"unit": "tokens", "amount": 2.5, "per_ms": 1_000}]})
        }
        "draw" => json!({"lease": LEASE, "step": "ask", "budget": "openai", "amounts": {"tokens": 4}}),
        "draw_correct" => json!({"lease": LEASE, "used": {"tokens": 3}}),
        "worker_limit" => json!({"concurrency": 2}),
        "failures_reset" => json!({"filter": "kind:k"}),
        "step_wait" => json!({"lease": LEASE, "timeout_ms": 5}),
        "signal" | "series_append" | "node_signal" => json!({"by": "ada"}),

        _ => Value::Null,
    }
}

#[actix_rt::test]
async fn openapi_document_lists_exactly_the_api_routes() {
    let document = app(Fake::empty(), Options::default()).await.get("/api/v1/openapi.json").await.json();
    let mut described = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for verb in item.as_object().unwrap().keys().filter(|key| key.len() <= 6) {
            described.insert((path.clone(), verb.to_uppercase()));
        }
    }
    let served: BTreeSet<_> = ROUTES
        .iter()
        .filter(|route| is_api(route.path))
        .map(|route| (route.path.to_owned(), route.verb.name().to_owned()))
        .collect();
    assert_eq!(described, served);
}

#[actix_rt::test]
async fn responses_match_the_openapi_document() {
    let fake = Fake::busy();
    let ids: Vec<String> = fake.data.lock().unwrap().jobs.keys().map(ToString::to_string).collect();
    let app = app(fake, Options::default()).await;
    let document = app.get("/api/v1/openapi.json").await.json();
    assert_eq!(document["openapi"], "3.1.0");
    let events = &document["paths"]["/api/v1/events"]["post"];
    assert!(
        events["requestBody"]["content"]["*/*"].is_object(),
        "an event may be data of any type: {events}"
    );
    for route in ROUTES.iter().filter(|route| is_api(route.path)) {
        let item = &document["paths"][route.path][route.verb.name().to_lowercase()];
        let operation = item["operationId"].as_str().unwrap();
        let body = body_of(operation);
        if let Some(content) = item["requestBody"]["content"].as_object() {
            let schema = &content.values().next().unwrap()["schema"];
            check(&document, schema, &body, operation);
        }
        // Request every job to cover every state, and also a job that does not exist.
        let ids: Vec<&str> = if route.path.contains("{id}") && route.verb.name() == "GET" {
            ids.iter().map(String::as_str).chain([ID]).collect()
        } else {
            vec![ID]
        };
        for id in ids {
            let uri = route.path.replace("{id}", id).replace("{queue}", "default");
            let uri = uri
                .replace("{name}", "nightly-report")
                .replace("{worker}", ID)
                .replace("{namespace}", "shop")
                .replace("{bulk}", "1")
                .replace("{workflow}", "order-42")
                .replace("{stream}", "orders")
                .replace("{node}", "mails")
                .replace("{offset}", "0")
                .replace("{failure}", &crate::insights::failure_id().to_string())
                .replace("{token}", "t")
                .replace("{key}", "orders.eu.created")
                .replace("{exchange}", "alarms");
            let uri = match operation {
                "route" => format!("{uri}?key=orders.eu.created"),
                "unbind" => format!("{uri}?queue=default"),
                _ => uri,
            };
            let method = Method::from_bytes(route.verb.name().as_bytes()).unwrap();
            let mut request = TestRequest::with_uri(&uri).method(method);
            if operation == "events" {
                request = request.insert_header(("content-type", "application/cloudevents+json"));
            }
            if !body.is_null() {
                request = request.set_payload(body.to_string());
            }
            let reply = app.ask(request).await;
            let known = &item["responses"][reply.status.as_str()];
            assert!(
                known.is_object(),
                "{operation} answered {}, which is not described: {}",
                reply.status,
                reply.text
            );
            let media = reply.header("content-type").split(';').next().unwrap().to_owned();
            let content = &known["content"][&media];
            assert!(content.is_object(), "{operation} {}: {media} is not described", reply.status);
            if media.contains("json") {
                check(&document, &content["schema"], &reply.json(), &format!("{operation} {}", reply.status));
            }
        }
    }
}

/// Validates a value against a schema. Only the subset of JSON Schema that the document uses is supported.
fn check(document: &Value, schema: &Value, value: &Value, place: &str) {
    if let Err(why) = holds(document, schema, value) {
        panic!("{place}: {why}\n{value}");
    }
}

fn holds(document: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    if let Some(reference) = schema["$ref"].as_str() {
        let name = reference.rsplit('/').next().expect("a reference has a last part");
        let target = &document["components"]["schemas"][name];
        return holds(document, target, value).map_err(|why| format!("{name}: {why}"));
    }
    if let Some(any) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        let tried: Vec<_> = any.iter().map(|one| holds(document, one, value)).collect();
        let good = tried.iter().filter(|result| result.is_ok()).count();
        return if good > 0 { Ok(()) } else { Err(format!("none of {tried:?}")) };
    }
    let types: Vec<&str> = match &schema["type"] {
        Value::String(one) => vec![one],
        Value::Array(several) => several.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    };
    let is = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let fits = types.is_empty() || types.contains(&is) || (is == "integer" && types.contains(&"number"));
    if !fits {
        return Err(format!("{is} is not {types:?}"));
    }
    if let Some(allowed) = schema["enum"].as_array()
        && !allowed.contains(value)
    {
        return Err(format!("{value} is not among {allowed:?}"));
    }
    match value {
        Value::Object(members) => holds_object(document, schema, members),
        Value::Array(items) if schema["items"].is_object() => {
            items.iter().try_for_each(|item| holds(document, &schema["items"], item))
        }
        _ => Ok(()),
    }
}

fn holds_object(
    document: &Value,
    schema: &Value,
    members: &serde_json::Map<String, Value>,
) -> Result<(), String> {
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        if !members.contains_key(name) {
            return Err(format!("{name} is missing"));
        }
    }
    for (name, member) in members {
        let known = &schema["properties"][name];
        let rest = &schema["additionalProperties"];
        if known.is_object() {
            holds(document, known, member).map_err(|why| format!("{name}: {why}"))?;
        } else if rest.is_object() {
            holds(document, rest, member).map_err(|why| format!("{name}: {why}"))?;
        } else if rest == &Value::Bool(false) {
            return Err(format!("{name} is not described"));
        }
    }
    Ok(())
}

/// Tests the schema validator that the other tests rely on.
#[test]
fn schema_validator_rejects_values_that_do_not_match() {
    let document = json!({"components": {"schemas": {"A": {"type": "object", "required": ["n"], "additionalProperties": false,
        "properties": {"n": {"type": ["integer", "null"]}, "l": {"type": "array", "items": {"enum": ["a"]}}}}}}});
    let a = json!({"$ref": "#/components/schemas/A"});
    for good in [json!({"n": 1}), json!({"n": null, "l": ["a"]})] {
        assert_eq!(holds(&document, &a, &good), Ok(()));
    }
    for bad in [json!({}), json!({"n": "x"}), json!({"n": 1, "m": 1}), json!({"n": 1, "l": ["b"]}), json!([])]
    {
        assert!(holds(&document, &a, &bad).is_err(), "{bad}");
    }
}

//! Tests CloudEvents in all three modes of the HTTP binding, and the filter language in the API.

use serde_json::json;
use windlass_tests::http::{Answer, send};

use crate::http::support::{ApiServer, now};

fn event(api: &ApiServer, headers: &[(&str, &str)], body: &str) -> Answer {
    send(api.server.http, "POST", "/api/v1/events?queue=events", headers, body.as_bytes())
        .expect("the server responds")
}

#[test]
fn structured_binary_and_batched_cloudevents_become_jobs() {
    let api = ApiServer::open();
    let body = json!({"specversion": "1.0", "id": "a-1", "source": "/shop", "type": "order.placed", "subject": "17",
        "time": "2026-11-24T10:00:00Z", "data": {"cents": 12_345}, "partition": 7, "vip": true});
    let structured = [("Content-Type", "application/cloudevents+json; charset=utf-8")];
    let first = event(&api, &structured, &body.to_string());
    assert_eq!(first.status, 201, "{}", first.body);
    let again = event(&api, &structured, &body.to_string());
    assert_eq!(
        (again.status, &again.json()["jobs"][0]["duplicate_of"]),
        (200, &first.json()["jobs"][0]["id"])
    );
    let job = api.take(json!({"queues": ["events"], "wait_ms": 0}));
    assert_eq!((&job.job["kind"], &job.job["payload"]), (&json!("order.placed"), &json!({"cents": 12_345})));
    let headers = &job.job["headers"];
    for (name, value) in [
        ("ce-id", "a-1"),
        ("ce-source", "/shop"),
        ("ce-subject", "17"),
        ("ce-partition", "7"),
        ("ce-vip", "true"),
    ] {
        assert_eq!(headers[name], value, "{headers}");
    }
    let binary = [
        ("Content-Type", "text/plain"),
        ("ce-specversion", "1.0"),
        ("ce-id", "b-1"),
        ("ce-source", "/caf%C3%A9"),
        ("ce-type", "note"),
    ];
    assert_eq!(event(&api, &binary, "hello").status, 201);
    let note = api.take(json!({"queues": ["events"], "wait_ms": 0}));
    assert_eq!(note.job["payload"], json!({"content_type": "text/plain", "base64": "aGVsbG8="}));
    assert_eq!(note.job["headers"]["ce-source"], "/café");
    let batch = json!([
        {"specversion": "1.0", "id": "c-1", "source": "s", "type": "t", "data_base64": "AAEC", "datacontenttype": "image/png"},
        {"specversion": "1.0", "id": "c-2", "source": "s", "type": "t", "data": "plain", "datacontenttype": "text/plain"},
        {"specversion": "1.0", "id": "c-3", "source": "s", "type": "t"},
    ]);
    let batched = [("Content-Type", "application/cloudevents-batch+json")];
    let taken = event(&api, &batched, &batch.to_string());
    assert_eq!(
        (taken.status, taken.json()["jobs"].as_array().map(Vec::len)),
        (201, Some(3)),
        "{}",
        taken.body
    );
    let all = api.fetch(json!({"queues": ["events"], "wait_ms": 0, "count": 10}));
    let payloads: Vec<_> = all["jobs"].as_array().unwrap().iter().map(|job| job["payload"].clone()).collect();
    assert_eq!(payloads[0], json!({"content_type": "image/png", "base64": "AAEC"}));
    assert_eq!(payloads[1], json!({"content_type": "text/plain", "base64": "cGxhaW4="}));
    assert_eq!(payloads[2], json!(null));
    assert_eq!(event(&api, &batched, "[]").status, 200);
}

/// The specification requires a server to preserve these attributes: <https://github.com/cloudevents/spec>.
#[test]
fn cloudevent_attributes_and_data_are_preserved() {
    let api = ApiServer::open();
    let take = || api.take(json!({"queues": ["events"], "wait_ms": 0})).job;
    let structured = [("Content-Type", "Application/CloudEvents+JSON; charset=utf-8")];
    let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b9c7c989f97918e1-01";
    let body = json!({"specversion": "1.0", "id": "a", "source": "s", "type": "t", "data": {"a": 1},
        "datacontenttype": "application/json; charset=utf-8", "dataschema": "/s", "dataclassification": "secret",
        "traceparent": traceparent, "tracestate": "rojo=1"});
    let answer = event(&api, &structured, &body.to_string());
    assert_eq!(answer.status, 201, "{}", answer.body);
    let job = take();
    assert_eq!(job["payload"], json!({"a": 1}));
    for (name, value) in [
        ("ce-dataschema", "/s"),
        ("ce-dataclassification", "secret"),
        ("ce-traceparent", traceparent),
        ("traceparent", traceparent),
        ("tracestate", "rojo=1"),
    ] {
        assert_eq!(job["headers"][name], value, "{}", job["headers"]);
    }
    let coded = json!({"specversion": "1.0", "id": "b", "source": "s", "type": "t", "data": null, "data_base64": "AAEC"});
    assert_eq!(event(&api, &structured, &coded.to_string()).status, 201);
    assert_eq!(take()["payload"], json!({"content_type": "application/octet-stream", "base64": "AAEC"}));

    let binary = |id: &str, media: &str, data: &str| {
        let mut headers =
            vec![("ce-specversion", "1.0"), ("ce-id", id), ("ce-source", "s"), ("ce-type", "\"a.b\"")];
        headers.extend((!media.is_empty()).then_some(("Content-Type", media)));
        let answer = event(&api, &headers, data);
        assert_eq!(answer.status, 201, "{media}: {}", answer.body);
        let job = take();
        assert_eq!(job["kind"], "a.b", "a header value may be quoted");
        (job["payload"].clone(), job["headers"]["ce-datacontenttype"].clone())
    };
    let parts = "multipart/mixed; boundary=xyz";
    assert_eq!(binary("1", parts, "--xyz--").0, json!({"content_type": parts, "base64": "LS14eXotLQ=="}));
    assert_eq!(
        binary("2", "application/vnd.api+json", "[1]"),
        (json!([1]), json!("application/vnd.api+json"))
    );
    assert_eq!(binary("3", "", "[1]"), (json!([1]), json!(null)));
    assert_eq!(
        binary("4", "", "hi").0,
        json!({"content_type": "application/octet-stream", "base64": "aGk="})
    );
}

#[test]
fn invalid_cloudevents_are_refused_and_enqueue_nothing() {
    let api = ApiServer::open();
    let structured = [("Content-Type", "application/cloudevents+json")];
    let good = json!({"specversion": "1.0", "id": "1", "source": "s", "type": "t"});
    let without = |name: &str| {
        let mut event = good.clone();
        event.as_object_mut().unwrap().remove(name);
        event.to_string()
    };
    let with = |name: &str, value| {
        let mut event = good.clone();
        event[name] = value;
        event.to_string()
    };
    let cases = [
        (without("id"), 422, "no id"),
        (without("source"), 422, "no source"),
        (without("type"), 422, "no type"),
        (with("specversion", json!("0.3")), 422, "1.0"),
        (with("type", json!("x".repeat(256))), 422, "kind"),
        (with("subject", json!({})), 422, "subject"),
        (with("data_base64", json!("!")), 422, "base64"),
        (
            json!({"specversion": "1.0", "id": "1", "source": "s", "type": "t", "data_base64": "AAEC",
            "datacontenttype": "application/json"})
            .to_string(),
            422,
            "does not contain JSON",
        ),
        ("{".to_owned(), 400, "JSON"),
    ];
    for (body, status, part) in cases {
        let answer = event(&api, &structured, &body);
        assert_eq!(answer.status, status, "{body}: {}", answer.body);
        assert!(answer.json()["detail"].as_str().unwrap().contains(part), "{}", answer.body);
    }
    assert_eq!(event(&api, &[("Content-Type", "application/json")], "{}").status, 415);
    let mixed = format!("[{good},{}]", without("id"));
    let batched = [("Content-Type", "application/cloudevents-batch+json")];
    let answer = event(&api, &batched, &mixed);
    assert!(answer.status == 422 && answer.body.contains("event 1: "), "{}", answer.body);
    assert_eq!(api.get("/api/v1/jobs")["jobs"], json!([]));
}

#[test]
fn job_list_accepts_filter_expressions() {
    let api = ApiServer::open();
    for n in 0..30 {
        let body = json!({"queue": if n % 2 == 0 { "even" } else { "odd" }, "kind": "k", "payload": {"user": {"id": n}},
            "tags": [format!("t{}", n % 3)], "priority": n % 5, "delay_ms": if n == 7 { 60_000 } else { 0 }});
        api.enqueue(body);
    }
    let dead = api.take(now_of("even"));
    api.report(&dead, "fail", json!({"error": "Connection timed out", "outcome": "dead"}));
    let count = |filter: &str| {
        let page = api.get(&format!("/api/v1/jobs?limit=1000&filter={}", encode(filter)));
        page["jobs"].as_array().unwrap().len()
    };
    assert_eq!(count(""), 30);
    assert_eq!(count("queue:odd -state:scheduled"), 14);
    assert_eq!(count("state:scheduled,dead"), 2);
    assert_eq!(count("args.user.id<10 tag:t0"), 4);
    assert_eq!(count("error:\"TIMED out\" attempt:1 queue:e*"), 1);
    assert_eq!(count("age>1h"), 0);
    let page = api.get("/api/v1/jobs?queue=odd&limit=50&filter=args.user.id%3E20");
    assert_eq!((page["jobs"].as_array().unwrap().len(), page["next"].is_null()), (5, true), "{page}");
    assert_eq!(page["scanned"], 15, "the page reports that all jobs of the queue were scanned");
    let wrong = api.ask("GET", "/api/v1/jobs?filter=kind:k%20stat:dead", &json!(null));
    let detail = wrong.json()["detail"].clone();
    assert_eq!(
        (wrong.status, &detail),
        (422, &json!("the filter: column 8: there is no field \"stat\"; did you mean \"state\"?"))
    );
    assert_eq!(api.ask("GET", "/api/v1/jobs?filter=queue:nowhere", &json!(null)).status, 404);
}

fn now_of(queue: &str) -> serde_json::Value {
    let mut body = now();
    body["queues"] = json!([queue]);
    body
}

fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

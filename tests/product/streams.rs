//! Tests streams on a complete server. Each rule of the manual that the server enforces has a test.

mod clients;
mod feeding;
mod limits;
mod readers;
mod reading;
mod storage;
mod subscriptions;

use serde_json::{Value, json};
use windlass_tests::api::Api;

use crate::workflows::{ApiServer, assert_mentions};

const HOUR_MS: u64 = 3_600_000;

/// Starts a server with the test clock and the stream `log`, which gets all topics.
fn start_server() -> ApiServer {
    let api = ApiServer::new();
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    api
}

/// Publishes `{"n": number}` for each number, in one request.
#[track_caller]
fn publish(api: &Api, topic: &str, numbers: impl IntoIterator<Item = u64>) -> Value {
    api.ok("POST /publish", &batch(topic, numbers))
}

fn batch(topic: &str, numbers: impl IntoIterator<Item = u64>) -> Value {
    numbers.into_iter().map(|n| json!({"topic": topic, "payload": {"n": n}})).collect()
}

fn numbers_in<'a>(items: impl IntoIterator<Item = &'a Value>) -> Vec<u64> {
    items.into_iter().map(|item| item["payload"]["n"].as_u64().expect("a number")).collect()
}

/// Returns the numbers in one page of the stream `log`.
#[track_caller]
fn read(api: &Api, query: &str) -> Vec<u64> {
    numbers_in(api.get(&format!("/streams/log/messages?{query}"))["messages"].as_array().expect("a list"))
}

#[test]
fn new_stream_has_default_limits_and_a_change_keeps_what_it_does_not_name() {
    let api = start_server();
    let settings = |view: Value| json!([view["topics"], view["max_age_ms"], view["max_bytes"]]);
    assert_eq!(settings(api.get("/streams/log")), json!([["#"], 7 * 24 * HOUR_MS, 1 << 30]));
    let changed = api.ok("PUT /streams/log", &json!({"max_age_ms": null}));
    assert_eq!(settings(changed), json!([["#"], null, 1 << 30]));
    assert_eq!(
        settings(api.ok("PUT /streams/log", &json!({"topics": ["a.*"]}))),
        json!([["a.*"], null, 1 << 30])
    );
    for body in
        [json!({"max_age_ms": 7}), json!({"max_bytes": 0}), json!({"topics": ["a*"], "max_age_ms": 5_000})]
    {
        api.refused("PUT /streams/log", &body, "invalid");
        api.refused("PUT /streams/new", &body, "invalid");
    }
    assert_eq!(api.get("/streams").as_array().map(Vec::len), Some(1));
    assert_eq!(settings(api.get("/streams/log")), json!([["a.*"], null, 1 << 30]));
}

#[test]
fn stream_and_queue_cannot_have_the_same_name() {
    let api = start_server();
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "mail"}));
    api.ok("PUT /schedules/s", &json!({"kind": "k", "queue": "later", "every_ms": HOUR_MS}));
    for queue in ["mail", "later"] {
        assert_mentions(
            &api.refused(&format!("PUT /streams/{queue}"), &json!({}), "conflict"),
            &["is a queue"],
        );
    }
    for (route, body) in [
        ("POST /jobs", json!({"kind": "k", "queue": "log"})),
        ("POST /fetch", json!({"queues": ["log"], "wait_ms": 0})),
        ("PUT /subscriptions/log", json!({"topics": []})),
        ("PUT /subscriptions/log", json!({"stream": "log"})),
    ] {
        assert_mentions(&api.refused(route, &body, "invalid"), &["log is a stream"]);
    }
    api.ok("DELETE /streams/log", &Value::Null);
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "log"}));
}

#[test]
fn batch_reaches_all_its_queues_and_streams_or_none() {
    let api = start_server();
    api.ok("PUT /subscriptions/q", &json!({"topics": ["a"], "filter": "args.n>0"}));
    api.ok("PUT /queues/q/length", &json!({"max_length": 3}));
    assert_eq!(publish(&api, "a", 0..3), json!({"routed": 3, "unrouted": 0}));
    api.refused("POST /publish", &batch("a", 3..5), "queue_full");
    let invalid = json!({"messages": [{"topic": "a", "payload": {"n": 9}}, {"topic": "a", "priority": 999}]});
    assert_mentions(&api.refused("POST /publish", &invalid, "invalid"), &["message 2"]);
    api.refused("POST /publish", &batch("b", 0..10_001), "too_large");
    api.ok("PUT /streams/log", &json!({"topics": ["a"]}));
    let mixed = json!([{"topic": "a", "payload": {"n": 7}}, {"topic": "nowhere"}]);
    api.refused("POST /publish?must_route=true", &mixed, "not_found");
    assert_eq!(api.ok("POST /publish", &mixed), json!({"routed": 1, "unrouted": 1}));
    assert_eq!(read(&api, "from=first"), [0, 1, 2, 7]);
    api.until("/queues/q", |view| view["queue"]["counts"]["ready"] == 3);
    assert_eq!(numbers_in(&api.jobs("q", "ready")), [1, 2, 7]);
}

#[test]
fn message_whose_copies_do_not_fit_into_a_commit_is_refused() {
    let api = start_server();
    (0..7).for_each(|number| drop(api.ok(&format!("PUT /streams/s{number}"), &json!({"topics": ["#"]}))));
    let large = json!("x".repeat(3_500_000));
    assert_mentions(&api.refused("POST /publish/a", &large, "too_large"), &["8 streams"]);
    let half = json!({"topic": "a", "payload": "x".repeat(2_000_000)});
    api.refused("POST /publish", &json!([half, half, half, half]), "too_large");
    assert_eq!(api.ok("POST /publish/a", &json!(1))["queues"], 8);
    assert_eq!(api.get("/streams/log")["end"], 1);
}

#[test]
fn repeated_request_is_recognised_for_a_day() {
    let api = start_server();
    let send = |route: &str, body: &Value| {
        assert_eq!(api.send(route, &[("Idempotency-Key", "k")], body).unwrap().status, 201);
    };
    let both = || {
        send("POST /publish", &batch("a", 0..2));
        send("POST /publish/a", &json!({"n": 2}));
    };
    both();
    api.advance(23 * HOUR_MS);
    both();
    assert_eq!(read(&api, "from=first"), [0, 1, 2]);
    api.advance(2 * HOUR_MS);
    both();
    assert_eq!(read(&api, "from=3"), [0, 1, 2]);
}

#[test]
fn chosen_id_is_recognised_in_another_batch() {
    let api = start_server();
    let message =
        |n: u64| json!({"topic": "a", "id": format!("00000000-0000-4000-8000-{n:012}"), "payload": {"n": n}});
    for numbers in [[1, 2], [1, 2], [1, 3]] {
        api.ok("POST /publish", &json!(numbers.map(message)));
    }
    assert_eq!(read(&api, "from=first"), [1, 2, 3]);
    let is_counted = |count: u32| {
        let metrics = windlass_tests::http::get(api.server.http, "/metrics").unwrap().1;
        metrics.contains(&format!("windlass_messages_dropped_total{{reason=\"duplicate\"}} {count}\n"))
    };
    assert!(is_counted(3));
    api.ok("POST /jobs", &json!({"queue": "a", "kind": "creates the queue"}));
    api.ok("POST /publish?exchange=", &json!([message(4)]));
    api.ok("POST /publish?exchange=", &json!([message(4)]));
    assert!(is_counted(4));
}

#[test]
fn idempotency_key_cannot_be_used_for_another_message() {
    let api = start_server();
    let send =
        |(key, n)| api.send("POST /publish/a", &[("Idempotency-Key", key)], &json!({"n": n})).unwrap().status;
    assert_eq!([("j", 0), ("k", 1), ("k", 1), ("k", 2)].map(send), [201, 201, 201, 422]);
    assert_eq!(read(&api, "from=first"), [0, 1]);
}

#[test]
fn idempotency_key_cannot_be_used_for_another_batch() {
    let api = start_server();
    let send = |key: &str, last: u64| {
        // The batch fills several chunks and pages.
        let message = |n| json!({"topic": "a", "payload": {"n": n, "text": "x".repeat(600_000)}});
        let body = json!([0, 1, 2, 3, last].map(message));
        api.send("POST /publish", &[("Idempotency-Key", key)], &body).unwrap().status
    };
    assert_eq!([4, 4, 5].map(|last| send("to a stream", last)), [201, 201, 422]);
    assert_eq!(api.get("/streams/log")["end"], 5);
    api.ok("DELETE /streams/log", &Value::Null);
    api.ok("PUT /subscriptions/bound", &json!({"topics": ["a"]}));
    assert_eq!([4, 4, 5].map(|last| send("to a queue", last)), [201, 201, 422]);
}

#[test]
fn reused_idempotency_key_is_refused_for_a_batch_of_another_length_and_after_retention() {
    let api = start_server();
    let send =
        |count| api.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", 0..count)).unwrap().status;
    assert_eq!([2, 3, 1, 2].map(send), [201, 422, 422, 201]);
    api.ok("PUT /streams/log", &json!({"max_age_ms": HOUR_MS}));
    api.advance(2 * HOUR_MS);
    api.until("/streams/log", |view| view["first"] == 2);
    assert_eq!([3, 2].map(send), [422, 201]);
    assert_eq!(api.get("/streams/log")["end"], 2);
}

#[test]
fn queue_refuses_a_longer_batch_under_a_key_whose_messages_have_finished() {
    let api = ApiServer::new();
    api.ok("PUT /subscriptions/default", &json!({"topics": ["a"]}));
    api.ok("PUT /queues/default/retention", &json!({"finished_max": 0, "succeeded_ms": 0}));
    let send =
        |count| api.send("POST /publish", &[("Idempotency-Key", "k")], &batch("a", 0..count)).unwrap().status;
    assert_eq!(send(1), 201);
    api.take("a").ack(Value::Null);
    assert_eq!([1, 3].map(send), [201, 422]);
}

#[test]
fn stream_receives_job_events_and_the_messages_of_schedules() {
    let api = start_server();
    api.ok("POST /exchanges/windlass.events/bindings", &json!({"queue": "log", "routing_key": "job.#"}));
    api.ok("PUT /queues/default/events", &json!({"states": ["succeeded"]}));
    api.running_job("k", json!({})).ack(Value::Null);
    api.until("/streams/log", |view| view["end"] == 1);
    api.ok("PUT /schedules/s", &json!({"publish": "tick", "every_ms": HOUR_MS}));
    api.post("/schedules/s/trigger");
    let page = api.get("/streams/log/messages?from=first");
    let destination =
        |index: usize| json!([page["messages"][index]["exchange"], page["messages"][index]["topic"]]);
    assert_eq!(
        [destination(0), destination(1)],
        [json!(["windlass.events", "job.succeeded.default"]), json!(["amq.topic", "tick"])]
    );
}

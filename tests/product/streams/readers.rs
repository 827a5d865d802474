//! Tests what the server knows about the readers of a stream, and about repeated requests.

use serde_json::{Value, json};

use super::{HOUR_MS, assert_mentions, publish, read, start_server};

#[test]
fn position_of_a_deleted_stream_is_refused_by_its_successor() {
    let api = start_server();
    publish(&api, "a", 0..3);
    let old = api.get("/streams/log/messages?from=first")["incarnation"].take();
    api.ok("DELETE /streams/log", &Value::Null);
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    publish(&api, "a", 0..5);
    api.refused(&format!("GET /streams/log/messages?from=3&incarnation={old}"), &Value::Null, "conflict");
    api.refused("PUT /streams/log/consumers/c", &json!({"offset": 3, "incarnation": old}), "conflict");
    let new = api.get("/streams/log/messages")["incarnation"].take();
    api.ok("PUT /streams/log/consumers/c", &json!({"offset": 3, "incarnation": new}));
}

#[test]
fn reader_raises_an_alert_before_it_misses_messages() {
    let api = start_server();
    publish(&api, "a", 0..3);
    api.ok("PUT /streams/log/consumers/slow", &json!({"offset": 1}));
    api.advance(4 * 24 * HOUR_MS);
    publish(&api, "a", 3..6);
    api.ok("PUT /streams/log/consumers/fast", &json!({"offset": 4}));
    let alerts = api.until("/alerts", |alerts| alerts.to_string().contains("will soon miss")).to_string();
    assert!(alerts.contains("'slow'") && !alerts.contains("'fast'"), "{alerts}");
}

#[test]
fn consumer_expires_only_if_it_is_unused_and_leaves_messages_unread() {
    let api = start_server();
    publish(&api, "a", 0..3);
    for (name, offset) in [("gone", 1), ("idle", 3), ("stuck", 1)] {
        api.ok(&format!("PUT /streams/log/consumers/{name}"), &json!({"offset": offset}));
    }
    assert_eq!(
        api.ok("PUT /streams/log", &json!({"consumer_expiry_ms": HOUR_MS}))["consumer_expiry_ms"],
        HOUR_MS
    );
    let view = api.until("/streams/log", |view| {
        api.advance(HOUR_MS / 20);
        read(&api, "consumer=stuck");
        view["consumer_count"] != 3
    });
    assert_eq!([&view["consumers"][0]["name"], &view["consumers"][1]["name"]], ["stuck", "idle"]);
}

#[test]
fn consumer_with_a_rare_topic_learns_its_progress_without_waiting_for_a_match() {
    let api = start_server();
    publish(&api, "common", 0..3);
    let page = api.get("/streams/log/messages?from=0&topic=rare&skip_deleted=true&wait_ms=50000");
    assert_eq!(page["next"], 3);
}

#[test]
fn messages_that_a_reader_without_a_name_skips_are_counted() {
    let api = start_server();
    publish(&api, "a", 0..3);
    api.advance(8 * 24 * HOUR_MS);
    api.until("/streams/log", |view| view["first"] == 3);
    assert!(read(&api, "from=1&skip_deleted=true").is_empty());
    assert_mentions(&api.get("/alerts").to_string(), &["unnamed", "missed: 2"]);
}

#[test]
fn gap_that_ends_a_reader_is_counted_once() {
    let api = start_server();
    publish(&api, "a", 0..3);
    api.ok("PUT /streams/log/consumers/other", &json!({"offset": 0}));
    let incarnation = api.get("/streams/log/messages")["incarnation"].take();
    api.advance(8 * 24 * HOUR_MS);
    api.until("/streams/log", |view| view["first"] == 3);
    let route = format!("GET /streams/log/messages?from=1&incarnation={incarnation}");
    (0..2).for_each(|_| drop(api.refused(&route, &Value::Null, "conflict")));
    assert_eq!(api.get("/streams/log")["consumers"][1]["missed"], 2);
}

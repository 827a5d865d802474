//! Tests that a subscribed queue neither stalls in silence nor gets a message twice.

use serde_json::{Value, json};

use super::{HOUR_MS, assert_mentions, numbers_in, publish, start_server};
use crate::workflows::ApiServer;

fn subscribe(api: &ApiServer) {
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": "first"}));
}

fn until_lag(api: &ApiServer, lag: u64) -> Value {
    api.until("/streams/log", |view| view["consumers"][0]["lag"] == lag)
}

fn until_held(api: &ApiServer) -> Value {
    api.until("/streams/log", |view| view["consumers"][0]["waits_because"] != "")["consumers"][0].take()
}

fn until_alert(api: &ApiServer, words: &str) {
    api.until("/alerts", |alerts| alerts.to_string().contains(words));
}

#[test]
fn delayed_messages_and_a_blocked_group_do_not_hold_up_the_others() {
    let api = start_server();
    subscribe(&api);
    api.ok("PUT /queues/default/groups", &json!({"groups": "blocked", "at_once": 0}));
    for option in [json!({"topic": "a", "delay_ms": HOUR_MS}), json!({"topic": "a", "group": "blocked"})] {
        (0..2).for_each(|_| drop(api.ok("POST /publish", &json!(vec![&option; 5_500]))));
    }
    publish(&api, "now", [7]);
    assert_eq!(api.take("now").payload()["n"], 7);
}

#[test]
fn subscription_that_does_not_advance_says_why_and_raises_an_alert() {
    let api = start_server();
    subscribe(&api);
    publish(&api, "a", [0]);
    until_lag(&api, 0);
    api.ok("PUT /queues/default/length", &json!({"max_length": 10}));
    publish(&api, "a", 1..1_000);
    assert_eq!(until_held(&api)["offset"], 10);
    api.advance(6 * 60_000);
    until_alert(&api, "has not advanced");
    let (_, shown) = super::clients::windlass(&api, "stream get log");
    assert_mentions(&shown, &["default has not advanced", "waits because its queue is at a length limit"]);
    for path in ["/api/queues/%2F/default", "/api/vhosts/%2F"] {
        let answer = windlass_tests::http::send(api.server.http, "GET", path, &[], b"");
        assert_eq!(answer.expect("a response").json()["messages"], 1_000, "{path}");
    }
}

#[test]
fn replay_leaves_a_part_of_the_quota_to_the_producers() {
    let api = start_server();
    api.ok("PUT /namespaces/default", &json!({"max_bytes": 20 << 20}));
    api.ok("POST /publish", &json!(vec![json!({"topic": "a", "payload": "x".repeat(100_000)}); 120]));
    subscribe(&api);
    assert_mentions(&until_held(&api).to_string(), &["space is short"]);
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "other"}));
}

#[test]
fn subscription_that_waits_behind_delayed_jobs_near_the_quota_names_them() {
    let api = start_server();
    api.ok("PUT /namespaces/default", &json!({"max_bytes": 20 << 20}));
    let message = json!({"topic": "a", "payload": "x".repeat(100_000), "delay_ms": 3_600_000});
    api.ok("POST /publish", &json!(vec![message; 120]));
    subscribe(&api);
    assert_mentions(&until_held(&api).to_string(), &["space is short", "delayed or blocked"]);
}

#[test]
fn subscription_skips_what_a_binding_has_delivered() {
    let api = start_server();
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["o.a"]}));
    api.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "o.#"}));
    publish(&api, "o.b", [1]);
    publish(&api, "o.a", [2]);
    until_lag(&api, 0);
    assert_eq!(numbers_in(&api.jobs("default", "ready")), [1, 2]);
    assert_eq!(api.get("/streams/log/messages?from=last")["messages"][0]["headers"], json!({}));
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": "first", "restart": true}));
    until_lag(&api, 0);
    assert_eq!(numbers_in(&api.jobs("default", "ready")), [1, 2, 1, 2]);
}

#[test]
#[ignore = "long"]
fn bound_queue_gets_a_message_once_if_its_subscription_changes_before_reading_it() {
    for (before, after) in [(json!([]), json!(["other"])), (json!(["other"]), json!([]))] {
        let api = start_server();
        api.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": before}));
        api.ok("POST /exchanges/amq.direct/bindings", &json!({"queue": "default", "routing_key": "a"}));
        api.ok("POST /exchanges/amq.direct/bindings", &json!({"queue": "log", "routing_key": "a"}));
        // The subscription waits at 10,000 ready jobs.
        (0..2).for_each(|_| drop(api.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 5_000]))));
        api.ok("POST /publish/a?exchange=amq.direct", &json!({"n": 1}));
        until_held(&api);
        api.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": after}));
        api.ok("POST /bulk", &json!({"act": "delete", "filter": "kind:k"}));
        until_lag(&api, 0);
        api.until("/queues/default", |view| view["queue"]["counts"]["ready"] == 1);
        assert_eq!(numbers_in(&api.jobs("default", "ready")), [1]);
    }
}

#[test]
fn unbinding_a_stream_is_audited() {
    let api = start_server();
    api.ok("DELETE /exchanges/amq.topic/bindings?queue=log&routing_key=%23", &Value::Null);
    assert_mentions(&api.get("/audit").to_string(), &["stream log: topics"]);
}

#[test]
fn audit_log_has_filters_exchanges_and_seeks_but_not_the_progress_of_readers() {
    let api = start_server();
    publish(&api, "a", 0..5);
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["a"], "filter": "tag:vip"}));
    api.ok("PUT /streams/log", &json!({"consumer_expiry_ms": 3_600_000}));
    api.ok("POST /exchanges/amq.fanout/bindings", &json!({"queue": "log"}));
    for offset in [1, 4, 2] {
        api.ok("PUT /streams/log/consumers/c", &json!({"offset": offset}));
    }
    api.ok("DELETE /streams/log/consumers/c", &Value::Null);
    let audit = api.get("/audit").to_string();
    let changes =
        ["topics a if tag:vip", "consumer expiry 1h", "amq.fanout:", "offset 4 to 2", "consumer.delete"];
    assert_mentions(&audit, &changes);
    assert!(!audit.contains("offset 1 to 4"), "{audit}");
}

#[test]
fn topic_that_the_stream_does_not_receive_is_refused_or_raises_an_alert() {
    let api = start_server();
    api.ok("PUT /streams/log", &json!({"topics": ["o.#"]}));
    subscribe(&api);
    let refusal =
        api.refused("PUT /subscriptions/default", &json!({"topics": ["o.a", "refunds.#"]}), "conflict");
    assert_mentions(&refusal, &["refunds.#"]);
    api.refused("PUT /subscriptions/default", &json!({"topics": ["log.#"]}), "conflict");
    api.ok("PUT /subscriptions/default", &json!({"topics": ["*.created"]}));
    api.ok("PUT /streams/log", &json!({"topics": ["o.deleted"]}));
    until_alert(&api, "does not receive");
    api.ok("PUT /subscriptions/default", &json!({"topics": []}));
    assert_mentions(&api.get("/audit").to_string(), &["topics o.deleted", "unsubscribed"]);
}

#[test]
fn filter_reads_a_large_payload() {
    let api = start_server();
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "filter": "args.n>100"}));
    api.ok("POST /publish/a", &json!({"n": 500, "note": "x".repeat(70_000)}));
    assert_eq!(api.take("a").payload()["n"], 500);
}

#[test]
fn message_does_not_overtake_the_jobs_from_before_its_group_was_ordered() {
    let api = start_server();
    let job =
        |n: u64, priority: i8| json!({"topic": "a", "payload": {"n": n}, "group": "g", "priority": priority});
    subscribe(&api);
    api.ok("POST /publish", &json!([job(3, -1), job(2, 0), job(1, 5)]));
    until_lag(&api, 0);
    api.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true}));
    api.ok("POST /publish", &json!([job(4, 0)]));
    until_lag(&api, 0);
    for n in 1..=4 {
        let run = api.take("a");
        assert_eq!(run.payload()["n"], n);
        run.ack(Value::Null);
    }
}

#[test]
fn change_of_a_subscription_keeps_the_bindings_of_its_queue() {
    let api = start_server();
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["a"]}));
    api.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "other"}));
    api.ok("PUT /subscriptions/default", &json!({"topics": ["a", "b"]}));
    publish(&api, "other", [1]);
    assert_eq!(api.take("other").payload()["n"], 1);
}

#[test]
fn move_forwards_does_not_repeat_what_a_binding_has_delivered() {
    let api = start_server();
    subscribe(&api);
    api.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "bound"}));
    // The subscription waits at 10,000 ready jobs.
    (0..2).for_each(|_| drop(api.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 5_000]))));
    publish(&api, "plain", [0]);
    publish(&api, "bound", [1]);
    publish(&api, "plain", [2]);
    until_held(&api);
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": 1, "restart": true}));
    until_lag(&api, 2);
    api.ok("POST /bulk", &json!({"act": "delete", "filter": "kind:k"}));
    until_lag(&api, 0);
    api.until("/queues/default", |view| view["queue"]["counts"]["ready"].as_u64() < Some(4));
    assert_eq!(numbers_in(&api.jobs("default", "ready")), [1, 2]);
}

#[test]
fn queue_that_changes_from_topics_to_a_stream_under_load_gets_each_message_once() {
    let api = start_server();
    api.ok("PUT /subscriptions/default", &json!({"topics": ["a"]}));
    std::thread::scope(|threads| {
        let api = &api;
        (0..4).for_each(|thread| {
            drop(threads.spawn(move || (0..25).for_each(|n| drop(publish(api, "a", [25 * thread + n])))));
        });
        api.until("/streams/log", |view| view["end"].as_u64() > Some(10));
        api.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["a"]}));
    });
    until_lag(&api, 0);
    let mut numbers = numbers_in(&api.jobs("default", "ready"));
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..100));
}

#[test]
fn blocked_subscription_is_not_empty_and_keeps_its_missed_count_after_a_move() {
    let api = start_server();
    subscribe(&api);
    api.ok("PUT /queues/default/length", &json!({"max_length": 0}));
    api.ok("PUT /streams/log", &json!({"max_age_ms": HOUR_MS}));
    publish(&api, "a", 0..4);
    until_held(&api);
    assert_eq!(api.answer("DELETE /queues/default?if_empty=true", &Value::Null).status, 409);
    api.advance(2 * HOUR_MS);
    api.until("/streams/log", |view| view["first"] == 4);
    api.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": "first", "restart": true}));
    assert_eq!(api.get("/streams/log")["consumers"][0]["missed"], 4);
}

#[test]
#[ignore = "long"]
fn message_through_a_binding_does_not_overtake_a_replay() {
    let api = start_server();
    (0..2).for_each(|half| drop(publish(&api, "a", half * 5_100..(half + 1) * 5_100)));
    subscribe(&api);
    until_lag(&api, 200);
    api.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "a"}));
    publish(&api, "a", [10_200]);
    let mut numbers = Vec::new();
    while numbers.len() <= 10_200 {
        let jobs = api.fetch(json!({"count": 100, "wait_ms": 30_000, "lease_ms": 600_000}));
        assert!(!jobs.is_empty(), "only {} messages have arrived", numbers.len());
        numbers.extend(jobs.iter().map(|job| job.payload()["n"].as_u64().expect("a number")));
    }
    assert!(numbers.into_iter().eq(0..=10_200));
}

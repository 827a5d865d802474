//! Tests that a subscribed queue neither stalls in silence nor gets a message twice.

use serde_json::{Value, json};

use super::{HOUR_MS, assert_mentions, numbers_in, publish, site};
use crate::workflows::Site;

fn subscribe(site: &Site) {
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": "first"}));
}

fn until_lag(site: &Site, lag: u64) -> Value {
    site.until("/streams/log", |view| view["consumers"][0]["lag"] == lag)
}

fn until_held(site: &Site) -> Value {
    site.until("/streams/log", |view| view["consumers"][0]["waits_because"] != "")["consumers"][0].take()
}

fn until_alert(site: &Site, words: &str) {
    site.until("/alerts", |alerts| alerts.to_string().contains(words));
}

#[test]
fn delayed_messages_and_a_blocked_group_do_not_hold_up_the_others() {
    let site = site();
    subscribe(&site);
    site.ok("PUT /queues/default/groups", &json!({"groups": "blocked", "at_once": 0}));
    for option in [json!({"topic": "a", "delay_ms": HOUR_MS}), json!({"topic": "a", "group": "blocked"})] {
        (0..2).for_each(|_| drop(site.ok("POST /publish", &json!(vec![&option; 5_500]))));
    }
    publish(&site, "now", [7]);
    assert_eq!(site.take("now").payload()["n"], 7);
}

#[test]
fn subscription_that_does_not_advance_says_why_and_raises_an_alert() {
    let site = site();
    subscribe(&site);
    publish(&site, "a", [0]);
    until_lag(&site, 0);
    site.ok("PUT /queues/default/length", &json!({"max_length": 10}));
    publish(&site, "a", 1..1_000);
    assert_eq!(until_held(&site)["offset"], 10);
    site.advance(6 * 60_000);
    until_alert(&site, "has not advanced");
    let (_, shown) = super::clients::windlass(&site, "stream get log");
    assert_mentions(&shown, &["default has not advanced", "waits because its queue is at a length limit"]);
    for path in ["/api/queues/%2F/default", "/api/vhosts/%2F"] {
        let answer = windlass_tests::http::send(site.server.http, "GET", path, &[], b"");
        assert_eq!(answer.expect("a response").json()["messages"], 1_000, "{path}");
    }
}

#[test]
fn replay_leaves_a_part_of_the_quota_to_the_producers() {
    let site = site();
    site.ok("PUT /namespaces/default", &json!({"max_bytes": 20 << 20}));
    site.ok("POST /publish", &json!(vec![json!({"topic": "a", "payload": "x".repeat(100_000)}); 120]));
    subscribe(&site);
    assert_mentions(&until_held(&site).to_string(), &["space is short"]);
    site.ok("POST /jobs", &json!({"kind": "k", "queue": "other"}));
}

#[test]
fn subscription_that_waits_behind_delayed_jobs_near_the_quota_names_them() {
    let site = site();
    site.ok("PUT /namespaces/default", &json!({"max_bytes": 20 << 20}));
    let message = json!({"topic": "a", "payload": "x".repeat(100_000), "delay_ms": 3_600_000});
    site.ok("POST /publish", &json!(vec![message; 120]));
    subscribe(&site);
    assert_mentions(&until_held(&site).to_string(), &["space is short", "delayed or blocked"]);
}

#[test]
fn subscription_skips_what_a_binding_has_delivered() {
    let site = site();
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["o.a"]}));
    site.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "o.#"}));
    publish(&site, "o.b", [1]);
    publish(&site, "o.a", [2]);
    until_lag(&site, 0);
    assert_eq!(numbers_in(&site.jobs("default", "ready")), [1, 2]);
    assert_eq!(site.get("/streams/log/messages?from=last")["messages"][0]["headers"], json!({}));
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": "first", "restart": true}));
    until_lag(&site, 0);
    assert_eq!(numbers_in(&site.jobs("default", "ready")), [1, 2, 1, 2]);
}

#[test]
#[ignore = "long"]
fn bound_queue_gets_a_message_once_if_its_subscription_changes_before_reading_it() {
    for (before, after) in [(json!([]), json!(["other"])), (json!(["other"]), json!([]))] {
        let site = site();
        site.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": before}));
        site.ok("POST /exchanges/amq.direct/bindings", &json!({"queue": "default", "routing_key": "a"}));
        site.ok("POST /exchanges/amq.direct/bindings", &json!({"queue": "log", "routing_key": "a"}));
        // The subscription waits at 10,000 ready jobs.
        (0..2).for_each(|_| drop(site.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 5_000]))));
        site.ok("POST /publish/a?exchange=amq.direct", &json!({"n": 1}));
        until_held(&site);
        site.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": after}));
        site.ok("POST /bulk", &json!({"act": "delete", "filter": "kind:k"}));
        until_lag(&site, 0);
        site.until("/queues/default", |view| view["queue"]["counts"]["ready"] == 1);
        assert_eq!(numbers_in(&site.jobs("default", "ready")), [1]);
    }
}

#[test]
fn unbinding_a_stream_is_audited() {
    let site = site();
    site.ok("DELETE /exchanges/amq.topic/bindings?queue=log&routing_key=%23", &Value::Null);
    assert_mentions(&site.get("/audit").to_string(), &["stream log: topics"]);
}

#[test]
fn audit_log_has_filters_exchanges_and_seeks_but_not_the_progress_of_readers() {
    let site = site();
    publish(&site, "a", 0..5);
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["a"], "filter": "tag:vip"}));
    site.ok("PUT /streams/log", &json!({"consumer_expiry_ms": 3_600_000}));
    site.ok("POST /exchanges/amq.fanout/bindings", &json!({"queue": "log"}));
    for offset in [1, 4, 2] {
        site.ok("PUT /streams/log/consumers/c", &json!({"offset": offset}));
    }
    site.ok("DELETE /streams/log/consumers/c", &Value::Null);
    let audit = site.get("/audit").to_string();
    let changes =
        ["topics a if tag:vip", "consumer expiry 1h", "amq.fanout:", "offset 4 to 2", "consumer.delete"];
    assert_mentions(&audit, &changes);
    assert!(!audit.contains("offset 1 to 4"), "{audit}");
}

#[test]
fn topic_that_the_stream_does_not_receive_is_refused_or_raises_an_alert() {
    let site = site();
    site.ok("PUT /streams/log", &json!({"topics": ["o.#"]}));
    subscribe(&site);
    let refusal =
        site.refused("PUT /subscriptions/default", &json!({"topics": ["o.a", "refunds.#"]}), "conflict");
    assert_mentions(&refusal, &["refunds.#"]);
    site.refused("PUT /subscriptions/default", &json!({"topics": ["log.#"]}), "conflict");
    site.ok("PUT /subscriptions/default", &json!({"topics": ["*.created"]}));
    site.ok("PUT /streams/log", &json!({"topics": ["o.deleted"]}));
    until_alert(&site, "does not receive");
    site.ok("PUT /subscriptions/default", &json!({"topics": []}));
    assert_mentions(&site.get("/audit").to_string(), &["topics o.deleted", "unsubscribed"]);
}

#[test]
fn filter_reads_a_large_payload() {
    let site = site();
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "filter": "args.n>100"}));
    site.ok("POST /publish/a", &json!({"n": 500, "note": "x".repeat(70_000)}));
    assert_eq!(site.take("a").payload()["n"], 500);
}

#[test]
fn message_does_not_overtake_the_jobs_from_before_its_group_was_ordered() {
    let site = site();
    let job =
        |n: u64, priority: i8| json!({"topic": "a", "payload": {"n": n}, "group": "g", "priority": priority});
    subscribe(&site);
    site.ok("POST /publish", &json!([job(3, -1), job(2, 0), job(1, 5)]));
    until_lag(&site, 0);
    site.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true}));
    site.ok("POST /publish", &json!([job(4, 0)]));
    until_lag(&site, 0);
    for n in 1..=4 {
        let run = site.take("a");
        assert_eq!(run.payload()["n"], n);
        run.ack(Value::Null);
    }
}

#[test]
fn change_of_a_subscription_keeps_the_bindings_of_its_queue() {
    let site = site();
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["a"]}));
    site.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "other"}));
    site.ok("PUT /subscriptions/default", &json!({"topics": ["a", "b"]}));
    publish(&site, "other", [1]);
    assert_eq!(site.take("other").payload()["n"], 1);
}

#[test]
fn move_forwards_does_not_repeat_what_a_binding_has_delivered() {
    let site = site();
    subscribe(&site);
    site.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "bound"}));
    // The subscription waits at 10,000 ready jobs.
    (0..2).for_each(|_| drop(site.ok("POST /jobs/batch", &json!(vec![json!({"kind": "k"}); 5_000]))));
    publish(&site, "plain", [0]);
    publish(&site, "bound", [1]);
    publish(&site, "plain", [2]);
    until_held(&site);
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": 1, "restart": true}));
    until_lag(&site, 2);
    site.ok("POST /bulk", &json!({"act": "delete", "filter": "kind:k"}));
    until_lag(&site, 0);
    site.until("/queues/default", |view| view["queue"]["counts"]["ready"].as_u64() < Some(4));
    assert_eq!(numbers_in(&site.jobs("default", "ready")), [1, 2]);
}

#[test]
fn queue_that_changes_from_topics_to_a_stream_under_load_gets_each_message_once() {
    let site = site();
    site.ok("PUT /subscriptions/default", &json!({"topics": ["a"]}));
    std::thread::scope(|threads| {
        let site = &site;
        (0..4).for_each(|thread| {
            drop(threads.spawn(move || (0..25).for_each(|n| drop(publish(site, "a", [25 * thread + n])))));
        });
        site.until("/streams/log", |view| view["end"].as_u64() > Some(10));
        site.ok("PUT /subscriptions/default", &json!({"stream": "log", "topics": ["a"]}));
    });
    until_lag(&site, 0);
    let mut numbers = numbers_in(&site.jobs("default", "ready"));
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..100));
}

#[test]
fn blocked_subscription_is_not_empty_and_keeps_its_missed_count_after_a_move() {
    let site = site();
    subscribe(&site);
    site.ok("PUT /queues/default/length", &json!({"max_length": 0}));
    site.ok("PUT /streams/log", &json!({"max_age_ms": HOUR_MS}));
    publish(&site, "a", 0..4);
    until_held(&site);
    assert_eq!(site.answer("DELETE /queues/default?if_empty=true", &Value::Null).status, 409);
    site.advance(2 * HOUR_MS);
    site.until("/streams/log", |view| view["first"] == 4);
    site.ok("PUT /subscriptions/default", &json!({"stream": "log", "from": "first", "restart": true}));
    assert_eq!(site.get("/streams/log")["consumers"][0]["missed"], 4);
}

#[test]
#[ignore = "long"]
fn message_through_a_binding_does_not_overtake_a_replay() {
    let site = site();
    (0..2).for_each(|half| drop(publish(&site, "a", half * 5_100..(half + 1) * 5_100)));
    subscribe(&site);
    until_lag(&site, 200);
    site.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "default", "routing_key": "a"}));
    publish(&site, "a", [10_200]);
    let mut numbers = Vec::new();
    while numbers.len() <= 10_200 {
        let jobs = site.fetch(json!({"count": 100, "wait_ms": 30_000, "lease_ms": 600_000}));
        assert!(!jobs.is_empty(), "only {} messages have arrived", numbers.len());
        numbers.extend(jobs.iter().map(|job| job.payload()["n"].as_u64().expect("a number")));
    }
    assert!(numbers.into_iter().eq(0..=10_200));
}

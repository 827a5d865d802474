//! Tests queues that are subscribed to a stream.

use serde_json::{Value, json};

use super::{HOUR_MS, Site, numbers_in, publish, site};

/// Waits until the only subscription has reached an offset, and returns it.
#[track_caller]
fn until_offset(site: &Site, offset: u64) -> Value {
    site.until("/streams/log", |view| view["consumers"][0]["offset"] == offset)["consumers"][0].take()
}

#[test]
fn queue_gets_old_and_new_matches_once_in_place_of_its_topics() {
    let site = site();
    publish(&site, "a", 0..3);
    publish(&site, "b", [3]);
    site.ok("PUT /subscriptions/q", &json!({"topics": ["#"]}));
    let wanted = json!({"stream": "log", "from": "first", "topics": ["a"], "filter": "args.n>0"});
    site.ok("PUT /subscriptions/q", &wanted);
    publish(&site, "a", [4]);
    until_offset(&site, 5);
    assert_eq!(site.ok("PUT /subscriptions/q", &wanted)["count"], 0);
    site.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
    publish(&site, "b", [5]);
    until_offset(&site, 6);
    assert_eq!(numbers_in(&site.jobs("q", "ready")), [1, 2, 4, 5]);
    assert_eq!(site.take_from("q", "a").header("windlass-offset").as_deref(), Some("1"));
}

#[test]
fn restart_runs_the_messages_again_as_new_jobs_with_their_options() {
    let site = site();
    site.ok("POST /messages/a", &json!({"kind": "k", "payload": {"n": 0}, "group": "g", "max_attempts": 2}));
    for count in 1..=2 {
        site.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": 0, "restart": true}));
        site.until("/queues/q", |view| view["queue"]["counts"]["ready"] == count);
    }
    let jobs = site.jobs("q", "ready");
    assert_ne!(jobs[0]["id"], jobs[1]["id"]);
    assert_eq!(json!([jobs[1]["kind"], jobs[1]["group"], jobs[1]["max_attempts"]]), json!(["k", "g", 2]));
}

#[test]
fn replay_stops_while_many_jobs_wait_and_goes_on_when_they_are_gone() {
    let site = site();
    (0..3).for_each(|part| drop(publish(&site, "a", part * 5_000..(part + 1) * 5_000)));
    site.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
    until_offset(&site, 10_000);
    // A feed without a limit would add several pages in this time.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let length = || site.get("/queues/q/length")["length"].as_u64().unwrap();
    assert_eq!(length(), 10_000);
    let purged = site.post("/queues/q/purge")["count"].as_u64().unwrap();
    until_offset(&site, 15_000);
    assert_eq!(purged + length(), 15_000);
}

#[test]
fn subscription_waits_at_the_length_limits_of_its_queue_and_counts_what_it_misses() {
    for limits in [json!({"max_length": 2}), json!({"max_bytes": 15})] {
        let site = site();
        site.ok("PUT /streams/log", &json!({"max_age_ms": 7 * 24 * HOUR_MS}));
        site.ok("PUT /queues/q/length", &limits);
        publish(&site, "a", 0..6);
        site.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
        until_offset(&site, 2);
        site.take_from("q", "a").ack(Value::Null);
        assert_eq!(until_offset(&site, 3)["lag"], 3);
        site.advance(8 * 24 * HOUR_MS);
        site.until("/streams/log", |view| view["first"] == 6);
        publish(&site, "a", [6]);
        site.take_from("q", "a").ack(Value::Null);
        assert_eq!(until_offset(&site, 7)["missed"], 3);
        assert_eq!(numbers_in(&site.jobs("q", "ready")), [2, 6]);
    }
}

#[test]
fn subscription_ends_with_its_queue_its_stream_or_empty_topics() {
    for (route, body, stream_stays) in [
        ("DELETE /queues/q", Value::Null, true),
        ("PUT /subscriptions/q", json!({"topics": []}), true),
        ("DELETE /streams/log", Value::Null, false),
    ] {
        let site = site();
        site.ok("PUT /subscriptions/q", &json!({"stream": "log"}));
        site.ok("PUT /streams/second", &json!({}));
        site.refused("PUT /subscriptions/q", &json!({"stream": "second"}), "conflict");
        site.ok("PUT /subscriptions/q", &json!({"topics": ["a"]}));
        publish(&site, "a", [0]);
        assert_eq!(until_offset(&site, 1)["topics"], json!(["a"]), "topics alone keep the stream");
        assert_eq!(site.jobs("q", "ready").len(), 1);
        site.ok(route, &body);
        let view = site.ok("PUT /streams/log", &json!({"topics": ["#"]}));
        assert_eq!(
            (&view["consumers"], &view["end"]),
            (&json!([]), &json!(u8::from(stream_stays))),
            "{route}"
        );
    }
}

#[test]
fn new_binding_does_not_deliver_a_repeated_publish() {
    let site = site();
    site.ok("PUT /subscriptions/q", &json!({"stream": "log"}));
    let send = || site.send("POST /publish/a", &[("Idempotency-Key", "k")], &json!({"n": 0})).unwrap().status;
    assert_eq!(send(), 201);
    until_offset(&site, 1);
    site.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "q", "routing_key": "a"}));
    assert_eq!(send(), 201);
    publish(&site, "b", [1]);
    until_offset(&site, 2);
    assert_eq!(numbers_in(&site.jobs("q", "ready")), [0, 1]);
}

#[test]
fn unique_key_applies_to_new_messages_but_not_to_replayed_ones() {
    let site = site();
    let send = |n: u64| site.ok("POST /messages/a", &json!({"payload": {"n": n}, "unique": {"key": "same"}}));
    (0..2).for_each(|n| drop(send(n)));
    site.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
    (2..4).for_each(|n| drop(send(n)));
    until_offset(&site, 4);
    assert_eq!(numbers_in(&site.jobs("q", "ready")), [0, 1, 2]);
    site.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": 2, "restart": true}));
    until_offset(&site, 4);
    assert_eq!(numbers_in(&site.jobs("q", "ready")), [0, 1, 2, 2, 3]);
}

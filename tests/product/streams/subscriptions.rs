//! Tests queues that are subscribed to a stream.

use serde_json::{Value, json};

use super::{ApiServer, HOUR_MS, numbers_in, publish, start_server};

/// Waits until the only subscription has reached an offset, and returns it.
#[track_caller]
fn until_offset(api: &ApiServer, offset: u64) -> Value {
    api.until("/streams/log", |view| view["consumers"][0]["offset"] == offset)["consumers"][0].take()
}

#[test]
fn queue_gets_old_and_new_matches_once_in_place_of_its_topics() {
    let api = start_server();
    publish(&api, "a", 0..3);
    publish(&api, "b", [3]);
    api.ok("PUT /subscriptions/q", &json!({"topics": ["#"]}));
    let wanted = json!({"stream": "log", "from": "first", "topics": ["a"], "filter": "args.n>0"});
    api.ok("PUT /subscriptions/q", &wanted);
    publish(&api, "a", [4]);
    until_offset(&api, 5);
    assert_eq!(api.ok("PUT /subscriptions/q", &wanted)["count"], 0);
    api.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
    publish(&api, "b", [5]);
    until_offset(&api, 6);
    assert_eq!(numbers_in(&api.jobs("q", "ready")), [1, 2, 4, 5]);
    assert_eq!(api.take_from("q", "a").header("windlass-offset").as_deref(), Some("1"));
}

#[test]
fn restart_runs_the_messages_again_as_new_jobs_with_their_options() {
    let api = start_server();
    api.ok("POST /messages/a", &json!({"kind": "k", "payload": {"n": 0}, "group": "g", "max_attempts": 2}));
    for count in 1..=2 {
        api.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": 0, "restart": true}));
        api.until("/queues/q", |view| view["queue"]["counts"]["ready"] == count);
    }
    let jobs = api.jobs("q", "ready");
    assert_ne!(jobs[0]["id"], jobs[1]["id"]);
    assert_eq!(json!([jobs[1]["kind"], jobs[1]["group"], jobs[1]["max_attempts"]]), json!(["k", "g", 2]));
}

#[test]
fn replay_stops_while_many_jobs_wait_and_goes_on_when_they_are_gone() {
    let api = start_server();
    (0..3).for_each(|part| drop(publish(&api, "a", part * 5_000..(part + 1) * 5_000)));
    api.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
    until_offset(&api, 10_000);
    // A feed without a limit would add several pages in this time.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let length = || api.get("/queues/q/length")["length"].as_u64().unwrap();
    assert_eq!(length(), 10_000);
    let purged = api.post("/queues/q/purge")["count"].as_u64().unwrap();
    until_offset(&api, 15_000);
    assert_eq!(purged + length(), 15_000);
}

#[test]
fn subscription_waits_at_the_length_limits_of_its_queue_and_counts_what_it_misses() {
    for limits in [json!({"max_length": 2}), json!({"max_bytes": 15})] {
        let api = start_server();
        api.ok("PUT /streams/log", &json!({"max_age_ms": 7 * 24 * HOUR_MS}));
        api.ok("PUT /queues/q/length", &limits);
        publish(&api, "a", 0..6);
        api.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
        until_offset(&api, 2);
        api.take_from("q", "a").ack(Value::Null);
        assert_eq!(until_offset(&api, 3)["lag"], 3);
        api.advance(8 * 24 * HOUR_MS);
        api.until("/streams/log", |view| view["first"] == 6);
        publish(&api, "a", [6]);
        api.take_from("q", "a").ack(Value::Null);
        assert_eq!(until_offset(&api, 7)["missed"], 3);
        assert_eq!(numbers_in(&api.jobs("q", "ready")), [2, 6]);
    }
}

#[test]
fn subscription_ends_with_its_queue_its_stream_or_empty_topics() {
    for (route, body, stream_stays) in [
        ("DELETE /queues/q", Value::Null, true),
        ("PUT /subscriptions/q", json!({"topics": []}), true),
        ("DELETE /streams/log", Value::Null, false),
    ] {
        let api = start_server();
        api.ok("PUT /subscriptions/q", &json!({"stream": "log"}));
        api.ok("PUT /streams/second", &json!({}));
        api.refused("PUT /subscriptions/q", &json!({"stream": "second"}), "conflict");
        api.ok("PUT /subscriptions/q", &json!({"topics": ["a"]}));
        publish(&api, "a", [0]);
        assert_eq!(until_offset(&api, 1)["topics"], json!(["a"]), "topics alone keep the stream");
        assert_eq!(api.jobs("q", "ready").len(), 1);
        api.ok(route, &body);
        let view = api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
        assert_eq!(
            (&view["consumers"], &view["end"]),
            (&json!([]), &json!(u8::from(stream_stays))),
            "{route}"
        );
    }
}

#[test]
fn new_binding_does_not_deliver_a_repeated_publish() {
    let api = start_server();
    api.ok("PUT /subscriptions/q", &json!({"stream": "log"}));
    let send = || api.send("POST /publish/a", &[("Idempotency-Key", "k")], &json!({"n": 0})).unwrap().status;
    assert_eq!(send(), 201);
    until_offset(&api, 1);
    api.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": "q", "routing_key": "a"}));
    assert_eq!(send(), 201);
    publish(&api, "b", [1]);
    until_offset(&api, 2);
    assert_eq!(numbers_in(&api.jobs("q", "ready")), [0, 1]);
}

#[test]
fn unique_key_applies_to_new_messages_but_not_to_replayed_ones() {
    let api = start_server();
    let send = |n: u64| api.ok("POST /messages/a", &json!({"payload": {"n": n}, "unique": {"key": "same"}}));
    (0..2).for_each(|n| drop(send(n)));
    api.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": "first"}));
    (2..4).for_each(|n| drop(send(n)));
    until_offset(&api, 4);
    assert_eq!(numbers_in(&api.jobs("q", "ready")), [0, 1, 2]);
    api.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": 2, "restart": true}));
    until_offset(&api, 4);
    assert_eq!(numbers_in(&api.jobs("q", "ready")), [0, 1, 2, 2, 3]);
}

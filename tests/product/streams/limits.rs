//! Tests that only the limits which a user has chosen delete the messages of a subscribed queue.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_tests::amqp::{self, Session, method};

use super::{ApiServer, HOUR_MS, assert_mentions, batch, numbers_in, publish, start_server};

const WEEK_MS: u64 = 7 * 24 * HOUR_MS;

/// Subscribes the queue `q`, which has no room for any message.
fn subscribe_blocked(api: &ApiServer, from: u64) {
    api.ok("PUT /queues/q/length", &json!({"max_length": 0}));
    api.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": from}));
}

/// Returns a server whose stream has kept the messages 2 to 4 beyond the default age.
fn start_with_held_messages() -> ApiServer {
    let api = start_server();
    publish(&api, "a", 0..2);
    publish(&api, "a", 2..5);
    subscribe_blocked(&api, 2);
    api.advance(WEEK_MS + HOUR_MS);
    assert_eq!(api.until("/streams/log", |view| view["first"] != 0)["first"], 2);
    api
}

#[test]
fn default_age_deletes_a_message_only_after_every_subscribed_queue_has_it() {
    let api = start_with_held_messages();
    api.ok("PUT /queues/q/length", &json!({"max_length": 100}));
    let view = api.until("/streams/log", |view| view["first"] == 5);
    assert_eq!(view["consumers"][0]["missed"], 0);
    assert_eq!(numbers_in(&api.jobs("q", "ready")), [2, 3, 4]);
}

#[test]
fn default_age_that_a_user_confirms_deletes_the_messages_of_a_subscribed_queue() {
    let api = start_with_held_messages();
    let (_, shown) = super::clients::windlass(&api, "stream set log --max-age 7d");
    assert_mentions(&shown, &["about 3 messages"]);
    api.ok("PUT /streams/log", &json!({"max_age_ms": WEEK_MS}));
    assert_eq!(api.until("/streams/log", |view| view["first"] == 5)["consumers"][0]["missed"], 3);
}

#[test]
fn chosen_size_deletes_the_messages_of_a_subscribed_queue_and_refuses_nothing() {
    let api = start_server();
    api.ok("PUT /streams/log", &json!({"max_bytes": 1_024}));
    subscribe_blocked(&api, 0);
    publish(&api, "a", 0..100);
    assert_eq!(api.until("/streams/log", |view| view["first"] == 100)["consumers"][0]["missed"], 100);
    publish(&api, "a", [100]);
}

#[test]
#[ignore = "long"]
fn stream_refuses_publishers_at_its_default_size_until_its_queue_has_caught_up() -> Result<()> {
    let api = ApiServer::with(&["--test", "--amqp", "127.0.0.1:0"]);
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    subscribe_blocked(&api, 0);
    let repeat = || api.send("POST /publish/a", &[("Idempotency-Key", "k")], &json!(1));
    assert_eq!(repeat()?.status, 201);
    let open = || Session::open(api.server.amqp.context("no AMQP port")?, "/", "any");
    let (mut confirmed, large) = (open()?, amqp::publish(("amq.topic", "a"), &[], &vec![b'x'; 4 << 20]));
    confirmed.call(&method(1, (85, 10), &[b"\0"]), [85, 11])?;
    for alert in ["the stream will soon refuse", "the stream is full"] {
        (0..128).try_for_each(|_| confirmed.call(&large, [60, 80]).map(drop))?;
        api.until("/alerts", |alerts| alerts.to_string().contains(alert));
    }

    for (route, body) in [("POST /publish/a", json!(1)), ("POST /publish", batch("a", 0..2))] {
        assert_mentions(&api.refused(route, &body, "busy"), &["subscribed queue", "stream log is full"]);
    }
    assert_eq!(api.answer("POST /publish/a", &json!(1)).json()["reason"], "queue_full");
    assert_eq!(repeat()?.status, 201);
    let small = amqp::publish(("amq.topic", "a"), &[], b"1");
    confirmed.call(&small, [60, 120])?;
    let mut transaction = open()?;
    transaction.call(&method(1, (90, 10), &[]), [90, 11])?;
    let committed = transaction.call(&[small.clone(), method(1, (90, 20), &[])].concat(), [20, 40])?;
    for close in [open()?.call(&small, [20, 40])?, committed] {
        assert_mentions(&String::from_utf8_lossy(&close), &["stream log is full"]);
    }
    let view = api.get("/streams/log");
    assert_eq!([&view["first"], &view["end"], &view["consumers"][0]["missed"]], [0, 257, 0]);

    api.ok("PUT /queues/q/length", &json!({"max_length": 4}));
    api.until("/streams/log", |view| view["first"].as_u64() >= Some(2));
    api.ok("POST /publish/a", &Value::Null);
    Ok(())
}

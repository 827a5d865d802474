//! Tests that only the limits which a user has chosen delete the messages of a subscribed queue.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_tests::amqp::{self, Session, method};

use super::{HOUR_MS, Site, assert_mentions, batch, numbers_in, publish, site};

const WEEK_MS: u64 = 7 * 24 * HOUR_MS;

/// Subscribes the queue `q`, which has no room for any message.
fn subscribe_blocked(site: &Site, from: u64) {
    site.ok("PUT /queues/q/length", &json!({"max_length": 0}));
    site.ok("PUT /subscriptions/q", &json!({"stream": "log", "from": from}));
}

/// Returns a server whose stream has kept the messages 2 to 4 beyond the default age.
fn site_with_held_messages() -> Site {
    let site = site();
    publish(&site, "a", 0..2);
    publish(&site, "a", 2..5);
    subscribe_blocked(&site, 2);
    site.advance(WEEK_MS + HOUR_MS);
    assert_eq!(site.until("/streams/log", |view| view["first"] != 0)["first"], 2);
    site
}

#[test]
fn default_age_deletes_a_message_only_after_every_subscribed_queue_has_it() {
    let site = site_with_held_messages();
    site.ok("PUT /queues/q/length", &json!({"max_length": 100}));
    let view = site.until("/streams/log", |view| view["first"] == 5);
    assert_eq!(view["consumers"][0]["missed"], 0);
    assert_eq!(numbers_in(&site.jobs("q", "ready")), [2, 3, 4]);
}

#[test]
fn default_age_that_a_user_confirms_deletes_the_messages_of_a_subscribed_queue() {
    let site = site_with_held_messages();
    let (_, shown) = super::clients::windlass(&site, "stream set log --max-age 7d");
    assert_mentions(&shown, &["about 3 messages"]);
    site.ok("PUT /streams/log", &json!({"max_age_ms": WEEK_MS}));
    assert_eq!(site.until("/streams/log", |view| view["first"] == 5)["consumers"][0]["missed"], 3);
}

#[test]
fn chosen_size_deletes_the_messages_of_a_subscribed_queue_and_refuses_nothing() {
    let site = site();
    site.ok("PUT /streams/log", &json!({"max_bytes": 1_024}));
    subscribe_blocked(&site, 0);
    publish(&site, "a", 0..100);
    assert_eq!(site.until("/streams/log", |view| view["first"] == 100)["consumers"][0]["missed"], 100);
    publish(&site, "a", [100]);
}

#[test]
#[ignore = "long"]
fn stream_refuses_publishers_at_its_default_size_until_its_queue_has_caught_up() -> Result<()> {
    let site = Site::with(&["--test", "--amqp", "127.0.0.1:0"]);
    site.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    subscribe_blocked(&site, 0);
    let repeat = || site.send("POST /publish/a", &[("Idempotency-Key", "k")], &json!(1));
    assert_eq!(repeat()?.status, 201);
    let open = || Session::open(site.server.amqp.context("no AMQP port")?, "/", "any");
    let (mut confirmed, large) = (open()?, amqp::publish(("amq.topic", "a"), &[], &vec![b'x'; 4 << 20]));
    confirmed.call(&method(1, (85, 10), &[b"\0"]), [85, 11])?;
    for alert in ["the stream will soon refuse", "the stream is full"] {
        (0..128).try_for_each(|_| confirmed.call(&large, [60, 80]).map(drop))?;
        site.until("/alerts", |alerts| alerts.to_string().contains(alert));
    }

    for (route, body) in [("POST /publish/a", json!(1)), ("POST /publish", batch("a", 0..2))] {
        assert_mentions(&site.refused(route, &body, "busy"), &["subscribed queue", "stream log is full"]);
    }
    assert_eq!(site.answer("POST /publish/a", &json!(1)).json()["reason"], "queue_full");
    assert_eq!(repeat()?.status, 201);
    let small = amqp::publish(("amq.topic", "a"), &[], b"1");
    confirmed.call(&small, [60, 120])?;
    let mut transaction = open()?;
    transaction.call(&method(1, (90, 10), &[]), [90, 11])?;
    let committed = transaction.call(&[small.clone(), method(1, (90, 20), &[])].concat(), [20, 40])?;
    for close in [open()?.call(&small, [20, 40])?, committed] {
        assert_mentions(&String::from_utf8_lossy(&close), &["stream log is full"]);
    }
    let view = site.get("/streams/log");
    assert_eq!([&view["first"], &view["end"], &view["consumers"][0]["missed"]], [0, 257, 0]);

    site.ok("PUT /queues/q/length", &json!({"max_length": 4}));
    site.until("/streams/log", |view| view["first"].as_u64() >= Some(2));
    site.ok("POST /publish/a", &Value::Null);
    Ok(())
}

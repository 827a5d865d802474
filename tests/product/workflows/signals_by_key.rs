//! Tests signals that name their job by a key, and their receipts.

use serde_json::{Value, json};
use windlass_tests::api::text;

use super::{ApiServer, DAY_MS, assert_mentions};

/// Sends `paid` with the idempotency key `event`. Returns `stored`, `duplicate` or the error's reason.
fn pay(api: &ApiServer, mut to: Value, event: &str) -> String {
    (to["name"], to["value"]) = (json!("paid"), json!(event));
    let answer = api
        .send("POST /jobs/signal", &[("Idempotency-Key", event)], &to)
        .expect("the server responds")
        .json();
    match answer["duplicate"].as_bool() {
        Some(is_duplicate) => if is_duplicate { "duplicate" } else { "stored" }.to_owned(),
        None => text(&answer["reason"]).to_owned(),
    }
}

fn order() -> Value {
    json!({"kind": "order", "unique": {"key": "order-17"}})
}

#[test]
fn repetition_does_not_reach_a_newer_job_with_the_unique_key_even_after_a_crash() {
    let mut api = ApiServer::with(&[]);
    assert_eq!(pay(&api, order(), "evt1"), "not_found");
    let first = api.running_job("order", order());
    assert_eq!(pay(&api, order(), "evt1"), "stored");
    assert_eq!(first.wait("paid", None)["value"], "evt1");
    first.ack(Value::Null);
    assert_eq!([pay(&api, order(), "evt1"), pay(&api, order(), "evt2")], ["duplicate", "not_found"]);

    api.server.kill().unwrap();
    api.server.restart().unwrap();
    let second = api.running_job("order", order());
    assert_eq!([pay(&api, order(), "evt1"), pay(&api, order(), "evt2")], ["duplicate", "stored"]);
    assert_eq!(second.wait("paid", None)["value"], "evt2");
}

#[test]
fn second_payment_is_refused_each_time_and_the_first_stays_a_duplicate() {
    let api = ApiServer::new();
    let job = api.running_job("order", order());
    assert_eq!(pay(&api, order(), "evt1"), "stored");
    let again = || ["evt2", "evt2", "evt1"].map(|event| pay(&api, order(), event));
    assert_eq!(again(), ["already_signalled", "already_signalled", "duplicate"]);
    assert_eq!(job.wait("paid", None)["value"], "evt1");
    job.ack(Value::Null);
    assert_eq!(again(), ["not_found", "not_found", "duplicate"]);
}

#[test]
fn receipt_outlives_its_job_for_a_day() {
    let api = ApiServer::new();
    let to = || json!({"idempotency_key": "order-17"});
    api.send("POST /jobs", &[("Idempotency-Key", "order-17")], &json!({"kind": "order"})).unwrap();
    assert_eq!(pay(&api, to(), "evt1"), "stored");
    let job = api.take("order");
    job.ack(Value::Null);
    api.catch_up();
    assert_eq!([pay(&api, to(), "evt1"), pay(&api, to(), "evt2")], ["duplicate", "ended"]);
    api.ok(&format!("DELETE {}", job.path()), &Value::Null);
    assert_eq!([pay(&api, to(), "evt1"), pay(&api, to(), "evt2")], ["duplicate", "not_found"]);
    api.advance(2 * DAY_MS);
    assert_eq!(pay(&api, to(), "evt1"), "not_found");
}

#[test]
fn running_job_that_is_being_cancelled_refuses_signals() {
    let api = ApiServer::new();
    let job = api.running_job("order", json!({}));
    api.post(&format!("{}/cancel", job.path()));
    let answer = api.answer(&format!("POST {}/signals/paid", job.path()), &json!(1));
    assert_eq!((answer.status, &answer.json()["reason"]), (409, &json!("cancelled")));
}

#[test]
fn compensation_that_waits_for_the_same_name_gets_its_signal() {
    let api = ApiServer::new();
    let job = api.running_job("order", json!({}));
    job.report("wake-on-cancel", json!({}));
    job.wait("decision", None);
    api.post(&format!("{}/cancel", job.path()));
    api.refused(&format!("POST {}/signals/decision", job.path()), &json!(1), "conflict");
    api.take("order").wait("decision", None);
    job.signal("decision", &json!(2));
    assert_eq!(api.take("order").wait("decision", None)["value"], 2);
}

#[test]
fn unique_key_is_found_in_its_scope_and_from_a_payload() {
    let api = ApiServer::new();
    let by = json!({"by": ["id"], "per": "queue"});
    api.ok(
        "POST /jobs",
        &json!({"kind": "order", "queue": "shop", "payload": {"id": 7, "n": 1}, "unique": by}),
    );
    let to = |id: u8| json!({"queue": "shop", "unique": by, "payload": {"id": id}});
    assert_eq!([pay(&api, to(8), "a"), pay(&api, to(7), "a")], ["not_found", "stored"]);
    for (mut to, word) in [
        (json!({}), "either"),
        (json!({"unique": {"key": "k"}, "idempotency_key": "k"}), "either"),
        (json!({"unique": {"key": "k"}}), "kind"),
    ] {
        to["name"] = json!("paid");
        assert_mentions(&api.refused("POST /jobs/signal", &to, "invalid"), &[word]);
    }
}

#[test]
fn command_line_finds_a_job_by_either_key() {
    let api = ApiServer::new();
    let job = api.running_job("order", order());
    let line = "job signal --kind order --unique=order-17 paid --payload 5 --idempotency-key evt1";
    assert_mentions(&api.command(line), &["signalled"]);
    assert_eq!(job.wait("paid", None)["value"], 5);
    job.ack(Value::Null);
    assert_mentions(&api.command(line), &["already"]);

    api.send("POST /jobs", &[("Idempotency-Key", "order-18")], &json!({"kind": "order"})).unwrap();
    api.command("job signal --by-idempotency-key order-18 paid --payload 6");
    assert_eq!(api.take("order").wait("paid", None)["value"], 6);
}

//! Tests that parse outbox rows with the server's parser.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use super::*;
use crate::Backoff;
use crate::Unique;
use crate::job::{Job, new_id};
use crate::testing::Fake;

fn job() -> Job {
    Job::new("k", &1).expect("JSON")
}

fn raw(content_type: &str, data: &'static [u8]) -> Job {
    Job::raw("k", Payload { content_type: content_type.to_owned(), data: data.into() })
}

/// Asserts that the server reads the same job from the row as from the native protocol.
fn assert_survives(job: Job) {
    let (row, now) = (row(job.clone()).expect("a row"), now());
    let parsed = body::job_or_message(row.job.as_bytes(), now).expect("the server accepts the row");
    let body::JobOrMessage::Job(read_queue, mut read) = parsed else { panic!("not a job: {}", row.job) };
    let (queue, mut sent) = job.into_parts().expect("a good job");
    sent.settle_expiry(now);
    sent.meta_mut().headers.sort();
    read.meta_mut().headers.sort();
    assert_eq!((read_queue, &read.payload.data), (queue, &sent.payload.data));
    assert_eq!(read, sent, "{}", row.job);
}

#[test]
fn every_job_option_survives_in_the_row() {
    let second = Duration::from_secs(1);
    let full = Job::new("发送", &json!({"shop": 7, "text": "it's \"\0\" \\ 订单", "large": u64::MAX}))
        .expect("JSON")
        .queue("mail")
        .priority(-3)
        .delay(second * 2)
        .expires_in(second * 3)
        .timeout(second * 4)
        .retention(second * 5)
        .max_attempts(6)
        .backoff(Backoff::default())
        .tag("b")
        .tag("a")
        .header("traceparent", "00-1-2-01")
        .header("tenant", " 客户 ")
        .group("acme")
        .needs(["gpu", "eu"])
        .unique(Unique::by(["shop"]).per_queue().until_start().at_most(second).or_debounce());
    let jobs = [
        job(),
        full,
        job().run_at(UNIX_EPOCH + Duration::from_millis(1_700_000_000_123)),
        job().run_at(UNIX_EPOCH),
        job().expires_in(Duration::MAX),
        job().backoff(Backoff::fixed(second)),
        job().backoff(Backoff::List { delays_ms: vec![1, 20], jitter_percent: 5 }),
        job().unique(Unique::payload()),
        job().unique(Unique::key("a").once_per(second)),
        raw("text/plain", b"\"quoted\"\n"),
        raw("application/vnd.acme+JSON", b"\"text\""),
        raw("", b"{\"b\": 1.10, \"a\": 123456789012345678901234567890}"),
    ];
    jobs.into_iter().for_each(assert_survives);
}

#[test]
fn row_id_is_random_unless_the_job_has_an_idempotency_key() {
    let id = |job: Job| row(job).expect("a row").id;
    let (one, other) = (id(job()), id(job()));
    assert!(one != other && one.as_bytes()[14] == b'4', "{one} and {other} are not random UUIDs");
    assert_eq!(id(job().queue("mail").idempotency_key("order-42")), "a878cecb-7fdf-8497-a684-6a958265f504");
}

#[test]
fn message_row_has_a_topic_instead_of_a_queue() {
    let json = |row: Row| serde_json::from_str::<Value>(&row.job).expect("JSON");
    let message = Message::new("orders.eu.created", &7).expect("JSON").idempotency_key("order-42");
    let keyed = row(message).expect("a row");
    assert_eq!(keyed.id, "8d35cdaa-61db-8f4c-8424-4aa6ccf674f9");
    assert_eq!(
        json(keyed),
        json!({"kind": "orders.eu.created", "publish": "orders.eu.created", "payload": 7})
    );
    let message = Message::of("a.b", job().queue("ignored").priority(2)).exchange("shop");
    assert_eq!(
        json(row(message).expect("a row")),
        json!({"kind": "k", "publish": "a.b", "exchange": "shop", "payload": 1, "priority": 2})
    );
}

#[test]
fn job_that_a_row_cannot_express_is_an_error() {
    let cases = [
        (row(raw("image/png", b"\x89PNG")), "not UTF-8"),
        (row(raw("", b"{")), "not valid application/json"),
        (row(job().header("a", "1").header("a", "2")), "two headers with the name \"a\""),
        (row(job().id(new_id())), "version 7"),
        (row(job().tag("a\u{200b}b")), "invisible character"),
        (row(job().max_attempts(0)), "max_attempts"),
        (row(Message::of("a", job()).must_route()), "must_route"),
        (row(Message::of("a".repeat(256), job())), "at most 255 bytes"),
        (row(Message::of("a", job().tag("a\u{200b}b"))), "invisible character"),
        (row(Message::of("a", job()).idempotency_key("")), "must not be empty"),
    ];
    for (result, expected) in cases {
        assert!(
            matches!(&result, Err(Error::Invalid(text)) if text.contains(expected)),
            "{expected}: {result:?}"
        );
    }
}

#[tokio::test]
async fn rows_from_a_client_pass_through_its_hooks() {
    let client = Fake::new().client().before_enqueue(|job| Ok(job.header("tenant", "acme")));
    for row in [client.outbox_row(job()), client.outbox_row(Message::of("a", job()))] {
        assert!(row.expect("a row").job.contains(r#""headers":{"tenant":"acme"}"#));
    }
}

#[tokio::test]
async fn rows_name_the_namespace_of_their_client() {
    let client = Client::builder("127.0.0.1:1/shop").lazy().connect().await.unwrap();
    for row in [client.outbox_row(job()), client.outbox_row(Message::of("a", job()))] {
        assert!(row.unwrap().job.contains(r#""windlass-namespace":"shop""#));
    }
}

#[test]
fn keyed_row_of_a_handler_matches_any_payload() {
    let matches_any = || row(job().idempotency_key("a")).expect("a row").job.contains(r#"digest":"*""#);
    assert!(!matches_any() && crate::room::watch_blocking(None, matches_any));
    let message = || row(Message::of("a.b", job()).idempotency_key("a")).expect("a row").job;
    assert!(crate::room::watch_blocking(None, message).contains(r#"digest":"*""#));
}

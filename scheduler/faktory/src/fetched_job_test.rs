//! Tests the JSON that a Faktory worker receives for a job.

use serde_json::{Value, json};
use windlass_core::id::WorkerId;
use windlass_core::job::{AttemptRecord, JobHistory, JobOptions};

use super::*;

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn pushed(text: &str) -> (QueueName, Job) {
    let pushed = PushedJob::read(text, NOW).expect("a valid job");
    let job = Job {
        id: pushed.spec.id.expect("derived from the jid"),
        kind: pushed.spec.kind,
        payload: pushed.spec.payload,
        priority: 0,
        enqueued_at: NOW,
        run_at: NOW,
        options: pushed.spec.options,
        redelivers: false,
        past: None,
    };
    (pushed.queue, job)
}

fn failed(job: &mut Job, errors: &[(AttemptOutcome, &str)]) {
    let record = |(index, (outcome, error)): (usize, &(AttemptOutcome, &str))| AttemptRecord {
        attempt: u32::try_from(index).expect("few") + 1,
        worker: WorkerId([0; 16]),
        started_at: NOW,
        ended_at: NOW.plus_ms(1_000 * (index as u64 + 1)),
        outcome: *outcome,
        error: (*error).to_owned(),
    };
    let history: Vec<_> = errors.iter().enumerate().map(record).collect();
    job.past = Some(Box::new(JobHistory {
        attempts: u32::try_from(errors.len()).expect("few"),
        history,
        ..JobHistory::default()
    }));
    job.run_at = NOW.plus_ms(60_000);
}

fn json_of(queue: &QueueName, job: &Job) -> Value {
    serde_json::from_str(&FetchedJob::of_job(queue, job).serialise().json).expect("JSON")
}

#[test]
fn fetched_job_has_the_pushed_fields_and_server_defaults() {
    let (queue, job) = pushed(
        r#"{"jid":"12345678","jobtype":"a","args":[1],"queue":"q","x":1.0,"at":"","enqueued_at":"never"}"#,
    );
    let serialised = FetchedJob::of_job(&queue, &job).serialise();
    let expected = concat!(
        r#"{"jid":"12345678","queue":"q","jobtype":"a","args":[1],"x":1.0,"retry":25,"#,
        r#""created_at":"2023-11-14T22:13:20.000Z","enqueued_at":"2023-11-14T22:13:20.000Z"}"#
    );
    assert_eq!(serialised.json, expected);
    assert_eq!(serialised.terms, RetryTerms { retry: 25, failures: 0, reserve_ms: 1_800_000 });
}

#[test]
fn fetched_job_includes_its_last_failure() {
    let (queue, mut job) =
        pushed(r#"{"jid":"12345678","jobtype":"a","args":[],"retry":3,"created_at":"2020-01-01T00:00:00Z"}"#);
    failed(
        &mut job,
        &[(AttemptOutcome::Failed, "A: first"), (AttemptOutcome::Failed, "B: two: x\n\nbacktrace:\nl1\nl2")],
    );
    let back = json_of(&queue, &job);
    let failure = json!({
        "retry_count": 1, "remaining": 2, "failed_at": "2023-11-14T22:13:21.000Z", "next_at": "2023-11-14T22:14:20.000Z",
        "message": "two: x", "errtype": "B", "backtrace": ["l1", "l2"],
    });
    assert_eq!(back["failure"], failure);
    assert_eq!(
        (&back["created_at"], &back["enqueued_at"]),
        (&json!("2020-01-01T00:00:00Z"), &json!("2023-11-14T22:14:20.000Z"))
    );
    assert_eq!(FetchedJob::of_job(&queue, &job).serialise().terms.failures, 2);
}

/// Clients parse `remaining` as an unsigned number, even if `retry` is negative.
#[test]
fn remaining_retries_are_never_negative() {
    let (queue, mut job) = pushed(r#"{"jid":"12345678","jobtype":"a","args":[],"retry":-1}"#);
    failed(&mut job, &[(AttemptOutcome::Lost, "gone")]);
    let failure = &json_of(&queue, &job)["failure"];
    assert_eq!(
        (&failure["remaining"], &failure["errtype"], &failure["message"]),
        (&json!(0), &json!("WorkerLost"), &json!("gone"))
    );
}

#[test]
fn failure_count_of_a_pushed_job_is_kept_and_counts_towards_its_retries() {
    let text = r#"{"jid":"12345678","jobtype":"a","args":[],"retry":5,"failure":{"retry_count":2,"failed_at":"2020-01-01T00:00:00Z","own":1}}"#;
    let (queue, mut job) = pushed(text);
    assert_eq!(json_of(&queue, &job)["failure"]["own"], json!(1));
    assert_eq!(job.max_attempts(), 3);
    failed(&mut job, &[(AttemptOutcome::Failed, "A: x")]);
    let failure = &json_of(&queue, &job)["failure"];
    assert_eq!((&failure["retry_count"], &failure["remaining"]), (&json!(3), &json!(2)));
    assert_eq!(failure["failed_at"], json!("2020-01-01T00:00:00Z"));
}

#[test]
fn job_from_another_port_is_converted_to_faktory_format() {
    let queue = QueueName::default();
    let mut job = pushed(r#"{"jid":"12345678","jobtype":"a","args":[]}"#).1;
    job.options = Some(Box::new(JobOptions {
        max_attempts: Some(4),
        timeout_ms: Some(90_500),
        ..JobOptions::default()
    }));
    for (payload, args) in [
        (Payload::json("[1, 2]"), json!([1, 2])),
        (Payload::json(" {\"to\": 1}"), json!([{ "to": 1 }])),
        (Payload::json(""), json!([])),
        (
            Payload { content_type: "text/plain".to_owned(), data: "hi".into() },
            json!([{ "content_type": "text/plain", "base64": "aGk=" }]),
        ),
        (Payload::json("no json"), json!([{ "content_type": "application/json", "base64": "bm8ganNvbg==" }])),
    ] {
        job.payload = payload;
        let back = json_of(&queue, &job);
        assert_eq!(back["args"], args);
        assert_eq!(
            (&back["retry"], &back["reserve_for"], &back["jid"]),
            (&json!(3), &json!(91), &json!(job.id.to_string()))
        );
    }
    job.options = Some(Box::new(JobOptions { max_attempts: Some(1), ..JobOptions::default() }));
    assert_eq!(
        FetchedJob::of_job(&queue, &job).serialise().terms.retry,
        -1,
        "a job with one attempt is dead after its first failure"
    );
}

/// Clients of other ports can set a header named `faktory` to any value.
#[test]
fn job_with_a_malformed_faktory_header_is_still_delivered() {
    let (queue, mut job) = pushed(r#"{"jid":"12345678","jobtype":"a","args":[7]}"#);
    for wrong in ["", "{", "[]", "{\"jid\":1}", "{}"] {
        job.options.as_mut().expect("options").meta.headers = vec![(ENVELOPE.to_owned(), wrong.to_owned())];
        let back = json_of(&queue, &job);
        assert_eq!((&back["jid"], &back["args"]), (&json!(job.id.to_string()), &json!([7])), "{wrong}");
    }
}

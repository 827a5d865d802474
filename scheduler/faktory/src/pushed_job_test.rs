//! Tests which pushed jobs are accepted, and the exact error texts, which clients compare.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn job(more: Value) -> String {
    let mut job = json!({ "jid": "12345678", "jobtype": "send", "args": [1, "a"] });
    job.as_object_mut().expect("object").extend(more.as_object().expect("object").clone());
    job.to_string()
}

fn read(more: Value) -> PushedJob {
    PushedJob::read(&job(more), NOW).expect("a valid job")
}

fn error(more: Value) -> String {
    PushedJob::read(&job(more), NOW).expect_err("an invalid job").text
}

fn options(pushed: &PushedJob) -> windlass_core::job::JobOptions {
    *pushed.spec.options.clone().expect("options")
}

#[test]
fn job_with_only_the_required_fields_gets_default_options() {
    let pushed = read(json!({}));
    assert_eq!(
        (pushed.jid.as_str(), pushed.queue.as_str(), pushed.spec.kind.as_str()),
        ("12345678", "default", "send")
    );
    assert_eq!(pushed.spec.payload, Payload::json(r#"[1,"a"]"#));
    assert_eq!((pushed.spec.run_at, pushed.spec.priority), (RunAt::Now, 0));
    let options = options(&pushed);
    assert_eq!((options.max_attempts, options.timeout_ms, options.expires_at), (Some(26), None, None));
}

#[test]
fn faktory_fields_are_mapped_to_job_options() {
    let pushed = read(json!({
        "queue": "mail.eu", "priority": 9, "retry": 2, "reserve_for": 5, "at": "2030-01-01T00:00:00.5+01:00",
        "custom": { "traceparent": "00-1-2-01", "expires_in": 2.5, "group": 42 }
    }));
    assert_eq!((pushed.queue.as_str(), pushed.spec.priority), ("mail.eu", 4));
    assert_eq!(pushed.spec.run_at, RunAt::At(Timestamp(1_893_452_400_500)));
    let options = options(&pushed);
    assert_eq!((options.max_attempts, options.timeout_ms), (Some(3), Some(60_000)));
    assert_eq!(options.expires_at, Some(Timestamp(NOW.0 + 2_500)));
    assert_eq!(options.group(), Some("42"));
    assert_eq!(options.meta.headers[0], ("traceparent".to_owned(), "00-1-2-01".to_owned()));
}

#[test]
fn required_labels_can_be_given_as_a_list_or_a_comma_separated_string() {
    for needs in [json!(["eu", "gpu"]), json!("eu,gpu")] {
        let options = options(&read(json!({ "custom": { "needs": needs } })));
        assert_eq!(options.meta.needs().collect::<Vec<_>>(), ["eu", "gpu"]);
    }
    assert_eq!(options(&read(json!({ "custom": { "needs": { "milk": 2 } } }))).meta.needs().next(), None);
    assert!(error(json!({ "custom": { "needs": ["a b"] } })).contains("label"));
}

/// A published Java client sends field names in this mixed case.
#[test]
fn field_names_are_case_insensitive() {
    let text = r#"{"jid":"12345678","jobType":"send","Args":[1],"reserve_For":90,"Custom":{"Own":1}}"#;
    let pushed = PushedJob::read(text, NOW).expect("a valid job");
    assert_eq!((pushed.spec.kind.as_str(), options(&pushed).timeout_ms), ("send", Some(90_000)));
    let back: Value = serde_json::from_str(&pushed.round_trip(NOW)).expect("JSON");
    assert_eq!(
        (&back["jobtype"], &back["args"], &back["custom"]),
        (&json!("send"), &json!([1]), &json!({ "Own": 1 }))
    );
    assert!(back.get("jobType").is_none());
}

#[test]
fn empty_or_null_fields_get_default_values() {
    let pushed =
        read(json!({ "at": "", "queue": null, "retry": null, "priority": "high", "created_at": null }));
    assert_eq!((pushed.spec.run_at, pushed.queue.as_str()), (RunAt::Now, "default"));
    assert_eq!(options(&pushed).max_attempts, Some(26));
    assert_eq!(read(json!({ "at": "2020-01-01T00:00:00Z" })).spec.run_at, RunAt::Now);
    assert_eq!(read(json!({ "at": "0001-01-01T00:00:00Z" })).spec.run_at, RunAt::Now);
}

#[test]
fn invalid_jobs_are_rejected_with_faktory_error_texts() {
    assert_eq!(error(json!({ "jid": "short" })), "jobs must have a reasonable jid parameter");
    assert_eq!(error(json!({ "jobtype": "" })), "jobs must have a jobtype parameter");
    assert_eq!(error(json!({ "args": null })), "jobs must have an args parameter");
    assert_eq!(error(json!({ "reserve_for": 86_401 })), "jobs cannot be reserved for more than one day");
    assert!(
        error(json!({ "queue": "a b" })).starts_with("cannot get \"a b\" queue: queue names must match ")
    );
    assert!(error(json!({ "at": "soon" })).starts_with("invalid timestamp for 'at': "));
    for wrong in [
        json!({ "args": {} }),
        json!({ "retry": "2" }),
        json!({ "retry": 2.5 }),
        json!({ "custom": [] }),
        json!({ "jobtype": 1 }),
        json!({ "jid": 12_345_678 }),
        json!({ "created_at": 1 }),
        json!({ "backtrace": "all" }),
    ] {
        assert!(error(wrong.clone()).starts_with("invalid JSON: "), "{wrong}");
    }
    let broken = PushedJob::read("{\"jid\":", NOW).expect_err("broken");
    assert!(broken.text.starts_with("invalid JSON: ") && broken.jid.is_empty());
}

#[test]
fn job_without_a_retry_field_gets_the_default_regardless_of_earlier_jobs() {
    assert_eq!(options(&read(json!({ "retry": -1 }))).max_attempts, Some(1));
    assert_eq!(options(&read(json!({}))).max_attempts, Some(26));
}

/// If the job's Faktory fields do not fit into a header, the whole job becomes the payload. `FETCH` still
/// returns it intact.
#[test]
fn large_custom_field_is_stored_in_the_payload() {
    let large = "x".repeat(20_000);
    let pushed = read(json!({ "custom": { "large": large }, "args": [] }));
    assert_eq!(pushed.spec.payload.content_type, WHOLE);
    let back: Value = serde_json::from_str(&pushed.round_trip(NOW)).expect("JSON");
    assert_eq!((&back["custom"]["large"], &back["args"]), (&json!(large), &json!([])));
}

#[test]
fn invalid_jobs_in_a_batch_do_not_affect_valid_ones() {
    let text = format!("[{},{},7]", job(json!({})), job(json!({ "jid": "short" })));
    let jobs = read_many(&text, NOW).expect("an array");
    assert!(jobs[0].is_ok() && jobs[1].is_err() && jobs[2].is_err());
    assert_eq!(jobs[1].as_ref().err().map(|refused| refused.jid.as_str()), Some("short"));
    assert!(read_many("{}", NOW).expect_err("not an array").starts_with("invalid JSON: "));
}

proptest! {
    /// Values in `args`, `custom` and unknown fields are returned exactly as they were pushed.
    #[test]
    fn pushed_json_values_are_returned_unchanged_by_fetch(
        digits in "-?[1-9][0-9]{0,40}",
        fraction in "[0-9]{1,20}",
        text in "\\PC{0,20}",
        name in "[a-z]{9,12}",
    ) {
        let quoted = serde_json::to_string(&text).expect("text");
        let value = format!("[{digits},{digits}.{fraction}e-7,{quoted},{{\"k\":{digits}}}]");
        let spaced = format!("[{digits},{digits}.{fraction}e-7,{quoted} , {{\"k\":{digits}}}]");
        let push = format!(
            "{{\"args\":{spaced}, \"jid\":\"12345678\",\"custom\":{{\"v\":{spaced}}},\"{name}\":{spaced},\"jobtype\":{quoted}}}"
        );
        match PushedJob::read(&push, NOW) {
            Ok(pushed) => {
                let back = pushed.round_trip(NOW);
                prop_assert!(back.contains(&format!("\"args\":{value}")), "{back}");
                prop_assert!(back.contains(&format!("\"v\":{value}")), "{back}");
                prop_assert!(back.contains(&format!("\"{name}\":{value}")), "{back}");
            }
            // Only a job type that is empty, too long or contains control characters may be rejected.
            Err(refused) => prop_assert!(text.is_empty() || text.len() > 128 || text.chars().any(char::is_control), "{refused:?}"),
        }
    }

    /// No input makes the parser panic.
    #[test]
    fn parsing_arbitrary_text_as_a_job_does_not_panic(text in "\\PC{0,60}") {
        let _ = PushedJob::read(&text, NOW);
        let _ = read_many(&text, NOW);
    }
}

//! Tests the times by which workers order steps and waits, the waits of jobs that keep running, and late
//! calls.

use serde_json::{Value, json};
use windlass_tests::api::Leased;

use super::{ApiServer, HOUR_MS};

#[track_caller]
fn save(api: &ApiServer, run: &Leased, name: &str, not_before: u64) -> u64 {
    let body = run.with_lease(json!({"value": 1, "not_before_ms": not_before}));
    api.ok(&format!("PUT {}/steps/{name}", run.path()), &body)["at"].as_u64().expect("the save has a time")
}

#[track_caller]
fn check(run: &Leased, waits: &Value, not_before: u64) -> Value {
    run.report("waits", json!({"waits": waits, "suspend": false, "not_before_ms": not_before}))
}

#[test]
fn save_gets_the_earliest_allowed_time_and_keeps_it_when_it_is_resent() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    run.save("plain", json!(1));
    assert_eq!(run.header("windlass-step-order"), None);
    let now = save(&api, &run, "first", 0);
    assert!(run.header("windlass-step-order").is_some());
    assert_eq!(save(&api, &run, "second", now + 1), now + 1);
    api.advance(10);
    assert_eq!(save(&api, &run, "second", now + 1), now + 1);
    // A later turn of a loop may save the same value under the same name.
    assert_eq!(save(&api, &run, "second", now + 2), now + 10);
    // A signal in the same millisecond as a save gets a later time, and the next save follows it.
    run.signal("one", &json!(1));
    assert_eq!(save(&api, &run, "third", 0), now + 11);
}

#[test]
fn waits_of_a_running_job_end_after_the_time_that_its_worker_has_passed() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    let passed = save(&api, &run, "first", 0) + 20;
    let waits = json!([{"name": "short", "timeout_ms": 5}, {"name": "ok"}]);
    assert_eq!(check(&run, &waits, passed), json!({"ended": []}));
    assert_eq!(run.view()["state"], "running");
    run.signal("ok", &json!("yes"));
    api.advance(21);
    let ended = check(&run, &waits, passed)["ended"].take();
    let ends: Vec<_> = [&ended[0], &ended[1]].iter().map(|end| json!([end["state"], end["at"]])).collect();
    assert_eq!(ends, [json!(["timed_out", passed + 1]), json!(["signalled", passed + 1])]);
    run.ack(Value::Null);
}

#[test]
fn check_of_waits_reports_a_cancellation_and_keeps_the_lease() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    run.report("wake-on-cancel", json!({}));
    api.post(&format!("{}/cancel", run.path()));
    assert_eq!(check(&run, &json!([{"name": "ok"}]), 0), json!({"ended": [], "cancelled": true}));
    run.save("charge", json!(1));
}

#[test]
fn late_call_wakes_only_a_suspended_job_and_is_remembered_until_the_end_of_a_turn() {
    let api = ApiServer::new();
    let mut run = api.running_job("order", json!({"max_attempts": 1}));
    run.report("wake", json!({"name": "while running"}));
    for _ in 0..2 {
        run.wait("approved", Some(HOUR_MS));
        assert_eq!(run.report("wake", json!({"name": "ask"}))["count"], 1);
        assert_eq!(run.report("wake", json!({"name": "while ready"}))["count"], 0);
        run = api.take("order");
    }
    assert_eq!(run.header("windlass-late-calls").as_deref(), Some(r#"["ask","ask"]"#));
    let turn = run.with_lease(json!({"value": 1, "forget": {"steps": [], "waits": []}}));
    api.ok(&format!("PUT {}/steps/loop", run.path()), &turn);
    assert_eq!(run.header("windlass-late-calls"), None);
    run.report("snooze", json!({"delay_ms": HOUR_MS}));
    run.report("wake", json!({"name": "while snoozed"}));
    assert_eq!(run.view()["state"], "scheduled");
}

//! Tests that a job with saved steps is treated as work in progress, and can be repaired in place.

use serde_json::{Value, json};

use super::{ApiServer, HOUR_MS, assert_mentions};

#[test]
fn new_step_resets_the_attempts_but_a_replaced_value_does_not() {
    let api = ApiServer::new();
    let mut run = api.running_job("long", json!({"max_attempts": 2}));
    for step in 0..5 {
        run.save(&format!("step-{step}"), json!(1));
        run.report("fail", json!({"error": "flaky", "retry_in_ms": 0}));
        run = api.take("long");
        assert_eq!(run.job["attempt"], 2);
    }
    run.save("step-4", json!(2));
    run.report("fail", json!({"error": "flaky"}));
    assert_eq!(run.view()["state"], "dead");
}

#[test]
fn filter_finds_jobs_by_the_duration_of_their_last_run() {
    let api = ApiServer::new();
    let slow = api.running_job("slow", json!({}));
    api.running_job("quick", json!({})).die("boom");
    api.ok("POST /jobs", &json!({"kind": "waiting"}));
    api.advance(120_000);
    slow.die("boom");
    for (filter, kind) in [("took%3E1m", "slow"), ("took%3C1m", "quick")] {
        let jobs = api.get(&format!("/jobs?filter={filter}"))["jobs"].take();
        assert_eq!((&jobs[0]["kind"], &jobs[1]), (&json!(kind), &Value::Null));
    }
}

#[test]
fn saved_step_removes_the_expiry() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({"expires_in_ms": 3_000}));
    run.save("charge", json!(1));
    run.report("fail", json!({"error": "carrier down", "retry_in_ms": 4_000}));
    api.advance(5_000);
    assert_eq!(api.take("order").steps(), json!({"charge": ["saved", 1]}));
}

#[test]
fn updated_dead_job_keeps_its_steps_its_unique_key_and_its_position() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/groups", &json!({"groups": "o", "in_order": true, "dead_blocks": true}));
    let unique = json!({"key": "k", "until": "success"});
    let run = api.running_job("order", json!({"payload": "bad", "group": "o", "unique": unique}));
    api.ok("POST /jobs", &json!({"kind": "order", "payload": "second", "group": "o"}));
    run.save("charge", json!(1));
    run.die("no such street");
    let refusal = api.refused(&format!("POST {}/copy", run.path()), &json!({"changes": {}}), "invalid");
    assert_mentions(&refusal, &["steps", "update"]);
    let update = format!("POST {}/update", run.path());
    api.refused(&update, &json!({"delay_ms": 5}), "conflict");
    assert_eq!(api.ok(&update, &json!({"payload": "good"}))["state"], "dead");
    assert_eq!(
        api.ok("POST /jobs", &json!({"kind": "order", "unique": unique}))["duplicate_of"],
        run.job["id"]
    );
    assert_eq!(api.jobs("default", "dead").len(), 1);
    api.post(&format!("{}/retry", run.path()));
    let again = api.take("order");
    assert_eq!((again.payload(), again.steps()), (&json!("good"), json!({"charge": ["saved", 1]})));
}

#[test]
fn operator_resets_one_step_or_wait_unless_the_job_is_running() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    run.save("charge", json!(1));
    run.save("ship", json!(2));
    let reset = |what: &str| format!("DELETE {}/{what}", run.path());
    api.refused(&reset("steps/ship"), &Value::Null, "conflict");
    run.wait("approved", Some(HOUR_MS));
    api.ok(&reset("steps/ship"), &Value::Null);
    api.refused(&reset("steps/approved"), &Value::Null, "conflict");
    api.ok(&reset("signals/approved"), &Value::Null);
    assert_eq!(api.take("order").steps(), json!({"charge": ["saved", 1]}));
}

#[test]
fn turn_of_a_loop_deletes_its_steps_and_a_resent_save_keeps_a_new_signal() {
    let api = ApiServer::new();
    let run = api.running_job("loop", json!({}));
    run.save("account", json!(0));
    run.save("copy", json!(1));
    run.signal("go", &json!("first"));
    let end = run.with_lease(json!({"value": 1, "forget": {"steps": ["copy", "unknown"], "waits": ["go"]}}));
    let route = format!("PUT {}/steps/turn", run.path());
    api.ok(&route, &end);
    assert!(!run.signal("go", &json!("second")));
    api.ok(&route, &end);
    assert_eq!(
        run.steps(),
        json!({"account": ["saved", 0], "turn": ["saved", 1], "go": ["signalled", "second"]})
    );
}

#[test]
fn job_between_two_tries_of_a_step_names_the_error() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    run.save(
        "charge",
        json!({"windlass_failed": {"failures": 2, "error": "gateway 503", "wait": "retry-1"}}),
    );
    let wait = json!({"name": "retry-1", "timeout_ms": 60_000, "type": "step_retry", "step": "charge"});
    run.report("waits", json!({"waits": [wait]}));
    super::assert_mentions(&run.view().to_string(), &["charge", "try 2", "gateway 503"]);
}

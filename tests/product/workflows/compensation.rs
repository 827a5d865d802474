//! Tests jobs that a cancellation wakes, so that they can compensate.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::parents::children;
use super::{ApiServer, counts};

fn charged(api: &ApiServer, options: Value) -> Leased {
    let run = api.running_job("order", options);
    run.report("wake-on-cancel", json!({}));
    run.save("charge", json!(1));
    run
}

fn cancel(api: &ApiServer, run: &Leased) -> Value {
    api.post(&format!("{}/cancel", run.path()))
}

#[track_caller]
fn woken(api: &ApiServer) -> Leased {
    let run = api.take("order");
    assert_eq!(
        (run.header("windlass-on-cancel").as_deref(), &run.job["attempt"]),
        (Some("woken"), &json!(1))
    );
    run
}

#[test]
fn suspended_retrying_and_dead_jobs_are_woken_once_and_then_end_as_cancelled() {
    let api = ApiServer::new();
    let pauses: [fn(&Leased); 3] = [
        |run| _ = run.wait("approved", None),
        |run| _ = run.report("fail", json!({"error": "down"})),
        |run| run.die("declined"),
    ];
    for pause in pauses {
        let run = charged(&api, json!({}));
        pause(&run);
        assert_eq!([&cancel(&api, &run)["state"], &cancel(&api, &run)["state"]], ["ready"; 2]);
        let run = woken(&api);
        assert_eq!(cancel(&api, &run)["cancel_requested"], false);
        run.save("refund", json!(1));
        run.ack(Value::Null);
        assert_eq!(run.view()["state"], "cancelled");
    }
}

#[test]
fn running_job_is_woken_after_its_step_is_saved_or_succeeds() {
    let api = ApiServer::new();
    let run = charged(&api, json!({}));
    cancel(&api, &run);
    assert_eq!(run.report("heartbeat", json!({}))["state"], "held");
    for step in ["pack", "ship"] {
        let saved = api.ok(&format!("PUT {}/steps/{step}", run.path()), &run.with_lease(json!({"value": 2})));
        assert_eq!(saved, json!({"count": 1, "cancelled": true}));
    }
    run.report("release", json!({}));
    assert_eq!(woken(&api).steps()["ship"], json!(["saved", 2]));

    let run = charged(&api, json!({}));
    cancel(&api, &run);
    run.ack(Value::Null);
    assert_eq!(run.view()["state"], "succeeded");
}

#[test]
fn job_that_was_cancelled_before_it_asked_is_stopped() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({}));
    cancel(&api, &run);
    api.refused(&format!("POST {}/wake-on-cancel", run.path()), &run.with_lease(json!({})), "stale_lease");
    assert_eq!(run.view()["state"], "cancelled");
}

#[test]
fn failed_compensation_is_retried_and_terminate_ends_it() {
    let api = ApiServer::new();
    let run = charged(&api, json!({}));
    run.wait("approved", None);
    cancel(&api, &run);
    woken(&api).die("the bank is closed");
    api.refused(&format!("POST {}/cancel", run.path()), &Value::Null, "conflict");
    api.post(&format!("{}/retry?reset_attempts=true", run.path()));
    woken(&api).wait("opening", None);
    assert_eq!(api.post(&format!("{}/terminate", run.path()))["state"], "cancelled");
}

#[test]
fn newer_job_with_the_same_unique_key_wakes_the_older_one() {
    let api = ApiServer::new();
    let unique = json!({"key": "cart", "on_conflict": "replace"});
    charged(&api, json!({"unique": unique})).wait("approved", None);
    let newer =
        api.ok("POST /jobs", &json!({"kind": "order", "payload": 2, "priority": -1, "unique": unique}));
    woken(&api).report("fail", json!({"error": "down", "retry_in_ms": 0}));
    assert_eq!(api.take("order").header("windlass-on-cancel").as_deref(), Some("woken"));
    assert_eq!(api.take("order").job["id"], newer["id"]);
}

#[test]
fn earlier_children_of_a_woken_job_are_cancelled() {
    let api = ApiServer::new();
    let run = charged(&api, json!({}));
    let name = text(&api.ok("POST /workflows", &children(&run, "success"))["id"]).to_owned();
    api.add(&name, "jobs", 0..2);
    run.wait("thumbs", None);
    cancel(&api, &run);
    api.until(&format!("/workflows/{name}"), |view| counts(view, "jobs") == [2, 0, 0, 2]);
    woken(&api).ack(Value::Null);
}

#[test]
fn cancelled_workflow_wakes_its_jobs_unless_it_is_terminated() {
    let api = ApiServer::new();
    for action in ["cancel", "terminate"] {
        api.start(action, json!({"order": {}}));
        let run = api.take("order");
        run.report("wake-on-cancel", json!({}));
        run.wait("approved", None);
        api.post(&format!("/workflows/{action}/{action}"));
        if action == "cancel" {
            woken(&api).ack(Value::Null);
        }
        api.until_node(action, "order", "cancelled");
    }
}

#[test]
fn job_with_rerun_cannot_ask_for_a_compensation() {
    let api = ApiServer::new();
    let run = api.running_job("order", json!({"unique": {"key": "cart", "rerun": true}}));
    api.refused(&format!("POST {}/wake-on-cancel", run.path()), &run.with_lease(json!({})), "conflict");
}

#[test]
fn failed_compensation_raises_an_alert_and_is_retried_with_its_workflow() {
    let api = ApiServer::new();
    api.start("w", json!({"order": {}}));
    let run = api.take("order");
    run.report("wake-on-cancel", json!({}));
    run.wait("approved", None);
    api.post("/workflows/w/cancel");
    woken(&api).die("the bank is closed");
    api.catch_up();
    api.advance(6 * 60_000);
    api.until("/workflow-counts", |counts| counts["stalled"] == 1);
    api.refused("DELETE /workflows/w", &Value::Null, "conflict");
    assert_eq!(api.post("/workflows/w/retry")["count"], 1);
    api.take("order").ack(Value::Null);
    api.until("/workflow-counts", |counts| counts["stalled"] == 0);
}

#[test]
fn request_with_the_unique_key_of_a_job_that_is_being_cancelled_is_no_duplicate() {
    let api = ApiServer::new();
    for compensates in [false, true] {
        let unique = json!({"unique": {"key": compensates.to_string()}});
        let run = if compensates {
            charged(&api, unique.clone())
        } else {
            api.running_job("order", unique.clone())
        };
        cancel(&api, &run);
        assert_ne!(api.running_job("order", unique).job["id"], run.job["id"]);
    }
}

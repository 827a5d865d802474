//! Tests jobs that a cancellation wakes, so that they can compensate.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::parents::children;
use super::{Site, counts};

fn charged(site: &Site, options: Value) -> Leased {
    let run = site.running_job("order", options);
    run.report("wake-on-cancel", json!({}));
    run.save("charge", json!(1));
    run
}

fn cancel(site: &Site, run: &Leased) -> Value {
    site.post(&format!("{}/cancel", run.path()))
}

#[track_caller]
fn woken(site: &Site) -> Leased {
    let run = site.take("order");
    assert_eq!(
        (run.header("windlass-on-cancel").as_deref(), &run.job["attempt"]),
        (Some("woken"), &json!(1))
    );
    run
}

#[test]
fn suspended_retrying_and_dead_jobs_are_woken_once_and_then_end_as_cancelled() {
    let site = Site::new();
    let pauses: [fn(&Leased); 3] = [
        |run| _ = run.wait("approved", None),
        |run| _ = run.report("fail", json!({"error": "down"})),
        |run| run.die("declined"),
    ];
    for pause in pauses {
        let run = charged(&site, json!({}));
        pause(&run);
        assert_eq!([&cancel(&site, &run)["state"], &cancel(&site, &run)["state"]], ["ready"; 2]);
        let run = woken(&site);
        assert_eq!(cancel(&site, &run)["cancel_requested"], false);
        run.save("refund", json!(1));
        run.ack(Value::Null);
        assert_eq!(run.view()["state"], "cancelled");
    }
}

#[test]
fn running_job_is_woken_after_its_step_is_saved_or_succeeds() {
    let site = Site::new();
    let run = charged(&site, json!({}));
    cancel(&site, &run);
    assert_eq!(run.report("heartbeat", json!({}))["state"], "held");
    for step in ["pack", "ship"] {
        let saved =
            site.ok(&format!("PUT {}/steps/{step}", run.path()), &run.with_lease(json!({"value": 2})));
        assert_eq!(saved, json!({"count": 1, "cancelled": true}));
    }
    run.report("release", json!({}));
    assert_eq!(woken(&site).steps()["ship"], json!(["saved", 2]));

    let run = charged(&site, json!({}));
    cancel(&site, &run);
    run.ack(Value::Null);
    assert_eq!(run.view()["state"], "succeeded");
}

#[test]
fn job_that_was_cancelled_before_it_asked_is_stopped() {
    let site = Site::new();
    let run = site.running_job("order", json!({}));
    cancel(&site, &run);
    site.refused(&format!("POST {}/wake-on-cancel", run.path()), &run.with_lease(json!({})), "stale_lease");
    assert_eq!(run.view()["state"], "cancelled");
}

#[test]
fn failed_compensation_is_retried_and_terminate_ends_it() {
    let site = Site::new();
    let run = charged(&site, json!({}));
    run.wait("approved", None);
    cancel(&site, &run);
    woken(&site).die("the bank is closed");
    site.refused(&format!("POST {}/cancel", run.path()), &Value::Null, "conflict");
    site.post(&format!("{}/retry?reset_attempts=true", run.path()));
    woken(&site).wait("opening", None);
    assert_eq!(site.post(&format!("{}/terminate", run.path()))["state"], "cancelled");
}

#[test]
fn newer_job_with_the_same_unique_key_wakes_the_older_one() {
    let site = Site::new();
    let unique = json!({"key": "cart", "on_conflict": "replace"});
    charged(&site, json!({"unique": unique})).wait("approved", None);
    let newer =
        site.ok("POST /jobs", &json!({"kind": "order", "payload": 2, "priority": -1, "unique": unique}));
    woken(&site).report("fail", json!({"error": "down", "retry_in_ms": 0}));
    assert_eq!(site.take("order").header("windlass-on-cancel").as_deref(), Some("woken"));
    assert_eq!(site.take("order").job["id"], newer["id"]);
}

#[test]
fn earlier_children_of_a_woken_job_are_cancelled() {
    let site = Site::new();
    let run = charged(&site, json!({}));
    let name = text(&site.ok("POST /workflows", &children(&run, "success"))["id"]).to_owned();
    site.add(&name, "jobs", 0..2);
    run.wait("thumbs", None);
    cancel(&site, &run);
    site.until(&format!("/workflows/{name}"), |view| counts(view, "jobs") == [2, 0, 0, 2]);
    woken(&site).ack(Value::Null);
}

#[test]
fn cancelled_workflow_wakes_its_jobs_unless_it_is_terminated() {
    let site = Site::new();
    for action in ["cancel", "terminate"] {
        site.start(action, json!({"order": {}}));
        let run = site.take("order");
        run.report("wake-on-cancel", json!({}));
        run.wait("approved", None);
        site.post(&format!("/workflows/{action}/{action}"));
        if action == "cancel" {
            woken(&site).ack(Value::Null);
        }
        site.until_node(action, "order", "cancelled");
    }
}

#[test]
fn job_with_rerun_cannot_ask_for_a_compensation() {
    let site = Site::new();
    let run = site.running_job("order", json!({"unique": {"key": "cart", "rerun": true}}));
    site.refused(&format!("POST {}/wake-on-cancel", run.path()), &run.with_lease(json!({})), "conflict");
}

#[test]
fn failed_compensation_raises_an_alert_and_is_retried_with_its_workflow() {
    let site = Site::new();
    site.start("w", json!({"order": {}}));
    let run = site.take("order");
    run.report("wake-on-cancel", json!({}));
    run.wait("approved", None);
    site.post("/workflows/w/cancel");
    woken(&site).die("the bank is closed");
    site.catch_up();
    site.advance(6 * 60_000);
    site.until("/workflow-counts", |counts| counts["stalled"] == 1);
    site.refused("DELETE /workflows/w", &Value::Null, "conflict");
    assert_eq!(site.post("/workflows/w/retry")["count"], 1);
    site.take("order").ack(Value::Null);
    site.until("/workflow-counts", |counts| counts["stalled"] == 0);
}

#[test]
fn request_with_the_unique_key_of_a_job_that_is_being_cancelled_is_no_duplicate() {
    let site = Site::new();
    for compensates in [false, true] {
        let unique = json!({"unique": {"key": compensates.to_string()}});
        let run = if compensates {
            charged(&site, unique.clone())
        } else {
            site.running_job("order", unique.clone())
        };
        cancel(&site, &run);
        assert_ne!(site.running_job("order", unique).job["id"], run.job["id"]);
    }
}

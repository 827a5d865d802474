//! Tests the server's part of `run_all`: a job starts a batch and is suspended until the batch has ended.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::{Site, assert_mentions, counts};

pub(crate) fn children(parent: &Leased, on: &str) -> Value {
    let parent =
        parent.with_lease(json!({"job": parent.job["id"], "step": "thumbs", "node": "jobs", "on": on}));
    json!({"parent": parent, "nodes": {"jobs": {"batch": {"results": true}}}})
}

/// Runs a job until it waits for two children. Returns the job and the name of their workflow.
pub(crate) fn suspended_parent(site: &Site, on: &str) -> (Leased, String) {
    let parent = site.running_job("parent", json!({}));
    let name = text(&site.ok("POST /workflows", &children(&parent, on))["id"]).to_owned();
    site.add(&name, "jobs", 0..2);
    site.post(&format!("/workflows/{name}/nodes/jobs/close"));
    assert_eq!(parent.wait("thumbs", None)["state"], "suspended");
    (parent, name)
}

fn outcome(site: &Site) -> Value {
    site.take("parent").wait("thumbs", None)["value"].take()
}

#[test]
fn parent_is_suspended_until_it_gets_the_results_of_its_children() {
    let site = Site::new();
    let (parent, name) = suspended_parent(&site, "success");
    assert_eq!(site.get(&format!("/workflows/{name}"))["parent"]["job"], parent.job["id"]);
    site.take("member").ack(json!("a"));
    site.catch_up();
    assert_eq!(parent.view()["state"], "scheduled");
    site.take("member").ack(json!("b"));
    assert_eq!(outcome(&site), json!({"result": ["a", "b"]}));
}

#[test]
fn advancing_the_test_clock_waits_for_signals_and_cancellations() {
    let site = Site::new();
    for _ in 0..20 {
        let (parent, _) = suspended_parent(&site, "success");
        (0..2).for_each(|n| site.take("member").ack(json!(n)));
        site.advance(0);
        assert_eq!(parent.view()["state"], "ready");
        site.take("parent").ack(Value::Null);

        let (parent, name) = suspended_parent(&site, "success");
        site.post(&format!("{}/cancel", parent.path()));
        site.advance(0);
        assert_eq!(counts(&site.get(&format!("/workflows/{name}")), "jobs"), [2, 0, 0, 2]);
    }
}

#[test]
fn second_run_of_the_parent_finds_the_same_workflow_and_an_ended_lease_starts_none() {
    let site = Site::new();
    let old = site.running_job("parent", json!({}));
    old.report("release", json!({}));
    site.refused("POST /workflows", &children(&old, "success"), "stale_lease");
    let run = site.take("parent");
    let first = site.ok("POST /workflows", &children(&run, "success"));
    run.report("release", json!({}));
    let second = site.ok("POST /workflows", &children(&site.take("parent"), "success"));
    assert_eq!([&second["id"], &second["duplicate"]], [&first["id"], &json!(true)]);
}

#[test]
fn dead_child_keeps_the_parent_waiting_until_it_is_retried() {
    let site = Site::new();
    let (parent, name) = suspended_parent(&site, "success");
    site.take("member").ack(json!("a"));
    site.take("member").die("broken");
    site.until_state(&name, "dead");
    site.catch_up();
    assert_eq!(parent.view()["state"], "scheduled");
    site.post(&format!("/workflows/{name}/retry"));
    site.take("member").ack(json!("b"));
    assert_eq!(outcome(&site), json!({"result": ["a", "b"]}));
}

#[test]
fn results_of_children_can_be_deleted_only_after_their_parent_has_ended() {
    let site = Site::new();
    let (_, name) = suspended_parent(&site, "success");
    (0..2).for_each(|n| site.take("member").ack(json!(n)));
    let (parent, delete) = (site.take("parent"), format!("DELETE /workflows/{name}"));
    assert_mentions(&site.refused(&delete, &Value::Null, "conflict"), &["can still run"]);
    parent.ack(Value::Null);
    site.catch_up();
    let size = site.ok(&format!("GET /workflows/{name}/size"), &Value::Null);
    assert_eq!(site.ok("GET /usage", &Value::Null)["workflow_bytes"], size["bytes"]);
    site.ok(&delete, &Value::Null);
    site.catch_up();
    assert_eq!(site.ok("GET /usage", &Value::Null)["workflow_bytes"], 0);
}

#[test]
fn dead_child_gives_null_to_a_parent_that_waits_for_the_end() {
    let site = Site::new();
    suspended_parent(&site, "end");
    site.take("member").die("broken");
    site.take("member").ack(json!("b"));
    assert_eq!(outcome(&site), json!({"result": [null, "b"]}));
}

#[test]
fn cancelled_batch_gives_the_parent_an_error() {
    let site = Site::new();
    suspended_parent(&site, "success");
    site.take("member").cancel();
    site.take("member").ack(Value::Null);
    assert!(text(&outcome(&site)["error"]).contains("cancelled"));
    let (_, name) = suspended_parent(&site, "success");
    site.post(&format!("/workflows/{name}/cancel"));
    assert!(text(&outcome(&site)["error"]).contains("cancelled"));
}

#[test]
fn results_over_4_mib_give_the_parent_an_error() {
    let site = Site::new();
    let (_, name) = suspended_parent(&site, "success");
    site.add(&name, "jobs", 2..5);
    (0..5).for_each(|_| site.take("member").ack(json!("x".repeat(1_000_000))));
    assert!(outcome(&site)["error"].is_string());
}

#[test]
fn cancelling_or_deleting_the_parent_cancels_its_children() {
    let site = Site::new();
    for (method, action) in [("POST", "/cancel"), ("DELETE", "")] {
        let (parent, name) = suspended_parent(&site, "success");
        site.ok(&format!("{method} {}{action}", parent.path()), &Value::Null);
        site.until(&format!("/workflows/{name}"), |view| counts(view, "jobs") == [2, 0, 0, 2]);
        site.until_state(&name, "cancelled");
    }
}

#[test]
fn parent_that_ends_without_waiting_cancels_its_children() {
    let site = Site::new();
    let parent = site.running_job("parent", json!({}));
    let started = site.ok("POST /workflows", &children(&parent, "success"));
    parent.ack(Value::Null);
    site.until_state(text(&started["id"]), "cancelled");
}

#[test]
fn dead_parent_gets_the_results_when_it_is_retried() {
    let site = Site::new();
    let (parent, name) = suspended_parent(&site, "success");
    site.post(&format!("{}/retry", parent.path()));
    site.take("parent").die("broken");
    (0..2).for_each(|n| site.take("member").ack(json!(n)));
    site.until_state(&name, "succeeded");
    site.catch_up();
    site.post(&format!("{}/retry", parent.path()));
    let mut step = site.take("parent").wait("thumbs", None);
    if step["state"] == "suspended" {
        // The server repeats a signal that it could not deliver.
        site.advance(60_000);
        step = site.take("parent").wait("thumbs", None);
    }
    assert_eq!(step["value"], json!({"result": [0, 1]}));
}

#[test]
fn parent_names_the_workflow_with_its_dead_child_and_takes_no_signal_in_its_place() {
    let site = Site::new();
    let (parent, id) = suspended_parent(&site, "success");
    site.take("member").ack(Value::Null);
    site.take("member").die("broken");
    site.catch_up();
    assert_mentions(text(&parent.view()["reason"]), &[&id, "1 of 2 jobs are dead", "broken"]);
    site.refused(&format!("POST {}/signals/thumbs", parent.path()), &Value::Null, "conflict");
}

#[test]
fn children_cannot_join_the_ordered_group_of_their_parent() {
    let site = Site::new();
    site.ok("PUT /queues/default/groups", &json!({"groups": "ada", "in_order": true}));
    let parent = site.running_job("parent", json!({"group": "ada"}));
    let id = site.ok("POST /workflows", &children(&parent, "success"))["id"].take();
    let add = format!("POST /workflows/{}/nodes/jobs/jobs", text(&id));
    site.refused(&add, &json!([{"kind": "member", "group": "ada"}]), "invalid");
    site.ok(&add, &json!([{"kind": "member", "group": "bob"}]));
    parent.wait("thumbs", None);
    let later = site.ok("POST /jobs", &json!({"kind": "later", "group": "ada"}));
    let reason = site.get(&format!("/jobs/{}", text(&later["id"])))["reason"].take();
    assert_mentions(text(&reason), &[text(&parent.job["id"]), "suspended"]);
}

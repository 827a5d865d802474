//! Tests the server's part of `run_all`: a job starts a batch and is suspended until the batch has ended.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::{ApiServer, assert_mentions, counts};

pub(crate) fn children(parent: &Leased, on: &str) -> Value {
    let parent =
        parent.with_lease(json!({"job": parent.job["id"], "step": "thumbs", "node": "jobs", "on": on}));
    json!({"parent": parent, "nodes": {"jobs": {"batch": {"results": true}}}})
}

/// Runs a job until it waits for two children. Returns the job and the name of their workflow.
pub(crate) fn suspended_parent(api: &ApiServer, on: &str) -> (Leased, String) {
    let parent = api.running_job("parent", json!({}));
    let name = text(&api.ok("POST /workflows", &children(&parent, on))["id"]).to_owned();
    api.add(&name, "jobs", 0..2);
    api.post(&format!("/workflows/{name}/nodes/jobs/close"));
    assert_eq!(parent.wait("thumbs", None)["state"], "suspended");
    (parent, name)
}

fn outcome(api: &ApiServer) -> Value {
    api.take("parent").wait("thumbs", None)["value"].take()
}

#[test]
fn parent_is_suspended_until_it_gets_the_results_of_its_children() {
    let api = ApiServer::new();
    let (parent, name) = suspended_parent(&api, "success");
    assert_eq!(api.get(&format!("/workflows/{name}"))["parent"]["job"], parent.job["id"]);
    api.take("member").ack(json!("a"));
    api.catch_up();
    assert_eq!(parent.view()["state"], "scheduled");
    api.take("member").ack(json!("b"));
    assert_eq!(outcome(&api), json!({"result": ["a", "b"]}));
}

#[test]
fn advancing_the_test_clock_waits_for_signals_and_cancellations() {
    let api = ApiServer::new();
    for _ in 0..20 {
        let (parent, _) = suspended_parent(&api, "success");
        (0..2).for_each(|n| api.take("member").ack(json!(n)));
        api.advance(0);
        assert_eq!(parent.view()["state"], "ready");
        api.take("parent").ack(Value::Null);

        let (parent, name) = suspended_parent(&api, "success");
        api.post(&format!("{}/cancel", parent.path()));
        api.advance(0);
        assert_eq!(counts(&api.get(&format!("/workflows/{name}")), "jobs"), [2, 0, 0, 2]);
    }
}

#[test]
fn second_run_of_the_parent_finds_the_same_workflow_and_an_ended_lease_starts_none() {
    let api = ApiServer::new();
    let old = api.running_job("parent", json!({}));
    old.report("release", json!({}));
    api.refused("POST /workflows", &children(&old, "success"), "stale_lease");
    let run = api.take("parent");
    let first = api.ok("POST /workflows", &children(&run, "success"));
    run.report("release", json!({}));
    let second = api.ok("POST /workflows", &children(&api.take("parent"), "success"));
    assert_eq!([&second["id"], &second["duplicate"]], [&first["id"], &json!(true)]);
}

#[test]
fn dead_child_keeps_the_parent_waiting_until_it_is_retried() {
    let api = ApiServer::new();
    let (parent, name) = suspended_parent(&api, "success");
    api.take("member").ack(json!("a"));
    api.take("member").die("broken");
    api.until_state(&name, "dead");
    api.catch_up();
    assert_eq!(parent.view()["state"], "scheduled");
    api.post(&format!("/workflows/{name}/retry"));
    api.take("member").ack(json!("b"));
    assert_eq!(outcome(&api), json!({"result": ["a", "b"]}));
}

#[test]
fn results_of_children_can_be_deleted_only_after_their_parent_has_ended() {
    let api = ApiServer::new();
    let (_, name) = suspended_parent(&api, "success");
    (0..2).for_each(|n| api.take("member").ack(json!(n)));
    let (parent, delete) = (api.take("parent"), format!("DELETE /workflows/{name}"));
    assert_mentions(&api.refused(&delete, &Value::Null, "conflict"), &["can still run"]);
    parent.ack(Value::Null);
    api.catch_up();
    let size = api.ok(&format!("GET /workflows/{name}/size"), &Value::Null);
    assert_eq!(api.ok("GET /usage", &Value::Null)["workflow_bytes"], size["bytes"]);
    api.ok(&delete, &Value::Null);
    api.catch_up();
    assert_eq!(api.ok("GET /usage", &Value::Null)["workflow_bytes"], 0);
}

#[test]
fn dead_child_gives_null_to_a_parent_that_waits_for_the_end() {
    let api = ApiServer::new();
    suspended_parent(&api, "end");
    api.take("member").die("broken");
    api.take("member").ack(json!("b"));
    assert_eq!(outcome(&api), json!({"result": [null, "b"]}));
}

#[test]
fn cancelled_batch_gives_the_parent_an_error() {
    let api = ApiServer::new();
    suspended_parent(&api, "success");
    api.take("member").cancel();
    api.take("member").ack(Value::Null);
    assert!(text(&outcome(&api)["error"]).contains("cancelled"));
    let (_, name) = suspended_parent(&api, "success");
    api.post(&format!("/workflows/{name}/cancel"));
    assert!(text(&outcome(&api)["error"]).contains("cancelled"));
}

#[test]
fn results_over_4_mib_give_the_parent_an_error() {
    let api = ApiServer::new();
    let (_, name) = suspended_parent(&api, "success");
    api.add(&name, "jobs", 2..5);
    (0..5).for_each(|_| api.take("member").ack(json!("x".repeat(1_000_000))));
    assert!(outcome(&api)["error"].is_string());
}

#[test]
fn cancelling_or_deleting_the_parent_cancels_its_children() {
    let api = ApiServer::new();
    for (method, action) in [("POST", "/cancel"), ("DELETE", "")] {
        let (parent, name) = suspended_parent(&api, "success");
        api.ok(&format!("{method} {}{action}", parent.path()), &Value::Null);
        api.until(&format!("/workflows/{name}"), |view| counts(view, "jobs") == [2, 0, 0, 2]);
        api.until_state(&name, "cancelled");
    }
}

#[test]
fn parent_that_ends_without_waiting_cancels_its_children() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let started = api.ok("POST /workflows", &children(&parent, "success"));
    parent.ack(Value::Null);
    api.until_state(text(&started["id"]), "cancelled");
}

#[test]
fn dead_parent_gets_the_results_when_it_is_retried() {
    let api = ApiServer::new();
    let (parent, name) = suspended_parent(&api, "success");
    api.post(&format!("{}/retry", parent.path()));
    api.take("parent").die("broken");
    (0..2).for_each(|n| api.take("member").ack(json!(n)));
    api.until_state(&name, "succeeded");
    api.catch_up();
    api.post(&format!("{}/retry", parent.path()));
    let mut step = api.take("parent").wait("thumbs", None);
    if step["state"] == "suspended" {
        // The server repeats a signal that it could not deliver.
        api.advance(60_000);
        step = api.take("parent").wait("thumbs", None);
    }
    assert_eq!(step["value"], json!({"result": [0, 1]}));
}

#[test]
fn parent_names_the_workflow_with_its_dead_child_and_takes_no_signal_in_its_place() {
    let api = ApiServer::new();
    let (parent, id) = suspended_parent(&api, "success");
    api.take("member").ack(Value::Null);
    api.take("member").die("broken");
    api.catch_up();
    assert_mentions(text(&parent.view()["reason"]), &[&id, "1 of 2 jobs are dead", "broken"]);
    api.refused(&format!("POST {}/signals/thumbs", parent.path()), &Value::Null, "conflict");
}

#[test]
fn children_cannot_join_the_ordered_group_of_their_parent() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/groups", &json!({"groups": "ada", "in_order": true}));
    let parent = api.running_job("parent", json!({"group": "ada"}));
    let id = api.ok("POST /workflows", &children(&parent, "success"))["id"].take();
    let add = format!("POST /workflows/{}/nodes/jobs/jobs", text(&id));
    api.refused(&add, &json!([{"kind": "member", "group": "ada"}]), "invalid");
    api.ok(&add, &json!([{"kind": "member", "group": "bob"}]));
    parent.wait("thumbs", None);
    let later = api.ok("POST /jobs", &json!({"kind": "later", "group": "ada"}));
    let reason = api.get(&format!("/jobs/{}", text(&later["id"])))["reason"].take();
    assert_mentions(text(&reason), &[text(&parent.job["id"]), "suspended"]);
}

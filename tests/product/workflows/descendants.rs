//! Tests that a compensation neither overlaps the descendants of a job nor misses one of them.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text, workflow};

use super::parents::children;
use super::{ApiServer, states};

/// Lets a job start one child. Returns the name of the child's workflow and its run.
fn run_child(api: &ApiServer, parent: &Leased, on: &str) -> (String, Leased) {
    let name = text(&api.ok("POST /workflows", &children(parent, on))["id"]).to_owned();
    api.add(&name, "jobs", 0..1);
    api.post(&format!("/workflows/{name}/nodes/jobs/close"));
    assert_eq!(parent.wait("thumbs", None)["state"], "suspended");
    (name, api.take("member"))
}

fn start_order(api: &ApiServer) {
    let mut body = workflow("w", json!({"ship": {}, "mail": {"after": ["ship"]}, "refund": {}}));
    body["on_failure"] = json!("refund");
    api.ok("POST /workflows", &body);
}

fn compensating(run: Leased) -> Leased {
    run.report("wake-on-cancel", json!({}));
    run
}

fn until_job(api: &ApiServer, run: &Leased, is_reached: impl Fn(&Value) -> bool) {
    api.until(&run.path(), is_reached);
}

#[test]
fn failure_node_waits_for_a_running_grandchild() {
    let api = ApiServer::new();
    start_order(&api);
    let (_, child) = run_child(&api, &api.take("ship"), "success");
    let (_, grandchild) = run_child(&api, &child, "success");
    api.post("/workflows/w/cancel");
    until_job(&api, &grandchild, |job| job["cancel_requested"] == true);
    api.catch_up();
    assert_eq!(states(&api.get("/workflows/w"), ["ship", "refund"]), ["cancelled", "held"]);
    grandchild.ack(Value::Null);
    api.take("refund").ack(Value::Null);
    api.until_state("w", "cancelled");
}

#[test]
fn failure_node_starts_after_dead_children_are_cancelled_even_if_their_parent_has_succeeded() {
    for on in ["success", "end"] {
        let api = ApiServer::new();
        start_order(&api);
        let (_, child) = run_child(&api, &api.take("ship"), on);
        child.die("no courier");
        if on == "end" {
            api.take("ship").ack(Value::Null);
            api.take("mail").die("no address");
        } else {
            api.post("/workflows/w/cancel");
        }
        assert_eq!(api.take("refund").job["attempt"], 1);
        assert_eq!(api.post("/queues/default/dead/retry")["count"], 0);
    }
}

#[test]
fn woken_job_shows_the_error_of_a_child_whose_compensation_is_dead() {
    let api = ApiServer::new();
    let order = compensating(api.running_job("order", json!({})));
    compensating(run_child(&api, &order, "success").1).wait("courier", None);
    api.post(&format!("{}/cancel", order.path()));
    let woken = api.take("order");
    api.refused(
        &format!("POST {}/wake-on-cancel", woken.path()),
        &woken.with_lease(json!({})),
        "stale_lease",
    );
    api.take("member").die("the bank is closed");
    until_job(&api, &order, |job| text(&job["reason"]).contains("the bank is closed"));
}

#[test]
fn woken_job_waits_for_its_children_and_can_then_start_them_again() {
    let api = ApiServer::new();
    let order = compensating(api.running_job("order", json!({})));
    let (first, child) = run_child(&api, &order, "success");
    api.post(&format!("{}/cancel", order.path()));
    let early = api.take("order");
    api.refused(
        &format!("POST {}/wake-on-cancel", early.path()),
        &early.with_lease(json!({})),
        "stale_lease",
    );
    assert_eq!(order.view()["state"], "scheduled");
    child.ack(Value::Null);
    let (second, refund) = run_child(&api, &compensating(api.take("order")), "success");
    assert_ne!(first, second);
    refund.ack(json!("refunded"));
    assert_eq!(
        compensating(api.take("order")).wait("thumbs", None)["value"],
        json!({"result": ["refunded"]})
    );
}

#[test]
fn dead_job_compensates_when_its_workflow_or_its_parent_is_cancelled() {
    let api = ApiServer::new();
    api.start("w", json!({"order": {}}));
    compensating(api.take("order")).die("no courier");
    api.post("/workflows/w/cancel");
    assert_eq!(api.take("order").header("windlass-on-cancel").as_deref(), Some("woken"));

    let parent = api.running_job("parent", json!({}));
    let (name, child) = run_child(&api, &parent, "success");
    compensating(child).die("no courier");
    api.until_state(&name, "dead");
    api.post(&format!("{}/cancel", parent.path()));
    assert_eq!(api.take("member").header("windlass-on-cancel").as_deref(), Some("woken"));
}

#[test]
fn termination_ends_the_children_without_compensation() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let child = compensating(run_child(&api, &parent, "success").1);
    child.wait("approved", None);
    api.post(&format!("{}/terminate", parent.path()));
    until_job(&api, &child, |job| job["state"] == "cancelled");
}

#[test]
fn termination_reaches_a_compensation_below_a_cancelled_job() {
    let api = ApiServer::new();
    api.start("w", json!({"order": {}}));
    let child = compensating(run_child(&api, &api.take("order"), "success").1);
    child.wait("approved", None);
    api.post("/workflows/w/cancel");
    compensating(api.take("member")).wait("refunded", None);
    api.post("/workflows/w/terminate");
    until_job(&api, &child, |job| job["state"] == "cancelled");
}

#[test]
fn dead_children_of_an_ended_parent_are_not_counted_as_a_dead_workflow() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    run_child(&api, &parent, "end").1.die("no courier");
    api.until("/workflow-counts", |counts| counts["dead"] == 1);
    api.take("parent").ack(Value::Null);
    api.until("/workflow-counts", |counts| counts["dead"] == 0);
}

#[test]
fn retry_of_a_workflow_reaches_its_dead_descendants() {
    let api = ApiServer::new();
    start_order(&api);
    let (_, child) = run_child(&api, &api.take("ship"), "success");
    run_child(&api, &child, "success").1.die("no courier");
    assert_eq!(api.post("/workflows/w/retry")["count"], 1);
}

#[test]
fn parent_learns_of_a_cancelled_child_when_its_descendants_have_ended() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let (_, child) = run_child(&api, &parent, "success");
    let (_, grandchild) = run_child(&api, &child, "success");
    api.post(&format!("{}/cancel", child.path()));
    until_job(&api, &grandchild, |job| job["cancel_requested"] == true);
    api.catch_up();
    assert_eq!(parent.view()["state"], "scheduled");
    grandchild.ack(Value::Null);
    assert!(api.take("parent").wait("thumbs", None)["value"]["error"].is_string());
}

#[test]
fn termination_of_a_cancelled_job_ends_the_compensation_of_its_child() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let child = compensating(run_child(&api, &parent, "success").1);
    child.wait("approved", None);
    api.post(&format!("{}/cancel", parent.path()));
    compensating(api.take("member")).wait("refunded", None);
    api.post(&format!("{}/terminate", parent.path()));
    until_job(&api, &child, |job| job["state"] == "cancelled");
}

#[test]
fn termination_of_a_failed_compensation_lets_the_failure_node_start() {
    let api = ApiServer::new();
    start_order(&api);
    let child = compensating(run_child(&api, &api.take("ship"), "success").1);
    child.wait("approved", None);
    api.post("/workflows/w/cancel");
    compensating(api.take("member")).die("no courier");
    api.catch_up();
    api.advance(6 * 60_000);
    api.until("/alerts", |alerts| alerts.to_string().contains("the compensation of a job in jobs is dead"));
    assert_eq!(api.post(&format!("{}/terminate", child.path()))["state"], "cancelled");
    assert_eq!(api.take("refund").job["attempt"], 1);
}

#[test]
fn parent_learns_of_a_termination_when_no_descendant_can_run_any_more() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let (name, child) = run_child(&api, &parent, "success");
    let (_, grandchild) = run_child(&api, &child, "success");
    grandchild.die("no courier");
    api.post(&format!("/workflows/{name}/terminate"));
    assert!(api.take("parent").wait("thumbs", None)["value"]["error"].is_string());
    assert_eq!(grandchild.view()["state"], "cancelled");
}

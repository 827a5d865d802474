//! Tests that a compensation neither overlaps the descendants of a job nor misses one of them.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text, workflow};

use super::parents::children;
use super::{Site, states};

/// Lets a job start one child. Returns the name of the child's workflow and its run.
fn run_child(site: &Site, parent: &Leased, on: &str) -> (String, Leased) {
    let name = text(&site.ok("POST /workflows", &children(parent, on))["id"]).to_owned();
    site.add(&name, "jobs", 0..1);
    site.post(&format!("/workflows/{name}/nodes/jobs/close"));
    assert_eq!(parent.wait("thumbs", None)["state"], "suspended");
    (name, site.take("member"))
}

fn start_order(site: &Site) {
    let mut body = workflow("w", json!({"ship": {}, "mail": {"after": ["ship"]}, "refund": {}}));
    body["on_failure"] = json!("refund");
    site.ok("POST /workflows", &body);
}

fn compensating(run: Leased) -> Leased {
    run.report("wake-on-cancel", json!({}));
    run
}

fn until_job(site: &Site, run: &Leased, is_reached: impl Fn(&Value) -> bool) {
    site.until(&run.path(), is_reached);
}

#[test]
fn failure_node_waits_for_a_running_grandchild() {
    let site = Site::new();
    start_order(&site);
    let (_, child) = run_child(&site, &site.take("ship"), "success");
    let (_, grandchild) = run_child(&site, &child, "success");
    site.post("/workflows/w/cancel");
    until_job(&site, &grandchild, |job| job["cancel_requested"] == true);
    site.catch_up();
    assert_eq!(states(&site.get("/workflows/w"), ["ship", "refund"]), ["cancelled", "held"]);
    grandchild.ack(Value::Null);
    site.take("refund").ack(Value::Null);
    site.until_state("w", "cancelled");
}

#[test]
fn failure_node_starts_after_dead_children_are_cancelled_even_if_their_parent_has_succeeded() {
    for on in ["success", "end"] {
        let site = Site::new();
        start_order(&site);
        let (_, child) = run_child(&site, &site.take("ship"), on);
        child.die("no courier");
        if on == "end" {
            site.take("ship").ack(Value::Null);
            site.take("mail").die("no address");
        } else {
            site.post("/workflows/w/cancel");
        }
        assert_eq!(site.take("refund").job["attempt"], 1);
        assert_eq!(site.post("/queues/default/dead/retry")["count"], 0);
    }
}

#[test]
fn woken_job_shows_the_error_of_a_child_whose_compensation_is_dead() {
    let site = Site::new();
    let order = compensating(site.running_job("order", json!({})));
    compensating(run_child(&site, &order, "success").1).wait("courier", None);
    site.post(&format!("{}/cancel", order.path()));
    let woken = site.take("order");
    site.refused(
        &format!("POST {}/wake-on-cancel", woken.path()),
        &woken.with_lease(json!({})),
        "stale_lease",
    );
    site.take("member").die("the bank is closed");
    until_job(&site, &order, |job| text(&job["reason"]).contains("the bank is closed"));
}

#[test]
fn woken_job_waits_for_its_children_and_can_then_start_them_again() {
    let site = Site::new();
    let order = compensating(site.running_job("order", json!({})));
    let (first, child) = run_child(&site, &order, "success");
    site.post(&format!("{}/cancel", order.path()));
    let early = site.take("order");
    site.refused(
        &format!("POST {}/wake-on-cancel", early.path()),
        &early.with_lease(json!({})),
        "stale_lease",
    );
    assert_eq!(order.view()["state"], "scheduled");
    child.ack(Value::Null);
    let (second, refund) = run_child(&site, &compensating(site.take("order")), "success");
    assert_ne!(first, second);
    refund.ack(json!("refunded"));
    assert_eq!(
        compensating(site.take("order")).wait("thumbs", None)["value"],
        json!({"result": ["refunded"]})
    );
}

#[test]
fn dead_job_compensates_when_its_workflow_or_its_parent_is_cancelled() {
    let site = Site::new();
    site.start("w", json!({"order": {}}));
    compensating(site.take("order")).die("no courier");
    site.post("/workflows/w/cancel");
    assert_eq!(site.take("order").header("windlass-on-cancel").as_deref(), Some("woken"));

    let parent = site.running_job("parent", json!({}));
    let (name, child) = run_child(&site, &parent, "success");
    compensating(child).die("no courier");
    site.until_state(&name, "dead");
    site.post(&format!("{}/cancel", parent.path()));
    assert_eq!(site.take("member").header("windlass-on-cancel").as_deref(), Some("woken"));
}

#[test]
fn termination_ends_the_children_without_compensation() {
    let site = Site::new();
    let parent = site.running_job("parent", json!({}));
    let child = compensating(run_child(&site, &parent, "success").1);
    child.wait("approved", None);
    site.post(&format!("{}/terminate", parent.path()));
    until_job(&site, &child, |job| job["state"] == "cancelled");
}

#[test]
fn termination_reaches_a_compensation_below_a_cancelled_job() {
    let site = Site::new();
    site.start("w", json!({"order": {}}));
    let child = compensating(run_child(&site, &site.take("order"), "success").1);
    child.wait("approved", None);
    site.post("/workflows/w/cancel");
    compensating(site.take("member")).wait("refunded", None);
    site.post("/workflows/w/terminate");
    until_job(&site, &child, |job| job["state"] == "cancelled");
}

#[test]
fn dead_children_of_an_ended_parent_are_not_counted_as_a_dead_workflow() {
    let site = Site::new();
    let parent = site.running_job("parent", json!({}));
    run_child(&site, &parent, "end").1.die("no courier");
    site.until("/workflow-counts", |counts| counts["dead"] == 1);
    site.take("parent").ack(Value::Null);
    site.until("/workflow-counts", |counts| counts["dead"] == 0);
}

#[test]
fn retry_of_a_workflow_reaches_its_dead_descendants() {
    let site = Site::new();
    start_order(&site);
    let (_, child) = run_child(&site, &site.take("ship"), "success");
    run_child(&site, &child, "success").1.die("no courier");
    assert_eq!(site.post("/workflows/w/retry")["count"], 1);
}

#[test]
fn parent_learns_of_a_cancelled_child_when_its_descendants_have_ended() {
    let site = Site::new();
    let parent = site.running_job("parent", json!({}));
    let (_, child) = run_child(&site, &parent, "success");
    let (_, grandchild) = run_child(&site, &child, "success");
    site.post(&format!("{}/cancel", child.path()));
    until_job(&site, &grandchild, |job| job["cancel_requested"] == true);
    site.catch_up();
    assert_eq!(parent.view()["state"], "scheduled");
    grandchild.ack(Value::Null);
    assert!(site.take("parent").wait("thumbs", None)["value"]["error"].is_string());
}

#[test]
fn termination_of_a_cancelled_job_ends_the_compensation_of_its_child() {
    let site = Site::new();
    let parent = site.running_job("parent", json!({}));
    let child = compensating(run_child(&site, &parent, "success").1);
    child.wait("approved", None);
    site.post(&format!("{}/cancel", parent.path()));
    compensating(site.take("member")).wait("refunded", None);
    site.post(&format!("{}/terminate", parent.path()));
    until_job(&site, &child, |job| job["state"] == "cancelled");
}

#[test]
fn termination_of_a_failed_compensation_lets_the_failure_node_start() {
    let site = Site::new();
    start_order(&site);
    let child = compensating(run_child(&site, &site.take("ship"), "success").1);
    child.wait("approved", None);
    site.post("/workflows/w/cancel");
    compensating(site.take("member")).die("no courier");
    site.catch_up();
    site.advance(6 * 60_000);
    site.until("/alerts", |alerts| alerts.to_string().contains("the compensation of a job in jobs is dead"));
    assert_eq!(site.post(&format!("{}/terminate", child.path()))["state"], "cancelled");
    assert_eq!(site.take("refund").job["attempt"], 1);
}

#[test]
fn parent_learns_of_a_termination_when_no_descendant_can_run_any_more() {
    let site = Site::new();
    let parent = site.running_job("parent", json!({}));
    let (name, child) = run_child(&site, &parent, "success");
    let (_, grandchild) = run_child(&site, &child, "success");
    grandchild.die("no courier");
    site.post(&format!("/workflows/{name}/terminate"));
    assert!(site.take("parent").wait("thumbs", None)["value"]["error"].is_string());
    assert_eq!(grandchild.view()["state"], "cancelled");
}

//! Tests failure nodes, deadlines, and the alerts and counts of workflows.

use serde_json::{Value, json};
use windlass_tests::api::{node, text, workflow};

use super::{HOUR_MS, Site, assert_mentions, on, states};

fn start_order(site: &Site, deadline_ms: Option<u64>) {
    let nodes = json!({"charge": {}, "pack": {}, "ship": {"after": ["charge", "pack"]}, "refund": {}});
    let mut body = workflow("w", nodes);
    (body["on_failure"], body["deadline_ms"]) = (json!("refund"), json!(deadline_ms));
    site.ok("POST /workflows", &body);
    site.take("charge").ack(Value::Null);
}

fn alerts(site: &Site) -> String {
    let alerts = site.get("/alerts");
    let about = alerts.as_array().into_iter().flatten().filter(|alert| alert["code"] == "workflow");
    about.map(|alert| text(&alert["text"])).collect()
}

#[test]
fn failure_node_starts_once_no_retry_can_revive_the_workflow() {
    let site = Site::new();
    start_order(&site, None);
    let pack = site.take("pack");
    pack.die("out of boxes");
    let refund = site.take("refund");
    assert_eq!(refund.payload(), &json!({"cause": "dead", "node": "pack", "error": "out of boxes"}));
    assert_eq!(site.post("/queues/default/dead/retry")["count"], 0);
    site.refused(&format!("POST {}/retry", pack.path()), &Value::Null, "conflict");
    assert_mentions(text(&pack.view()["reason"]), &["out of boxes"]);
    refund.die("the bank is closed");
    site.until_state("w", "dead");
    assert_eq!(site.post("/workflows/w/retry")["count"], 1);
    site.take("refund").ack(Value::Null);
    let view = site.until_state("w", "cancelled");
    assert_eq!(states(&view, ["pack", "ship", "refund"]), ["cancelled", "cancelled", "succeeded"]);
    assert_mentions(
        &site.refused("POST /workflows/w/retry", &Value::Null, "conflict"),
        &["pack: out of boxes"],
    );
}

#[test]
fn failure_node_is_skipped_after_success_and_by_termination() {
    let site = Site::new();
    start_order(&site, Some(HOUR_MS));
    ["pack", "ship"].into_iter().for_each(|kind| site.take(kind).ack(Value::Null));
    site.until_state("w", "succeeded");
    site.advance(2 * HOUR_MS);
    assert_eq!(states(&site.until_state("w", "succeeded"), ["refund"]), ["skipped"]);
    site.ok("DELETE /workflows/w", &Value::Null);
    start_order(&site, None);
    assert_eq!(states(&site.post("/workflows/w/terminate"), ["refund"]), ["cancelled"]);
}

#[test]
fn failure_node_waits_for_running_jobs_after_a_cancellation_and_that_raises_an_alert() {
    let site = Site::new();
    start_order(&site, None);
    let pack = site.take("pack");
    for _ in 0..2 {
        assert_eq!(site.post("/workflows/w/cancel")["state"], "running");
    }
    site.advance(6 * 60_000);
    assert_mentions(&alerts(&site), &["workflow w has failed", "cancellation of pack"]);
    pack.ack(Value::Null);
    assert_eq!(site.take("refund").payload()["cause"], "cancelled");
    assert_eq!(states(&site.get("/workflows/w"), ["pack", "ship"]), ["succeeded", "cancelled"]);
}

#[test]
fn deadline_starts_the_failure_node_or_cancels_the_workflow() {
    let site = Site::new();
    start_order(&site, Some(HOUR_MS));
    let mut plain = workflow("plain", json!({"mails": {"batch": {}}}));
    plain["deadline_ms"] = json!(HOUR_MS);
    site.ok("POST /workflows", &plain);
    site.advance(HOUR_MS - 60_000);
    assert_eq!(states(&site.get("/workflows/w"), ["refund"]), ["held"]);
    site.advance(60_000);
    assert_eq!(site.take("refund").payload()["cause"], "deadline");
    assert_mentions(text(&node(&site.until_state("plain", "cancelled"), "mails")["reason"]), &["deadline"]);
}

#[test]
fn failure_node_must_be_a_job_without_edges() {
    let site = Site::new();
    for name in ["typo", "mails", "a", "b"] {
        let mut body = workflow("w", json!({"mails": {"batch": {}}, "a": {}, "b": {"after": ["a"]}}));
        body["on_failure"] = json!(name);
        assert_mentions(&site.refused("POST /workflows", &body, "invalid"), &["failure node", name]);
    }
}

#[test]
fn dead_workflow_and_idle_open_batch_are_counted_and_raise_alerts_until_they_are_repaired() {
    let site = Site::new();
    site.start("order-1", json!({"ship": {}}));
    site.start("news", json!({"mails": {"batch": {}}}));
    site.take("ship").die("no carrier");
    site.advance(HOUR_MS);
    assert_mentions(
        &alerts(&site),
        &["workflow order-1 is dead", "no carrier", "batch mails of workflow news"],
    );
    let counts = json!({"running": 1, "succeeded": 0, "dead": 1, "cancelled": 0, "stalled": 2});
    assert_eq!(site.get("/workflow-counts"), counts);
    let metrics = windlass_tests::http::send(site.server.http, "GET", "/metrics", &[], b"").unwrap().body;
    assert_mentions(&metrics, &["windlass_workflows{state=\"dead\"} 1", "windlass_workflows_stalled 2"]);
    site.post("/workflows/order-1/retry");
    site.add("news", "mails", [1]);
    assert_eq!(alerts(&site), "");
}

#[test]
fn workflows_are_found_by_the_beginning_of_their_names() {
    let site = Site::new();
    ["order-2", "other", "order-1", "news"]
        .into_iter()
        .for_each(|name| _ = site.start(name, json!({"a": {}})));
    let first = site.get("/workflows?name=order&limit=1");
    let second = site.get(&format!("/workflows?name=order&cursor={}", text(&first["next"])));
    assert_eq!([&first["workflows"][0]["name"], &second["workflows"][0]["name"]], ["order-1", "order-2"]);
    assert_eq!((&second["workflows"][1], &second["next"]), (&Value::Null, &Value::Null));
}

#[test]
fn node_behind_its_dead_predecessor_in_a_group_is_refused_or_raises_an_alert() {
    let site = Site::new();
    let mut nodes = json!({"ship": {"group": "o"}, "refund": on("ship", "death")});
    nodes["refund"]["group"] = json!("o");
    site.start("early", nodes.clone());
    site.ok("PUT /queues/default/groups", &json!({"groups": "o", "in_order": true, "dead_blocks": true}));
    assert_mentions(
        &site.refused("POST /workflows", &workflow("late", nodes), "invalid"),
        &["group o", "refund"],
    );
    site.take("ship").die("no carrier");
    site.catch_up();
    assert_mentions(&alerts(&site), &["workflow early is blocked in group o"]);
}

#[test]
fn death_without_a_handler_fails_the_workflow_while_other_nodes_wait() {
    let site = Site::new();
    let mut body = workflow("w", json!({"pack": {}, "approve": {}, "refund": {}}));
    body["on_failure"] = json!("refund");
    site.ok("POST /workflows", &body);
    site.take("approve").wait("approved", None);
    site.take("pack").die("out of boxes");
    assert_eq!(site.take("refund").payload()["node"], "pack");
}

//! Tests failure nodes, deadlines, and the alerts and counts of workflows.

use serde_json::{Value, json};
use windlass_tests::api::{node, text, workflow};

use super::{ApiServer, HOUR_MS, assert_mentions, on, states};

fn start_order(api: &ApiServer, deadline_ms: Option<u64>) {
    let nodes = json!({"charge": {}, "pack": {}, "ship": {"after": ["charge", "pack"]}, "refund": {}});
    let mut body = workflow("w", nodes);
    (body["on_failure"], body["deadline_ms"]) = (json!("refund"), json!(deadline_ms));
    api.ok("POST /workflows", &body);
    api.take("charge").ack(Value::Null);
}

fn alerts(api: &ApiServer) -> String {
    let alerts = api.get("/alerts");
    let about = alerts.as_array().into_iter().flatten().filter(|alert| alert["code"] == "workflow");
    about.map(|alert| text(&alert["text"])).collect()
}

#[test]
fn failure_node_starts_once_no_retry_can_revive_the_workflow() {
    let api = ApiServer::new();
    start_order(&api, None);
    let pack = api.take("pack");
    pack.die("out of boxes");
    let refund = api.take("refund");
    assert_eq!(refund.payload(), &json!({"cause": "dead", "node": "pack", "error": "out of boxes"}));
    assert_eq!(api.post("/queues/default/dead/retry")["count"], 0);
    api.refused(&format!("POST {}/retry", pack.path()), &Value::Null, "conflict");
    assert_mentions(text(&pack.view()["reason"]), &["out of boxes"]);
    refund.die("the bank is closed");
    api.until_state("w", "dead");
    assert_eq!(api.post("/workflows/w/retry")["count"], 1);
    api.take("refund").ack(Value::Null);
    let view = api.until_state("w", "cancelled");
    assert_eq!(states(&view, ["pack", "ship", "refund"]), ["cancelled", "cancelled", "succeeded"]);
    assert_mentions(
        &api.refused("POST /workflows/w/retry", &Value::Null, "conflict"),
        &["pack: out of boxes"],
    );
}

#[test]
fn failure_node_is_skipped_after_success_and_by_termination() {
    let api = ApiServer::new();
    start_order(&api, Some(HOUR_MS));
    ["pack", "ship"].into_iter().for_each(|kind| api.take(kind).ack(Value::Null));
    api.until_state("w", "succeeded");
    api.advance(2 * HOUR_MS);
    assert_eq!(states(&api.until_state("w", "succeeded"), ["refund"]), ["skipped"]);
    api.ok("DELETE /workflows/w", &Value::Null);
    start_order(&api, None);
    assert_eq!(states(&api.post("/workflows/w/terminate"), ["refund"]), ["cancelled"]);
}

#[test]
fn failure_node_waits_for_running_jobs_after_a_cancellation_and_that_raises_an_alert() {
    let api = ApiServer::new();
    start_order(&api, None);
    let pack = api.take("pack");
    for _ in 0..2 {
        assert_eq!(api.post("/workflows/w/cancel")["state"], "running");
    }
    api.advance(6 * 60_000);
    assert_mentions(&alerts(&api), &["workflow w has failed", "cancellation of pack"]);
    pack.ack(Value::Null);
    assert_eq!(api.take("refund").payload()["cause"], "cancelled");
    assert_eq!(states(&api.get("/workflows/w"), ["pack", "ship"]), ["succeeded", "cancelled"]);
}

#[test]
fn deadline_starts_the_failure_node_or_cancels_the_workflow() {
    let api = ApiServer::new();
    start_order(&api, Some(HOUR_MS));
    let mut plain = workflow("plain", json!({"mails": {"batch": {}}}));
    plain["deadline_ms"] = json!(HOUR_MS);
    api.ok("POST /workflows", &plain);
    api.advance(HOUR_MS - 60_000);
    assert_eq!(states(&api.get("/workflows/w"), ["refund"]), ["held"]);
    api.advance(60_000);
    assert_eq!(api.take("refund").payload()["cause"], "deadline");
    assert_mentions(text(&node(&api.until_state("plain", "cancelled"), "mails")["reason"]), &["deadline"]);
}

#[test]
fn failure_node_must_be_a_job_without_edges() {
    let api = ApiServer::new();
    for name in ["typo", "mails", "a", "b"] {
        let mut body = workflow("w", json!({"mails": {"batch": {}}, "a": {}, "b": {"after": ["a"]}}));
        body["on_failure"] = json!(name);
        assert_mentions(&api.refused("POST /workflows", &body, "invalid"), &["failure node", name]);
    }
}

#[test]
fn dead_workflow_and_idle_open_batch_are_counted_and_raise_alerts_until_they_are_repaired() {
    let api = ApiServer::new();
    api.start("order-1", json!({"ship": {}}));
    api.start("news", json!({"mails": {"batch": {}}}));
    api.take("ship").die("no carrier");
    api.advance(HOUR_MS);
    assert_mentions(
        &alerts(&api),
        &["workflow order-1 is dead", "no carrier", "batch mails of workflow news"],
    );
    let counts = json!({"running": 1, "succeeded": 0, "dead": 1, "cancelled": 0, "stalled": 2});
    assert_eq!(api.get("/workflow-counts"), counts);
    let metrics = windlass_tests::http::send(api.server.http, "GET", "/metrics", &[], b"").unwrap().body;
    assert_mentions(&metrics, &["windlass_workflows{state=\"dead\"} 1", "windlass_workflows_stalled 2"]);
    api.post("/workflows/order-1/retry");
    api.add("news", "mails", [1]);
    assert_eq!(alerts(&api), "");
}

#[test]
fn workflows_are_found_by_the_beginning_of_their_names() {
    let api = ApiServer::new();
    ["order-2", "other", "order-1", "news"]
        .into_iter()
        .for_each(|name| _ = api.start(name, json!({"a": {}})));
    let first = api.get("/workflows?name=order&limit=1");
    let second = api.get(&format!("/workflows?name=order&cursor={}", text(&first["next"])));
    assert_eq!([&first["workflows"][0]["name"], &second["workflows"][0]["name"]], ["order-1", "order-2"]);
    assert_eq!((&second["workflows"][1], &second["next"]), (&Value::Null, &Value::Null));
}

#[test]
fn node_behind_its_dead_predecessor_in_a_group_is_refused_or_raises_an_alert() {
    let api = ApiServer::new();
    let mut nodes = json!({"ship": {"group": "o"}, "refund": on("ship", "death")});
    nodes["refund"]["group"] = json!("o");
    api.start("early", nodes.clone());
    api.ok("PUT /queues/default/groups", &json!({"groups": "o", "in_order": true, "dead_blocks": true}));
    assert_mentions(
        &api.refused("POST /workflows", &workflow("late", nodes), "invalid"),
        &["group o", "refund"],
    );
    api.take("ship").die("no carrier");
    api.catch_up();
    assert_mentions(&alerts(&api), &["workflow early is blocked in group o"]);
}

#[test]
fn death_without_a_handler_fails_the_workflow_while_other_nodes_wait() {
    let api = ApiServer::new();
    let mut body = workflow("w", json!({"pack": {}, "approve": {}, "refund": {}}));
    body["on_failure"] = json!("refund");
    api.ok("POST /workflows", &body);
    api.take("approve").wait("approved", None);
    api.take("pack").die("out of boxes");
    assert_eq!(api.take("refund").payload()["node"], "pack");
}

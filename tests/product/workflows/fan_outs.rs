//! Tests how the children of a job end early, which group they get, and how their parent shows its waits.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::parents::{children, suspended_parent};
use super::{ApiServer, HOUR_MS, assert_mentions, counts};

fn outcome(api: &ApiServer) -> Value {
    api.take("parent").wait("thumbs", None)["value"].take()
}

/// Starts these children of a running job, and returns the id of their workflow.
fn start(api: &ApiServer, parent: &Leased, jobs: &Value) -> String {
    let id = text(&api.ok("POST /workflows", &children(parent, "success"))["id"]).to_owned();
    api.ok(&format!("POST /workflows/{id}/nodes/jobs/jobs"), &json!({"jobs": jobs}));
    api.post(&format!("/workflows/{id}/nodes/jobs/close"));
    id
}

#[test]
fn first_failure_is_reported_once_a_running_sibling_has_stopped() {
    let api = ApiServer::new();
    let (parent, name) = suspended_parent(&api, "first_failure");
    let [first, second] = ["member"; 2].map(|kind| api.take(kind));
    second.report("wake-on-cancel", json!({}));
    first.die("no paper");
    api.catch_up();
    assert_eq!(parent.view()["state"], "scheduled");

    // The sibling's compensation dies too, and is repaired.
    second.report("release", json!({}));
    api.take("member").die("no ink");
    api.catch_up();
    assert_eq!(parent.view()["waiting_for"][0]["dead"], 1);
    api.post(&format!("{}/retry", second.path()));
    api.take("member").ack(Value::Null);
    assert_eq!(outcome(&api), json!({"cause": "dead", "job": first.job["id"], "error": "no paper"}));
    assert_eq!(counts(&api.get(&format!("/workflows/{name}")), "jobs"), [2, 0, 0, 2]);
}

#[test]
fn first_failure_is_only_for_the_parent_of_one_node() {
    let api = ApiServer::new();
    let nodes =
        json!({"a": {"kind": "k"}, "b": {"kind": "k", "after": [{"node": "a", "on": "first_failure"}]}});
    assert_mentions(&api.refused("POST /workflows", &json!({"nodes": nodes}), "invalid"), &["only a parent"]);
    let mut request = children(&api.running_job("parent", json!({})), "first_failure");
    request["nodes"]["other"] = json!({"kind": "k"});
    assert_mentions(&api.refused("POST /workflows", &request, "invalid"), &["one node"]);
}

#[test]
fn timeout_ends_the_wait_for_a_dead_child() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let mut request = children(&parent, "success");
    request["deadline_ms"] = json!(HOUR_MS);
    let id = text(&api.ok("POST /workflows", &request)["id"]).to_owned();
    api.add(&id, "jobs", 0..3);
    api.post(&format!("/workflows/{id}/nodes/jobs/close"));
    parent.wait("thumbs", None);
    api.take("member").die("no paper");
    api.catch_up();

    let view = parent.view();
    let wait = &view["waiting_for"][0];
    assert_eq!([&wait["type"], &wait["name"], &wait["workflow"]], ["children", "thumbs", &id]);
    assert_eq!([&wait["pending"], &wait["dead"]], [2, 1]);
    assert_eq!(wait["until"], api.get(&format!("/workflows/{id}"))["started_at"].as_u64().unwrap() + HOUR_MS);
    assert_mentions(text(&view["reason"]), &[&id, "no paper"]);
    assert!(api.jobs("default", "scheduled")[0].get("waiting_for").is_none());

    api.advance(HOUR_MS);
    let failed = outcome(&api);
    assert_eq!([&failed["cause"], &failed["job"]], [&json!("deadline"), &Value::Null]);
    assert_eq!(counts(&api.get(&format!("/workflows/{id}")), "jobs"), [3, 0, 0, 3]);
}

#[test]
fn cancelling_children_needs_the_lease_and_can_be_repeated() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let cancel = || parent.report("children/thumbs/cancel", json!({}))["count"].take();
    assert_eq!(cancel(), 0);
    let id = start(&api, &parent, &json!([{"kind": "member"}, {"kind": "member"}]));
    assert_eq!([cancel(), cancel()], [1, 0]);
    api.catch_up();
    assert_eq!(counts(&api.get(&format!("/workflows/{id}")), "jobs"), [2, 0, 0, 2]);
    assert_eq!(parent.wait("thumbs", None)["value"]["cause"], "cancelled");
    parent.report("release", json!({}));
    let route = format!("POST {}/children/thumbs/cancel", parent.path());
    api.refused(&route, &parent.with_lease(json!({})), "stale_lease");
}

#[test]
fn children_obey_the_limit_of_the_group_that_they_inherit() {
    let api = ApiServer::new();
    api.ok("PUT /queues/llm/groups", &json!({"groups": "*", "at_once": 2}));
    let parent = api.running_job("parent", json!({"group": "acme"}));
    start(&api, &parent, &(0..6).map(|_| json!({"kind": "ask", "queue": "llm"})).collect());
    api.until("/queues/llm", |queue| queue["queue"]["counts"]["ready"] == 6);
    assert_eq!(api.fetch(json!({"queues": ["llm"], "count": 6, "wait_ms": 0})).len(), 2);
}

#[test]
fn children_inherit_no_group_that_could_block_them_or_that_their_queue_chooses() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true}));
    api.ok("PATCH /queues/by/settings", &json!({"group_by": "tenant"}));
    let parent = api.running_job("parent", json!({"group": "acme"}));
    let in_queue = |queue: &str| json!({"kind": "member", "queue": queue, "payload": {"tenant": "bolt"}});
    start(&api, &parent, &["default", "by", "new"].map(in_queue).into());
    parent.wait("thumbs", None);
    for (queue, group) in [("default", Value::Null), ("by", json!("bolt")), ("new", json!("acme"))] {
        let child = api.take_from(queue, "member");
        assert_eq!(child.view()["group"], group);
        child.ack(json!(1));
    }
    assert_eq!(outcome(&api), json!({"result": [1, 1, 1]}));
}

#[test]
fn each_wait_is_shown_with_its_type_and_deadline() {
    let api = ApiServer::new();
    let job = api.running_job("order", json!({}));
    job.save("charge", json!({"windlass_failed": {"failures": 2, "error": "declined", "wait": "w1"}}));
    let until = api.get("/time")["now_ms"].as_u64().unwrap() + HOUR_MS;
    let waits = json!([
        {"name": "retry-me"},
        {"name": "either", "signals": ["yes", "no"], "until_ms": until},
        {"name": "nap", "type": "sleep", "until_ms": until + 1},
        {"name": "w1", "type": "step_retry", "step": "charge", "until_ms": until + 2},
    ]);
    job.report("waits", json!({"waits": waits}));
    let view = job.view();
    let expected = json!([
        {"type": "signal", "name": "retry-me"},
        {"type": "signal", "name": "either", "signals": ["yes", "no"], "until": until},
        {"type": "sleep", "name": "nap", "until": until + 1},
        {"type": "step_retry", "name": "charge", "signal": "w1", "failures": 2, "error": "declined", "until": until + 2},
    ]);
    assert_eq!(view["waiting_for"], expected);
    assert_mentions(text(&view["reason"]), &["\"retry-me\"", "yes, no", "try 2: declined"]);
    let printed = api.command(&format!("job get {} --json", text(&job.job["id"])));
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap()["waiting_for"], expected);
    assert_mentions(&api.page(&job.path()), &["Sleeps at", "Retries the step"]);

    let admin = ApiServer::token(&api, "admin");
    let seen = ApiServer::token(&admin, "support").get(&job.path());
    assert!(seen["waiting_for"][3]["name"] == "charge" && !seen.to_string().contains("declined"), "{seen}");
    admin.post(&format!("{}/signals/yes", job.path()));
    assert!(admin.get(&job.path()).get("waiting_for").is_none());
}

//! Tests that the dashboard and the command line say what a deletion would remove.

use std::process::Command;

use serde_json::{Value, json};
use windlass_tests::http;
use windlass_tests::process::binary;

use crate::workflows::{ApiServer, assert_mentions};

/// Posts a form of the dashboard as its script does, and returns the status and the answer.
fn post(api: &ApiServer, path: &str, fields: &str) -> (u16, String) {
    let headers = [("Content-Type", "application/x-www-form-urlencoded"), ("Accept", "application/json")];
    let answer = http::send(api.server.http, "POST", path, &headers, fields.as_bytes()).expect("a response");
    (answer.status, answer.body)
}

fn details(api: &ApiServer, fields: &str) -> String {
    let (status, text) = post(api, "/do", &format!("{fields}&count=yes"));
    let answer: Value = serde_json::from_str(&text).unwrap_or_default();
    answer["details"].as_str().unwrap_or_else(|| panic!("{status}: {text}")).trim().to_owned()
}

/// Returns a server whose queue `default` has stored two jobs an hour ago, and one now.
fn with_stored_jobs() -> ApiServer {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/retention", &json!({"succeeded_ms": 86_400_000}));
    (0..2).for_each(|_| api.running_job("k", json!({})).ack(Value::Null));
    api.advance(3_600_000);
    api.running_job("k", json!({})).ack(Value::Null);
    api
}

#[test]
fn deletion_of_a_queue_counts_stored_jobs_and_is_refused_if_more_have_arrived() {
    let api = with_stored_jobs();
    assert_eq!(details(&api, "do=queue:delete&queue=default"), "This deletes 3 jobs.");
    assert_eq!(details(&api, "do=queue:purge&queue=default"), "This deletes 0 jobs.");
    api.ok("POST /jobs", &json!({"kind": "k"}));
    let (status, text) = post(&api, "/do", "do=queue:delete&queue=default&confirm=yes&agreed=3");
    assert!(status == 409 && text.contains("from 3 to 4"), "{status}: {text}");
    assert_eq!(post(&api, "/do", "do=queue:delete&queue=default&confirm=yes&agreed=4").0, 200);
}

#[test]
fn shorter_retention_counts_the_jobs_that_it_no_longer_covers() {
    let api = with_stored_jobs();
    for (time, expected) in [("2d", "0 jobs"), ("2h", "0 jobs"), ("3m", "2 jobs"), ("", "3 jobs")] {
        let fields = format!("do=retention:set&queue=default&old_succeeded=1d&succeeded={time}");
        assert_eq!(details(&api, &fields), format!("This deletes {expected}."), "{time:?}");
    }
    let mut command = Command::new(binary());
    command.args(["queue", "retention", "default", "--succeeded", "3m", "--server", &api.server.address()]);
    for _ in 0..2 {
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert_mentions(&String::from_utf8_lossy(&output.stderr), &["deletes 2 jobs (2 stored)", "--yes"]);
    }
    assert!(command.arg("--yes").output().unwrap().status.success());
}

#[test]
fn deletion_of_jobs_counts_the_workflows_that_it_cancels() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}, "b": {"after": ["a"]}}));
    let run = api.take("a");
    run.die("refused");
    api.until_state("w", "dead");
    let job = format!("do=job:delete&queue=default&id={}", run.job["id"].as_str().unwrap());
    assert_eq!(details(&api, &job), "This cancels 1 workflow.");
    assert_eq!(details(&api, "do=dead:delete&queue=default"), "This deletes 1 job. This cancels 1 workflow.");
    assert_eq!(details(&api, "do=dead:delete&queue=default&kind=other"), "This deletes 0 jobs.");
}

#[test]
fn form_for_a_new_schedule_does_not_replace_one() {
    let api = ApiServer::new();
    let create = |kind| post(&api, "/schedules/new", &format!("name=nightly&every_s=3600&kind={kind}")).0;
    assert_eq!([create("report"), create("other")], [303, 409]);
    assert_mentions(&api.get("/schedules/nightly").to_string(), &["report"]);
}

#[test]
fn namespace_with_stored_jobs_is_not_empty() {
    let api = ApiServer::with(&[]);
    api.ok("PUT /namespaces/shop", &json!({}));
    let shop = api.in_namespace("shop");
    shop.ok("POST /jobs", &json!({"kind": "k", "retention_ms": 86_400_000}));
    shop.take("k").ack(Value::Null);
    assert_mentions(&api.refused("DELETE /namespaces/shop", &Value::Null, "conflict"), &["stored jobs: 1"]);
}

#[test]
fn size_limit_counts_the_dead_jobs_that_get_a_retention_with_it() {
    let api = ApiServer::new();
    (0..4).for_each(|_| api.running_job("k", json!({"payload": "x".repeat(10_000)})).die("refused"));
    let fields = "do=retention:set&queue=default&old_dead=&dead=90d&old_max_bytes=&max_bytes=25kB";
    assert_eq!(details(&api, fields), "This deletes 2 jobs.");
}

#[test]
fn size_limit_counts_the_small_old_jobs_that_make_room_for_large_ones() {
    let api = with_stored_jobs();
    (0..2).for_each(|_| api.running_job("k", json!({"payload": "x".repeat(10_000)})).ack(Value::Null));
    let fields = "do=retention:set&queue=default&old_max_bytes=&max_bytes=15kB";
    assert_eq!(details(&api, fields), "This deletes 4 jobs.");
    api.ok("PUT /queues/default/retention", &json!({"max_bytes": 15_000}));
    api.until("/queues/default/retention", |view| view["jobs"] == 1);
}

#[test]
fn size_limit_counts_the_workflows_of_dead_jobs() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/retention", &json!({"dead_ms": 86_400_000}));
    api.start("w", json!({"a": {"payload": "x".repeat(20_000)}}));
    api.take("a").die("refused");
    assert_mentions(
        &details(&api, "do=retention:set&queue=default&old_max_bytes=&max_bytes=15kB"),
        &["1 workflow"],
    );
}

#[test]
fn bulk_cancellation_reaches_a_job_that_fails_behind_its_cursor() {
    let api = ApiServer::new();
    let running = api.running_job("k", json!({}));
    // These fill the first page, and the rate limit delays the second one.
    (0..2).for_each(|_| drop(api.ok("POST /jobs", &json!({"kind": "k", "payload": "x".repeat(2_200_000)}))));
    let id = api.ok("POST /bulk", &json!({"act": "cancel", "filter": "kind:k", "pace": 1}))["id"].take();
    api.until(&format!("/bulk/{id}"), |view| view["done"] != 0);
    running.report("fail", json!({"error": "flaky", "retry_in_ms": 3_600_000}));
    api.until(&format!("/bulk/{id}"), |view| view["state"] == "done");
    assert_eq!(running.view()["state"], "cancelled");
}

#[test]
fn bulk_deletion_says_that_it_cancels_workflows() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}}));
    api.ok("POST /jobs", &json!({"kind": "plain"}));
    api.until("/queues/default", |view| view["queue"]["counts"]["ready"] == 2);
    api.ok("POST /bulk", &json!({"act": "delete", "filter": "state:ready", "dry_run": true}));
    api.until("/bulk/1", |view| view["state"] == "done");
    assert_mentions(
        &http::get(api.server.http, "/bulk/1").expect("a page").1,
        &["cancels the workflow of 1 job"],
    );
}

#[test]
fn end_of_a_parent_counts_the_workflow_of_its_children() {
    let api = ApiServer::new();
    let (parent, _) = crate::workflows::parents::suspended_parent(&api, "success");
    let id = parent.job["id"].as_str().unwrap();
    for action in ["job:delete", "job:cancel"] {
        assert_eq!(details(&api, &format!("do={action}&queue=default&id={id}")), "This cancels 1 workflow.");
    }
    api.ok("POST /bulk", &json!({"act": "delete", "filter": "kind:parent", "dry_run": true}));
    api.until("/bulk/1", |view| view["state"] == "done");
    assert_mentions(&http::get(api.server.http, "/bulk/1").expect("a page").1, &["any children that 1 job"]);
}

#[test]
fn purge_counts_the_children_that_its_jobs_have_in_other_queues() {
    let api = ApiServer::new();
    let parent = api.running_job("parent", json!({}));
    let body = crate::workflows::parents::children(&parent, "success");
    let name = windlass_tests::api::text(&api.ok("POST /workflows", &body)["id"]).to_owned();
    api.ok(&format!("POST /workflows/{name}/nodes/jobs/jobs"), &json!([{"kind": "k", "queue": "photos"}]));
    parent.wait("thumbs", None);
    assert_mentions(&details(&api, "do=queue:purge&queue=default"), &["This cancels 1 workflow."]);
}

//! Tests that results are stored by default, and that a wait for a result that is gone fails.

use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::api::text;
use windlass_worker::{Client, Error, JobState};

use crate::workflows::{ApiServer, assert_mentions};

/// Runs a job in the queue `default`, and returns its id.
fn finish(api: &ApiServer, result: Value) -> String {
    let run = api.running_job("k", json!({}));
    run.ack(result);
    text(&run.job["id"]).to_owned()
}

#[test]
fn every_finished_job_is_listed_once_and_keeps_its_result_for_a_day() {
    let api = ApiServer::new();
    let ids: Vec<_> = (0..5).map(|n| finish(&api, json!(n))).collect();
    api.ok("PUT /queues/default/retention", &json!({"finished_max": 2}));
    api.advance(86_399_000);
    assert_eq!(api.get(&format!("/jobs/{}/wait", ids[0]))["result"], 0);
    let (mut path, mut results) = ("/jobs?limit=2".to_owned(), Vec::new());
    loop {
        let page = api.get(&path);
        results.extend(page["jobs"].as_array().unwrap().iter().map(|job| job["result"].clone()));
        let Some(next) = page["next"].as_str() else { break };
        path = format!("/jobs?limit=2&cursor={next}");
    }
    assert_eq!(results, [4, 3, 2, 1, 0]);
    api.advance(2_000);
    api.until("/queues/default/retention", |view| view["jobs"] == 0);
    assert_eq!(api.jobs("default", "succeeded").len(), 0, "the jobs have left the memory too");
}

#[test]
fn wait_for_a_result_that_is_gone_or_was_not_stored_fails_with_410() {
    let api = ApiServer::new();
    let unstored = api.running_job("k", json!({}));
    unstored.report("ack", json!({"note": "it was too large"}));
    let unstored = text(&unstored.job["id"]);
    let detail = api.refused(&format!("GET /jobs/{unstored}/wait"), &Value::Null, "result_gone");
    assert_mentions(&detail, &["succeeded, but it was too large"]);

    api.ok("PUT /queues/default/retention", &json!({"finished_max": 0, "succeeded_ms": 0}));
    let id = finish(&api, json!(1));
    assert_eq!(api.answer(&format!("GET /jobs/{id}/wait"), &Value::Null).status, 410);
    let ended = api.ok("POST /jobs/wait", &json!({"jobs": [{"id": id}]}));
    assert_eq!((&ended["jobs"], &ended["errors"][0]["code"]), (&json!([]), &json!("result_gone")));
    assert_eq!(api.get(&format!("/jobs/{id}"))["state"], "succeeded");

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (id, timeout) = (id.parse().unwrap(), Duration::from_secs(60));
        let client = Client::connect(&api.server.native.to_string()).await.unwrap();
        assert!(matches!(client.wait::<()>(id, timeout).await, Err(Error::ResultLost { .. })));
        assert!(matches!(client.wait::<Option<u8>>(id, timeout).await, Err(Error::ResultLost { .. })));
        assert_eq!(client.wait_end(id, timeout).await.unwrap().state, JobState::Succeeded);
    });
}

#[test]
fn oldest_finished_jobs_of_all_queues_give_way_to_new_work_at_a_quota() {
    let api = ApiServer::new();
    api.ok("PUT /namespaces/default", &json!({"max_bytes": 1 << 20}));
    let job = |queue| json!({"kind": "k", "queue": queue, "payload": "x".repeat(200_000)});
    for queue in ["old", "old", "new", "new"] {
        api.ok("POST /jobs", &job(queue));
        api.take_from(queue, "k").ack(Value::Null);
        api.advance(1_000);
    }
    (0..3).for_each(|_| _ = api.ok("POST /jobs", &job("waiting")));
    api.until("/queues/old/retention", |view| view["jobs"] == 0);
    assert_eq!(api.get("/queues/new/retention")["jobs"], 2);
    (0..3).for_each(|_| _ = api.ok("POST /jobs", &job("waiting")));
    api.until("/queues/new/retention", |view| view["jobs"] == 0);
}

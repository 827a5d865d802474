//! Tests `POST /reports`, which reports the outcomes of many jobs with one request.

use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::http::send;

use crate::http::support::ApiServer;

/// Starts a server whose leases outlast any test.
fn start_server() -> ApiServer {
    ApiServer::with(&["--lease", "10m", "--grace", "5m"])
}

/// Enqueues `count` jobs, and fetches them as a new worker.
fn running(api: &ApiServer, queue: &str, count: usize) -> Vec<Value> {
    let job = json!({"kind": "k", "queue": queue, "retention_ms": 600_000});
    assert_eq!(api.post("/api/v1/jobs/batch", json!(vec![job; count])).status, 201);
    let (mut jobs, mut worker) = (Vec::new(), Value::Null);
    while jobs.len() < count {
        let mut fetched = api.fetch(json!({"queues": [queue], "count": 100, "worker": worker}));
        worker = fetched["worker"].take();
        jobs.append(fetched["jobs"].as_array_mut().expect("a list"));
    }
    jobs
}

fn entry(job: &Value, verb: &str, outcome: Value) -> Value {
    json!({"id": job["id"], "lease": job["lease"], verb: outcome})
}

fn report(api: &ApiServer, entries: &[Value]) -> Vec<Value> {
    let answer = api.post("/api/v1/reports", json!({"reports": entries}));
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()["reports"].as_array().expect("a list").clone()
}

fn codes(statuses: &[Value]) -> Vec<&str> {
    statuses.iter().map(|status| status["code"].as_str().expect("a code")).collect()
}

fn stored(api: &ApiServer, job: &Value) -> Value {
    api.job(job["id"].as_str().expect("an id"))
}

#[test]
fn reports_for_several_queues_and_workers_are_recorded_and_answered_in_order() {
    let api = start_server();
    let (a, b) = (running(&api, "a", 4), running(&api, "b", 3));
    let cases = [
        (&b[0], "ack", json!({"result": {"n": 9_007_199_254_740_993_u64}}), "succeeded"),
        (&a[0], "fail", json!({"error": "失败", "retry_in_ms": 600_000}), "retrying"),
        (&b[1], "fail", json!({"outcome": "dead"}), "dead"),
        (&a[1], "fail", json!({"outcome": "cancelled"}), "cancelled"),
        (&b[2], "snooze", json!({"delay_ms": 600_000}), "scheduled"),
        (&a[2], "release", json!({}), "ready"),
        (&a[3], "ack", json!({"result": "x".repeat(2 << 20)}), "succeeded"),
    ];
    let entries = cases.each_ref().map(|(job, verb, outcome, _)| entry(job, verb, outcome.clone()));
    let recorded = cases.each_ref().map(|(job, ..)| json!({"id": job["id"], "code": "recorded"}));
    assert_eq!(report(&api, &entries), recorded);
    for (job, verb, _, state) in &cases {
        assert_eq!(stored(&api, job)["state"], *state, "{verb}");
    }
    assert_eq!(stored(&api, &b[0])["result"], cases[0].2["result"]);
    assert_eq!(stored(&api, &a[0])["attempts"][0]["error"], "失败");
    let too_large = stored(&api, &a[3]);
    assert!(too_large["result"].is_null() && too_large["reason"].to_string().contains("the limit is"));
    assert_eq!(codes(&report(&api, &entries)), ["stale_lease"; 7], "a repeated request changes nothing");
}

#[test]
fn invalid_report_is_refused_alone_and_its_job_keeps_running() {
    let api = start_server();
    let jobs = running(&api, "a", 2);
    let (bad, good) = (&jobs[0], &jobs[1]);
    let (id, lease) = (&bad["id"], &bad["lease"]);
    let cases = [
        (json!({"id": id, "lease": lease}), "exactly one of"),
        (json!({"id": id, "lease": lease, "ack": {}, "release": {}}), "exactly one of"),
        (json!({"id": id, "lease": "x", "ack": {}}), "lease is malformed"),
        (entry(bad, "ack", json!({"reslut": 1})), "did you mean \"result\""),
        (entry(bad, "ack", json!({"result": 1, "note": "n"})), "not both"),
        (entry(bad, "fail", json!({"outcome": "dead", "retry_in_ms": 1})), "retry_in_ms"),
        (entry(bad, "snooze", json!({})), "delay_ms"),
        (entry(bad, "release", json!([])), "must be an object"),
        (entry(bad, "release", json!({"delay_ms": 1})), "delay_ms"),
    ];
    let mut entries: Vec<Value> = cases.iter().map(|(entry, _)| entry.clone()).collect();
    entries.extend([json!(7), entry(good, "ack", json!({})), entry(good, "fail", json!({}))]);
    let statuses = report(&api, &entries);
    for ((entry, cause), status) in cases.iter().zip(&statuses) {
        assert_eq!((&status["id"], &status["code"]), (id, &json!("invalid")), "{entry}");
        assert!(status["detail"].as_str().expect("a detail").contains(cause), "{status}");
    }
    let rest = &statuses[cases.len()..];
    assert_eq!((codes(rest), &rest[0]["id"]), (vec!["invalid", "recorded", "stale_lease"], &Value::Null));
    assert_eq!([&stored(&api, bad)["state"], &stored(&api, good)["state"]], ["running", "succeeded"]);
}

#[test]
fn request_with_no_reports_or_too_many_is_refused_as_a_whole() {
    let api = start_server();
    let job = &running(&api, "a", 1)[0];
    for count in [0, 1_001] {
        let answer =
            api.post("/api/v1/reports", json!({"reports": vec![entry(job, "ack", json!({})); count]}));
        assert!(answer.status == 422 && answer.body.contains("1 to 1000"), "{}", answer.body);
    }
    let cut = format!(r#"{{"reports":[{},"#, entry(job, "ack", json!({})));
    let answer = send(api.server.http, "POST", "/api/v1/reports", &[], cut.as_bytes()).expect("a response");
    assert_eq!(answer.status, 400, "{}", answer.body);
    assert_eq!(stored(&api, job)["state"], "running");
}

#[test]
fn thousand_reports_share_commits_and_survive_a_crash() {
    let mut api = start_server();
    let jobs = running(&api, "a", 1_000);
    let commits = |api: &ApiServer| api.get("/api/v1/overview")["store"]["groups"].as_u64().expect("a count");
    let before = commits(&api);
    let entries: Vec<Value> = jobs.iter().map(|job| entry(job, "ack", json!({}))).collect();
    assert_eq!(codes(&report(&api, &entries)), ["recorded"; 1_000]);
    // The ten fetches do not wait for their commits, so these may be counted too.
    let used = commits(&api) - before;
    assert!((1..=20).contains(&used), "{used} commits");
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server restarts");
    for job in [&jobs[0], &jobs[999]] {
        assert_eq!(stored(&api, job)["state"], "succeeded");
    }
}

#[test]
fn reports_are_accepted_after_a_server_restart() {
    let mut api = start_server();
    let jobs = running(&api, "a", 3);
    // The response to an enqueue shows that the earlier leases of the queue are on disk too.
    api.enqueue(json!({"kind": "k", "queue": "a"}));
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server restarts");
    let entries: Vec<Value> = jobs.iter().map(|job| entry(job, "ack", json!({}))).collect();
    assert_eq!(codes(&report(&api, &entries)), ["recorded"; 3]);
}

#[test]
fn report_after_the_timeout_fails_only_its_own_attempt() {
    let api = start_server();
    api.enqueue(json!({"kind": "k", "timeout_ms": 1, "max_attempts": 1}));
    api.enqueue(json!({"kind": "k"}));
    let jobs = &api.fetch(json!({"count": 2}))["jobs"];
    std::thread::sleep(Duration::from_millis(10));
    let entries = [0, 1].map(|index| entry(&jobs[index], "ack", json!({})));
    assert_eq!(codes(&report(&api, &entries)), ["stale_lease", "recorded"]);
    assert_eq!(stored(&api, &jobs[0])["state"], "dead");
}

//! Tests bulk operations over HTTP: dry runs, rate limits, cancellation and termination.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::http::support::ApiServer;
use crate::http::test_clock::advance;

fn start(api: &ApiServer, body: Value) -> Value {
    let answer = api.post("/api/v1/bulk", body);
    assert_eq!(answer.status, 202, "{}", answer.body);
    answer.json()
}

fn wait_for_end(api: &ApiServer, id: &Value) -> Value {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        let view = api.get(&format!("/api/v1/bulk/{id}"));
        if !["counting", "running"].contains(&view["state"].as_str().expect("a state")) {
            return view;
        }
        assert!(Instant::now() < end, "{view}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn count(api: &ApiServer, filter: &str) -> usize {
    let filter: String = filter.bytes().map(|byte| format!("%{byte:02X}")).collect();
    api.get(&format!("/api/v1/jobs?limit=1000&filter={filter}"))["jobs"]
        .as_array()
        .expect("a list of jobs")
        .len()
}

/// Creates dead jobs, alternately of the kinds a and b.
fn create_dead_jobs(api: &ApiServer, jobs: usize) {
    let batch: Vec<Value> =
        (0..jobs).map(|n| json!({"kind": if n % 2 == 0 { "a" } else { "b" }, "payload": n})).collect();
    assert_eq!(api.post("/api/v1/jobs/batch", json!(batch)).status, 201);
    let mut left = jobs;
    while left > 0 {
        let fetched = api.fetch(json!({"wait_ms": 0, "count": 100, "lease_ms": 60_000}));
        for job in fetched["jobs"].as_array().expect("a list of jobs") {
            let path = format!("/api/v1/jobs/{}/fail", job["id"].as_str().expect("an id"));
            let body = json!({"lease": job["lease"], "outcome": "dead", "error": "gone"});
            assert_eq!(api.post(&path, body).status, 200);
            left -= 1;
        }
    }
}

#[test]
fn bulk_operations_apply_only_to_matching_jobs() {
    let api = ApiServer::open();
    create_dead_jobs(&api, 60);
    let counted = start(&api, json!({"act": "retry", "filter": "state:dead kind:a", "dry_run": true}));
    let counted = wait_for_end(&api, &counted["id"]);
    assert_eq!(
        (&counted["matched"], &counted["done"], &counted["scanned"]),
        (&json!(30), &json!(0), &json!(60))
    );
    assert_eq!(count(&api, "state:dead"), 60);
    let reason = "the relay is back";
    let retried = start(&api, json!({"act": "retry", "filter": "kind:a error:gone", "reason": reason}));
    let retried = wait_for_end(&api, &retried["id"]);
    assert_eq!(
        (&retried["state"], &retried["done"], &retried["reason"]),
        (&json!("done"), &json!(30), &json!(reason))
    );
    assert_eq!((count(&api, "state:ready kind:a"), count(&api, "state:dead kind:b")), (30, 30));
    let deleted = start(&api, json!({"act": "delete", "filter": "state:dead kind:b"}));
    assert_eq!(api.post("/api/v1/bulk/999/cancel", json!(null)).status, 404);
    wait_for_end(&api, &deleted["id"]);
    let cancelled = start(&api, json!({"act": "cancel", "filter": "queue:default"}));
    let cancelled = wait_for_end(&api, &cancelled["id"]);
    assert_eq!((&cancelled["done"], count(&api, "state:cancelled")), (&json!(30), 30), "{cancelled}");
    let list = api.get("/api/v1/bulk");
    assert_eq!((list.as_array().map(Vec::len), &list[0]["act"]), (Some(4), &json!("cancel")));
}

#[test]
fn bulk_operation_respects_its_rate_limit_and_can_be_cancelled() {
    let api = ApiServer::open();
    create_dead_jobs(&api, 60);
    let slow = start(&api, json!({"act": "retry", "filter": "state:dead", "pace": 20}));
    std::thread::sleep(Duration::from_millis(1_200));
    let path = format!("/api/v1/bulk/{}/cancel", slow["id"]);
    assert_eq!(api.post(&path, json!(null)).status, 200);
    let over = wait_for_end(&api, &slow["id"]);
    let done = over["done"].as_u64().unwrap();
    // The first chunk is processed at once, the next ones a second apart.
    assert!(over["state"] == "cancelled" && (20..60).contains(&done), "{over}");
    assert_eq!(count(&api, "state:ready"), usize::try_from(done).unwrap());
    assert_eq!(api.post(&path, json!(null)).status, 409);
}

/// Enqueues `jobs` ready jobs of this kind.
fn enqueue(api: &ApiServer, kind: &str, jobs: usize) {
    let batch: Vec<Value> = (0..jobs).map(|n| json!({"kind": kind, "payload": n})).collect();
    assert_eq!(api.post("/api/v1/jobs/batch", json!(batch)).status, 201);
}

/// The operation is so slow that, while it processes the first 1,000 jobs, the newer jobs become old enough
/// to match its `age` filter.
#[test]
fn bulk_operation_ignores_jobs_that_match_its_filter_only_after_it_has_started() {
    let api = ApiServer::with(&["--test"]);
    enqueue(&api, "old", 1_000);
    advance(&api, 2_100);
    enqueue(&api, "young", 1_000);
    let begun = start(&api, json!({"act": "delete", "filter": "age>2s", "pace": 400}));
    advance(&api, 2_100);
    let over = wait_for_end(&api, &begun["id"]);
    assert_eq!(
        (&over["matched"], &over["done"], &over["skipped"]),
        (&json!(1_000), &json!(1_000), &json!(0))
    );
    assert_eq!((count(&api, "kind:young age>2s"), count(&api, "kind:old")), (1_000, 0));
}

#[test]
fn bulk_operation_started_from_a_dry_run_affects_only_the_previewed_jobs() {
    let api = ApiServer::open();
    create_dead_jobs(&api, 20);
    let counted = start(&api, json!({"act": "delete", "filter": "state:dead", "dry_run": true}));
    let counted = wait_for_end(&api, &counted["id"]);
    assert_eq!(counted["matched"], 20);
    // Between the dry run and the real operation, more jobs become dead and one dead job is retried.
    std::thread::sleep(Duration::from_millis(5));
    create_dead_jobs(&api, 10);
    let retried = api.get("/api/v1/jobs?state=dead&limit=1")["jobs"][0]["id"].clone();
    let path = format!("/api/v1/jobs/{}/retry", retried.as_str().expect("an id"));
    assert_eq!(api.post(&path, json!(null)).status, 200);
    let done = start(&api, json!({"act": "delete", "filter": counted["filter"]}));
    let done = wait_for_end(&api, &done["id"]);
    assert_eq!((&done["matched"], &done["done"]), (&json!(19), &json!(19)), "{done}");
    assert_eq!((count(&api, "state:dead"), count(&api, "state:ready")), (10, 1));
    let trail = api.get("/api/v1/audit?limit=2")["entries"].clone();
    assert_eq!((&trail[0]["operation"], &trail[0]["count"]), (&json!("bulk.end"), &json!(19)), "{trail}");
    assert_eq!((&trail[1]["operation"], &trail[1]["count"]), (&json!("bulk.start"), &json!(0)), "{trail}");
}

#[test]
fn invalid_bulk_requests_are_refused() {
    let api = ApiServer::open();
    for body in [
        json!({"act": "retry", "filter": ""}),
        json!({"act": "retry", "filter": "as_of:2026-11-24"}),
        json!({"act": "retry", "filter": "stat:dead"}),
        json!({"act": "explode", "filter": "state:dead"}),
        json!({"act": "retry", "filter": "state:dead", "pace": 0}),
        json!({"act": "retry"}),
    ] {
        assert_eq!(api.post("/api/v1/bulk", body.clone()).status, 422, "{body}");
    }
    assert_eq!(api.ask("GET", "/api/v1/bulk/x", &json!(null)).status, 400);
    assert_eq!(api.get("/api/v1/bulk"), json!([]));
}

#[test]
fn no_job_starts_while_a_bulk_operation_empties_a_blocked_ordered_group() {
    for (act, failure) in
        [("delete", json!({"outcome": "dead"})), ("cancel", json!({"retry_in_ms": 3_600_000}))]
    {
        let api = ApiServer::open();
        let put = |body: Value| api.ask("PUT", "/api/v1/queues/default/groups", &body).status;
        assert_eq!(put(json!({"groups": "*", "in_order": true, "dead_blocks": true})), 200);
        // Group `a` inherits the `in_order` setting of the pattern `*`.
        assert_eq!(put(json!({"groups": "a", "weight": 3})), 200);
        let batch: Vec<Value> = (0..300).map(|n| json!({"kind": "k", "payload": n, "group": "a"})).collect();
        assert_eq!(api.post("/api/v1/jobs/batch", json!(batch)).status, 201);
        let first = api.take(json!({"queues": ["default"]}));
        assert_eq!(api.report(&first, "fail", failure).status, 200);
        let id = start(&api, json!({"act": act, "filter": "queue:default", "pace": 1_000}))["id"].clone();
        while api.get(&format!("/api/v1/bulk/{id}"))["ended_at"].is_null() {
            assert_eq!(api.fetch(json!({"wait_ms": 50}))["jobs"], json!([]), "{act}");
        }
        assert_eq!(wait_for_end(&api, &id)["done"], 300, "{act}");
    }
}

#[test]
fn failed_first_job_of_an_ordered_group_is_listed_and_counted_as_retrying() {
    let api = ApiServer::open();
    let ordered = json!({"groups": "*", "in_order": true});
    assert_eq!(api.ask("PUT", "/api/v1/queues/default/groups", &ordered).status, 200);
    for group in ["a", "b", "a", "a"] {
        api.enqueue(json!({"kind": "k", "group": group}));
    }
    for _ in 0..2 {
        let first = api.take(json!({"queues": ["default"]}));
        assert_eq!(api.report(&first, "fail", json!({"retry_in_ms": 3_600_000})).status, 200);
        assert_eq!(api.job(first.id())["state"], "retrying");
    }
    let filters = ["state:retrying", "state:ready", "state:ready,retrying", "kind:k"];
    assert_eq!(filters.map(|filter| count(&api, filter)), [2, 2, 4, 4]);
    let first = api.get("/api/v1/jobs?state=retrying&limit=1");
    let second =
        api.get(&format!("/api/v1/jobs?state=retrying&cursor={}", first["next"].as_str().expect("a cursor")));
    assert_eq!(second["jobs"].as_array().map(Vec::len), Some(1));
    assert_ne!(first["jobs"][0]["id"], second["jobs"][0]["id"]);
    let counts = &api.get("/api/v1/queues")[0]["counts"];
    assert_eq!((&counts["retrying"], &counts["ready"]), (&json!(2), &json!(2)));
    assert_eq!(api.get("/api/v1/queues/default/groups")["groups"][0]["ready"], 2);
    let id = start(&api, json!({"act": "retry", "filter": "state:retrying"}))["id"].clone();
    assert_eq!(wait_for_end(&api, &id)["done"], 2);
    assert_eq!(count(&api, "state:ready"), 4);
}

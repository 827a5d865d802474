//! Tests bulk operations over HTTP: dry runs, rate limits, cancellation and termination.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::http::support::Site;
use crate::http::test_clock::advance;

fn start(site: &Site, body: Value) -> Value {
    let answer = site.post("/api/v1/bulk", body);
    assert_eq!(answer.status, 202, "{}", answer.body);
    answer.json()
}

fn wait_for_end(site: &Site, id: &Value) -> Value {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        let view = site.get(&format!("/api/v1/bulk/{id}"));
        if !["counting", "running"].contains(&view["state"].as_str().expect("a state")) {
            return view;
        }
        assert!(Instant::now() < end, "{view}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn count(site: &Site, filter: &str) -> usize {
    let filter: String = filter.bytes().map(|byte| format!("%{byte:02X}")).collect();
    site.get(&format!("/api/v1/jobs?limit=1000&filter={filter}"))["jobs"]
        .as_array()
        .expect("a list of jobs")
        .len()
}

/// Creates dead jobs, alternately of the kinds a and b.
fn create_dead_jobs(site: &Site, jobs: usize) {
    let batch: Vec<Value> =
        (0..jobs).map(|n| json!({"kind": if n % 2 == 0 { "a" } else { "b" }, "payload": n})).collect();
    assert_eq!(site.post("/api/v1/jobs/batch", json!(batch)).status, 201);
    let mut left = jobs;
    while left > 0 {
        let fetched = site.fetch(json!({"wait_ms": 0, "count": 100, "lease_ms": 60_000}));
        for job in fetched["jobs"].as_array().expect("a list of jobs") {
            let path = format!("/api/v1/jobs/{}/fail", job["id"].as_str().expect("an id"));
            let body = json!({"lease": job["lease"], "outcome": "dead", "error": "gone"});
            assert_eq!(site.post(&path, body).status, 200);
            left -= 1;
        }
    }
}

#[test]
fn bulk_operations_apply_only_to_matching_jobs() {
    let site = Site::open();
    create_dead_jobs(&site, 60);
    let counted = start(&site, json!({"act": "retry", "filter": "state:dead kind:a", "dry_run": true}));
    let counted = wait_for_end(&site, &counted["id"]);
    assert_eq!(
        (&counted["matched"], &counted["done"], &counted["scanned"]),
        (&json!(30), &json!(0), &json!(60))
    );
    assert_eq!(count(&site, "state:dead"), 60);
    let reason = "the relay is back";
    let retried = start(&site, json!({"act": "retry", "filter": "kind:a error:gone", "reason": reason}));
    let retried = wait_for_end(&site, &retried["id"]);
    assert_eq!(
        (&retried["state"], &retried["done"], &retried["reason"]),
        (&json!("done"), &json!(30), &json!(reason))
    );
    assert_eq!((count(&site, "state:ready kind:a"), count(&site, "state:dead kind:b")), (30, 30));
    let deleted = start(&site, json!({"act": "delete", "filter": "state:dead kind:b"}));
    assert_eq!(site.post("/api/v1/bulk/999/cancel", json!(null)).status, 404);
    wait_for_end(&site, &deleted["id"]);
    let cancelled = start(&site, json!({"act": "cancel", "filter": "queue:default"}));
    let cancelled = wait_for_end(&site, &cancelled["id"]);
    assert_eq!((&cancelled["done"], count(&site, "state:cancelled")), (&json!(30), 30), "{cancelled}");
    let list = site.get("/api/v1/bulk");
    assert_eq!((list.as_array().map(Vec::len), &list[0]["act"]), (Some(4), &json!("cancel")));
}

#[test]
fn bulk_operation_respects_its_rate_limit_and_can_be_cancelled() {
    let site = Site::open();
    create_dead_jobs(&site, 60);
    let slow = start(&site, json!({"act": "retry", "filter": "state:dead", "pace": 20}));
    std::thread::sleep(Duration::from_millis(1_200));
    let path = format!("/api/v1/bulk/{}/cancel", slow["id"]);
    assert_eq!(site.post(&path, json!(null)).status, 200);
    let over = wait_for_end(&site, &slow["id"]);
    let done = over["done"].as_u64().unwrap();
    // The first chunk is processed at once, the next ones a second apart.
    assert!(over["state"] == "cancelled" && (20..60).contains(&done), "{over}");
    assert_eq!(count(&site, "state:ready"), usize::try_from(done).unwrap());
    assert_eq!(site.post(&path, json!(null)).status, 409);
}

/// Enqueues `jobs` ready jobs of this kind.
fn enqueue(site: &Site, kind: &str, jobs: usize) {
    let batch: Vec<Value> = (0..jobs).map(|n| json!({"kind": kind, "payload": n})).collect();
    assert_eq!(site.post("/api/v1/jobs/batch", json!(batch)).status, 201);
}

/// The operation is so slow that, while it processes the first 1,000 jobs, the newer jobs become old enough
/// to match its `age` filter.
#[test]
fn bulk_operation_ignores_jobs_that_match_its_filter_only_after_it_has_started() {
    let site = Site::with(&["--test"]);
    enqueue(&site, "old", 1_000);
    advance(&site, 2_100);
    enqueue(&site, "young", 1_000);
    let begun = start(&site, json!({"act": "delete", "filter": "age>2s", "pace": 400}));
    advance(&site, 2_100);
    let over = wait_for_end(&site, &begun["id"]);
    assert_eq!(
        (&over["matched"], &over["done"], &over["skipped"]),
        (&json!(1_000), &json!(1_000), &json!(0))
    );
    assert_eq!((count(&site, "kind:young age>2s"), count(&site, "kind:old")), (1_000, 0));
}

#[test]
fn bulk_operation_started_from_a_dry_run_affects_only_the_previewed_jobs() {
    let site = Site::open();
    create_dead_jobs(&site, 20);
    let counted = start(&site, json!({"act": "delete", "filter": "state:dead", "dry_run": true}));
    let counted = wait_for_end(&site, &counted["id"]);
    assert_eq!(counted["matched"], 20);
    // Between the dry run and the real operation, more jobs become dead and one dead job is retried.
    std::thread::sleep(Duration::from_millis(5));
    create_dead_jobs(&site, 10);
    let retried = site.get("/api/v1/jobs?state=dead&limit=1")["jobs"][0]["id"].clone();
    let path = format!("/api/v1/jobs/{}/retry", retried.as_str().expect("an id"));
    assert_eq!(site.post(&path, json!(null)).status, 200);
    let done = start(&site, json!({"act": "delete", "filter": counted["filter"]}));
    let done = wait_for_end(&site, &done["id"]);
    assert_eq!((&done["matched"], &done["done"]), (&json!(19), &json!(19)), "{done}");
    assert_eq!((count(&site, "state:dead"), count(&site, "state:ready")), (10, 1));
    let trail = site.get("/api/v1/audit?limit=2")["entries"].clone();
    assert_eq!((&trail[0]["operation"], &trail[0]["count"]), (&json!("bulk.end"), &json!(19)), "{trail}");
    assert_eq!((&trail[1]["operation"], &trail[1]["count"]), (&json!("bulk.start"), &json!(0)), "{trail}");
}

#[test]
fn invalid_bulk_requests_are_refused() {
    let site = Site::open();
    for body in [
        json!({"act": "retry", "filter": ""}),
        json!({"act": "retry", "filter": "as_of:2026-11-24"}),
        json!({"act": "retry", "filter": "stat:dead"}),
        json!({"act": "explode", "filter": "state:dead"}),
        json!({"act": "retry", "filter": "state:dead", "pace": 0}),
        json!({"act": "retry"}),
    ] {
        assert_eq!(site.post("/api/v1/bulk", body.clone()).status, 422, "{body}");
    }
    assert_eq!(site.ask("GET", "/api/v1/bulk/x", &json!(null)).status, 400);
    assert_eq!(site.get("/api/v1/bulk"), json!([]));
}

#[test]
fn no_job_starts_while_a_bulk_operation_empties_a_blocked_ordered_group() {
    for (act, failure) in
        [("delete", json!({"outcome": "dead"})), ("cancel", json!({"retry_in_ms": 3_600_000}))]
    {
        let site = Site::open();
        let put = |body: Value| site.ask("PUT", "/api/v1/queues/default/groups", &body).status;
        assert_eq!(put(json!({"groups": "*", "in_order": true, "dead_blocks": true})), 200);
        // Group `a` inherits the `in_order` setting of the pattern `*`.
        assert_eq!(put(json!({"groups": "a", "weight": 3})), 200);
        let batch: Vec<Value> = (0..300).map(|n| json!({"kind": "k", "payload": n, "group": "a"})).collect();
        assert_eq!(site.post("/api/v1/jobs/batch", json!(batch)).status, 201);
        let first = site.take(json!({"queues": ["default"]}));
        assert_eq!(site.report(&first, "fail", failure).status, 200);
        let id = start(&site, json!({"act": act, "filter": "queue:default", "pace": 1_000}))["id"].clone();
        while site.get(&format!("/api/v1/bulk/{id}"))["ended_at"].is_null() {
            assert_eq!(site.fetch(json!({"wait_ms": 50}))["jobs"], json!([]), "{act}");
        }
        assert_eq!(wait_for_end(&site, &id)["done"], 300, "{act}");
    }
}

#[test]
fn failed_first_job_of_an_ordered_group_is_listed_and_counted_as_retrying() {
    let site = Site::open();
    let ordered = json!({"groups": "*", "in_order": true});
    assert_eq!(site.ask("PUT", "/api/v1/queues/default/groups", &ordered).status, 200);
    for group in ["a", "b", "a", "a"] {
        site.enqueue(json!({"kind": "k", "group": group}));
    }
    for _ in 0..2 {
        let first = site.take(json!({"queues": ["default"]}));
        assert_eq!(site.report(&first, "fail", json!({"retry_in_ms": 3_600_000})).status, 200);
        assert_eq!(site.job(first.id())["state"], "retrying");
    }
    let filters = ["state:retrying", "state:ready", "state:ready,retrying", "kind:k"];
    assert_eq!(filters.map(|filter| count(&site, filter)), [2, 2, 4, 4]);
    let first = site.get("/api/v1/jobs?state=retrying&limit=1");
    let second = site
        .get(&format!("/api/v1/jobs?state=retrying&cursor={}", first["next"].as_str().expect("a cursor")));
    assert_eq!(second["jobs"].as_array().map(Vec::len), Some(1));
    assert_ne!(first["jobs"][0]["id"], second["jobs"][0]["id"]);
    let counts = &site.get("/api/v1/queues")[0]["counts"];
    assert_eq!((&counts["retrying"], &counts["ready"]), (&json!(2), &json!(2)));
    assert_eq!(site.get("/api/v1/queues/default/groups")["groups"][0]["ready"], 2);
    let id = start(&site, json!({"act": "retry", "filter": "state:retrying"}))["id"].clone();
    assert_eq!(wait_for_end(&site, &id)["done"], 2);
    assert_eq!(count(&site, "state:ready"), 4);
}

//! Tests `windlass server --test` as an application's test fixture uses it. After an advance, these tests
//! never wait: everything that became due must be visible at once.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use windlass_core::id::JobId;
use windlass_core::time::Timestamp;

use crate::http::support::{ApiServer, now};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

fn start_server() -> ApiServer {
    ApiServer::with(&["--test", "--lease", "10m"])
}

fn clock(api: &ApiServer) -> u64 {
    api.get("/api/v1/test/clock")["now_ms"].as_u64().expect("a time")
}

pub(crate) fn advance(api: &ApiServer, ms: u64) -> u64 {
    let answer = api.post("/api/v1/test/advance", json!({"ms": ms}));
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()["now_ms"].as_u64().expect("a time")
}

fn fetch_all(api: &ApiServer, queue: &str) -> Vec<Value> {
    let fetched = api.fetch(json!({"queues": [queue], "count": 100, "wait_ms": 0}));
    fetched["jobs"].as_array().expect("a list").clone()
}

fn put_schedule(api: &ApiServer, name: &str, body: Value) -> Value {
    let answer = api.ask("PUT", &format!("/api/v1/schedules/{name}"), &body);
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.json()
}

/// An idle queue publishes its counts after a second. They must never be used once they are outdated.
#[test]
fn counts_of_an_idle_queue_follow_the_clock_and_the_next_request() {
    let api = start_server();
    let counts = || {
        let queue = &api.get("/api/v1/queues")[0];
        json!([queue["counts"]["scheduled"], queue["counts"]["ready"], queue["oldest_wait_ms"]])
    };
    let idle = || std::thread::sleep(Duration::from_millis(1_200));
    api.enqueue(json!({"kind": "k", "delay_ms": HOUR_MS}));
    idle();
    assert_eq!(counts(), json!([1, 0, 0]));
    advance(&api, HOUR_MS);
    assert_eq!(counts(), json!([0, 1, 0]));
    idle();
    advance(&api, 5_000);
    assert_eq!(counts(), json!([0, 1, 5_000]));
    idle();
    api.enqueue(json!({"kind": "k"}));
    assert_eq!(counts(), json!([0, 2, 5_000]));
}

#[test]
fn delayed_job_and_its_retry_become_due_exactly_when_the_clock_reaches_them() {
    let api = start_server();
    let start = clock(&api);
    let id = api.enqueue(json!({"kind": "k", "delay_ms": 3 * DAY_MS, "backoff": "fixed:1h"}));
    assert_eq!(advance(&api, 3 * DAY_MS - 1), start + 3 * DAY_MS - 1);
    assert!(fetch_all(&api, "default").is_empty());
    advance(&api, 1);
    assert_eq!(api.report(&api.take(now()), "fail", json!({})).status, 200);
    advance(&api, HOUR_MS - 1);
    assert_eq!(api.job(&id)["state"], "retrying");
    advance(&api, 1);
    assert_eq!(api.report(&api.take(now()), "ack", json!({"result": "sent"})).status, 200);
    let job = api.get(&format!("/api/v1/jobs/{id}/wait"));
    assert_eq!((&job["result"], &job["ended_at"]), (&json!("sent"), &json!(start + 3 * DAY_MS + HOUR_MS)));
}

#[test]
fn advance_fires_every_occurrence_of_every_schedule() {
    let api = start_server();
    api.ask("PUT", "/api/v1/subscriptions/events", &json!({"topics": ["tick"]}));
    api.ask("PUT", "/api/v1/subscriptions/copies", &json!({"topics": ["tick"]}));
    put_schedule(&api, "daily", json!({"kind": "k", "queue": "daily", "cron": "30 3 * * *"}));
    put_schedule(&api, "hourly", json!({"kind": "k", "every_ms": HOUR_MS, "catch_up": "skip"}));
    put_schedule(&api, "message", json!({"publish": "tick", "every_ms": DAY_MS}));
    advance(&api, 3 * DAY_MS);
    let counts = ["events", "copies", "daily", "default"].map(|queue| fetch_all(&api, queue).len());
    assert_eq!(counts, [3, 3, 3, 72]);
}

#[test]
#[ignore = "long"]
fn firings_beyond_the_limit_of_one_advance_count_as_missed() {
    let api = start_server();
    put_schedule(&api, "often", json!({"kind": "k", "every_ms": 120_000}));
    advance(&api, 30 * DAY_MS);
    let schedule = api.get("/api/v1/schedules/often");
    // After the last stop, the schedule fires for the latest missed time and for the current time.
    assert_eq!([&schedule["fired_total"], &schedule["skipped_total"]], [10_002, 21_600 - 10_002]);
}

#[test]
fn expiry_and_retention_follow_the_test_clock() {
    let api = start_server();
    advance(&api, 30 * DAY_MS);
    let expiring = api.enqueue(json!({"kind": "k", "queue": "idle", "expires_in_ms": HOUR_MS}));
    let kept = api.enqueue(json!({"kind": "k", "retention_ms": HOUR_MS}));
    api.report(&api.take(now()), "ack", json!({"result": 1}));
    advance(&api, HOUR_MS - 1);
    assert_eq!([&api.job(&expiring)["state"], &api.job(&kept)["result"]], [&json!("ready"), &json!(1)]);
    advance(&api, 1);
    assert_eq!(api.job(&expiring)["state"], "expired");
    assert_eq!(api.ask("GET", &format!("/api/v1/jobs/{kept}"), &Value::Null).status, 404);
}

#[test]
fn history_of_a_queue_is_listed_newest_first_and_follows_the_test_clock() {
    let api = start_server();
    api.ask("PUT", "/api/v1/queues/default/retention", &json!({"succeeded_ms": DAY_MS}));
    for n in 0..30 {
        api.enqueue(json!({"kind": "k", "payload": n}));
        api.report(&api.take(now()), "ack", json!({}));
    }
    let (mut listed, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let page = api.get(&format!("/api/v1/jobs?state=succeeded&limit=7{after}"));
        listed.extend(page["jobs"].as_array().expect("a list").iter().map(|job| job["payload"].clone()));
        cursor = page["next"].as_str().map(|next| format!("&cursor={next}"));
    }
    assert_eq!(listed, (0..30).rev().collect::<Vec<_>>());
    advance(&api, DAY_MS + 1_000);
    assert_eq!(api.get("/api/v1/queues/default/retention")["jobs"], 0);
}

#[test]
fn ids_from_a_clock_that_is_days_behind_are_found_and_deduplicated() {
    let api = start_server();
    let real = Timestamp(clock(&api));
    advance(&api, 3 * DAY_MS);
    let ids: Vec<JobId> = (0..50).map(|_| JobId::v7(real, rand::random())).collect();
    let batch: Value = ids.iter().map(|id| json!({"id": id, "kind": "k"})).collect();
    assert_eq!(api.post("/api/v1/jobs/batch", batch.clone()).status, 201);
    let ack = |job: &Value| json!({"id": job["id"], "lease": job["lease"], "ack": {"result": 1}});
    api.post(
        "/api/v1/reports",
        json!({"reports": Vec::from_iter(fetch_all(&api, "default").iter().map(ack))}),
    );
    assert!(ids.iter().all(|id| api.job(&id.to_string())["result"] == 1));
    assert_eq!(api.post("/api/v1/jobs/batch", batch).status, 200, "all jobs are duplicates");
}

#[test]
fn leases_and_waits_use_real_time() {
    let api = start_server();
    let id = api.enqueue(json!({"kind": "k", "timeout_ms": HOUR_MS}));
    let job = api.take(now());
    let before = advance(&api, 365 * DAY_MS);
    let began = Instant::now();
    assert_eq!(api.fetch(json!({"wait_ms": 100}))["jobs"], json!([]));
    assert_eq!(api.ask("GET", &format!("/api/v1/jobs/{id}/wait?timeout_ms=100"), &Value::Null).status, 504);
    assert!(began.elapsed() >= Duration::from_millis(200));
    assert_eq!((clock(&api), api.report(&job, "ack", json!({})).status), (before, 200));
}

#[test]
fn concurrent_advances_add_up_and_invalid_ones_change_nothing() {
    let api = start_server();
    let start = clock(&api);
    put_schedule(&api, "hourly", json!({"kind": "k", "every_ms": HOUR_MS}));
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| advance(&api, DAY_MS)))));
    for body in [json!({}), json!({"ms": -1}), json!({"ms": "3d"}), json!({"ms": 4_000 * DAY_MS})] {
        let answer = api.post("/api/v1/test/advance", body);
        assert_eq!(answer.status, 422, "{}", answer.body);
    }
    assert_eq!((advance(&api, 0), fetch_all(&api, "default").len()), (start + 4 * DAY_MS, 96));
}

#[test]
fn test_routes_exist_and_are_documented_only_with_the_flag() {
    for (api, exists) in [(start_server(), true), (ApiServer::with(&["--store", "memory"]), false)] {
        let paths = &api.get("/api/v1/openapi.json")["paths"];
        for (method, path) in [("GET", "/api/v1/test/clock"), ("POST", "/api/v1/test/advance")] {
            let body = if method == "GET" { Value::Null } else { json!({"ms": 1}) };
            assert_eq!(api.ask(method, path, &body).status, if exists { 200 } else { 404 }, "{path}");
            assert_eq!(paths[path].is_object(), exists, "{path}");
            assert_eq!(api.page("/docs/api").contains(path), exists, "{path}");
        }
    }
}

#[test]
fn job_without_a_timeout_raises_an_alert_after_twelve_hours() {
    let api = start_server();
    let id = api.enqueue(json!({"kind": "k"}));
    assert_eq!(fetch_all(&api, "default").len(), 1);
    let is_named = || api.get("/api/v1/alerts").to_string().contains(&id);
    advance(&api, 12 * HOUR_MS - 1);
    assert!(!is_named());
    advance(&api, 1);
    assert!(is_named());
}

#[test]
fn rates_of_queues_groups_and_kinds_follow_the_clock() {
    let api = start_server();
    let rate = json!({"starts": 2, "per_ms": HOUR_MS, "burst": 2});
    for (queue, limits, burst) in [
        ("limits", json!({"rate": {"starts": 1, "per_ms": HOUR_MS}}), 1),
        ("groups", json!({"groups": "*", "rate": rate}), 2),
        ("kinds", json!({"kind": "k", "rate": rate}), 2),
    ] {
        let answer = api.ask("PUT", &format!("/api/v1/queues/{queue}/{queue}"), &limits);
        assert_eq!(answer.status, 200, "{}", answer.body);
        for _ in 0..5 {
            api.enqueue(json!({"queue": queue, "kind": "k", "group": "acme"}));
        }
        let started = [0, HOUR_MS / 2, HOUR_MS].map(|ms| {
            advance(&api, ms);
            fetch_all(&api, queue).len()
        });
        assert_eq!(started, [burst, 0, burst], "{queue}");
    }
}

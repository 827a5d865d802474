//! Tests failures by cause, searches of all jobs, and alerts.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::wait::until_blocking;

use crate::http::support::ApiServer;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the kind, error, dead jobs and retrying jobs of each failure.
fn counts(api: &ApiServer, query: &str) -> Vec<Value> {
    let list = api.get(&format!("/api/v1/failures?within_ms=60000{query}"));
    assert_eq!(list["scan"]["complete"], true, "{list}");
    let row = |one: &Value| json!([one["kind"], one["error"], one["dead"], one["retrying"]]);
    list["failures"].as_array().expect("a list").iter().map(row).collect()
}

fn summary(api: &ApiServer, query: &str) -> Value {
    api.get(&format!("/api/v1/jobs/summary?within_ms=60000&{query}"))
}

#[test]
fn failures_count_their_jobs_also_after_a_crash_and_a_retry() {
    let mut api = ApiServer::with(&[]);
    for n in 0..6 {
        let (queue, outcome) = (["a", "b"][n % 2], if n < 4 { "dead" } else { "retry" });
        api.failed(queue, "hook", &format!("ConnectionError: no answer from 10.0.0.{n}:443"), outcome);
    }
    api.failed("a", "hook", "HTTPError: 404 for /orders/17", "dead");
    let refused = json!(["hook", "ConnectionError: no answer from #:443", 4, 2]);
    let missing = json!(["hook", "HTTPError: 404 for #", 1, 0]);
    assert_eq!(counts(&api, ""), [refused.clone(), missing.clone()]);
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server starts");
    assert_eq!(counts(&api, ""), [refused, missing]);
    assert_eq!(counts(&api, "&queue=b"), [json!(["hook", "ConnectionError: no answer from #:443", 2, 1])]);

    let id = api.get("/api/v1/failures")["failures"][0]["id"].as_str().expect("an id").to_owned();
    let one = api.get(&format!("/api/v1/failures/{id}"));
    let states: Vec<_> =
        one["failures"][0]["jobs"].as_array().expect("jobs").iter().map(|job| &job["state"]).collect();
    assert_eq!(states, ["dead", "dead", "dead", "dead", "retrying", "retrying"]);
    let retry =
        api.post("/api/v1/bulk", json!({"act": "retry", "filter": format!("state:dead failure:{id}")}));
    assert_eq!(retry.status, 202, "{}", retry.body);
    until_blocking("the dead jobs are retried", TIMEOUT, || (counts(&api, "")[0][2] == 0).then_some(()));
    assert_eq!(summary(&api, "")["counts"], json!({"ready": 4, "retrying": 2, "dead": 1}));
}

#[test]
fn bad_failure_ids_ranges_and_filters_are_refused() {
    let api = ApiServer::with(&[]);
    for (path, status) in [
        ("/api/v1/failures/0123456789abcdef", 404),
        ("/api/v1/failures/0123", 400),
        ("/api/v1/failures?queue=absent", 404),
        ("/api/v1/failures?range_ms=0", 422),
        ("/api/v1/series?range_ms=9999999999999", 422),
        ("/api/v1/jobs/summary?filter=stat:dead", 422),
        ("/api/v1/jobs/summary?cursor=x", 422),
        ("/api/v1/jobs/summary?within_ms=99999999999", 422),
        ("/?range=2h", 422),
        ("/queues?sort=colour", 422),
    ] {
        let answer = api.ask("GET", path, &Value::Null);
        assert_eq!(answer.status, status, "{path}: {}", answer.body);
    }
}

#[test]
fn search_counts_all_matches_and_lists_each_once_newest_first() {
    let api = ApiServer::with(&[]);
    for batch in 0..12 {
        let job = |n: u32| json!({"queue": format!("q{}", batch % 3), "kind": "k", "payload": {"rare": n % 100 == 7}});
        assert_eq!(api.post("/api/v1/jobs/batch", (0..1_000).map(job).collect()).status, 201);
    }
    let (mut times, mut ids, mut cursor) = (Vec::new(), BTreeSet::new(), String::new());
    for _ in 0..3 {
        let page = summary(&api, &format!("filter=args.rare:true{cursor}"));
        assert_eq!((&page["counts"], &page["scan"]["scanned"]), (&json!({"ready": 120}), &json!(12_000)));
        for job in page["jobs"].as_array().expect("jobs") {
            times.push(job["enqueued_at"].as_u64());
            ids.insert(job["id"].to_string());
        }
        cursor = page["next"].as_str().map(|next| format!("&cursor={next}")).unwrap_or_default();
    }
    assert!(times.is_sorted_by(|newer, older| newer >= older), "{times:?}");
    assert_eq!((times.len(), ids.len(), cursor.as_str()), (120, 120, ""));
}

#[test]
fn alerts_name_a_new_failure_a_paused_queue_and_a_mistyped_routing_key() {
    let api = ApiServer::with(&[]);
    api.failed("hooks", "hook", "KeyError: 'email'", "dead");
    api.enqueue(json!({"queue": "mail", "kind": "k"}));
    api.post("/api/v1/queues/mail/pause", Value::Null);
    api.post("/api/v1/publish/ordrs.created", json!(1));
    let alerts = until_blocking("three alerts", TIMEOUT, || {
        api.get("/api/v1/alerts").as_array().filter(|alerts| alerts.len() == 3).cloned()
    });
    let of = |code: &str| {
        alerts.iter().find(|alert| alert["code"] == code).unwrap_or_else(|| panic!("{alerts:?}"))
    };
    assert_eq!(of("paused")["queue"], "mail");
    assert_eq!(of("failure")["failure"], api.get("/api/v1/failures")["failures"][0]["id"]);
    assert!(of("unrouted")["text"].to_string().contains("ordrs.created"), "{alerts:?}");
    assert!(api.page("/exchanges").contains("<code><bdi>ordrs.created</bdi></code>"));
}

#[test]
fn many_similar_failures_are_folded_into_one_row() {
    let api = ApiServer::with(&[]);
    for name in ["ada", "grace", "edsger", "barbara", "alan", "niklaus"] {
        api.failed("a", "greet", &format!("LookupError: user {name} not found"), "dead");
    }
    let page = api.page("/failures");
    assert!(page.contains("with 6 different messages") && page.matches("<tbody").count() == 1, "{page}");
}

#[test]
fn large_failure_is_listed_with_its_exact_count_after_a_thousand_small_ones() {
    let api = ApiServer::with(&[]);
    let word =
        |n: u32| n.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect::<String>();
    for batch in 0..12 {
        let queue = if batch < 11 { "a" } else { "z" };
        api.post("/api/v1/jobs/batch", Value::Array(vec![json!({"queue": queue, "kind": "k"}); 100]));
        let jobs = api.fetch(json!({"queues": [queue], "count": 100}))["jobs"].clone();
        let report = |(n, job): (u32, &Value)| {
            let error =
                if batch < 11 { format!("user {} not found", word(n)) } else { "the big one".to_owned() };
            json!({"id": job["id"], "lease": job["lease"], "fail": {"outcome": "dead", "error": error}})
        };
        let reports: Value = (batch * 100..).zip(jobs.as_array().expect("jobs")).map(report).collect();
        assert_eq!(api.post("/api/v1/reports", json!({ "reports": reports })).status, 200);
    }
    assert_eq!(counts(&api, "")[0], json!(["k", "the big one", 100, 0]));
    assert_eq!(api.get("/api/v1/failures?within_ms=60000")["unlisted_jobs"], 101);
}

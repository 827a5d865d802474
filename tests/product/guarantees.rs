//! Asserts figures and exceptions of `docs/reference/guarantees.md`. The figures are literals, so that a
//! changed limit fails here until the page is changed too.

use serde_json::{Value, json};
use windlass_core::{horizon, limits};
use windlass_tests::api::text;

use crate::workflows::ApiServer;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;

/// The unit tests of these rules use a simulated clock, but name the constants instead of their values.
#[test]
fn fail_over_and_held_deletions_use_the_documented_times() {
    assert_eq!([limits::DEAD_SILENCE_MS, limits::SILENCE_MS, limits::TURN_MS], [800, 3_000, 400]);
    assert_eq!([horizon::STEP_MS_MAX, horizon::HOLD_MS], [DAY_MS, DAY_MS]);
}

#[test]
fn default_lease_is_eight_seconds() {
    let api = ApiServer::new();
    api.ok("POST /jobs", &json!({"kind": "k"}));
    assert_eq!(api.ok("POST /fetch", &json!({"wait_ms": 0}))["lease_ms"], 8_000);
}

#[test]
fn job_with_one_attempt_survives_a_crashed_worker_only_with_redeliver() {
    let api = ApiServer::new();
    for (redeliver, state) in [(false, "dead"), (true, "ready")] {
        let job = api.ok("POST /jobs", &json!({"kind": "k", "max_attempts": 1, "redeliver": redeliver}));
        let fetched = api.ok("POST /fetch", &json!({"wait_ms": 0, "lease_ms": 60 * MINUTE_MS}));
        api.ok(&format!("POST /workers/{}/lost", text(&fetched["worker"])), &json!({"reason": "signal 11"}));
        api.until(&format!("/jobs/{}", text(&job["id"])), |view| view["state"] == state);
    }
}

#[test]
fn lost_worker_uses_no_attempt_of_a_job_from_any_source() {
    for (request, body, attempts) in [
        ("POST /jobs", json!({"kind": "k"}), 0),
        ("POST /jobs", json!({"kind": "k", "redeliver": false}), 1),
        ("POST /jobs/batch", json!([{"kind": "k", "max_attempts": 2}]), 0),
        ("PUT /schedules/s", json!({"kind": "k", "every_ms": 60 * MINUTE_MS}), 0),
        ("PUT /schedules/s", json!({"kind": "k", "every_ms": 60 * MINUTE_MS, "redeliver": false}), 1),
        ("POST /workflows", json!({"nodes": {"a": {"kind": "k"}}}), 0),
        ("POST /messages/news", json!({"kind": "k"}), 0),
        ("POST /messages/news", json!({"kind": "k", "redeliver": false}), 1),
    ] {
        let api = ApiServer::new();
        api.ok("PUT /subscriptions/default", &json!({"topics": ["news"]}));
        api.ok(request, &body);
        if request.contains("schedules") {
            api.ok("POST /schedules/s/trigger", &json!({}));
        }
        let fetched = api.ok("POST /fetch", &json!({"wait_ms": 30_000, "lease_ms": 60 * MINUTE_MS}));
        api.ok(&format!("POST /workers/{}/lost", text(&fetched["worker"])), &json!({"reason": "signal 11"}));
        let path = format!("/jobs/{}", text(&fetched["jobs"][0]["id"]));
        let job = api.until(&path, |view| view["crashes"] == 1);
        assert_eq!(job["attempt"], attempts, "{request} {body}");
        assert_eq!(job.to_string().contains("redeliver"), attempts == 1, "{job}");
        assert!(!fetched.to_string().contains("redeliver"), "{fetched}");
    }
}

#[test]
fn copy_keeps_the_rule_for_lost_workers_unless_it_is_changed() {
    for (redeliver, changes, attempts) in [
        (true, json!({}), 0),
        (false, json!({}), 1),
        (false, json!({"headers": {"tenant": "a"}, "max_attempts": 5}), 1),
        (false, json!({"redeliver": true}), 0),
    ] {
        let api = ApiServer::new();
        let original =
            api.ok("POST /jobs", &json!({"kind": "k", "delay_ms": 600 * MINUTE_MS, "redeliver": redeliver}));
        let copy =
            api.ok(&format!("POST /jobs/{}/copy", text(&original["id"])), &json!({"changes": changes}));
        let fetched = api.ok("POST /fetch", &json!({"wait_ms": 30_000, "lease_ms": 60 * MINUTE_MS}));
        api.ok(&format!("POST /workers/{}/lost", text(&fetched["worker"])), &json!({"reason": "signal 11"}));
        let job = api.until(&format!("/jobs/{}", text(&copy["id"])), |view| view["crashes"] == 1);
        assert_eq!(job["redeliver"] == false, attempts == 1, "{job}");
        assert!(!job["headers"].to_string().contains("redeliver"), "{job}");
        assert_eq!(job["attempt"], attempts, "{redeliver} {changes}");
    }
}

/// Enqueues `count` jobs in one request, of which ten are due in each millisecond. Returns the longest time
/// in milliseconds between a job's due time and its delivery.
fn largest_lateness_ms(count: u64) -> u64 {
    let api = ApiServer::new();
    let job = |due_ms: u64| json!({"kind": "k", "delay_ms": due_ms, "payload": due_ms});
    let jobs: Value = (0..count).map(|n| job(MINUTE_MS + n / 10)).collect();
    api.ok("POST /jobs/batch", &json!({"jobs": jobs}));
    api.advance(MINUTE_MS - 1);
    let (mut delivered, mut largest_ms) = (0_u64, 0_u64);
    for now_ms in (MINUTE_MS - 1)..(MINUTE_MS + 60) {
        loop {
            let fetched = api.fetch(json!({"wait_ms": 0, "count": 100}));
            if fetched.is_empty() {
                break;
            }
            for leased in fetched {
                let due_ms = leased.payload().as_u64().expect("the payload is the due time");
                assert!(due_ms <= now_ms, "a job that is due at {due_ms} was delivered at {now_ms}");
                largest_ms = largest_ms.max(now_ms - due_ms);
                delivered += 1;
            }
        }
        api.advance(1);
    }
    assert_eq!(delivered, count);
    largest_ms
}

#[test]
fn delayed_jobs_of_a_small_request_are_ready_exactly_when_they_are_due() {
    assert_eq!(largest_lateness_ms(255), 0);
}

#[test]
fn due_times_of_a_large_request_are_rounded_up_by_at_most_20_ms() {
    assert_eq!(largest_lateness_ms(256), 20);
}

#[test]
fn wait_without_a_timeout_lasts_until_its_signal() {
    let api = ApiServer::new();
    let job = api.running_job("k", json!({}));
    job.wait("go", None);
    api.advance(365 * DAY_MS);
    assert!(api.fetch(json!({"wait_ms": 0})).is_empty());
    job.signal("go", &json!(1));
    assert_eq!(api.take("k").path(), job.path());
}

//! Tests the rules of steps and signals that the server enforces.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::{DAY_MS, HOUR_MS, MIB, Site, assert_mentions};

fn running() -> (Site, Leased) {
    let site = Site::new();
    let job = site.running_job("onboard", json!({}));
    (site, job)
}

#[test]
fn saved_value_is_there_in_the_next_run() {
    let (site, job) = running();
    assert_eq!((job.header("windlass-steps"), job.steps()), (None, json!({})));
    job.save("account", json!({"id": 7}));
    job.report("fail", json!({"error": "busy", "retry_in_ms": 0}));
    let job = site.take("onboard");
    assert!(job.job["headers"].to_string().contains("windlass-steps"), "{}", job.job);
    assert_eq!(job.steps(), json!({"account": ["saved", {"id": 7}]}));
}

#[test]
fn saving_again_replaces_the_value() {
    let (_site, job) = running();
    job.save("cursor", json!(1));
    job.save("cursor", json!(2));
    assert_eq!(job.steps(), json!({"cursor": ["saved", 2]}));
}

#[test]
fn steps_are_listed_in_pages() {
    let (site, job) = running();
    ["b", "a%2F1", "c"].iter().for_each(|name| job.save(name, Value::Null));
    let first = site.get(&format!("{}/steps?limit=2", job.path()));
    let second = site.get(&format!("{}/steps?limit=2&cursor={}", job.path(), text(&first["next"])));
    assert_eq!(
        [&first["steps"][0], &first["steps"][1], &second["steps"][0]].map(|step| &step["name"]),
        ["a/1", "b", "c"]
    );
    assert_eq!(second["next"], Value::Null);
}

#[test]
fn ended_lease_can_neither_save_nor_wait() {
    let (site, old) = running();
    old.report("release", json!({}));
    let new = site.take("onboard");
    site.refused(&format!("PUT {}/steps/a", old.path()), &old.with_lease(json!({"value": 1})), "stale_lease");
    site.refused(&format!("POST {}/steps/b/wait", old.path()), &old.with_lease(json!({})), "stale_lease");
    assert_eq!((new.steps(), &new.view()["state"]), (json!({}), &json!("running")));
}

#[test]
fn name_has_up_to_128_bytes_and_a_value_up_to_4_mib() {
    let (site, job) = running();
    let save = |name: &str, bytes: usize| {
        // The quotes are part of the value.
        let body = job.with_lease(json!({"value": "x".repeat(bytes - 2)}));
        site.answer(&format!("PUT {}/steps/{name}", job.path()), &body).status
    };
    assert_eq!([save(&"n".repeat(128), 2), save("large", 4 * MIB)], [200; 2]);
    assert_eq!([save(&"n".repeat(129), 2), save("a%0Ab", 2)], [422; 2]);
    assert!([413, 422].contains(&save("larger", 4 * MIB + 1)));
    assert_eq!(text(&job.steps()["large"][1]).len(), 4 * MIB - 2);
}

#[test]
fn suspended_job_is_scheduled_has_no_lease_and_says_what_it_waits_for() {
    let (site, job) = running();
    assert_eq!(job.wait("confirmed", None)["state"], "suspended");
    assert_eq!(job.view()["state"], "scheduled");
    assert_mentions(text(&job.view()["reason"]), &["confirmed"]);
    assert_eq!(job.header("windlass-steps").as_deref(), Some("confirmed"));
    site.refused(&format!("POST {}/ack", job.path()), &job.with_lease(json!({})), "stale_lease");
    site.advance(3_000 * DAY_MS);
    assert_eq!(job.view()["state"], "scheduled", "a wait without a timeout has no deadline");
}

#[test]
fn signal_wakes_the_job_that_waits_for_its_name() {
    let (site, job) = running();
    job.wait("confirmed", Some(DAY_MS));
    job.signal("other", &json!(0));
    assert_eq!(job.view()["state"], "scheduled");
    assert!(!job.signal("confirmed", &json!({"by": "ada"})));
    let step = site.take("onboard").wait("confirmed", Some(DAY_MS));
    assert_eq!([&step["state"], &step["value"]], [&json!("signalled"), &json!({"by": "ada"})]);
    assert_eq!(job.view()["state"], "running");
}

#[test]
fn first_wait_fixes_the_deadline() {
    let (site, job) = running();
    let deadline = job.wait("confirmed", Some(2 * HOUR_MS))["deadline"].clone();
    site.advance(HOUR_MS);
    site.post(&format!("{}/retry", job.path()));
    let again = site.take("onboard").wait("confirmed", Some(DAY_MS));
    assert_eq!([&again["state"], &again["deadline"]], [&json!("suspended"), &deadline]);
    site.advance(HOUR_MS - 1);
    assert_eq!(job.view()["state"], "scheduled");
    site.advance(1);
    assert_eq!(site.take("onboard").wait("confirmed", Some(DAY_MS))["state"], "timed_out");
}

#[test]
fn timeout_of_zero_answers_at_once() {
    let (_site, job) = running();
    assert_eq!(job.wait("confirmed", Some(0))["state"], "timed_out");
    job.ack(Value::Null);
}

#[test]
fn suspended_job_counts_for_no_limit() {
    let site = Site::new();
    site.ok("PUT /queues/default/limits", &json!({"at_once": 1}));
    site.ok("PUT /queues/default/groups", &json!({"groups": "*", "at_once": 1}));
    site.running_job("first", json!({"group": "g"})).wait("confirmed", None);
    site.running_job("second", json!({"group": "g"})).ack(Value::Null);
}

#[test]
fn suspended_job_keeps_its_place_in_an_ordered_group() {
    let site = Site::new();
    site.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true}));
    let first = site.running_job("post", json!({"group": "ledger", "payload": 1}));
    site.ok("POST /jobs", &json!({"kind": "post", "group": "ledger", "payload": 2}));
    first.wait("approved", None);
    let other = site.running_job("post", json!({"group": "other", "payload": 3}));
    assert_eq!(other.payload(), 3);
    assert!(site.fetch(json!({"wait_ms": 100})).is_empty(), "the second job has overtaken the first");
    first.signal("approved", &Value::Null);
    let first = site.take("post");
    assert_eq!(first.payload(), 1);
    first.ack(Value::Null);
    assert_eq!(site.take("post").payload(), 2);
}

#[test]
fn suspension_resets_attempts_and_crashes_and_removes_the_expiry() {
    let site = Site::new();
    site.ok(
        "POST /jobs",
        &json!({"kind": "onboard", "max_attempts": 3, "expires_in_ms": HOUR_MS, "timeout_ms": HOUR_MS}),
    );
    let lost = site.ok("POST /fetch", &json!({"lease_ms": 1_000}));
    site.until(&format!("/jobs/{}", text(&lost["jobs"][0]["id"])), |job| job["crashes"] == 1);
    site.take("onboard").report("fail", json!({"error": "busy", "retry_in_ms": 0}));
    let job = site.take("onboard");
    job.wait("nap", Some(DAY_MS));
    assert_eq!(job.view()["state"], "scheduled");
    site.advance(DAY_MS);
    let view = site.take("onboard").view();
    let fields = ["attempt", "crashes", "expires_at", "timeout_ms"].map(|key| view[key].clone());
    assert_eq!(json!(fields), json!([1, 0, null, HOUR_MS]));
}

#[test]
fn signal_before_the_wait_is_kept_and_its_first_value_stays() {
    let site = Site::new();
    let id = site.ok("POST /jobs", &json!({"kind": "onboard"}))["id"].clone();
    let signal = format!("POST /jobs/{}/signals/confirmed", text(&id));
    assert_eq!(site.ok(&signal, &json!("first")), json!({"duplicate": false}));
    assert_eq!(site.ok(&signal, &json!("second")), json!({"duplicate": true}));
    let job = site.take("onboard");
    assert!(job.job["headers"].to_string().contains("windlass-steps"), "{}", job.job);
    assert_eq!(job.wait("confirmed", None)["value"], "first");
    job.ack(Value::Null);
}

#[test]
fn signal_after_the_timeout_or_the_end_of_the_job_is_refused() {
    let (site, job) = running();
    let refuse =
        |name: &str| site.refused(&format!("POST {}/signals/{name}", job.path()), &json!(1), "conflict");
    job.wait("late", Some(HOUR_MS));
    site.advance(2 * HOUR_MS);
    refuse("late");
    let again = site.take("onboard");
    assert_eq!(again.wait("late", Some(HOUR_MS))["state"], "timed_out");
    refuse("late");
    again.ack(Value::Null);
    refuse("other");
}

#[test]
fn signal_shortens_no_backoff_and_no_delay() {
    let (site, job) = running();
    job.wait("confirmed", None);
    site.post(&format!("{}/retry", job.path()));
    site.take("onboard").report("fail", json!({"error": "busy", "retry_in_ms": HOUR_MS}));
    job.signal("confirmed", &Value::Null);
    assert_eq!(job.view()["state"], "retrying");
    let snoozed = site.running_job("other", json!({}));
    snoozed.wait("confirmed", None);
    site.post(&format!("{}/retry", snoozed.path()));
    site.take("other").report("snooze", json!({"delay_ms": HOUR_MS}));
    snoozed.signal("confirmed", &Value::Null);
    assert_eq!(snoozed.view()["state"], "scheduled");
}

#[test]
fn dead_job_keeps_its_steps_for_a_retry() {
    let (site, job) = running();
    job.save("account", json!(7));
    job.die("broken");
    site.catch_up();
    site.post(&format!("{}/retry", job.path()));
    assert_eq!(site.take("onboard").steps(), json!({"account": ["saved", 7]}));
}

#[test]
fn cancelled_job_with_steps_cannot_be_retried() {
    let site = Site::new();
    for options in [json!({}), json!({"retention_ms": DAY_MS})] {
        let job = site.running_job("onboard", options);
        job.save("account", json!(7));
        job.wait("confirmed", None);
        site.post(&format!("{}/cancel", job.path()));
        assert_mentions(
            &site.refused(&format!("POST {}/retry", job.path()), &Value::Null, "conflict"),
            &["steps"],
        );
    }
}

#[test]
fn new_job_with_the_id_of_a_deleted_job_does_not_get_its_steps() {
    let site = Site::new();
    let options = json!({"id": "5f0c2f0e-0d3a-4f6e-9a51-0d6f0f3a7b11"});
    let old = site.running_job("onboard", options.clone());
    old.save("account", json!("old"));
    old.signal("confirmed", &Value::Null);
    old.die("broken");
    site.ok(&format!("DELETE {}", old.path()), &Value::Null);
    site.advance(30 * DAY_MS);
    let new = site.running_job("onboard", options);
    new.save("other", json!("new"));
    site.catch_up();
    assert_eq!(new.steps(), json!({"other": ["saved", "new"]}));
}

#[test]
fn suspended_node_keeps_its_workflow_running() {
    let site = Site::new();
    site.start("w", json!({"approve": {}, "ship": {"after": ["approve"]}}));
    let job = site.take("approve");
    job.wait("approved", None);
    site.catch_up();
    assert_eq!(super::states(&site.get("/workflows/w"), ["approve", "ship"]), ["running", "held"]);
    job.signal("approved", &json!("ada"));
    let job = site.take("approve");
    job.ack(job.wait("approved", None)["value"].clone());
    assert_eq!(site.take("ship").payload(), "ada");
}

#[test]
fn wrong_signal_of_a_dead_job_can_be_replaced() {
    let (site, job) = running();
    let replace = |name: &str| format!("POST {}/signals/{name}?replace=true", job.path());
    job.signal("count", &json!("three"));
    site.refused(&replace("count"), &json!(3), "conflict");
    job.die("not a number");
    site.refused(&replace("other"), &json!(3), "conflict");
    site.ok(&replace("count"), &json!(3));
    site.post(&format!("{}/retry", job.path()));
    assert_eq!(site.take("onboard").wait("count", None)["value"], 3);
}

#[test]
fn newer_request_with_the_same_unique_key_does_not_inherit_the_steps_of_a_suspended_job() {
    for (unique, old_state) in [
        (json!({"key": "k", "on_conflict": "replace"}), "cancelled"),
        (json!({"key": "k", "on_conflict": "debounce", "until": "start"}), "cancelled"),
        (json!({"key": "k", "until": "start"}), "scheduled"),
    ] {
        let site = Site::new();
        let old = site.running_job("sync", json!({"payload": "old", "unique": unique}));
        old.save("effect", json!("old"));
        old.wait("confirmed", None);
        site.ok("POST /jobs", &json!({"kind": "sync", "payload": "new", "unique": unique}));
        let new = site.take("sync");
        assert_eq!((new.payload(), new.steps()), (&json!("new"), json!({})), "{unique}");
        assert_eq!(old.view()["state"], old_state, "{unique}");
    }
}

#[test]
fn request_with_rerun_waits_for_a_suspended_job_and_says_so() {
    let (site, unique) = (Site::new(), json!({"key": "k", "rerun": true}));
    let old = site.running_job("sync", json!({"payload": "old", "unique": unique}));
    old.wait("confirmed", None);
    let new = site.ok("POST /jobs", &json!({"kind": "sync", "payload": "new", "unique": unique}));
    assert!(site.fetch(json!({"wait_ms": 0})).is_empty());
    let waiting = site.get(&format!("/jobs/{}", text(&new["id"])));
    assert_mentions(text(&waiting["reason"]), &[text(&old.job["id"])]);
    old.signal("confirmed", &json!(1));
    site.take("sync").ack(Value::Null);
    site.advance(1_000);
    let new = site.take("sync");
    assert_eq!((new.payload(), new.steps()), (&json!("new"), json!({})));
}

#[test]
fn suspended_job_keeps_its_unique_key_until_its_end() {
    let site = Site::new();
    let job = site.running_job("sync", json!({"unique": {"key": "k"}}));
    job.wait("confirmed", None);
    let again = site.ok("POST /jobs", &json!({"kind": "sync", "unique": {"key": "k"}}));
    assert_eq!(again["duplicate_of"], job.job["id"]);
}

#[test]
fn wait_without_a_timeout_is_explained_without_a_due_time() {
    let site = Site::new();
    site.start("w", json!({"a": {}}));
    site.take("a").wait("ok", None);
    assert_eq!(
        site.get("/workflows/w")["nodes"][0]["reason"],
        "its job is scheduled: suspended at the wait \"ok\""
    );
}

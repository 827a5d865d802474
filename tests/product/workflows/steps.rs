//! Tests the rules of steps and signals that the server enforces.

use serde_json::{Value, json};
use windlass_tests::api::{Leased, text};

use super::{ApiServer, DAY_MS, HOUR_MS, MIB, assert_mentions};

fn running() -> (ApiServer, Leased) {
    let api = ApiServer::new();
    let job = api.running_job("onboard", json!({}));
    (api, job)
}

#[test]
fn saved_value_is_there_in_the_next_run() {
    let (api, job) = running();
    assert_eq!((job.header("windlass-steps"), job.steps()), (None, json!({})));
    job.save("account", json!({"id": 7}));
    job.report("fail", json!({"error": "busy", "retry_in_ms": 0}));
    let job = api.take("onboard");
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
    let (api, job) = running();
    ["b", "a%2F1", "c"].iter().for_each(|name| job.save(name, Value::Null));
    let first = api.get(&format!("{}/steps?limit=2", job.path()));
    let second = api.get(&format!("{}/steps?limit=2&cursor={}", job.path(), text(&first["next"])));
    assert_eq!(
        [&first["steps"][0], &first["steps"][1], &second["steps"][0]].map(|step| &step["name"]),
        ["a/1", "b", "c"]
    );
    assert_eq!(second["next"], Value::Null);
}

#[test]
fn ended_lease_can_neither_save_nor_wait() {
    let (api, old) = running();
    old.report("release", json!({}));
    let new = api.take("onboard");
    api.refused(&format!("PUT {}/steps/a", old.path()), &old.with_lease(json!({"value": 1})), "stale_lease");
    api.refused(&format!("POST {}/steps/b/wait", old.path()), &old.with_lease(json!({})), "stale_lease");
    assert_eq!((new.steps(), &new.view()["state"]), (json!({}), &json!("running")));
}

#[test]
fn name_has_up_to_128_bytes_and_a_value_up_to_4_mib() {
    let (api, job) = running();
    let save = |name: &str, bytes: usize| {
        // The quotes are part of the value.
        let body = job.with_lease(json!({"value": "x".repeat(bytes - 2)}));
        api.answer(&format!("PUT {}/steps/{name}", job.path()), &body).status
    };
    assert_eq!([save(&"n".repeat(128), 2), save("large", 4 * MIB)], [200; 2]);
    assert_eq!([save(&"n".repeat(129), 2), save("a%0Ab", 2)], [422; 2]);
    assert!([413, 422].contains(&save("larger", 4 * MIB + 1)));
    assert_eq!(text(&job.steps()["large"][1]).len(), 4 * MIB - 2);
}

#[test]
fn suspended_job_is_scheduled_has_no_lease_and_says_what_it_waits_for() {
    let (api, job) = running();
    assert_eq!(job.wait("confirmed", None)["state"], "suspended");
    assert_eq!(job.view()["state"], "scheduled");
    assert_mentions(text(&job.view()["reason"]), &["confirmed"]);
    assert_eq!(job.header("windlass-steps").as_deref(), Some("confirmed"));
    api.refused(&format!("POST {}/ack", job.path()), &job.with_lease(json!({})), "stale_lease");
    api.advance(3_000 * DAY_MS);
    assert_eq!(job.view()["state"], "scheduled", "a wait without a timeout has no deadline");
}

#[test]
fn signal_wakes_the_job_that_waits_for_its_name() {
    let (api, job) = running();
    job.wait("confirmed", Some(DAY_MS));
    job.signal("other", &json!(0));
    assert_eq!(job.view()["state"], "scheduled");
    assert!(!job.signal("confirmed", &json!({"by": "ada"})));
    let step = api.take("onboard").wait("confirmed", Some(DAY_MS));
    assert_eq!([&step["state"], &step["value"]], [&json!("signalled"), &json!({"by": "ada"})]);
    assert_eq!(job.view()["state"], "running");
}

#[test]
fn first_wait_fixes_the_deadline() {
    let (api, job) = running();
    let deadline = job.wait("confirmed", Some(2 * HOUR_MS))["deadline"].clone();
    api.advance(HOUR_MS);
    api.post(&format!("{}/retry", job.path()));
    let again = api.take("onboard").wait("confirmed", Some(DAY_MS));
    assert_eq!([&again["state"], &again["deadline"]], [&json!("suspended"), &deadline]);
    api.advance(HOUR_MS - 1);
    assert_eq!(job.view()["state"], "scheduled");
    api.advance(1);
    assert_eq!(api.take("onboard").wait("confirmed", Some(DAY_MS))["state"], "timed_out");
}

#[test]
fn timeout_of_zero_answers_at_once() {
    let (_site, job) = running();
    assert_eq!(job.wait("confirmed", Some(0))["state"], "timed_out");
    job.ack(Value::Null);
}

#[test]
fn suspended_job_counts_for_no_limit() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/limits", &json!({"at_once": 1}));
    api.ok("PUT /queues/default/groups", &json!({"groups": "*", "at_once": 1}));
    api.running_job("first", json!({"group": "g"})).wait("confirmed", None);
    api.running_job("second", json!({"group": "g"})).ack(Value::Null);
}

#[test]
fn suspended_job_keeps_its_place_in_an_ordered_group() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/groups", &json!({"groups": "*", "in_order": true}));
    let first = api.running_job("post", json!({"group": "ledger", "payload": 1}));
    api.ok("POST /jobs", &json!({"kind": "post", "group": "ledger", "payload": 2}));
    first.wait("approved", None);
    let other = api.running_job("post", json!({"group": "other", "payload": 3}));
    assert_eq!(other.payload(), 3);
    assert!(api.fetch(json!({"wait_ms": 100})).is_empty(), "the second job has overtaken the first");
    first.signal("approved", &Value::Null);
    let first = api.take("post");
    assert_eq!(first.payload(), 1);
    first.ack(Value::Null);
    assert_eq!(api.take("post").payload(), 2);
}

#[test]
fn suspension_resets_attempts_and_crashes_and_removes_the_expiry() {
    let api = ApiServer::new();
    api.ok(
        "POST /jobs",
        &json!({"kind": "onboard", "max_attempts": 3, "expires_in_ms": HOUR_MS, "timeout_ms": HOUR_MS}),
    );
    let lost = api.ok("POST /fetch", &json!({"lease_ms": 1_000}));
    api.until(&format!("/jobs/{}", text(&lost["jobs"][0]["id"])), |job| job["crashes"] == 1);
    api.take("onboard").report("fail", json!({"error": "busy", "retry_in_ms": 0}));
    let job = api.take("onboard");
    job.wait("nap", Some(DAY_MS));
    assert_eq!(job.view()["state"], "scheduled");
    api.advance(DAY_MS);
    let view = api.take("onboard").view();
    let fields = ["attempt", "crashes", "expires_at", "timeout_ms"].map(|key| view[key].clone());
    assert_eq!(json!(fields), json!([1, 0, null, HOUR_MS]));
}

#[test]
fn signal_before_the_wait_is_kept_and_its_first_value_stays() {
    let api = ApiServer::new();
    let id = api.ok("POST /jobs", &json!({"kind": "onboard"}))["id"].clone();
    let signal = format!("POST /jobs/{}/signals/confirmed", text(&id));
    assert_eq!(api.ok(&signal, &json!("first")), json!({"duplicate": false}));
    assert_eq!(api.ok(&signal, &json!("second")), json!({"duplicate": true}));
    let job = api.take("onboard");
    assert!(job.job["headers"].to_string().contains("windlass-steps"), "{}", job.job);
    assert_eq!(job.wait("confirmed", None)["value"], "first");
    job.ack(Value::Null);
}

#[test]
fn signal_after_the_timeout_or_the_end_of_the_job_is_refused() {
    let (api, job) = running();
    let refuse =
        |name: &str| api.refused(&format!("POST {}/signals/{name}", job.path()), &json!(1), "conflict");
    job.wait("late", Some(HOUR_MS));
    api.advance(2 * HOUR_MS);
    refuse("late");
    let again = api.take("onboard");
    assert_eq!(again.wait("late", Some(HOUR_MS))["state"], "timed_out");
    refuse("late");
    again.ack(Value::Null);
    refuse("other");
}

#[test]
fn signal_shortens_no_backoff_and_no_delay() {
    let (api, job) = running();
    job.wait("confirmed", None);
    api.post(&format!("{}/retry", job.path()));
    api.take("onboard").report("fail", json!({"error": "busy", "retry_in_ms": HOUR_MS}));
    job.signal("confirmed", &Value::Null);
    assert_eq!(job.view()["state"], "retrying");
    let snoozed = api.running_job("other", json!({}));
    snoozed.wait("confirmed", None);
    api.post(&format!("{}/retry", snoozed.path()));
    api.take("other").report("snooze", json!({"delay_ms": HOUR_MS}));
    snoozed.signal("confirmed", &Value::Null);
    assert_eq!(snoozed.view()["state"], "scheduled");
}

#[test]
fn dead_job_keeps_its_steps_for_a_retry() {
    let (api, job) = running();
    job.save("account", json!(7));
    job.die("broken");
    api.catch_up();
    api.post(&format!("{}/retry", job.path()));
    assert_eq!(api.take("onboard").steps(), json!({"account": ["saved", 7]}));
}

#[test]
fn cancelled_job_with_steps_cannot_be_retried() {
    let api = ApiServer::new();
    for options in [json!({}), json!({"retention_ms": DAY_MS})] {
        let job = api.running_job("onboard", options);
        job.save("account", json!(7));
        job.wait("confirmed", None);
        api.post(&format!("{}/cancel", job.path()));
        assert_mentions(
            &api.refused(&format!("POST {}/retry", job.path()), &Value::Null, "conflict"),
            &["steps"],
        );
    }
}

#[test]
fn new_job_with_the_id_of_a_deleted_job_does_not_get_its_steps() {
    let api = ApiServer::new();
    let options = json!({"id": "5f0c2f0e-0d3a-4f6e-9a51-0d6f0f3a7b11"});
    let old = api.running_job("onboard", options.clone());
    old.save("account", json!("old"));
    old.signal("confirmed", &Value::Null);
    old.die("broken");
    api.ok(&format!("DELETE {}", old.path()), &Value::Null);
    api.advance(30 * DAY_MS);
    let new = api.running_job("onboard", options);
    new.save("other", json!("new"));
    api.catch_up();
    assert_eq!(new.steps(), json!({"other": ["saved", "new"]}));
}

#[test]
fn suspended_node_keeps_its_workflow_running() {
    let api = ApiServer::new();
    api.start("w", json!({"approve": {}, "ship": {"after": ["approve"]}}));
    let job = api.take("approve");
    job.wait("approved", None);
    api.catch_up();
    assert_eq!(super::states(&api.get("/workflows/w"), ["approve", "ship"]), ["running", "held"]);
    job.signal("approved", &json!("ada"));
    let job = api.take("approve");
    job.ack(job.wait("approved", None)["value"].clone());
    assert_eq!(api.take("ship").payload(), "ada");
}

#[test]
fn wrong_signal_of_a_dead_job_can_be_replaced() {
    let (api, job) = running();
    let replace = |name: &str| format!("POST {}/signals/{name}?replace=true", job.path());
    job.signal("count", &json!("three"));
    api.refused(&replace("count"), &json!(3), "conflict");
    job.die("not a number");
    api.refused(&replace("other"), &json!(3), "conflict");
    api.ok(&replace("count"), &json!(3));
    api.post(&format!("{}/retry", job.path()));
    assert_eq!(api.take("onboard").wait("count", None)["value"], 3);
}

#[test]
fn newer_request_with_the_same_unique_key_does_not_inherit_the_steps_of_a_suspended_job() {
    for (unique, old_state) in [
        (json!({"key": "k", "on_conflict": "replace"}), "cancelled"),
        (json!({"key": "k", "on_conflict": "debounce", "until": "start"}), "cancelled"),
        (json!({"key": "k", "until": "start"}), "scheduled"),
    ] {
        let api = ApiServer::new();
        let old = api.running_job("sync", json!({"payload": "old", "unique": unique}));
        old.save("effect", json!("old"));
        old.wait("confirmed", None);
        api.ok("POST /jobs", &json!({"kind": "sync", "payload": "new", "unique": unique}));
        let new = api.take("sync");
        assert_eq!((new.payload(), new.steps()), (&json!("new"), json!({})), "{unique}");
        assert_eq!(old.view()["state"], old_state, "{unique}");
    }
}

#[test]
fn request_with_rerun_waits_for_a_suspended_job_and_says_so() {
    let (api, unique) = (ApiServer::new(), json!({"key": "k", "rerun": true}));
    let old = api.running_job("sync", json!({"payload": "old", "unique": unique}));
    old.wait("confirmed", None);
    let new = api.ok("POST /jobs", &json!({"kind": "sync", "payload": "new", "unique": unique}));
    assert!(api.fetch(json!({"wait_ms": 0})).is_empty());
    let waiting = api.get(&format!("/jobs/{}", text(&new["id"])));
    assert_mentions(text(&waiting["reason"]), &[text(&old.job["id"])]);
    old.signal("confirmed", &json!(1));
    api.take("sync").ack(Value::Null);
    api.advance(1_000);
    let new = api.take("sync");
    assert_eq!((new.payload(), new.steps()), (&json!("new"), json!({})));
}

#[test]
fn suspended_job_keeps_its_unique_key_until_its_end() {
    let api = ApiServer::new();
    let job = api.running_job("sync", json!({"unique": {"key": "k"}}));
    job.wait("confirmed", None);
    let again = api.ok("POST /jobs", &json!({"kind": "sync", "unique": {"key": "k"}}));
    assert_eq!(again["duplicate_of"], job.job["id"]);
}

#[test]
fn wait_without_a_timeout_is_explained_without_a_due_time() {
    let api = ApiServer::new();
    api.start("w", json!({"a": {}}));
    api.take("a").wait("ok", None);
    assert_eq!(
        api.get("/workflows/w")["nodes"][0]["reason"],
        "its job is scheduled: suspended at the wait \"ok\""
    );
}

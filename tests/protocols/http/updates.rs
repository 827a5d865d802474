//! Tests updates of waiting jobs, the reset of attempts, lookups by unique key and the unique option `rerun`.

use serde_json::{Value, json};
use windlass_tests::http::send;

use crate::http::support::{ApiServer, now};

#[test]
#[ignore = "long"]
fn job_is_either_updated_before_it_starts_or_the_update_is_refused() {
    let api = ApiServer::open();
    for _ in 0..50 {
        let id = api.enqueue(json!({"kind": "k", "payload": "old"}));
        let (job, status) = std::thread::scope(|scope| {
            let update =
                scope.spawn(|| api.post(&format!("/api/v1/jobs/{id}/update"), json!({"payload": null})));
            (api.take(now()), update.join().expect("the thread does not panic").status)
        });
        let outcome = (status, job.job["payload"].clone());
        assert!([(200, Value::Null), (409, json!("old"))].contains(&outcome), "{outcome:?}");
        assert_eq!(api.post(&format!("/api/v1/jobs/{id}/update"), json!({"priority": 1})).status, 409);
        assert_eq!(api.report(&job, "ack", json!({})).status, 200);
    }
}

#[test]
fn retry_resets_the_attempts_only_on_request() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "max_attempts": 5}));
    let (one, all) = (format!("/api/v1/jobs/{id}/retry"), "/api/v1/queues/default/dead/retry");
    for (path, attempt) in [
        (one.clone(), 1),
        (format!("{one}?reset_attempts=true"), 0),
        (format!("{all}?reset_attempts=true"), 0),
    ] {
        api.report(&api.take(now()), "fail", json!({"outcome": "dead"}));
        assert_eq!(api.post(&format!("{one}?reset_attempts=maybe"), Value::Null).status, 400);
        assert_eq!(api.post(&path, Value::Null).status, 200);
        assert_eq!(api.job(&id)["attempt"], attempt, "{path}");
    }
}

#[test]
fn job_that_is_enqueued_during_a_run_waits_for_that_run_and_is_found_by_its_key() {
    let api = ApiServer::open();
    let job = json!({"kind": "sync", "payload": {"shop": 7}, "unique": {"by": ["shop"], "rerun": true}});
    let find = || api.post("/api/v1/jobs/find", job.clone());
    assert_eq!(find().status, 404);
    let first = api.enqueue(job.clone());
    let running = api.take(now());
    let second = api.enqueue(job.clone());
    assert_eq!(api.post("/api/v1/jobs", job.clone()).json()["duplicate_of"], second);
    assert_eq!(api.fetch(now())["jobs"], json!([]));
    let found = find().json();
    assert_eq!((&found["id"], &found["unique"]["rerun"]), (&json!(second), &json!(true)));
    assert_eq!(found["reason"], format!("job {first} has the same unique key and is still running"));
    api.report(&running, "fail", json!({"error": "no stock"}));
    assert_eq!(api.job(&first)["reason"], format!("replaced by job {second}; last error: no stock"));
    assert_eq!(api.take(json!({"wait_ms": 20_000})).id(), second);
    assert_eq!(api.post("/api/v1/jobs/find", json!({"kind": "sync"})).status, 422);
}

#[test]
fn edit_form_saves_only_the_fields_that_the_user_has_changed() {
    let api = ApiServer::open();
    let id = api.enqueue(json!({"kind": "k", "payload": "<b>", "priority": 1}));
    let edit = format!("/jobs/{id}/edit?queue=default");
    assert!(api.page(&format!("/jobs/{id}")).contains(&edit));
    assert!(!api.page(&edit).contains("\"<b>"), "the payload is escaped");
    api.post(&format!("/api/v1/jobs/{id}/update"), json!({"priority": 2}));
    let submit = |form: &str| {
        let headers = [("Content-Type", "application/x-www-form-urlencoded")];
        send(api.server.http, "POST", &edit, &headers, form.as_bytes()).expect("a response").status
    };
    assert_eq!(submit("payload=%7B&old_payload=1"), 422);
    assert_eq!(submit("priority=1&old_priority=1&payload=8&old_payload=%22%3Cb%3E%22&delay_s=600"), 303);
    let job = api.job(&id);
    assert_eq!(json!([job["priority"], job["payload"], job["state"]]), json!([2, 8, "scheduled"]));
}

//! Tests `Idempotency-Key` and unique keys. A repeated request creates no second job, even after a restart.

use serde_json::{Value, json};
use windlass_tests::http::{Answer, send};
use windlass_worker::Job;

use crate::http::support::ApiServer;

fn enqueue(api: &ApiServer, path: &str, key: &str, body: &Value) -> Answer {
    let headers = [("Idempotency-Key", key)];
    send(api.server.http, "POST", path, &headers, body.to_string().as_bytes()).expect("the server responds")
}

#[test]
fn repeated_request_with_an_idempotency_key_creates_one_job() {
    let mut api = ApiServer::open();
    let body = json!({"kind": "charge", "payload": {"cents": 100}});
    let first = enqueue(&api, "/api/v1/jobs", "\"order-17\"", &body);
    assert_eq!(first.status, 201, "{}", first.body);
    let id = first.json()["id"].clone();
    let same = Job::new("charge", &100)
        .expect("JSON")
        .idempotency_key("order-17")
        .given_id()
        .expect("the key determines an id");
    assert_eq!(id, same.to_string(), "the Rust library derives a different id from the key");
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server restarts");
    let again = enqueue(&api, "/api/v1/jobs", "order-17", &body);
    assert_eq!((again.status, &again.json()["duplicate_of"]), (200, &id));
    let other = enqueue(&api, "/api/v1/jobs", "order-18", &body);
    assert_eq!(other.status, 201);
    let changed =
        enqueue(&api, "/api/v1/jobs", "order-17", &json!({"kind": "charge", "payload": {"cents": 1}}));
    assert_eq!((changed.status, &changed.json()["code"]), (422, &json!("idempotency_key_reused")));
    assert_eq!(api.get("/api/v1/jobs")["jobs"].as_array().map(Vec::len), Some(2));
}

#[test]
fn idempotency_key_covers_a_whole_batch_and_cannot_be_combined_with_a_job_id() {
    let api = ApiServer::open();
    let body = json!([{"kind": "a"}, {"kind": "b"}]);
    assert_eq!(enqueue(&api, "/api/v1/jobs/batch", "k", &body).status, 201);
    assert_eq!(enqueue(&api, "/api/v1/jobs/batch", "k", &body).status, 200);
    let reused = enqueue(&api, "/api/v1/jobs/batch", "k", &json!([{"kind": "z"}]));
    assert_eq!(reused.status, 422);
    assert_eq!(api.get("/api/v1/jobs")["jobs"].as_array().map(Vec::len), Some(2));
    let both = json!({"kind": "a", "id": "01890a5d-ac96-774b-bcce-b302099a8057"});
    assert_eq!(enqueue(&api, "/api/v1/jobs", "k", &both).status, 422);
    assert_eq!(enqueue(&api, "/api/v1/jobs", "", &json!({"kind": "a"})).status, 400);
}

/// A client repeats a request after the job has finished and the server has discarded everything about it
/// except its id.
#[test]
fn idempotency_key_still_deduplicates_after_its_job_has_finished() {
    let mut api = ApiServer::open();
    let body = json!({"kind": "charge", "payload": {"cents": 100}});
    let id = enqueue(&api, "/api/v1/jobs", "order-17", &body).json()["id"].clone();
    let job = api.take(json!({"queues": ["default"]}));
    assert_eq!(api.report(&job, "ack", json!({})).status, 200);
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server restarts");
    let again = enqueue(&api, "/api/v1/jobs", "order-17", &body);
    assert_eq!((again.status, &again.json()["duplicate_of"]), (200, &id), "{}", again.body);
}

#[test]
fn unique_key_deduplicates_jobs_with_different_idempotency_keys() {
    let api = ApiServer::open();
    let body = |n: u8, on_conflict: &str| {
        let unique = json!({"by": ["order.id"], "on_conflict": on_conflict});
        json!({"kind": "charge", "payload": {"order": {"id": 7}, "n": n}, "unique": unique})
    };
    let first = enqueue(&api, "/api/v1/jobs", "a", &body(1, "skip"));
    assert_eq!(first.status, 201, "{}", first.body);
    let id = first.json()["id"].clone();
    let second = enqueue(&api, "/api/v1/jobs", "b", &body(2, "replace"));
    assert_eq!((second.status, &second.json()["duplicate_of"]), (200, &id));
    // Repeat the first request. It must still count as a duplicate, although the second request has replaced
    // the job's payload.
    let again = enqueue(&api, "/api/v1/jobs", "a", &body(1, "skip"));
    assert_eq!((again.status, &again.json()["duplicate_of"]), (200, &id), "{}", again.body);
    let refused = enqueue(&api, "/api/v1/jobs", "c", &body(3, "refuse"));
    assert_eq!(refused.status, 409);
    assert!(refused.body.contains(id.as_str().expect("an id")), "{}", refused.body);
    let jobs = api.get("/api/v1/jobs");
    assert_eq!(
        (jobs["jobs"].as_array().map(Vec::len), &jobs["jobs"][0]["payload"]["n"]),
        (Some(1), &json!(2))
    );
    for (unique, word) in [(json!({"untl": "end"}), "until"), (json!({"until": "time"}), "for_ms")] {
        let bad = enqueue(&api, "/api/v1/jobs", "d", &json!({"kind": "a", "unique": unique}));
        assert!(bad.status == 422 && bad.body.contains(word), "{}", bad.body);
    }
}

#[test]
fn idempotency_key_reused_for_a_different_batch_enqueues_nothing() {
    let api = ApiServer::open();
    let batch = |payloads: &[u8]| {
        let jobs: Vec<Value> = payloads.iter().map(|n| json!({"kind": "a", "payload": n})).collect();
        enqueue(&api, "/api/v1/jobs/batch", "k", &json!(jobs)).status
    };
    assert_eq!([&[1, 2][..], &[1, 2], &[1, 3], &[1, 3, 4]].map(batch), [201, 200, 422, 422]);
    assert_eq!(api.get("/api/v1/jobs")["jobs"].as_array().map(Vec::len), Some(2));
}

#[test]
fn every_job_of_a_large_batch_is_compared_as_parsed_json() {
    let api = ApiServer::open();
    let status = |payload: &str| {
        // The job that differs is beyond the window, so it is read from the store.
        let mut jobs = vec![r#"{"kind":"a"}"#.to_owned(); 9_000];
        jobs[8_998] = format!(r#"{{"kind":"a","payload":{payload}}}"#);
        let (headers, body) = ([("Idempotency-Key", "k")], format!("[{}]", jobs.join(",")));
        let answer = send(api.server.http, "POST", "/api/v1/jobs/batch", &headers, body.as_bytes());
        answer.expect("the server responds").status
    };
    assert_eq!([r#"{"a":1,"b":2}"#, r#"{ "b": 2, "a": 1 }"#, r#"{"a":1}"#].map(status), [201, 200, 422]);
}

#[test]
fn retried_enqueue_does_not_overwrite_the_newer_payload_of_a_unique_job() {
    let mut api = ApiServer::open();
    let send = |api: &ApiServer, version: u8| {
        let unique = json!({"by": ["args.shop"], "on_conflict": "replace"});
        let body = json!({"kind": "a", "payload": {"shop": 1, "v": version}, "unique": unique});
        enqueue(api, "/api/v1/jobs", &format!("change-{version}"), &body).json()
    };
    let answers = [1, 2, 3].map(|version| send(&api, version));
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server restarts");
    assert_eq!(send(&api, 2), answers[1]);
    let job = api.take(json!({"queues": ["default"]}));
    assert_eq!(api.job(job.id())["payload"]["v"], 3);
    assert_eq!(api.report(&job, "ack", json!({})).status, 200);
    assert_eq!(send(&api, 3), answers[2]);
}

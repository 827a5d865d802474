//! Tests length limits and purges on a real server, through HTTP and the Rust client.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use windlass_tests::http::{Answer, send};
use windlass_tests::wait::until_blocking;
use windlass_worker::{Client, Error, Job, LengthLimit, LengthLimits};

use crate::http::support::{ApiServer, now};

const LENGTH: &str = "/api/v1/queues/default/length";
const PURGE: &str = "/api/v1/queues/default/purge";
const TIMEOUT: Duration = Duration::from_secs(60);

fn limit(api: &ApiServer, limits: &Value) {
    let answer = api.ask("PUT", LENGTH, limits);
    assert_eq!(answer.status, 200, "{}", answer.body);
}

#[track_caller]
fn assert_full(answer: &Answer, limit: &str, max: u64) {
    assert_eq!((answer.status, answer.header("retry-after")), (429, "1"), "{}", answer.body);
    let body = answer.json();
    let seen = ["code", "queue", "limit", "max"].map(|key| body[key].clone());
    assert_eq!(seen, [json!("queue_full"), json!("default"), json!(limit), json!(max)]);
}

#[test]
fn full_queue_refuses_jobs_with_a_typed_error_even_after_a_restart() {
    let mut api = ApiServer::open();
    let (job, batch) = (json!({"kind": "k", "payload": 1}), "/api/v1/jobs/batch");
    limit(&api, &json!({"max_length": 2, "max_bytes": 100}));
    let id = api.enqueue(json!({"kind": "k", "payload": 12, "delay_ms": 600_000}));
    assert_full(&api.post(batch, json!({"jobs": [job, job]})), "max_length", 2);
    assert_full(&api.post("/api/v1/jobs", json!({"kind": "k", "payload": "x".repeat(97)})), "max_bytes", 100);
    assert_eq!(api.post(batch, json!({"jobs": [job, job, job]})).json()["code"], "too_large");
    api.enqueue(job.clone());
    assert_eq!(api.ask("PUT", "/api/v1/queues/default/limits", &json!({})).status, 200);
    api.server.kill().expect("the server is killed");
    api.server.restart().expect("the server starts");

    assert_full(&api.post("/api/v1/jobs", job.clone()), "max_length", 2);
    assert_eq!(api.post("/api/v1/jobs", json!({"kind": "k", "payload": 12, "id": id})).status, 200);
    let expected = json!({"max_length": 2, "max_bytes": 100, "length": 2, "bytes": 3, "refused": 1});
    assert_eq!(api.get(LENGTH), expected);
    let metrics = api.page("/metrics");
    for (name, value) in
        [("length", 2), ("max_length", 2), ("bytes", 3), ("max_bytes", 100), ("full_total", 1)]
    {
        assert!(
            metrics.contains(&format!("windlass_queue_{name}{{queue=\"default\"}} {value}\n")),
            "{metrics}"
        );
    }
    assert!(api.page("/queues/default").contains("<dd>2 / 2 <meter"));

    assert_eq!(api.ask("DELETE", "/api/v1/queues/default", &Value::Null).status, 200);
    api.enqueue(job);
    assert_eq!(api.get(LENGTH)["max_length"], Value::Null);
}

#[tokio::test]
async fn concurrent_producers_fill_a_queue_exactly_to_its_limit() {
    let api = ApiServer::open();
    let client = Client::connect(api.server.address()).await.expect("a connection");
    client.set_queue_length("default", LengthLimits::new(Some(70), None)).await.expect("a limit");
    let mut accepted = 0;
    for _ in 0..2 {
        // The client combines these requests into frames that do not fit as a whole.
        for result in join_all((0..50).map(|n| client.enqueue(Job::new("k", &n).expect("a job")))).await {
            match result {
                Ok(_) => accepted += 1,
                Err(Error::QueueFull(full)) => {
                    assert_eq!((full.limit, full.max), (LengthLimit::MaxLength, 70));
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
    assert_eq!((accepted, client.queue_length("default").await.expect("a length").length), (70, 70));
    assert_eq!(client.purge_queue("default", false).await.expect("a purge"), 70);
}

#[test]
fn message_for_a_full_queue_reaches_no_queue_but_job_events_are_accepted() {
    let api = ApiServer::open();
    for queue in ["default", "other"] {
        api.ask("PUT", &format!("/api/v1/subscriptions/{queue}"), &json!({"topics": ["news"]}));
    }
    limit(&api, &json!({"max_length": 1}));
    let publish = |key| {
        let headers = [("Idempotency-Key", key)];
        send(api.server.http, "POST", "/api/v1/messages/news", &headers, b"{}").expect("a response")
    };
    let id = publish("a").json()["id"].as_str().expect("an id").to_owned();
    until_blocking("the message arrives", TIMEOUT, || (api.get(LENGTH)["length"] == 1).then_some(()));
    assert_full(&publish("b"), "max_length", 1);
    assert_eq!(publish("a").json()["id"], id, "a repeated request is not refused");
    assert_eq!(api.get("/api/v1/queues/other/length")["length"], 1);

    api.ask("PUT", "/api/v1/queues/other/events", &json!({"states": ["cancelled"]}));
    api.post("/api/v1/exchanges/windlass.events/bindings", json!({"queue": "default", "routing_key": "#"}));
    assert_eq!(api.post(&format!("/api/v1/jobs/{id}/cancel?queue=other"), Value::Null).status, 200);
    until_blocking("the event arrives", TIMEOUT, || (api.get(LENGTH)["length"] == 2).then_some(()));
}

#[test]
fn schedule_waits_for_room_and_skips_a_job_that_can_never_fit() {
    let api = ApiServer::open();
    let warns = |text: &str| api.get("/api/v1/overview")["problems"].to_string().contains(text).then_some(());
    limit(&api, &json!({"max_length": 0}));
    api.ask("PUT", "/api/v1/schedules/s", &json!({"kind": "k", "payload": "large", "every_ms": 1_000}));
    until_blocking("a warning", TIMEOUT, || warns("is being retried: queue default is full"));
    limit(&api, &json!({"max_bytes": 3}));
    until_blocking("a skipped firing", TIMEOUT, || warns("skipped a firing: the request has 7 bytes"));
    assert!(api.get("/api/v1/schedules/s")["skipped_total"].as_u64() >= Some(1));
    limit(&api, &json!({}));
    until_blocking("a firing", TIMEOUT, || (api.get(LENGTH)["length"] != 0).then_some(()));
}

#[test]
fn purge_keeps_running_jobs_and_settings_and_deletes_ended_jobs_on_request() {
    let api = ApiServer::with(&[]);
    limit(&api, &json!({"max_length": 5_000}));
    for retention_ms in [Value::Null, json!(600_000)] {
        api.enqueue(json!({"kind": "k", "retention_ms": retention_ms}));
        assert_eq!(api.report(&api.take(now()), "ack", json!({})).status, 200);
    }
    api.enqueue(json!({"kind": "k", "max_attempts": 1}));
    assert_eq!(api.report(&api.take(now()), "fail", json!({"error": "no"})).status, 200);
    api.enqueue(json!({"kind": "k"}));
    let running = api.take(now());
    for job in
        [json!({"kind": "k"}), json!({"kind": "k", "delay_ms": 600_000}), json!({"kind": "k", "group": "a"})]
    {
        assert_eq!(api.post("/api/v1/jobs/batch", json!({"jobs": vec![job; 1_500]})).status, 201);
    }
    assert_eq!(api.post(&format!("{PURGE}?all=true"), Value::Null).status, 400);
    assert_eq!(api.post(PURGE, Value::Null).json(), json!({"count": 4_500}));
    assert_eq!(api.post(PURGE, json!({"all": true})).json(), json!({"count": 3}));
    let left = api.get("/api/v1/jobs")["jobs"].clone();
    assert_eq!((left.as_array().map(Vec::len), &left[0]["id"]), (Some(1), &json!(running.id())));
    assert_eq!(api.get(LENGTH)["max_length"], 5_000);
    let audit = api.get("/api/v1/audit?limit=2")["entries"].clone();
    let entries = [0, 1].map(|index| json!([audit[index]["operation"], audit[index]["count"]]));
    assert_eq!(entries, [json!(["queue.purge", 3]), json!(["queue.purge.start", 0])]);
}

#[test]
fn concurrent_publishers_fill_their_queues_exactly_to_the_limit() {
    let api = ApiServer::open();
    for queue in ["default", "other"] {
        api.ask("PUT", &format!("/api/v1/subscriptions/{queue}"), &json!({"topics": ["#"]}));
    }
    limit(&api, &json!({"max_length": 100}));
    let (client, start) = (windlass_tests::api::Api::new(api.server.http), std::sync::Barrier::new(32));
    let publish = || {
        start.wait();
        client.answer("POST /publish", &json!(vec![json!({"topic": "a"}); 25])).status
    };
    let mut statuses =
        std::thread::scope(|threads| [(); 32].map(|()| threads.spawn(publish)).map(|it| it.join().unwrap()));
    statuses.sort_unstable();
    assert_eq!(statuses[..], [&[201; 4][..], &[429; 28]].concat());
    assert_eq!(api.get(LENGTH)["length"], 100);
    api.post(PURGE, json!({}));
    client.ok("POST /publish", &json!(vec![json!({"topic": "a"}); 100]));
}

#[test]
fn concurrent_workflow_starts_are_refused_only_at_the_limit() {
    let api = ApiServer::open();
    limit(&api, &json!({"max_length": 100}));
    let client = windlass_tests::api::Api::new(api.server.http);
    let nodes: serde_json::Map<_, _> = (0..10).map(|n| (format!("n{n}"), json!({"kind": "k"}))).collect();
    let start = || client.answer("POST /workflows", &json!({"nodes": nodes})).status;
    for starts in [10, 10, 10, 20] {
        std::thread::scope(|threads| (0..starts).for_each(|_| drop(threads.spawn(start))));
        assert_eq!(api.get(LENGTH)["length"], 100);
        api.fetch(json!({"count": 100, "lease_ms": 600_000}));
    }
}

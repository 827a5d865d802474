//! Tests `POST /messages/{key}`, which publishes a message with the options of a job.

use serde_json::{Value, json};
use windlass_tests::http::{Answer, send};

use crate::http::support::ApiServer;

const ORDERS: &str = "/api/v1/messages/orders.eu.created";
const ID: &str = "0f1e2d3c-4b5a-4978-8796-a5b4c3d2e1f0";

/// Starts a server whose queues `billing` and `shipping` subscribe to orders.
fn start_server() -> ApiServer {
    let api = ApiServer::open();
    for queue in ["billing", "shipping"] {
        let answer =
            api.ask("PUT", &format!("/api/v1/subscriptions/{queue}"), &json!({"topics": ["orders.#"]}));
        assert_eq!(answer.status, 200, "{}", answer.body);
    }
    api
}

fn publish_with_key(api: &ApiServer, key: &str, body: Value) -> Answer {
    let headers = [("Idempotency-Key", key)];
    send(api.server.http, "POST", ORDERS, &headers, body.to_string().as_bytes()).expect("a response")
}

fn job_count(api: &ApiServer) -> usize {
    api.get("/api/v1/jobs")["jobs"].as_array().expect("a list").len()
}

#[test]
fn every_copy_of_a_message_has_the_options_of_the_body() {
    let api = start_server();
    let options = json!({
        "id": ID, "payload": {"order": "订单"}, "priority": 5, "tags": ["gift"], "group": "acme",
        "needs": ["gpu"], "unique": {"key": "7"}, "max_attempts": 3, "timeout_ms": 1_000,
        "retention_ms": 2_000, "backoff": {"policy": "fixed", "delay_ms": 5, "jitter_percent": 0},
    });
    let mut body = options.clone();
    (body["delay_ms"], body["expires_in_ms"]) = (json!(600_000), json!(900_000));
    body["headers"] = json!({"tenant": "acme"});
    let answer = api.post(ORDERS, body);
    assert_eq!((answer.status, answer.json()), (201, json!({"id": ID, "queues": 2})));
    for queue in ["billing", "shipping"] {
        let job = api.get(&format!("/api/v1/jobs/{ID}?queue={queue}"));
        for (key, value) in options.as_object().expect("an object") {
            assert_eq!(&job[key], value, "{key} in {queue}");
        }
        assert_eq!([&job["kind"], &job["state"]], ["orders.eu.created", "scheduled"]);
        assert!(job["expires_at"].as_u64() > job["run_at"].as_u64(), "{job}");
        assert!(job["headers"].as_array().expect("a list").contains(&json!(["tenant", "acme"])), "{job}");
    }
}

#[test]
fn repeated_message_with_an_id_or_an_idempotency_key_is_published_once() {
    let api = start_server();
    for _ in 0..2 {
        assert_eq!(api.post(ORDERS, json!({"id": ID})).json(), json!({"id": ID, "queues": 2}));
    }
    assert_eq!(job_count(&api), 2);
    let [first, second] = [(); 2].map(|()| publish_with_key(&api, "k", json!({"payload": 1})));
    assert_eq!((first.status, first.json()), (201, second.json()));
    let reused = publish_with_key(&api, "k", json!({"payload": 2}));
    assert_eq!((reused.status, &reused.json()["code"]), (422, &json!("idempotency_key_reused")));
    let both = publish_with_key(&api, "other", json!({"id": ID}));
    assert!(both.status == 422 && both.body.contains("not both"), "{}", both.body);
    assert_eq!(job_count(&api), 4);
}

#[test]
fn exchange_and_kind_of_a_message_can_be_chosen() {
    let api = start_server();
    api.post("/api/v1/exchanges/amq.fanout/bindings", json!({"queue": "all"}));
    let answer = api.post("/api/v1/messages/a%2Fb?exchange=amq.fanout&must_route=true", json!({"kind": "k"}));
    assert_eq!((answer.status, &answer.json()["queues"]), (201, &json!(1)));
    assert_eq!(api.take(json!({"queues": ["all"]})).job["kind"], "k");
}

#[test]
fn invalid_or_unroutable_message_is_refused_with_the_cause() {
    let api = start_server();
    for (path, body, status, cause) in [
        ("orders.a", json!({"queue": "billing"}), 422, "cannot name a queue"),
        ("orders.a", json!({"order": 7}), 422, "there is no key"),
        ("orders.a", json!([{}]), 422, "must be an object"),
        ("orders.a", json!({"max_attempts": 0}), 422, "max_attempts"),
        ("orders.a?priority=1", json!({}), 400, "priority"),
        ("orders.a?must_route=maybe", json!({}), 400, "must_route"),
        ("orders.a?exchange=missing", json!({}), 404, "missing"),
        ("parcels.a?must_route=true", json!({}), 404, "no queue is bound"),
    ] {
        let answer = api.post(&format!("/api/v1/messages/{path}"), body);
        assert!(answer.status == status && answer.body.contains(cause), "{path}: {}", answer.body);
    }
    assert_eq!(api.post("/api/v1/messages/parcels.a", json!({})).json()["queues"], 0);
    assert_eq!(job_count(&api), 0);
}

//! Tests that the trace context of a request reaches its jobs.

use serde_json::{Value, json};
use windlass_tests::http::{Answer, send};

use crate::http::support::{ApiServer, now};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

fn parent(trace: &str) -> String {
    format!("00-{trace}-00f067aa0ba902b7-01")
}

fn post(api: &ApiServer, path: &str, parent: &str, body: &Value) -> Answer {
    let headers = [("Content-Type", "application/json"), ("traceparent", parent), ("tracestate", "vendor=7")];
    send(api.server.http, "POST", path, &headers, body.to_string().as_bytes()).expect("the server answers")
}

#[test]
fn jobs_and_messages_get_the_trace_context_of_their_request_unless_they_have_one() {
    let api = ApiServer::with(&["--trace-url", "https://traces.example.org/{trace_id}"]);
    api.ask("PUT", "/api/v1/subscriptions/default", &json!({"topics": ["#"]}));
    for (path, body) in [("/api/v1/jobs", json!({"kind": "k"})), ("/api/v1/publish/k", json!(1))] {
        post(&api, path, &parent(TRACE), &body);
        let job = api.take(now());
        assert_eq!(job.job["headers"]["traceparent"], parent(TRACE), "{path}");
        assert_eq!(job.job["headers"]["tracestate"], "vendor=7", "{path}");
        let link = format!("href=\"https://traces.example.org/{TRACE}\"");
        assert!(api.page(&format!("/jobs/{}", job.id())).contains(&link), "{path}");
    }
    let own = parent(&"1".repeat(32));
    post(&api, "/api/v1/jobs", &parent(TRACE), &json!({"kind": "k", "headers": {"traceparent": own}}));
    assert_eq!(api.take(now()).job["headers"], json!({ "traceparent": own }));
    assert_eq!(post(&api, "/api/v1/jobs", "00-<script>", &json!({"kind": "k"})).status, 201);
    assert!(api.take(now()).job["headers"]["traceparent"].is_null());
}

#[test]
fn repeated_request_with_another_trace_is_a_duplicate() {
    let api = ApiServer::with(&[]);
    let job = json!({"kind": "k", "id": "01890a5d-ac96-774b-bcce-b302099a8057"});
    let statuses =
        [TRACE, &"1".repeat(32)].map(|trace| post(&api, "/api/v1/jobs", &parent(trace), &job).status);
    assert_eq!(statuses, [201, 200]);
}

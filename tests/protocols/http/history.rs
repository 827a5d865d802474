//! Tests the stored history, annotations, and the histograms for Prometheus.

use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::wait::until_blocking;

use crate::http::support::ApiServer;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Lets three jobs succeed and two fail.
fn run_jobs(api: &ApiServer) {
    for _ in 0..3 {
        api.enqueue(json!({"queue": "mail", "kind": "send"}));
        let job = api.take(json!({"queues": ["mail"], "wait_ms": 0}));
        assert_eq!(api.report(&job, "ack", json!({})).status, 200);
    }
    api.failed("mail", "send", "SMTPError: 451 busy", "retry");
    api.failed("mail", "say \"hi\"", "KeyError: 'to'", "dead");
}

/// Returns the enqueued jobs, and the succeeded and failed attempts.
fn totals(api: &ApiServer, query: &str) -> Value {
    let total = &api.get(&format!("/api/v1/series?{query}"))["total"];
    json!([total["enqueued"], total["succeeded"], total["failed"]])
}

#[test]
fn history_and_annotations_survive_a_restart_in_every_range() {
    let mut api = ApiServer::with(&[]);
    run_jobs(&api);
    until_blocking("the history has the jobs", TIMEOUT, || {
        (totals(&api, "") == json!([5, 3, 2])).then_some(())
    });
    assert_eq!(api.post("/api/v1/annotations", json!({"text": "deploy <1.4.2>"})).status, 201);
    assert_eq!(api.post("/api/v1/annotations", json!({"text": " "})).status, 422);
    api.server.stop().expect("the server stops");
    api.server.restart().expect("the server starts");
    for range_ms in [3_600_000_u64, 86_400_000, 30 * 86_400_000] {
        assert_eq!(totals(&api, &format!("range_ms={range_ms}")), json!([5, 3, 2]), "{range_ms}");
        let series = api.get(&format!("/api/v1/series?range_ms={range_ms}"));
        assert!(series["annotations"].to_string().contains("deploy <1.4.2>"), "{series}");
    }
    assert_eq!(totals(&api, "range_ms=3600000&queue=mail&kind=send")[2], 1);
    assert!(api.page("/?range=24h").contains("deploy &#60;1.4.2&#62;"));
}

#[test]
fn histograms_count_every_attempt_once() {
    let api = ApiServer::with(&[]);
    run_jobs(&api);
    let expected = [
        r#"windlass_attempts_total{queue="mail",kind="send",outcome="succeeded"} 3"#,
        r#"windlass_attempts_total{queue="mail",kind="send",outcome="failed"} 1"#,
        r#"windlass_attempts_total{queue="mail",kind="say \"hi\"",outcome="failed"} 1"#,
        r#"windlass_job_run_seconds_bucket{queue="mail",kind="send",le="+Inf"} 4"#,
        r#"windlass_job_run_seconds_count{queue="mail",kind="send"} 4"#,
        r#"windlass_job_wait_seconds_count{queue="mail",kind="send"} 4"#,
    ];
    until_blocking("the metrics have all attempts", TIMEOUT, || {
        let metrics = api.ask("GET", "/metrics", &Value::Null).body;
        expected.iter().all(|wanted| metrics.lines().any(|line| line == *wanted)).then_some(())
    });
}

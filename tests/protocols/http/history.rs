//! Tests the stored history, annotations, and the histograms for Prometheus.

use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::wait::until_blocking;

use crate::http::support::Site;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Lets three jobs succeed and two fail.
fn run_jobs(site: &Site) {
    for _ in 0..3 {
        site.enqueue(json!({"queue": "mail", "kind": "send"}));
        let job = site.take(json!({"queues": ["mail"], "wait_ms": 0}));
        assert_eq!(site.report(&job, "ack", json!({})).status, 200);
    }
    site.failed("mail", "send", "SMTPError: 451 busy", "retry");
    site.failed("mail", "say \"hi\"", "KeyError: 'to'", "dead");
}

/// Returns the enqueued jobs, and the succeeded and failed attempts.
fn totals(site: &Site, query: &str) -> Value {
    let total = &site.get(&format!("/api/v1/series?{query}"))["total"];
    json!([total["enqueued"], total["succeeded"], total["failed"]])
}

#[test]
fn history_and_annotations_survive_a_restart_in_every_range() {
    let mut site = Site::with(&[]);
    run_jobs(&site);
    until_blocking("the history has the jobs", TIMEOUT, || {
        (totals(&site, "") == json!([5, 3, 2])).then_some(())
    });
    assert_eq!(site.post("/api/v1/annotations", json!({"text": "deploy <1.4.2>"})).status, 201);
    assert_eq!(site.post("/api/v1/annotations", json!({"text": " "})).status, 422);
    site.server.stop().expect("the server stops");
    site.server.restart().expect("the server starts");
    for range_ms in [3_600_000_u64, 86_400_000, 30 * 86_400_000] {
        assert_eq!(totals(&site, &format!("range_ms={range_ms}")), json!([5, 3, 2]), "{range_ms}");
        let series = site.get(&format!("/api/v1/series?range_ms={range_ms}"));
        assert!(series["annotations"].to_string().contains("deploy <1.4.2>"), "{series}");
    }
    assert_eq!(totals(&site, "range_ms=3600000&queue=mail&kind=send")[2], 1);
    assert!(site.page("/?range=24h").contains("deploy &#60;1.4.2&#62;"));
}

#[test]
fn histograms_count_every_attempt_once() {
    let site = Site::with(&[]);
    run_jobs(&site);
    let expected = [
        r#"windlass_attempts_total{queue="mail",kind="send",outcome="succeeded"} 3"#,
        r#"windlass_attempts_total{queue="mail",kind="send",outcome="failed"} 1"#,
        r#"windlass_attempts_total{queue="mail",kind="say \"hi\"",outcome="failed"} 1"#,
        r#"windlass_job_run_seconds_bucket{queue="mail",kind="send",le="+Inf"} 4"#,
        r#"windlass_job_run_seconds_count{queue="mail",kind="send"} 4"#,
        r#"windlass_job_wait_seconds_count{queue="mail",kind="send"} 4"#,
    ];
    until_blocking("the metrics have all attempts", TIMEOUT, || {
        let metrics = site.ask("GET", "/metrics", &Value::Null).body;
        expected.iter().all(|wanted| metrics.lines().any(|line| line == *wanted)).then_some(())
    });
}

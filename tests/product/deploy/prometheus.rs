//! Tests the alert rules with a real Prometheus that scrapes a real server. Only their delays are removed.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::api::TIMEOUT;
use windlass_tests::http;
use windlass_tests::process::{Process, ReservedPort};
use windlass_tests::wait::until_blocking;

use crate::deploy::files;
use crate::workflows::ApiServer;

/// Starts Prometheus, or returns `None` if it is not installed.
fn start(dir: &Path, target: SocketAddr, address: SocketAddr) -> Result<Option<Process>> {
    let rules = files::read("deploy/prometheus/alerts.yml").text;
    let rules: Vec<_> = rules.lines().filter(|line| !line.trim_start().starts_with("for:")).collect();
    std::fs::write(dir.join("alerts.yml"), rules.join("\n"))?;
    let config = json!({
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [{"job_name": "windlass", "static_configs": [{"targets": [target]}]}],
    });
    std::fs::write(dir.join("prometheus.yml"), config.to_string())?;
    let mut command = Command::new("prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]).current_dir(dir);
    command.arg(format!("--web.listen-address={address}"));
    Ok(Process::spawn(&mut command).ok())
}

/// Returns the labels of the series that a query finds.
fn query(prometheus: SocketAddr, query: &str) -> Vec<Value> {
    let answer = http::get(prometheus, &format!("/api/v1/query?query={query}"));
    let body: Value = answer.ok().and_then(|(_, body)| serde_json::from_str(&body).ok()).unwrap_or_default();
    body["data"]["result"].as_array().into_iter().flatten().map(|series| series["metric"].clone()).collect()
}

/// Waits until these alerts fire, each named with its queue, and no others.
#[track_caller]
fn until_alerts(prometheus: SocketAddr, expected: &[&str]) {
    let text = |labels: Value| {
        ["alertname", "queue"].iter().filter_map(|name| labels[name].as_str()).collect::<Vec<_>>().join(" ")
    };
    // These depend on the machine, or repeat what the others say.
    let is_specific = |alert: &String| {
        !["WindlassDiskFilling", "WindlassProblems", "WindlassKindFails", "WindlassAttemptsFail"]
            .iter()
            .any(|it| alert.starts_with(it))
    };
    let (expected, started) =
        (expected.iter().map(ToString::to_string).collect::<BTreeSet<_>>(), std::time::Instant::now());
    until_blocking("the alerts", 2 * TIMEOUT, || {
        let firing: BTreeSet<_> =
            query(prometheus, "ALERTS").into_iter().map(text).filter(is_specific).collect();
        assert!(firing == expected || started.elapsed() < TIMEOUT, "{firing:?} fire instead of {expected:?}");
        (firing == expected).then_some(())
    });
}

#[test]
#[ignore = "long"]
fn each_incident_raises_its_alert_and_a_temporary_queue_raises_none() -> Result<()> {
    let (mut api, dir, port) = (ApiServer::with(&[]), tempfile::tempdir()?, ReservedPort::loopback()?);
    let prometheus = SocketAddr::from(([127, 0, 0, 1], port.number()));
    api.ok("PUT /subscriptions/replies", &json!({"topics": ["reply"], "expires_ms": 3_600_000}));
    api.ok("POST /publish/reply", &json!(1));
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "small", "delay_ms": 3_600_000}));
    api.ok("PUT /queues/small/length", &json!({"max_length": 1}));
    let Some(_process) = start(dir.path(), api.server.http, prometheus)? else {
        windlass_tests::skip("there is no Prometheus (apt-get install prometheus)");
        return Ok(());
    };
    until_blocking("the first scrape", TIMEOUT, || query(prometheus, "windlass_queue_full_total").pop());
    until_alerts(prometheus, &[]);

    api.start("w", json!({"charge": {}}));
    api.take("charge").die("declined");
    api.refused("POST /jobs", &json!({"kind": "k", "queue": "small"}), "queue_full");
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "mail"}));
    let lasting = ["WindlassJobsDead default", "WindlassQueueFull small"];
    until_alerts(
        prometheus,
        &[&lasting[..], &["WindlassNoWorkers mail", "WindlassWorkflowsStalled"]].concat(),
    );

    api.server.kill()?;
    until_blocking("the alert", TIMEOUT, || {
        query(prometheus, "ALERTS").into_iter().find(|it| it["alertname"] == "WindlassDown")
    });
    assert!(query(prometheus, "ALERTS").iter().all(|it| it["alertname"] != "WindlassNoOwner"));
    Ok(())
}

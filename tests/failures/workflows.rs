//! Tests that workflows, batches and steps survive `kill -9` of the server.

mod batch;
mod memory;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt as _;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_scheduler::fault::{self, Point};
use windlass_tests::api::{Api, TIMEOUT, text, workflow};
use windlass_tests::process::{Server, Setting};

pub(crate) fn crash(server: &mut Server) -> Result<()> {
    server.kill()?;
    server.restart()
}

#[test]
fn fan_in_survives_a_kill_between_its_jobs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let api = Api::new(server.http);
    let ship = json!({"queue": "post", "after": ["charge", "pack"]});
    api.start("order", json!({"charge": {}, "pack": {"queue": "depot"}, "ship": ship}));
    crash(&mut server)?;
    api.take("charge").ack(json!("receipt"));
    crash(&mut server)?;
    api.take_from("depot", "pack").ack(json!("parcel"));
    crash(&mut server)?;
    let ship = api.take_from("post", "ship");
    assert_eq!(ship.payload(), &json!({"charge": "receipt", "pack": "parcel"}));
    ship.ack(json!("label"));
    crash(&mut server)?;
    api.until_state("order", "succeeded");
    assert_eq!(api.get("/workflows/order/nodes/ship/results")["results"], json!(["label"]));
    assert!(api.fetch(json!({"queues": ["default", "depot", "post"], "wait_ms": 0})).is_empty());
    Ok(())
}

#[test]
fn steps_signals_and_suspended_jobs_survive_a_kill() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &["--grace", "60s"])?;
    let api = Api::new(server.http);
    api.ok("POST /jobs", &json!({"kind": "onboard"}));
    let job = api.take("onboard");
    job.save("account", json!(7));
    job.signal("early", &json!("kept"));
    crash(&mut server)?;
    assert!(job.header("windlass-steps").is_some(), "the next run would not load its steps");
    let deadline = job.wait("confirmed", Some(3_600_000))["deadline"].clone();
    crash(&mut server)?;
    assert_eq!([&job.view()["state"], &job.view()["run_at"]], [&json!("scheduled"), &deadline]);
    job.signal("confirmed", &json!("ada"));
    crash(&mut server)?;
    let job = api.take("onboard");
    let steps =
        json!({"account": ["saved", 7], "confirmed": ["signalled", "ada"], "early": ["signalled", "kept"]});
    assert_eq!(job.steps(), steps);
    job.wait("nap", Some(50));
    crash(&mut server)?;
    assert_eq!(api.take("onboard").wait("nap", Some(3_600_000))["state"], "timed_out");
    Ok(())
}

/// A server that is restarted without faults when a fault point has killed it.
struct Armed {
    server: Server,
    kills: usize,
}

impl Armed {
    /// Repeats a request until the server responds, and returns the body.
    fn call(&mut self, route: &str, body: &Value) -> Result<Value> {
        loop {
            let answer = Api::new(self.server.http).send(route, &[("Idempotency-Key", "k")], body);
            if let Some(body) = answer.ok().and_then(|answer| serde_json::from_str(&answer.body).ok()) {
                return Ok(body);
            }
            ensure!(self.server.process().wait(TIMEOUT)?.signal() == Some(9), "the server has failed");
            self.kills += 1;
            self.server.setting.env.clear();
            self.server.restart()?;
        }
    }
}

/// Runs a workflow whose rounds enqueue into no queue, one queue and several new queues. Returns whether the
/// fault point was reached.
fn run_with_fault(fault: &str) -> Result<bool> {
    let dir = tempfile::tempdir()?;
    let setting = Setting { env: vec![(fault::VARIABLE.to_owned(), fault.to_owned())], ..Setting::default() };
    let mut node = Armed { server: Server::start_in(setting, dir.path(), &["--grace", "1s"])?, kills: 0 };
    let nodes = json!({
        "batch": {"batch": {}}, "left": {"queue": "b", "after": ["batch"]},
        "right": {"queue": "c", "after": ["batch"]}, "join": {"queue": "a", "after": ["left", "right"]},
    });
    node.call("POST /workflows", &workflow("w", nodes))?;
    node.call("POST /workflows/w/nodes/batch/jobs", &json!({"jobs": [{"kind": "member", "queue": "a"}]}))?;
    node.call("POST /workflows/w/nodes/batch/close", &Value::Null)?;
    let (mut delivered, mut confirmed, started) = (BTreeMap::new(), BTreeSet::new(), Instant::now());
    let fetch = json!({"queues": ["a", "b", "c"], "wait_ms": 20});
    while node.call("GET /workflows/w", &Value::Null)?["state"] != "succeeded" {
        ensure!(started.elapsed() < TIMEOUT, "{}", node.call("GET /workflows/w", &Value::Null)?);
        let job = node.call("POST /fetch", &fetch)?["jobs"][0].clone();
        let Some(kind) = job["kind"].as_str().map(str::to_owned) else { continue };
        let is_same = delivered.entry(kind.clone()).or_insert_with(|| job.clone())["id"] == job["id"];
        ensure!(is_same && !confirmed.contains(&kind), "{kind} was enqueued twice");
        let ack = json!({"lease": job["lease"], "result": kind});
        if node.call(&format!("POST /jobs/{}/ack", text(&job["id"])), &ack)?["count"] == 1 {
            confirmed.insert(kind);
        }
    }
    ensure!(node.call("POST /fetch", &fetch)?["jobs"] == json!([]), "a job is left");
    ensure!(delivered["left"]["payload"] == json!({"total": 1, "succeeded": 1, "dead": 0, "cancelled": 0}));
    ensure!(delivered["join"]["payload"] == json!({"left": "left", "right": "right"}));
    Ok(node.kills > 0)
}

/// Kills the server in the first round of a workflow, in the next run in the second round, and so on.
fn kill_in_each_round(point: Point) -> Result<()> {
    /// The start, the addition, the closing and three ends follow one another.
    const ROUNDS_MIN: usize = 6;
    const ROUNDS_MAX: usize = 20;
    for round in 1..=ROUNDS_MAX {
        let fault = format!("{}=kill@{round}", point.name());
        if !run_with_fault(&fault).context(fault.clone())? {
            ensure!(round > ROUNDS_MIN, "{fault} was not reached");
            break;
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn each_node_starts_once_after_a_kill_before_the_commit_of_a_round() -> Result<()> {
    kill_in_each_round(Point::WorkflowBeforeCommit)
}

#[test]
#[ignore = "long"]
fn each_node_starts_once_after_a_kill_after_the_commit_of_a_round() -> Result<()> {
    kill_in_each_round(Point::WorkflowAfterCommit)
}

//! Plays the scenarios with the fake. It runs a job through all its waits at once, so the runs that end in a
//! suspension are checked together with the next one.

use anyhow::Result;
use serde_json::Value;
use windlass_worker::testing::Fake;
use windlass_worker::{Verdict, Worker};

use super::handler::Program;
use super::scenarios::Scenario;

/// The fake has no calls for these operations.
const UNSUPPORTED: [&str; 10] = [
    "hold",
    "limit",
    "budget",
    "run_all",
    "cancel",
    "terminate",
    "reset_step",
    "reset_wait",
    "snooze",
    "throttle",
];

/// The fake also runs only first attempts, and has no moment at which a job is suspended. It has no clock,
/// so a wait cannot time out while its job is dead, and no signal arrives after a deadline in the past.
fn can_play(scenario: &Scenario) -> bool {
    let (mut is_suspended, mut is_dead) = (false, false);
    for incident in &scenario.script {
        match (incident.operation.as_str(), incident.name()) {
            ("run", "retrying") => return false,
            ("run", state) => (is_suspended, is_dead) = (state == "scheduled", state == "dead"),
            ("advance", _) if is_dead && scenario.uses("wait_for") => return false,
            ("advance", _) if scenario.handler.iter().any(|it| it.source.contains("\"-")) => return false,
            ("advance", _) => {}
            _ if is_suspended => return false,
            _ => {}
        }
    }
    !is_suspended
        && scenario.job["expires_in"].is_null()
        && scenario.job["unique"].is_null()
        && scenario.on_failure.is_empty()
        && !UNSUPPORTED.iter().any(|operation| scenario.uses(operation))
}

async fn play(scenario: &Scenario) -> Result<()> {
    let (fake, program, mut runs) = (Fake::new(), Program::of(scenario), Vec::new());
    let (client, worker) = (fake.client(), program.add_to(Worker::builder("127.0.0.1:1")).build());
    let id = client.enqueue(scenario.job()).await?.id;
    for incident in &scenario.script {
        match (incident.operation.as_str(), incident.name()) {
            ("advance" | "retry", _) => {}
            ("deploy", _) => program.record().deployments += 1,
            ("enqueue", _) => incident.enqueue(&client, "second").await?,
            ("run", "scheduled") => runs.push(incident),
            ("run", expected) => {
                let job = scenario.job().id(id);
                let is_last = job.clone().into_parts()?.1.options.and_then(|it| it.max_attempts) == Some(1);
                let performed = fake.perform(&worker, job).await?;
                let (state, error) = match &performed.verdict {
                    Verdict::Done(_) => ("succeeded", ""),
                    Verdict::Retry { error, .. } if !is_last => ("retrying", error.as_str()),
                    Verdict::Retry { error, .. } | Verdict::Dead { error } => ("dead", error.as_str()),
                    other => anyhow::bail!("unexpected verdict {other:?}"),
                };
                incident.check((state, error), (expected, error))?;
                let mut ledger = std::mem::take(&mut program.record().ledger).into_iter();
                for run in runs.drain(..) {
                    let effects = &run.arguments[1..];
                    run.check_ledger(ledger.by_ref().take(effects.len()).collect(), effects)?;
                }
                incident.check_ledger(ledger.collect(), &incident.arguments[1..])?;
                incident.check_error(error)?;
                incident.check_output(&client.job(id)).await?;
                incident.check_option("progress", performed.progress.last().map(|it| it.0))?;
                incident.check_option("result", performed.result::<Value>().ok())?;
            }
            _ => incident.send_to(client.job(id)).await?,
        }
    }
    Ok(())
}

#[tokio::test]
async fn fake_follows_the_scenarios() -> Result<()> {
    let mut failures = Vec::new();
    for scenario in Scenario::all()?.into_iter().filter(can_play) {
        failures.extend(scenario.judge("rust fake", play(&scenario).await)?);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

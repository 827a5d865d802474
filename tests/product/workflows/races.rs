//! Tests that no signal is lost when it arrives at the same time as its wait.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use windlass_core::job::Payload;
use windlass_core::requests::ops::{AwaitAny, OpenWait, Recipient, SendSignal};
use windlass_core::requests::{HeldLease, StepState};
use windlass_tests::api::{Leased, text};
use windlass_worker::{Client, Job};

use super::ApiServer;

/// Waits for the job's signal. In the job's first run, also sends the signal at the same time, over another
/// connection. Returns whether the wait got the signal.
async fn wait([worker, sender]: &[Client; 2], job: &Leased, is_first_run: bool) -> Result<bool> {
    let lease = HeldLease::from_text(text(&job.job["id"]).parse()?, text(&job.job["lease"]))?.lease;
    let (name, value) = ("go".to_owned(), Payload::json(job.payload().to_string()));
    let signal =
        SendSignal::new(Recipient::Job(lease.id, Some(lease.queue.clone())), name.clone(), value.clone());
    let wait = AwaitAny::new(lease, vec![OpenWait::new(name, Vec::new(), None)]);
    let answer = match (is_first_run, job.payload().as_u64().unwrap_or(0) % 2) {
        (false, _) => worker.call(wait).await?,
        (true, 0) => tokio::try_join!(worker.call(wait), sender.call(signal))?.0,
        (true, _) => tokio::try_join!(sender.call(signal), worker.call(wait))?.1,
    };
    match &answer.ended[..] {
        [step] if step.state == StepState::Signalled && step.value == Some(value) => Ok(true),
        [] if is_first_run => Ok(false),
        other => bail!("job {} got {other:?}", job.payload()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn ten_thousand_signals_that_race_with_their_waits_all_arrive() -> Result<()> {
    const JOBS: usize = 10_000;
    // A store on disk leaves time between the decision and the commit.
    let api = ApiServer::with(&[]);
    let clients =
        [Client::connect(api.server.address()).await?, Client::connect(api.server.address()).await?];
    clients[0].enqueue_many((0..JOBS).map(|number| Job::new("race", &number))).await?;
    let (mut started, mut finished, mut suspended) = (BTreeSet::new(), 0, 0);
    while finished < JOBS {
        let jobs = api.fetch(json!({"count": 100, "wait_ms": 40_000}));
        ensure!(!jobs.is_empty(), "{} jobs were not woken", JOBS - finished);
        let waits = jobs.iter().map(|job| wait(&clients, job, started.insert(job.path())));
        let has_signal = try_join_all(waits).await?;
        let done = jobs.iter().zip(has_signal).filter(|(_, has_signal)| *has_signal);
        let reports: Vec<Value> =
            done.map(|(job, _)| job.with_lease(json!({"id": job.job["id"], "ack": {}}))).collect();
        (finished, suspended) = (finished + reports.len(), suspended + jobs.len() - reports.len());
        if !reports.is_empty() {
            let answer = api.ok("POST /reports", &json!({"reports": reports}));
            ensure!(
                answer["reports"].as_array().is_some_and(|all| all.iter().all(|it| it["code"] == "recorded")),
                "{answer}"
            );
        }
    }
    println!("{suspended} of {JOBS} waits came before their signals");
    ensure!((1..JOBS).contains(&suspended), "waits and signals did not race");
    Ok(())
}

//! This module benchmarks a backlog that is spread over many job groups.

use windlass_protocol::id::QueueName;

use super::phases::{confirmed, kill, run_some, warm_up};
use super::producers::OfferedLoad;
use super::scenario::{Measured, Scenario};
use windlass_cli::connect::translate;
use windlass_cli::error::CliError;

/// For each configured number of groups, fills a queue, kills the server, and runs the jobs after the
/// restart.
///
/// # Errors
/// Fails if the server cannot be reached, refuses a request, or does not restart with all jobs.
pub(super) async fn groups(bench: &mut Scenario) -> Result<Vec<Measured>, CliError> {
    warm_up(bench).await?;
    let (jobs, time_limit, queue) = (bench.jobs, bench.setting.seconds, bench.queue.clone());
    let mut all = Vec::new();
    for groups in bench.setting.groups.clone() {
        bench.queue = QueueName::new(&format!("{queue}-{groups}"))?;
        let load = OfferedLoad { jobs, groups, ..OfferedLoad::bulk(bench) };
        let filled = confirmed(bench, "groups_enqueue", &load).await?;
        let phase = format!("restart after kill -9, {jobs} jobs in {groups} groups");
        let restart = kill(bench, "groups_restart", phase, jobs).await?;
        let phase = format!("run {jobs} jobs in {groups} groups, for at most {time_limit:?}");
        let ran = run_some(bench, "groups_run", &phase, jobs, time_limit).await?;
        all.extend([filled, restart, ran].map(|line| line.with("groups", groups)));
        // Delete the queue, so that its remaining jobs do not affect the next measurement.
        let deleted = bench.connect().await?.delete_queue(bench.queue.as_str(), true).await;
        deleted.map_err(|error| translate(bench.server(), &error))?;
    }
    Ok(all)
}

//! `windlass failure`: lists the causes for which jobs have failed, and retries the jobs of one cause.

use std::time::Duration;

use clap::Subcommand;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{BulkAct, FailureId, FailureList, FailureQuery, FailureView};
use windlass_protocol::shown::shown;
use windlass_protocol::time::millis;

use super::connect::{ClientCommand, Server, block_on};
use super::error::CliError;
use super::output::{Output, TableCell, cell, count, relative};
use super::{bulk, value};

/// Arguments of `windlass failure`.
pub type FailureArgs = ClientCommand<FailureVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass failure list
  windlass failure list --queue mail --range 7d
  # Show the whole error and the newest jobs of one failure
  windlass failure get 5f0c3a9d12e4b7a8
  # Retry its dead jobs; asks for confirmation
  windlass failure retry 5f0c3a9d12e4b7a8 --pace 100")]
pub enum FailureVerb {
    /// List failures, starting with the one that has the most dead and retrying jobs
    #[command(visible_alias = "ls")]
    List(Scope),
    /// Show the newest error and jobs of a failure
    #[command(visible_alias = "show")]
    Get {
        /// Id of the failure, as shown by `windlass failure list`
        id: FailureId,
        #[command(flatten)]
        scope: Scope,
    },
    /// Retry the dead jobs of a failure
    Retry {
        /// Id of the failure, as shown by `windlass failure list`
        id: FailureId,
        /// Retry only the jobs in this queue
        #[arg(long, short)]
        queue: Option<QueueName>,
        #[command(flatten)]
        options: bulk::ActOptions,
    },
}

#[derive(Debug, clap::Args)]
pub struct Scope {
    /// Count only the jobs in this queue
    #[arg(long, short)]
    queue: Option<QueueName>,
    /// Count the failed attempts within this time, at most 30d
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = value::duration)]
    range: Duration,
}

/// Runs `windlass failure`.
pub fn run(args: FailureArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        match args.verb {
            FailureVerb::List(scope) => list(&fetch(&server, None, scope, out).await?, out),
            FailureVerb::Get { id, scope } => fetch(&server, Some(id), scope, out)
                .await?
                .failures
                .iter()
                .try_for_each(|failure| show(failure, out)),
            FailureVerb::Retry { id, queue, options } => {
                bulk::act(&server, BulkAct::Retry, &id.dead_filter(queue.as_ref()), options, out).await
            }
        }
    })
}

/// Asks for failures until the server has counted all dead and retrying jobs.
async fn fetch(
    server: &Server,
    id: Option<FailureId>,
    scope: Scope,
    out: Output,
) -> Result<FailureList, CliError> {
    let query = FailureQuery { id, queue: scope.queue, range_ms: Some(millis(scope.range)), within_ms: None };
    loop {
        let list = server.call(query.clone()).await?;
        if list.scan.complete {
            return Ok(list);
        }
        out.hint(format!("counted {} of {} jobs", count(list.scan.scanned), count(list.scan.total)));
    }
}

fn list(list: &FailureList, out: Output) -> Result<(), CliError> {
    if out.json {
        return out.json_value(list);
    }
    if list.failures.is_empty() {
        out.hint("no job is dead or retrying, and no attempt has failed in this range");
        return Ok(());
    }
    let row = |failure: &FailureView| -> Vec<TableCell> {
        let new = if failure.new { " (new)" } else { "" };
        vec![
            failure.id.to_string().into(),
            cell(&failure.kind).into(),
            count(failure.attempts).into(),
            count(failure.dead).into(),
            count(failure.retrying).into(),
            relative(failure.last_at, value::now()).into(),
            format!("{}{new}", cell(&failure.error)).into(),
        ]
    };
    out.table(
        &["ID", "KIND", "ATTEMPTS", "DEAD", "RETRYING", "LAST", "ERROR"],
        list.failures.iter().map(row).collect(),
    )?;
    if list.unlisted_jobs > 0 {
        out.line(format!(
            "{} more jobs have other failures; narrow the list with --queue",
            count(list.unlisted_jobs)
        ))?;
    }
    Ok(())
}

fn show(failure: &FailureView, out: Output) -> Result<(), CliError> {
    if out.json {
        return out.json_value(failure);
    }
    let queues: Vec<_> = failure.queues.iter().map(QueueName::as_str).collect();
    out.line(shown(&format!("{}\n{} in {}", failure.error, failure.kind, queues.join(", "))))?;
    let [attempts, dead, retrying] = [failure.attempts, failure.dead, failure.retrying].map(count);
    out.line(format!("failed attempts: {attempts}; dead: {dead}; retrying: {retrying}"))?;
    let Some(newest) = failure.jobs.first() else { return Ok(()) };
    out.line(format!("\n{}\n", shown(newest.last_error().unwrap_or_default().trim_end())))?;
    let row = |job: &windlass_protocol::requests::JobView| {
        let when = relative(job.active_at(), value::now());
        vec![job.id.to_string().into(), cell(job.queue.as_str()).into(), job.state.name().into(), when.into()]
    };
    out.table(&["JOB", "QUEUE", "STATE", "FAILED"], failure.jobs.iter().map(row).collect())
}

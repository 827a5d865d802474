//! This module implements `windlass job steps`, `signal` and `reset`, and the workflow and the steps in `job
//! get`.

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::Membership;
use windlass_protocol::requests::ops::{FailuresReset, Recipient, ResetFailures, SendSignal, SignalMode};
use windlass_protocol::requests::{JobView, SignalSent, StepKind, StepState, StepView, ops};
use windlass_protocol::time::Timestamp;

use super::by_key;
use crate::connect::{ClientArgs, Server, new_id};
use crate::error::CliError;
use crate::output::{self, Output, TableCell, cell, relative};
use crate::value;

/// The number of steps that `job get` shows.
const STEPS_IN_GET: u32 = 20;
const HEADERS: [&str; 4] = ["STEP", "STATE", "WHEN", "VALUE"];

/// Arguments of `windlass job steps`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job steps 01890a5d-ac96-774b-bcce-b302099a8057
  windlass job steps 01890a5d-ac96-774b-bcce-b302099a8057 --json")]
pub struct StepsArgs {
    /// Id of the job
    #[arg(value_parser = by_key::job_id)]
    id: JobId,
    /// The job's queue; only needed if several queues have a job with this id
    #[arg(long, short)]
    queue: Option<QueueName>,
}

/// Arguments of `windlass job signal`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job signal 01890a5d-ac96-774b-bcce-b302099a8057 confirmed
  windlass job signal 01890a5d-ac96-774b-bcce-b302099a8057 approved \\
      --payload '{\"by\":\"ada\"}'
  windlass job signal --kind order --unique=order-17 paid --payload 1250")]
#[command(allow_missing_positional = true)]
pub struct SignalArgs {
    /// Id of the job
    #[arg(value_parser = by_key::job_id)]
    id: Option<JobId>,
    /// Name of the signal, as in the handler's wait
    #[arg(value_parser = value::name)]
    name: String,
    /// The signal's value: JSON, @FILE to read a file, or - to read stdin
    #[arg(long, value_name = "JSON|@FILE|-", default_value = "null", allow_negative_numbers = true)]
    payload: String,
    /// Correct the value of a signal that a waiting or dead job already has
    #[arg(long)]
    replace: bool,
    /// Append the signal to the series with this name
    #[arg(long, conflicts_with = "replace")]
    series: bool,
    /// Refuse the signal unless the job is in this turn of its loop
    #[arg(long, value_name = "LOOP:NUMBER", conflicts_with_all = ["replace", "series"], value_parser = value::name)]
    turn: Option<String>,
    /// Make a later signal with this name and idempotency key a duplicate, also after the job has ended
    #[arg(long, value_name = "KEY", conflicts_with = "replace", value_parser = value::name)]
    idempotency_key: Option<String>,
    /// The job's queue; needed with a key, or if several queues have a job with this id
    #[arg(long, short)]
    queue: Option<QueueName>,
    #[command(flatten)]
    by_key: by_key::KeyFlags,
}

/// Arguments of `windlass job reset`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job reset 01890a5d-ac96-774b-bcce-b302099a8057 --step charge
  windlass job reset 01890a5d-ac96-774b-bcce-b302099a8057 --wait approved")]
#[command(group = clap::ArgGroup::new("name").args(["step", "wait"]).required(true))]
pub struct ResetArgs {
    /// Id of the job
    #[arg(value_parser = by_key::job_id)]
    id: JobId,
    /// Name of a saved step, whose function then runs again
    #[arg(long, value_name = "NAME", value_parser = value::name)]
    step: Option<String>,
    /// Name of a wait or signal; for a wait for children, all of them run again
    #[arg(long, value_name = "NAME", value_parser = value::name)]
    wait: Option<String>,
    /// The job's queue; only needed if several queues have a job with this id
    #[arg(long, short)]
    queue: Option<QueueName>,
}

/// Runs `windlass job steps`.
pub(super) async fn list(
    server: &Server,
    StepsArgs { id, queue }: StepsArgs,
    out: Output,
) -> Result<(), CliError> {
    let server = server.about(format!("job {id}"));
    let (mut rows, mut cursor) = (Vec::new(), None);
    loop {
        let page = server.call(ops::ListSteps { id, queue: queue.clone(), cursor, limit: None }).await?;
        if out.json {
            out.json_value(&page)?;
        } else {
            rows.extend(page.steps.iter().map(row));
        }
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    if !rows.is_empty() {
        return table(rows, out);
    }
    if !out.json {
        out.hint(format!("job {id} has no steps; they are deleted when a job ends, unless it is dead"));
    }
    Ok(())
}

/// Runs `windlass job signal`.
pub(super) async fn signal(args: SignalArgs, client: &ClientArgs, out: Output) -> Result<(), CliError> {
    let SignalArgs { id, name, payload, replace, series, turn, idempotency_key, queue, by_key } = args;
    let (value, to) = (value::json_payload(&payload)?, by_key.recipient(id, queue)?);
    let (id, about) = match &to {
        Recipient::Job(id, _) => (Some(id.to_string()), format!("job {id}")),
        _ => (None, "the job with this unique key".to_owned()),
    };
    let advice =
        if idempotency_key.is_some() { "" } else { "; its first value stays unless you pass --replace" };
    let print = |sent: SignalSent| match (sent.duplicate, &id) {
        (true, _) => out.line(format!(
            "{} already has the signal {}{advice}",
            id.as_deref().unwrap_or("the job"),
            cell(&name)
        )),
        (false, Some(id)) => out.line(format!("{id} signalled")),
        (false, None) => out.line("signalled"),
    };
    let server = Server::connect(client).await?.about(about);
    let mode = match (series, replace) {
        (true, _) => SignalMode::Append,
        (_, true) => SignalMode::Replace,
        _ => SignalMode::Single,
    };
    let key = idempotency_key.or_else(|| Some(format!("{}{}", ops::GENERATED_KEY_PREFIX, new_id())));
    server.show(SendSignal { to, name: name.clone(), mode, value, key, turn }, out, print).await
}

/// The flags that repair dead jobs with steps before a retry.
#[derive(Debug, Default, Clone, Copy, clap::Args)]
pub(crate) struct Repairs {
    /// In a retry, run the step again whose saved failure has made a job dead
    #[arg(long)]
    reset_failure: bool,
    /// In a retry, include jobs whose failure hook may have undone their saved steps
    #[arg(long)]
    despite_hook: bool,
}

impl Repairs {
    pub(crate) fn is_empty(self) -> bool {
        !self.reset_failure && !self.despite_hook
    }

    /// Repairs the dead jobs that match a filter.
    pub(crate) async fn apply(self, server: &Server, filter: &str, out: Output) -> Result<(), CliError> {
        if self.reset_failure {
            out.hint(format!("reset the failed step of {}", reset_failures(server, filter, false).await?));
        }
        if self.despite_hook {
            out.hint(format!("ignored the failure hook of {}", reset_failures(server, filter, true).await?));
        }
        Ok(())
    }
}

/// Returns the number of changed jobs in words.
async fn reset_failures(server: &Server, filter: &str, hooks: bool) -> Result<String, CliError> {
    let (mut call, mut total) = (ResetFailures { filter: filter.to_owned(), cursor: None, hooks }, 0);
    loop {
        let FailuresReset { count, next } = server.call(call.clone()).await?;
        (total, call.cursor) = (total + count, next);
        if call.cursor.is_none() {
            return Ok(output::jobs(total));
        }
    }
}

/// Runs `windlass job reset`.
pub(super) async fn reset(server: &Server, args: ResetArgs, out: Output) -> Result<(), CliError> {
    let ResetArgs { id, step, wait, queue } = args;
    let kind = if step.is_some() { StepKind::Step } else { StepKind::Wait };
    let name = step.or(wait).unwrap_or_default();
    let line = format!("{id}: {} was deleted", cell(&name));
    let request = ops::ResetStep { id, queue, name, kind };
    server.about(format!("job {id}")).show(request, out, |_| out.line(line)).await
}

/// Describes the place of a job in its workflow, if it has one and the workflow can be read.
pub(super) async fn workflow_of(server: &Server, job: &JobView) -> Option<String> {
    let Membership { workflow, node, member } = job.meta.run.membership?;
    // The workflow may be deleted already, or use queues that the access token does not cover.
    let found = server.call(ops::GetWorkflow { workflow: workflow.to_string() }).await.ok()?;
    let node = found.nodes.get(usize::from(node))?;
    Some(match node.batch {
        Some(_) => format!("{}, job {} of batch {}", found.name, output::count(member + 1), cell(&node.name)),
        None => format!("{}, node {}", found.name, cell(&node.name)),
    })
}

/// Prints the first steps of a job, if it has any.
pub(super) async fn print_first(server: &Server, job: &JobView, out: Output) -> Result<(), CliError> {
    if job.meta.run.steps.is_none() {
        return Ok(());
    }
    let (id, queue) = (job.id, Some(job.queue.clone()));
    let page = server.call(ops::ListSteps { id, queue, cursor: None, limit: Some(STEPS_IN_GET) }).await?;
    if !page.steps.is_empty() {
        out.line("")?;
        table(page.steps.iter().map(row).collect(), out)?;
    }
    page.next.map_or(Ok(()), |_| out.line(format!("… for all steps, run `windlass job steps {id}`")))
}

/// Prints the rows in the order of their times.
fn table(mut rows: Vec<(Timestamp, Vec<TableCell>)>, out: Output) -> Result<(), CliError> {
    rows.sort_by_key(|(at, _)| *at);
    out.table(&HEADERS, rows.into_iter().map(|(_, row)| row).collect())
}

fn row(step: &StepView) -> (Timestamp, Vec<TableCell>) {
    let now = value::now();
    let failure = step.failure();
    let state = match (&failure, step.deadline.filter(|_| step.state == StepState::Suspended)) {
        (Some(failure), _) => if failure.unsaved { "value not saved" } else { "failed" }.to_owned(),
        (None, Some(deadline)) => format!("{} until {}", step.state.name(), deadline.to_rfc3339()),
        (None, None) => step.state.name().to_owned(),
    };
    let value = step.value.as_ref().map(|value| cell(&String::from_utf8_lossy(&value.data)));
    let value = failure.map(|failure| cell(&failure.error)).or(value);
    let cells = [step.name.clone(), state, relative(step.at, now), value.unwrap_or_default()];
    (step.at, cells.map(TableCell::from).to_vec())
}

//! This module implements `windlass job cancel`, `retry` and `delete`, for jobs given by id or for all dead
//! jobs of a queue.

use std::io::IsTerminal;

use windlass_protocol::filter::{Filter, quote};
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobState, OnCancel};
use windlass_protocol::requests::{JobQuery, JobView, ops};

use crate::connect::Server;
use crate::error::{CliError, Failures};
use crate::output::{self, Output};
use crate::{bulk, deletion};

/// The arguments that select jobs, either by id or as all dead jobs of a queue.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job retry 01890a5d-ac96-774b-bcce-b302099a8057
  windlass job retry --dead --queue mail --reset-attempts
  windlass job delete --dead --queue mail --kind send_email --yes")]
pub struct ManyArgs {
    /// Ids of the jobs
    #[arg(required_unless_present = "dead")]
    ids: Vec<JobId>,
    /// Select all dead jobs of the queue given with --queue
    #[arg(long, requires = "queue", conflicts_with = "ids")]
    dead: bool,
    /// The jobs' queue; required with --dead, otherwise only needed if several queues have a job with the
    /// same id
    #[arg(long, short)]
    queue: Option<QueueName>,
    /// With --dead, select only jobs of this kind
    #[arg(long, requires = "dead")]
    kind: Option<String>,
    /// With delete, do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Arguments of `windlass job retry`.
#[derive(Debug, clap::Args)]
pub struct RetryArgs {
    #[command(flatten)]
    jobs: ManyArgs,
    /// Give the jobs all their attempts again; otherwise a job that has used them all gets one more
    #[arg(long)]
    reset_attempts: bool,
    #[command(flatten)]
    repairs: super::steps::Repairs,
}

/// Runs `windlass job retry`.
pub(super) async fn retry(server: &Server, args: RetryArgs, out: Output) -> Result<(), CliError> {
    let RetryArgs { jobs: ManyArgs { ids, dead, queue, kind, .. }, reset_attempts, repairs } = args;
    if !repairs.is_empty() {
        let of_queue =
            queue.as_ref().map(|queue| format!(" queue:{}", quote(queue.as_str()))).unwrap_or_default();
        let of_kind = kind.as_deref().map(|kind| format!("kind:{}", quote(kind))).unwrap_or_default();
        for filter in ids.iter().map(|id| format!("id:{id}")).chain(dead.then_some(of_kind)) {
            repairs.apply(server, &(filter + &of_queue), out).await?;
        }
    }
    let Some(name) = queue.as_ref().filter(|_| dead) else {
        let request = |id| ops::RetryJob { id, queue: queue.clone(), reset_attempts };
        return each(server, &ids, request, describe, out).await;
    };
    let request = ops::RetryDead { queue: name.clone(), kind: kind.clone(), reset_attempts };
    all_dead(server, name, request, "made ready", out).await?;
    if out.json {
        return Ok(());
    }
    // The server skips jobs because of their failure hooks or unique keys, and does not count them.
    let dead = JobQuery { queue, state: Some(JobState::Dead), kind, ..JobQuery::default() };
    let search =
        ops::SearchJobs { filter: Filter::of_query(&dead).to_string(), cursor: None, limit: Some(1) };
    let Some(JobView { id, .. }) = server.call(search).await?.jobs.pop() else { return Ok(()) };
    out.line(format!("dead jobs remain; if {id} was skipped, `windlass job retry {id}` says why"))
}

/// Runs `windlass job delete`.
pub(super) async fn delete(server: &Server, args: ManyArgs, out: Output) -> Result<(), CliError> {
    let Some(queue) = args.queue.as_ref().filter(|_| args.dead) else {
        if !args.yes && !may_cancel_workflows(server, &args.ids, args.queue.as_ref()).await? {
            return Ok(());
        }
        let request = |id| ops::DeleteJob { id, queue: args.queue.clone() };
        return each(server, &args.ids, request, |_| "deleted".to_owned(), out).await;
    };
    if !args.yes && std::io::stdin().is_terminal() {
        let kind = args.kind.as_deref().map(|kind| format!(" kind:{}", quote(kind)));
        let filter = format!("state:dead queue:{}{}", quote(queue.as_str()), kind.unwrap_or_default());
        match bulk::delete_with_confirmation(server, filter, out).await {
            // An access token that is limited to some queues is not allowed to start a bulk operation, so
            // fall back to the `DeleteDead` request.
            Err(error) if error.code == "denied" => {}
            done => return done,
        }
    }
    if !args.yes && !confirm(server, queue, args.kind.as_deref()).await? {
        output::note("nothing was deleted");
        return Ok(());
    }
    all_dead(server, queue, ops::DeleteDead { queue: queue.clone(), kind: args.kind }, "deleted", out).await
}

/// Asks on a terminal for each job whose end would cancel a workflow.
pub(super) async fn may_cancel_workflows(
    server: &Server,
    ids: &[JobId],
    queue: Option<&QueueName>,
) -> Result<bool, CliError> {
    for id in ids.iter().filter(|_| std::io::stdin().is_terminal()) {
        // The action itself reports a job that cannot be found. A producer may cancel, but not count.
        let Ok(job) = server.call(ops::GetJob { id: *id, queue: queue.cloned() }).await else { continue };
        let counted =
            deletion::count_for(server, &ops::DeleteJob { id: *id, queue: Some(job.queue) }.into()).await;
        let Some(counted) = counted.ok().flatten().filter(|it| it.workflows > 0) else { continue };
        let effect = deletion::cancelled_workflows(&counted);
        if !output::confirmed(format!("the end of job {id} {effect}, which cannot be undone; go on?"))? {
            output::note("nothing was changed");
            return Ok(false);
        }
    }
    Ok(true)
}

/// Sends a request about the dead jobs of a queue. `done` says what it does to them.
async fn all_dead(
    server: &Server,
    queue: &QueueName,
    request: impl ops::Call<Output = ops::Done>,
    done: &str,
    out: Output,
) -> Result<(), CliError> {
    let print =
        |ops::Done { count }| out.line(format!("{} dead jobs of queue {queue} {done}", output::count(count)));
    server.about(format!("queue {queue}")).show(request, out, print).await
}

/// Sends one request for each job, and continues after errors. The first error determines the exit code.
pub(super) async fn each<C: ops::Call>(
    server: &Server,
    ids: &[JobId],
    request: impl Fn(JobId) -> C,
    describe: fn(&C::Output) -> String,
    out: Output,
) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for id in ids {
        failures.record(match server.call(request(*id)).await {
            Ok(result) if out.json => out.json_value(&result),
            Ok(result) => out.line(format!("{id} {}", describe(&result))),
            Err(error) => Err(error.about(format!("job {id}"))),
        });
    }
    failures.finish()
}

/// Describes the state of a job after an action.
pub(super) fn describe(job: &JobView) -> String {
    let note = match job.meta.run.on_cancel.filter(|_| !job.state.is_final()) {
        _ if job.cancel_requested => " (asked to stop)",
        Some(OnCancel::Requested) => " (compensates after its current step)",
        Some(OnCancel::Woken) => " (compensates)",
        Some(OnCancel::Wake) | None => "",
    };
    format!("{}{note}", job.state)
}

/// Asks for confirmation. Fails if stdin is not a terminal, so that scripts do not block.
async fn confirm(server: &Server, queue: &QueueName, kind: Option<&str>) -> Result<bool, CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage(
            "delete --dead: cannot ask for confirmation without a terminal; pass --yes",
        ));
    }
    let queues = server.call(ops::ListQueues).await?;
    let counts = queues.into_iter().find(|q| q.name == *queue).map(|q| q.counts);
    let dead = counts.and_then(|c| c.get(&JobState::Dead).copied()).unwrap_or(0);
    let which = match kind {
        Some(kind) => format!("the jobs of kind {kind} among the {} dead jobs", output::count(dead)),
        None => format!("{} dead jobs", output::count(dead)),
    };
    output::confirmed(format!("delete {which} of queue {queue}, including their payloads and errors?"))
}

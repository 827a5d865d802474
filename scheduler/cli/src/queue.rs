//! `windlass queue` lists, pauses, resumes, configures, purges and deletes queues.

mod hooks;
mod limits;
mod purge;
mod retention;
mod status;

use std::io::IsTerminal;

use clap::Subcommand;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{ApiError, ErrorCode, QueueEvents, QueueView, SizedQueue, ops};

use self::limits::LimitsArgs;
use self::purge::PurgeArgs;
use self::retention::RetentionArgs;
use self::status::StatusArgs;
use super::connect::{ClientCommand, Server, block_on};
use super::deletion;
use super::error::{CliError, Failures};
use super::output::{self, Output, TableCell, count, span};

/// Arguments of `windlass queue`.
pub type QueueArgs = ClientCommand<QueueVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass queue list --sort size
  windlass queue get mail --range 24h
  windlass queue pause mail
  # Store succeeded jobs for a week and dead jobs for 90 days
  windlass queue retention mail --succeeded 7d --dead 90d
  # Run at most 5 jobs at once, and start at most 100 per minute
  windlass queue limits mail --at-once 5 --rate 100/1m
  # Refuse new jobs while 100,000 jobs or 1 GiB are waiting
  windlass queue limits mail --max-length 100000 --max-bytes 1GiB
  # Limit each group separately
  windlass queue limits mail --group '*' --at-once 2
  # Limit one kind of job
  windlass queue limits mail --kind send --at-once 3
  # Group jobs by a value in their payload
  windlass queue limits mail --group-by customer.id
  # Publish an event whenever a job becomes dead
  windlass queue events mail dead
  # Delete the waiting jobs and keep the settings; asks for confirmation
  windlass queue purge mail
  # Delete a queue; asks for confirmation if it has jobs
  windlass queue delete old")]
pub enum QueueVerb {
    /// List queues with their job counts, throughput and size
    #[command(visible_alias = "ls")]
    List {
        /// The order of the queues
        #[arg(long, value_enum, default_value = "name")]
        sort: Order,
    },
    /// Show whether a queue keeps up, its settings, and how long each kind of job waits and runs
    #[command(visible_alias = "show")]
    Get(StatusArgs),
    /// Stop delivering jobs from queues, even across restarts; running jobs continue
    Pause(NameArgs),
    /// Resume delivering jobs from paused queues
    Resume(NameArgs),
    /// Show or set how long a queue keeps its finished and dead jobs
    Retention(RetentionArgs),
    /// Show or set the length limits of a queue, the concurrency and rate limits of a queue, a job kind or
    /// groups, and configure how groups are scheduled
    Limits(LimitsArgs),
    /// Show or set the final job states for which a queue publishes an event to the exchange windlass.events
    Events(EventsArgs),
    /// Show or set the jobs that a queue enqueues when a job becomes dead, is cancelled or expires
    Hooks(hooks::HooksArgs),
    /// List a queue's groups, sorted by number of ready jobs, and the limits of its groups and job kinds
    Groups {
        /// Name of the queue
        name: QueueName,
    },
    /// Delete the waiting jobs of a queue and keep its settings; asks for confirmation
    Purge(PurgeArgs),
    /// Delete queues and their jobs; asks for confirmation if a queue is not empty
    #[command(visible_alias = "rm")]
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub struct DeleteArgs {
    /// Exact names of the queues
    #[arg(required = true, value_parser = QueueName::new)]
    names: Vec<QueueName>,
    /// Do not ask for confirmation before deleting a queue that has jobs
    #[arg(long, short)]
    yes: bool,
    /// Delete the queue even if jobs are running; their workers are notified that the leases are lost
    #[arg(long)]
    running: bool,
}

#[derive(Debug, clap::Args)]
pub struct NameArgs {
    /// Names of the queues
    #[arg(required = true)]
    names: Vec<QueueName>,
}

#[derive(Debug, clap::Args)]
pub struct EventsArgs {
    /// Name of the queue
    name: QueueName,
    /// Final states to publish events for: succeeded, dead, cancelled or expired
    #[arg(value_name = "STATE")]
    states: Vec<JobState>,
    /// Stop publishing events
    #[arg(long, conflicts_with = "states")]
    off: bool,
}

/// Runs `windlass queue`.
pub fn run(args: QueueArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        match args.verb {
            QueueVerb::List { sort } => list(&server, sort, out).await,
            QueueVerb::Get(args) => status::run(&server, args, out).await,
            QueueVerb::Pause(NameArgs { names }) => {
                send_to_each(&server, names, |queue| ops::PauseQueue { queue }, "paused", out).await
            }
            QueueVerb::Resume(NameArgs { names }) => {
                send_to_each(&server, names, |queue| ops::ResumeQueue { queue }, "resumed", out).await
            }
            QueueVerb::Purge(args) => purge::run(&server, args, out).await,
            QueueVerb::Delete(args) => delete(&server, &args, out).await,
            QueueVerb::Events(args) => events(&server, args, out).await,
            QueueVerb::Hooks(args) => hooks::run(&server, args, out).await,
            QueueVerb::Limits(args) => limits::run(&server, args, out).await,
            QueueVerb::Groups { name } => limits::groups(&server, name, out).await,
            QueueVerb::Retention(args) => retention::run(&server, args, out).await,
        }
    })
}

async fn events(server: &Server, args: EventsArgs, out: Output) -> Result<(), CliError> {
    let EventsArgs { name: queue, states, off } = args;
    let server = server.about(format!("queue {queue}"));
    let report = if off || !states.is_empty() {
        let change = QueueEvents { states: states.into_iter().collect() }.into();
        server.call(ops::ChangeQueueSettings { queue: queue.clone(), change }).await?
    } else {
        server.call(ops::GetQueueSettings { queue: queue.clone() }).await?
    };
    let events = QueueEvents { states: report.settings.events };
    if out.json {
        return out.json_value(&events);
    }
    let states: Vec<_> = events.states.iter().map(|state| state.name()).collect();
    out.line(match &states[..] {
        [] => format!("queue {queue} publishes no events"),
        states => format!("queue {queue} publishes events for these job states: {}", states.join(", ")),
    })
}

async fn delete(server: &Server, args: &DeleteArgs, out: Output) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for queue in &args.names {
        failures.record(delete_one(server, queue, args, out).await);
    }
    failures.finish()
}

async fn delete_one(
    server: &Server,
    queue: &QueueName,
    args: &DeleteArgs,
    out: Output,
) -> Result<(), CliError> {
    let request = |if_empty| ops::DeleteQueue { queue: queue.clone(), if_empty, running: args.running };
    let counted = if args.yes { None } else { deletion::count_for(server, &request(false).into()).await? };
    // The server takes a queue for empty if only the default retention keeps its jobs.
    let attempt = match counted.filter(|it| it.stored > 0 && it.stored == it.jobs() && it.workflows == 0) {
        Some(counted) => {
            let text = format!("queue {queue} has {} in its history", output::jobs(counted.stored));
            Err(CliError::api(&ApiError::new(ErrorCode::Conflict, text)))
        }
        None => server.call(request(!args.yes)).await,
    };
    let deleted = match attempt {
        Err(refusal) if !args.yes && refusal.code == ErrorCode::Conflict.name() => {
            // No answer would allow the deletion of a queue that a workflow uses.
            if counted.is_some_and(|counted| counted.workflows > 0) && std::io::stdin().is_terminal() {
                return Err(refusal);
            }
            if !may_delete(&refusal.text, "it anyway")? {
                output::note(format!("queue {queue} was not deleted"));
                return Ok(());
            }
            deletion::check_agreed(server, &request(false).into(), counted).await?;
            server.call(request(false)).await
        }
        deleted => deleted,
    };
    match deleted.map_err(|e| e.about(format!("queue {queue}")))? {
        done if out.json => out.json_value(&done),
        ops::Done { count: 0 } => out.line(format!("queue {queue} deleted")),
        done => out.line(format!("queue {queue} deleted, with {}", output::jobs(done.count))),
    }
}

/// Asks the user whether to go on with a deletion. `found` describes the contents of the queue, and `what`
/// is the object of the verb in the question.
pub fn may_delete(found: &str, what: &str) -> Result<bool, CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage(format!(
            "{found}; cannot ask for confirmation without a terminal, so pass --yes to delete {what}"
        )));
    }
    output::confirmed(format!("{found}; delete {what}?"))
}

/// Sends a request for each of the queues, and prints the text `done` for each queue whose request succeeds.
async fn send_to_each<C: ops::Call>(
    server: &Server,
    queues: Vec<QueueName>,
    request: impl Fn(QueueName) -> C,
    done: &str,
    out: Output,
) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for queue in queues {
        let print = |_| out.line(format!("queue {queue} {done}"));
        failures
            .record(server.about(format!("queue {queue}")).show(request(queue.clone()), out, print).await);
    }
    failures.finish()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Order {
    /// By name
    Name,
    /// The largest first
    Size,
}

async fn list(server: &Server, order: Order, out: Output) -> Result<(), CliError> {
    let queues = server.call(ops::ListQueues).await?;
    let usage = server.call(ops::GetUsage).await?;
    let mut queues = usage.with_sizes(queues);
    if order == Order::Size {
        queues.sort_by_key(|queue| std::cmp::Reverse(queue.stored_bytes));
    }
    if out.json {
        return out.json_value(&queues);
    }
    if queues.is_empty() {
        out.hint("no queues yet; enqueueing a job creates its queue");
        return Ok(());
    }
    let sized = |queue: &SizedQueue| {
        row(&queue.view).into_iter().chain([output::bytes(queue.stored_bytes).into()]).collect()
    };
    out.table(&[&HEADERS[..], &["SIZE"]].concat(), queues.iter().map(sized).collect())
}

/// Headers of the table, also used by `windlass top`.
pub(super) const HEADERS: [&str; 11] = [
    "QUEUE",
    "READY",
    "RUNNING",
    "SCHEDULED",
    "RETRYING",
    "HELD",
    "DEAD",
    "OLDEST",
    "IN/S",
    "DONE/S",
    "WORKERS",
];

/// Returns the table row for a queue.
pub(super) fn row(queue: &QueueView) -> Vec<TableCell> {
    let of = |state: JobState| count(queue.counts.get(&state).copied().unwrap_or(0));
    let name = match queue.paused {
        true => TableCell::coloured(33, format!("{} (paused)", queue.name)),
        false => queue.name.as_str().into(),
    };
    let oldest = if queue.oldest_wait_ms == 0 { "-".to_owned() } else { span(queue.oldest_wait_ms) };
    let (rate_in, rate_done) = (format!("{:.1}", queue.enqueue_rate), format!("{:.1}", queue.done_rate));
    let mut row = vec![name];
    row.extend([JobState::Ready, JobState::Running, JobState::Scheduled].map(|state| of(state).into()));
    row.extend([JobState::Retrying, JobState::Held, JobState::Dead].map(|state| of(state).into()));
    row.extend([oldest, rate_in, rate_done, queue.workers.to_string()].map(TableCell::from));
    row
}

//! `windlass queue retention` shows or sets how long a queue keeps its ended jobs.

use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::limits::{FINISHED_JOBS_DEFAULT, FINISHED_MS_DEFAULT, FINISHED_QUEUE_BYTES_DEFAULT};
use windlass_protocol::quantity::{duration_text, size_text};
use windlass_protocol::requests::{
    QueueDefaults, QueueDefaultsChange, Retention, RetentionChange, RetentionView, ops,
};

use crate::connect::Server;
use crate::deletion;
use crate::error::CliError;
use crate::output::{self, Output, count};
use crate::value::Setting;

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  # Store succeeded jobs for a week and dead jobs for 90 days, in at most 10 GiB
  windlass queue retention mail --succeeded 7d --dead 90d --max-bytes 10GiB
  # Show the retention, and the number and size of the stored jobs
  windlass queue retention mail
  # Keep dead jobs until they are retried or deleted
  windlass queue retention mail --dead default
  # Set the retention that new queues begin with
  windlass queue retention --new-queues --succeeded 1d

A change also applies to the jobs that are already stored, so a shorter time deletes jobs. The command counts them and asks first; a script must pass --yes.")]
pub struct RetentionArgs {
    /// Name of the queue; '*' is short for --new-queues
    #[arg(required_unless_present = "new_queues", value_parser = queue_or_new)]
    name: Option<Target>,
    /// Show or set the retention that new queues begin with; existing queues keep theirs
    #[arg(long, conflicts_with_all = ["name", "finished_max"])]
    new_queues: bool,
    /// Number of finished jobs without a retention time to keep in memory [default: 1000]
    #[arg(value_parser = job_count)]
    finished_max: Option<u32>,
    /// How long to store succeeded jobs, such as 7d; 'default' is a day while there is room, and 0s keeps
    /// them only in memory
    #[arg(long, value_name = "TIME", value_parser = time)]
    succeeded: Option<Setting>,
    /// How long to store cancelled jobs, as for --succeeded
    #[arg(long, value_name = "TIME", value_parser = time)]
    cancelled: Option<Setting>,
    /// How long to store expired jobs, as for --succeeded
    #[arg(long, value_name = "TIME", value_parser = time)]
    expired: Option<Setting>,
    /// How long to store dead jobs; 'default' keeps them until they are retried or deleted
    #[arg(long, value_name = "TIME", value_parser = time)]
    dead: Option<Setting>,
    /// Delete the oldest of these jobs early if they are larger in total, such as 10GiB; 'default' limits
    /// only the finished jobs without a time, to 256MiB
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<Setting>,
    /// Restore the defaults of all times and of the size limit, except those set in the same command
    #[arg(long)]
    off: bool,
    /// Do not count the stored jobs that the change deletes, and do not ask
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Clone)]
enum Target {
    Queue(QueueName),
    NewQueues,
}

fn queue_or_new(typed: &str) -> Result<Target, windlass_protocol::id::InvalidName> {
    if typed.trim() == "*" { Ok(Target::NewQueues) } else { typed.parse().map(Target::Queue) }
}

fn setting(typed: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Setting, String> {
    Setting::parse(typed, "default", parse).map_err(|why| format!("{why}; 'default' restores the default"))
}

fn time(typed: &str) -> Result<Setting, String> {
    setting(typed, Retention::parse_time_ms)
}

fn size(typed: &str) -> Result<Setting, String> {
    setting(typed, Retention::parse_bytes)
}

fn job_count(text: &str) -> Result<u32, &'static str> {
    text.parse().map_err(|_| {
        "expected a number of jobs; to keep jobs for a time, use --succeeded 7d or `job enqueue --retention`"
    })
}

/// Shows or changes the retention of a queue.
///
/// # Errors
/// Returns the server's error.
pub(super) async fn run(server: &Server, args: RetentionArgs, out: Output) -> Result<(), CliError> {
    let given = |flag: Option<Setting>| flag.map(|Setting(value)| value).or(args.off.then_some(None));
    let mut change = RetentionChange {
        succeeded_ms: given(args.succeeded),
        cancelled_ms: given(args.cancelled),
        expired_ms: given(args.expired),
        dead_ms: given(args.dead),
        max_bytes: given(args.max_bytes),
        ..Default::default()
    };
    let Some(Target::Queue(name)) = &args.name else {
        change.finished_max = args.finished_max.map(Some);
        return of_new_queues(server, change, out).await;
    };
    let (server, queue) = (server.about(format!("queue {name}")), name.clone());
    let is_change = change != RetentionChange::default();
    change.finished_max = args.finished_max.map(Some);
    let call = ops::ChangeQueueSettings { queue: queue.clone(), change: change.into() };
    let report = if is_change {
        let request = call.clone().into();
        if !args.yes && !deletion::may_go_on(&server, &request, |it| it.jobs() > 0 || it.is_partial).await? {
            return Ok(());
        }
        server.call(call).await?
    } else {
        // Reading first also ensures that a count alone does not create the queue.
        let report = server.call(ops::GetQueueSettings { queue }).await?;
        if let Some(max) = args.finished_max {
            server.call(call).await?;
            return match out.json {
                true => out.json_value(&ops::Done { count: 1 }),
                false => out.line(format!("queue {name} keeps its last {} finished jobs", count(max.into()))),
            };
        }
        report
    };
    match out.json {
        true => out.json_value(&report.retention)?,
        false => show(name, &report.retention, out)?,
    }
    if is_change {
        out.hint("stored jobs that this retention no longer covers are being deleted");
    }
    Ok(())
}

async fn of_new_queues(server: &Server, change: RetentionChange, out: Output) -> Result<(), CliError> {
    let print = |defaults: QueueDefaults| {
        show_times(defaults.retention, FINISHED_JOBS_DEFAULT, out)?;
        let limit = defaults.retention.max_bytes.map(|max| format!(", in at most {} each", size_text(max)));
        out.line(format!(
            "new queues begin with this retention{}; existing queues keep theirs",
            limit.unwrap_or_default()
        ))
    };
    match change == RetentionChange::default() {
        true => server.show(ops::GetQueueDefaults, out, print).await,
        false => server.show(QueueDefaultsChange::from(change), out, print).await,
    }
}

fn show_times(retention: Retention, finished_max: u32, out: Output) -> Result<(), CliError> {
    let rows = Retention::STATES.map(|state| {
        let kept = match retention.time_ms(state) {
            Some(0) => format!("in memory, among the last {} finished jobs", count(finished_max.into())),
            Some(ms) => format!("on disk for {}", duration_text(ms)),
            None if state == JobState::Dead => "on disk until retried or deleted".to_owned(),
            None => {
                format!("on disk for {} by default, while there is room", duration_text(FINISHED_MS_DEFAULT))
            }
        };
        vec![state.name().into(), kept.into()]
    });
    out.table(&["STATE", "KEPT"], rows.into())
}

fn show(queue: &QueueName, view: &RetentionView, out: Output) -> Result<(), CliError> {
    let retention = view.retention;
    show_times(retention, view.finished_max, out)?;
    let has_default = |state| state != JobState::Dead && retention.time_ms(state).is_none();
    let limit = match retention.max_bytes {
        Some(max) => format!("the limit is {}", size_text(max)),
        None if Retention::STATES.into_iter().any(has_default) => {
            format!("the limit for those stored by default is {}", size_text(FINISHED_QUEUE_BYTES_DEFAULT))
        }
        None => "there is no size limit".to_owned(),
    };
    let (jobs, bytes) = (output::jobs(view.jobs), output::bytes(view.bytes));
    out.line(format!("queue {queue} stores {jobs} with this retention, in {bytes}; {limit}"))
}

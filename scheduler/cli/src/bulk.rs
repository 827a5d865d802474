//! `windlass bulk`: retries, cancels or deletes all jobs that match a filter, after counting them.

mod dead_letters;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Subcommand;
use windlass_protocol::filter::Filter;
use windlass_protocol::requests::{BulkAct, BulkSpec, BulkState, BulkView, SummaryQuery, ops};

use super::connect::{ClientCommand, Server, block_on};
use super::error::CliError;
use super::output::{self, Output};
use super::value;

/// The first pause before the progress is polled. It doubles, so that a small operation returns promptly.
const FIRST_POLL: Duration = Duration::from_millis(10);
/// The longest interval at which the progress of an operation is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `windlass bulk`.
pub type BulkArgs = ClientCommand<BulkVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Retry matching jobs, at most 100 per second
  windlass bulk retry 'state:dead kind:send_* error:\"timed out\"' \\
      --reason 'mail server repaired' --pace 100
  # Count the jobs that would be deleted
  windlass bulk delete 'state:dead age>30d' --dry-run
  # Send the messages in a dead-letter queue back
  windlass bulk return mail.XQ
  # Show running and finished operations
  windlass bulk list")]
pub enum BulkVerb {
    /// Make matching dead jobs ready to run now, or those of the states that the filter names
    Retry(ActArgs),
    /// Cancel matching jobs; running jobs are asked to stop
    Cancel(ActArgs),
    /// Delete matching jobs and their history; running jobs are not deleted
    Delete(ActArgs),
    /// Return the dead letters in a queue to the queues that they came from
    Return(dead_letters::ReturnArgs),
    /// List bulk operations, newest first
    #[command(visible_alias = "ls")]
    List,
    /// Show the progress of a bulk operation
    #[command(visible_alias = "get")]
    Show(OneArgs),
    /// Stop a bulk operation; changes already made are not undone
    Stop(OneArgs),
}

#[derive(Debug, clap::Args)]
pub struct OneArgs {
    /// Id of the operation, as shown by `windlass bulk list`
    id: u64,
}

#[derive(Debug, clap::Args)]
pub struct ActArgs {
    /// Filter terms, all of which a job must match, such as state:dead kind:send_* age>1h
    #[arg(required = true)]
    filter: Vec<String>,
    #[command(flatten)]
    options: ActOptions,
}

#[derive(Debug, Default, clap::Args)]
pub struct ActOptions {
    /// Reason for the operation, shown in the log and in `windlass bulk list`
    #[arg(long, default_value = "")]
    reason: String,
    /// Maximum number of jobs to change per second [default: no limit]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pace: Option<u32>,
    /// Only count the matching jobs, without changing them
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Return immediately, while the operation continues on the server
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    repairs: super::job::steps::Repairs,
}

/// Runs `windlass bulk`.
pub fn run(args: BulkArgs, out: Output) -> Result<(), CliError> {
    let client = args.client;
    block_on(async move {
        let server = Server::connect(&client).await?;
        match args.verb {
            BulkVerb::Retry(args) => {
                act(&server, BulkAct::Retry, &args.filter.join(" "), args.options, out).await
            }
            BulkVerb::Cancel(args) => {
                act(&server, BulkAct::Cancel, &args.filter.join(" "), args.options, out).await
            }
            BulkVerb::Delete(args) => {
                act(&server, BulkAct::Delete, &args.filter.join(" "), args.options, out).await
            }
            BulkVerb::Return(args) => dead_letters::run(&server, args, out).await,
            BulkVerb::List => server.show(ops::ListBulks, out, |views: Vec<_>| list(&views, out)).await,
            BulkVerb::Show(args) => show(&server.call(ops::GetBulk { id: args.id }).await?, out),
            BulkVerb::Stop(args) => show(&server.call(ops::CancelBulk { id: args.id }).await?, out),
        }
    })
}

/// Deletes all jobs that match a filter, after counting them and asking for confirmation.
///
/// # Errors
/// Returns the same errors as `windlass bulk delete`.
pub(super) async fn delete_with_confirmation(
    server: &Server,
    filter: String,
    out: Output,
) -> Result<(), CliError> {
    act(server, BulkAct::Delete, &filter, ActOptions::default(), out).await
}

/// Applies an action to all jobs that match a filter.
pub(super) async fn act(
    server: &Server,
    act: BulkAct,
    filter: &str,
    args: ActOptions,
    out: Output,
) -> Result<(), CliError> {
    if !args.repairs.is_empty() && act != BulkAct::Retry {
        return Err(CliError::usage("--reset-failure and --despite-hook apply only to a retry"));
    }
    let read =
        Filter::parse(filter).map_err(|e| CliError::usage(format!("invalid filter: {e}\n  {filter}")))?;
    // Send the filter in its normalised form, which every server version interprets in the same way.
    let filter = read.to_string();
    let mut spec = BulkSpec { act, filter, reason: args.reason, pace: args.pace, dry_run: true };
    let asks = !args.dry_run && !args.yes;
    if asks {
        require_terminal(act.name())?;
    }
    let mut confirmed = 0;
    if args.dry_run || asks {
        let counted = wait_until_finished(server, server.call(spec.clone()).await?, out).await?;
        if args.dry_run || counted.state != BulkState::Done {
            return print_outcome(&counted, out);
        }
        let (matched, scanned) = (output::jobs(counted.matched), output::count(counted.scanned));
        if act != BulkAct::Retry {
            note_workflows(server, &counted.filter, act).await;
        }
        let states = states_of(server, &counted).await;
        if !output::confirmed(format!("{} {matched} ({states}of {scanned} scanned)?", act.name()))? {
            output::note("no jobs were changed");
            return Ok(());
        }
        // Restrict the filter to the jobs that were counted, because the user's confirmation does not cover
        // jobs that arrived later.
        (spec.filter, confirmed) = (counted.filter, counted.matched);
    }
    args.repairs.apply(server, &spec.filter, out).await?;
    let started = server.call(BulkSpec { dry_run: false, ..spec }).await?;
    if args.detach {
        return show(&started, out);
    }
    out.hint(format!("started operation {}; to stop it, run: windlass bulk stop {0}", started.id));
    let mut ended = wait_until_finished(server, started, out).await?;
    if ended.state == BulkState::Done {
        // Jobs that changed while the question was open no longer match.
        ended.skipped += confirmed.saturating_sub(ended.matched);
        ended.matched = ended.matched.max(confirmed);
    }
    print_outcome(&ended, out)
}

/// Returns the number of counted jobs in each state, such as `2 dead, 1 scheduled; `, if it is known in time.
async fn states_of(server: &Server, counted: &BulkView) -> String {
    let query = SummaryQuery { filter: counted.filter.clone(), ..SummaryQuery::default() };
    let summary = server.call(query).await;
    let counts = summary.map(|summary| summary.touched_by(counted.act)).unwrap_or_default();
    let parts =
        Vec::from_iter(counts.iter().map(|(state, count)| format!("{} {state}", output::count(*count))));
    if parts.is_empty() { String::new() } else { format!("{}; ", parts.join(", ")) }
}

async fn note_workflows(server: &Server, filter: &str, act: BulkAct) {
    for (query, effect) in [
        (SummaryQuery::needed_by_workflows(filter, act), "the workflows of"),
        (SummaryQuery::with_steps(filter, act), "any children that were started by"),
    ] {
        // The count is only a note, so a failure must not prevent the operation.
        let Ok(summary) = server.call(query).await else { return };
        let (jobs, at_least) =
            (summary.counts.values().sum(), if summary.scan.complete { "" } else { "at least " });
        if jobs > 0 {
            output::note(format!("this cancels {effect} {at_least}{}", output::jobs(jobs)));
        }
    }
}

async fn wait_until_finished(server: &Server, mut view: BulkView, out: Output) -> Result<BulkView, CliError> {
    let (mut last_printed, mut pause) = (String::new(), FIRST_POLL);
    while !view.state.is_over() {
        let now = progress(&view);
        if now != last_printed {
            out.hint(&now);
            last_printed = now;
        }
        tokio::time::sleep(pause).await;
        pause = POLL_INTERVAL.min(2 * pause);
        view = server.call(ops::GetBulk { id: view.id }).await?;
    }
    Ok(view)
}

fn progress(view: &BulkView) -> String {
    match view.state {
        BulkState::Counting => {
            format!(
                "counting: {} matches in {} scanned jobs",
                output::count(view.matched),
                output::count(view.scanned)
            )
        }
        state if view.dry_run => {
            format!("{}: dry run, {} matched", state.name(), output::jobs(view.matched))
        }
        state => {
            let text =
                format!("{}: {} of {}", state.name(), output::count(view.done), output::jobs(view.matched));
            match view.skipped {
                0 => text,
                skipped if view.act == BulkAct::Retry => format!(
                    "{text}, {} skipped because of a change in the meantime, a unique key or a failure hook",
                    output::count(skipped)
                ),
                skipped => format!(
                    "{text}, {} skipped because they had changed in the meantime",
                    output::count(skipped)
                ),
            }
        }
    }
}

fn print_outcome(view: &BulkView, out: Output) -> Result<(), CliError> {
    show(view, out)?;
    match view.state {
        BulkState::Failed => Err(CliError::usage(format!("the operation failed: {}", view.error))),
        _ => Ok(()),
    }
}

fn show(view: &BulkView, out: Output) -> Result<(), CliError> {
    if out.json {
        return out.json_value(view);
    }
    if view.dry_run {
        let (matched, scanned) = (output::jobs(view.matched), output::count(view.scanned));
        return out.line(format!("{matched} would be affected, of {scanned} scanned"));
    }
    out.line(format!("operation {} ({}), {}", view.id, view.act.name(), progress(view)))
}

fn list(views: &[BulkView], out: Output) -> Result<(), CliError> {
    let now = value::now();
    let row = |view: &BulkView| {
        vec![
            view.id.to_string().into(),
            view.act.name().into(),
            progress(view).into(),
            output::relative(view.started_at, now).into(),
            output::cell(&view.filter).into(),
            output::cell(&view.reason).into(),
        ]
    };
    out.table(&["ID", "ACTION", "STATE", "STARTED", "FILTER", "REASON"], views.iter().map(row).collect())
}

pub(super) fn require_terminal(action: &str) -> Result<(), CliError> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    Err(CliError::usage(format!("bulk {action}: cannot ask for confirmation without a terminal; pass --yes")))
}

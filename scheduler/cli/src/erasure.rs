//! `windlass erasure`: erases the data that matches a filter, and shows when its last copy goes.

use std::time::Duration;

use clap::Subcommand;
use windlass_protocol::requests::{Erasure, ErasureCounts, ErasureState, ops};

use super::connect::{ClientCommand, Server, block_on};
use super::deletion::require_terminal;
use super::error::CliError;
use super::output::{self, Output};
use super::value;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `windlass erasure`.
pub type ErasureArgs = ClientCommand<ErasureVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Count, ask, and erase the data of one person
  windlass erasure start subject:user/42
  # Only count
  windlass erasure start 'args.email:ada@example.org' --dry-run
  # Show when the last copy goes
  windlass erasure get 7")]
pub enum ErasureVerb {
    /// Erase the jobs, messages, schedules and workflows that match a filter, and wait until none can be read
    Start {
        /// The filter, such as subject:user/42
        #[arg(required = true)]
        filter: Vec<String>,
        /// Only count
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        /// Return at once; the erasure continues on the server
        #[arg(long)]
        detach: bool,
    },
    /// Show the counts of an erasure, and when its last copy goes
    #[command(visible_alias = "show")]
    Get {
        /// The number of the erasure
        id: u64,
    },
    /// List erasures, newest first
    #[command(visible_alias = "ls")]
    List,
}

/// Runs `windlass erasure`.
pub fn run(args: ErasureArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        match args.verb {
            ErasureVerb::Start { filter, dry_run, yes, detach } => {
                let filter = filter.join(" ");
                if (dry_run || !yes) && !count_and_ask(&server, &filter, dry_run, out).await? {
                    return Ok(());
                }
                let started = server.call(ops::StartErasure { filter }).await?;
                show(&if detach { started } else { wait(&server, started).await? }, out)
            }
            ErasureVerb::Get { id } => show(&server.call(ops::GetErasure { id }).await?, out),
            ErasureVerb::List => server.show(ops::ListErasures, out, |all: Vec<_>| list(&all, out)).await,
        }
    })
}

/// Returns whether the user has confirmed the erasure.
async fn count_and_ask(server: &Server, filter: &str, dry_run: bool, out: Output) -> Result<bool, CliError> {
    let counts = server.call(ops::CountErasure { filter: filter.to_owned() }).await?;
    let found = format!("{}{}", if counts.is_partial { "at least " } else { "" }, describe(&counts));
    if dry_run {
        let shown = if out.json { out.json_value(&counts) } else { out.line(format!("would erase {found}")) };
        return shown.map(|()| false);
    }
    require_terminal(&format!("this erases {found}"))?;
    if counts.shared_workflows > 0 {
        output::note(
            "a shared workflow counts an unfinished job as cancelled, which starts its failure node",
        );
    }
    let is_confirmed =
        output::confirmed(format!("erase {found}, with all descendants? This cannot be undone"))?;
    if !is_confirmed {
        output::note("nothing was erased");
    }
    Ok(is_confirmed)
}

async fn wait(server: &Server, mut erasure: Erasure) -> Result<Erasure, CliError> {
    let mut shown = None;
    while erasure.state == ErasureState::Deleting {
        tokio::time::sleep(POLL_INTERVAL).await;
        erasure = server.call(ops::GetErasure { id: erasure.id }).await?;
        if let Some(obstacle) = erasure.obstacle.clone().filter(|it| shown.as_ref() != Some(it)) {
            output::note(format!(
                "erasure {} waits, and goes on if you stop this command: {obstacle}",
                erasure.id
            ));
            shown = Some(obstacle);
        }
    }
    Ok(erasure)
}

fn describe(counts: &ErasureCounts) -> String {
    let mut parts = vec![output::jobs(counts.jobs)];
    for (count, noun) in [
        (counts.messages, "message"),
        (counts.schedules, "schedule"),
        (counts.workflows, "workflow"),
        (counts.shared_workflows, "shared workflow"),
    ] {
        let (part, plural) =
            (if noun.starts_with("shared") { "parts of " } else { "" }, if count == 1 { "" } else { "s" });
        parts.extend((count > 0).then(|| format!("{part}{} {noun}{plural}", output::count(count))));
    }
    parts.join(", ")
}

fn show(erasure: &Erasure, out: Output) -> Result<(), CliError> {
    if out.json {
        return out.json_value(erasure);
    }
    let (store, last) = (erasure.store_deadline.to_rfc3339(), erasure.last_copy_at.to_rfc3339());
    let backup = if store == last { String::new() } else { format!(", and the continuous backup by {last}") };
    out.line(format!("erasure {} has deleted {}", erasure.id, describe(&erasure.counts)))?;
    out.line(match erasure.state {
        ErasureState::Deleting => {
            format!("it is still deleting; the data leaves the store by {store}{backup}")
        }
        ErasureState::InStore => {
            format!("nothing matches any more; the data leaves the store by {store}{backup}")
        }
        ErasureState::InBackup => {
            format!("the store has no copy; the data leaves the continuous backup by {last}")
        }
        ErasureState::Done => format!("the server has had no copy since {last}"),
    })?;
    if erasure.counts.shared_workflows > 0 {
        out.line(
            "these shared workflows stay; their later jobs and their parents may have copies of results:",
        )?;
        erasure.shared.iter().try_for_each(|id| out.line(format!("  windlass workflow get {id}")))?;
    }
    erasure
        .obstacle
        .iter()
        .try_for_each(|obstacle| out.line(format!("it waits: {}", windlass_protocol::shown::shown(obstacle))))
}

fn list(erasures: &[Erasure], out: Output) -> Result<(), CliError> {
    let now = value::now();
    let row = |erasure: &Erasure| {
        vec![
            erasure.id.to_string().into(),
            erasure.state.name().into(),
            output::relative(erasure.started_at, now).into(),
            output::relative(erasure.last_copy_at, now).into(),
            describe(&erasure.counts).into(),
        ]
    };
    out.table(&["ID", "STATE", "STARTED", "LAST COPY", "DELETED"], erasures.iter().map(row).collect())
}

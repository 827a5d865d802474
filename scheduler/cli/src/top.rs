//! `windlass top` shows a live view of queues and workers.

mod columns;
mod draw;
mod screen;

use std::io::IsTerminal;
use std::time::Duration;

use serde_json::json;
use windlass_protocol::requests::{FailureQuery, FailureView, Overview, QueueView, WorkerView, ops};

use super::connect::{ClientArgs, Server, block_on};
use super::error::CliError;
use super::output::{Output, cell, count, span};
use super::{queue, value, worker};

/// The number of failures that are shown.
const FAILURES_SHOWN: usize = 3;
/// How long a refresh waits for the count of failed jobs, in milliseconds.
const FAILURES_WITHIN_MS: u64 = 100;

/// Arguments of `windlass top`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass top
  windlass top --interval 200ms
  # Print one snapshot, as tables or as JSON
  windlass top --once
  windlass top --once --json

Keys:
  ↑ ↓  Select a queue
  P    Pause or resume the selected queue (the only key that changes anything)
  p    Freeze or unfreeze the display
  r    Refresh now
  q    Quit")]
pub struct TopArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Refresh interval
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = value::duration)]
    interval: Duration,
    /// Print one snapshot and exit
    #[arg(long)]
    once: bool,
}

/// The data fetched from the server for one refresh.
#[derive(Debug, Clone)]
struct TopSnapshot {
    overview: Overview,
    queues: Vec<QueueView>,
    workers: Vec<WorkerView>,
    /// The failures with the most dead and retrying jobs.
    failures: Vec<FailureView>,
}

/// Runs `windlass top`.
pub fn run(args: TopArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        if args.once || out.json {
            return once(&server, out).await;
        }
        if !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
            return Err(CliError::usage(
                "top: the live view needs a terminal; use --once to print a snapshot",
            ));
        }
        screen::run(&server, &args.client.server, args.interval.max(Duration::from_millis(100))).await
    })
}

async fn fetch_snapshot(server: &Server) -> Result<TopSnapshot, CliError> {
    // The requests are sent concurrently.
    let (overview, mut queues, workers) = tokio::try_join!(
        server.call(ops::GetOverview),
        server.call(ops::ListQueues),
        server.call(ops::ListWorkers),
    )?;
    // The screen may have room for only a few queues.
    queues.sort_by_key(|queue| std::cmp::Reverse(queue.oldest_wait_ms));
    // The display must not wait for a long scan.
    let query = FailureQuery { within_ms: Some(FAILURES_WITHIN_MS), ..FailureQuery::default() };
    let listed = server.call(query).await;
    let failures = listed.unwrap_or_default().failures.into_iter().take(FAILURES_SHOWN).collect();
    Ok(TopSnapshot { overview, queues, workers, failures })
}

async fn once(server: &Server, out: Output) -> Result<(), CliError> {
    let TopSnapshot { overview, queues, workers, failures } = fetch_snapshot(server).await?;
    if out.json {
        return out.json_value(
            &json!({ "overview": overview, "queues": queues, "workers": workers, "failures": failures }),
        );
    }
    out.line(summary(&overview).join("   "))?;
    failures.iter().try_for_each(|failure| out.line(failure_line(failure)))?;
    out.line("")?;
    out.table(&queue::HEADERS, queues.iter().map(queue::row).collect())?;
    out.line("")?;
    out.table(&worker::HEADERS, workers.iter().map(worker::row).collect())
}

fn failure_line(failure: &FailureView) -> String {
    let [dead, retrying] = [failure.dead, failure.retrying].map(count);
    format!("{dead} dead, {retrying} retrying: {}", cell(&format!("{}: {}", failure.kind, failure.error)))
}

/// Returns the parts of the summary line.
fn summary(overview: &Overview) -> Vec<String> {
    use windlass_protocol::job::JobState::{Dead, Ready, Running};
    let of = |state| count(overview.counts.get(&state).copied().unwrap_or(0));
    vec![
        format!("in {:.1}/s", overview.enqueue_rate),
        format!("done {:.1}/s", overview.done_rate),
        format!("failed {:.1}/s", overview.fail_rate),
        format!("ready {}", of(Ready)),
        format!("running {}", of(Running)),
        format!("dead {}", of(Dead)),
        format!("oldest {}", span(overview.oldest_wait_ms)),
    ]
}

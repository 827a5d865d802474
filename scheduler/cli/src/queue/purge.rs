//! `windlass queue purge` deletes the jobs of a queue and keeps its settings.
//!
//! The server deletes about 1,000 jobs per commit, keeps those that arrive meanwhile, and responds when it is
//! done. It continues if the client disconnects, but not after its own restart. The audit log records the
//! start and the result.

use std::time::Duration;

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::ops;

use super::may_delete;
use crate::connect::Server;
use crate::deletion;
use crate::error::CliError;
use crate::output::{Output, jobs, note};

/// The interval at which the progress bar is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct PurgeArgs {
    /// Exact name of the queue
    #[arg(value_parser = QueueName::new)]
    name: QueueName,
    /// Also delete the dead and finished jobs
    #[arg(long)]
    all: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Runs `windlass queue purge`.
///
/// # Errors
/// Returns the server's error, or a usage error if confirmation is needed and there is no terminal.
pub(super) async fn run(server: &Server, args: PurgeArgs, out: Output) -> Result<(), CliError> {
    let PurgeArgs { name: queue, all, yes } = args;
    let server = server.about(format!("queue {queue}"));
    let waiting = async || {
        let report = server.call(ops::GetQueueSettings { queue: queue.clone() }).await;
        report.map(|report| report.length.length)
    };
    let before = waiting().await?;
    let what = if all { "all its waiting, dead and finished jobs" } else { "all its waiting jobs" };
    let purge = ops::PurgeQueue { queue: queue.clone(), all };
    if !yes {
        let request = purge.clone().into();
        let counted = deletion::count_for(&server, &request).await?;
        let more = counted.filter(|it| it.jobs() > before || it.workflows > 0 || it.is_partial);
        let more = more.map(|it| format!("; {}", deletion::describe(&it))).unwrap_or_default();
        if !may_delete(&format!("queue {queue} has {} waiting{more}", jobs(before)), what)? {
            note(format!("queue {queue} was not purged"));
            return Ok(());
        }
        deletion::check_agreed(&server, &request, counted).await?;
    }
    let bar = out.bar(Some(before), "{bar:40} {human_pos}/{human_len} jobs");
    let show_progress = async {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            if let Ok(left) = waiting().await {
                bar.set_position(before.saturating_sub(left));
            }
        }
    };
    let purged = tokio::select! {
        purged = server.call(purge) => purged,
        never = show_progress => never,
    };
    bar.finish_and_clear();
    let done = purged?;
    if out.json {
        return out.json_value(&done);
    }
    out.line(format!("queue {queue} purged, {} deleted", jobs(done.count)))
}

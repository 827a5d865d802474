//! `windlass bulk return` sends dead letters back to the queues that they came from.

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::ops::{ReturnDeadLetters, ReturnedLetters};
use windlass_protocol::shown::shown;

use super::require_terminal;
use crate::connect::Server;
use crate::error::CliError;
use crate::output::{Output, confirmed, jobs, note};

#[derive(Debug, clap::Args)]
pub struct ReturnArgs {
    /// Name of the queue that holds the dead letters
    queue: QueueName,
    /// Filter terms, all of which a dead letter must match, such as kind:send_* age<1h
    filter: Vec<String>,
    /// Maximum number of dead letters to return [default: all]
    #[arg(long)]
    limit: Option<u64>,
    /// Only count the dead letters, whether or not their queues have room
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Runs `windlass bulk return`.
pub(super) async fn run(server: &Server, args: ReturnArgs, out: Output) -> Result<(), CliError> {
    let mut call = ReturnDeadLetters {
        queue: args.queue,
        filter: args.filter.join(" "),
        limit: args.limit,
        dry_run: true,
    };
    if !args.dry_run && !args.yes {
        require_terminal("return")?;
        let counted = server.call(call.clone()).await?;
        if counted.count > 0 && !confirmed(format!("return {}?", describe(&counted)))? {
            note("no jobs were changed");
            return Ok(());
        }
    }
    call.dry_run = args.dry_run;
    let result = server.call(call).await?;
    if out.json {
        return out.json_value(&result);
    }
    out.line(format!("{} {}", if args.dry_run { "would return" } else { "returned" }, describe(&result)))?;
    result
        .skipped
        .iter()
        .try_for_each(|(why, count)| out.line(format!("skipped {}: {why}", jobs(*count))))?;
    if result.count == 0 && !result.skipped.is_empty() && !args.dry_run {
        return Err(CliError::failure("no matching dead letter could be returned"));
    }
    Ok(())
}

fn describe(result: &ReturnedLetters) -> String {
    let parts: Vec<_> =
        result.queues.iter().map(|(queue, count)| format!("{} to {}", jobs(*count), shown(queue))).collect();
    if parts.is_empty() { jobs(0) } else { parts.join(", ") }
}

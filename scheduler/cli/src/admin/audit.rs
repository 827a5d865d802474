//! `windlass audit`: shows the audit log.

use windlass_protocol::requests::{AuditEntry, AuditPage, ops};

use crate::connect::{ClientArgs, Server, block_on};
use crate::error::CliError;
use crate::output::{Output, TableCell, cell, count};

/// Arguments of `windlass audit`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  # Show the last 50 changes made by operators and admins
  windlass audit
  # Export the last 1,000 entries
  windlass audit --limit 1000 --json")]
pub struct AuditArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Maximum number of entries to show, newest first
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: u32,
    /// Show only entries older than this entry number, to get the next page
    #[arg(long, value_name = "NUMBER")]
    before: Option<u64>,
}

/// Runs `windlass audit`.
pub fn run(args: AuditArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        let request = ops::ListAudit { before: args.before, limit: Some(args.limit) };
        let print = |page: AuditPage| {
            if page.entries.is_empty() {
                out.hint("the audit log is empty: no operator has changed anything yet");
                return Ok(());
            }
            out.table(&HEADERS, page.entries.iter().map(row).collect())?;
            if let Some(next) = page.next {
                out.hint(format!("for older entries, run: windlass audit --before {next}"));
            }
            Ok(())
        };
        server.show(request, out, print).await
    })
}

const HEADERS: [&str; 7] = ["NUMBER", "WHEN", "WHO", "FROM", "OPERATION", "TARGET", "OUTCOME"];

fn row(entry: &AuditEntry) -> Vec<TableCell> {
    let outcome: TableCell = match &entry.error {
        Some(error) => TableCell::coloured(31, cell(error)),
        None => count(entry.count).into(),
    };
    vec![
        entry.seq.to_string().into(),
        entry.at.to_rfc3339().into(),
        cell(&entry.who).into(),
        cell(&entry.from).into(),
        entry.operation.as_str().into(),
        cell(&entry.target).into(),
        outcome,
    ]
}

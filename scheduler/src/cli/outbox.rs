//! `windlass outbox`: prints the table that applications insert jobs into, and shows the state of outboxes.

use clap::Subcommand;
use windlass_broker::outbox::CREATE_TABLE;
use windlass_core::requests::{OutboxView, ops};
use windlass_core::shown::shown;

use super::connect::{ClientCommand, Server, block_on};
use super::error::CliError;
use super::output::{Output, TableCell, cell, count, span};

/// Arguments of `windlass outbox`.
pub(crate) type OutboxArgs = ClientCommand<OutboxVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Create the table in the application's database
  windlass outbox sql | psql postgres://app@localhost/shop
  # Turn its rows into jobs
  windlass server --outbox postgres://app@localhost/shop
  # Show connections, backlogs and refused rows
  windlass outbox list")]
pub(crate) enum OutboxVerb {
    /// Print the SQL that creates the table windlass_outbox, for the application's migrations; needs no
    /// server
    Sql,
    /// List the outboxes that the server reads, with their errors and refused rows
    #[command(visible_alias = "ls")]
    List,
}

/// Runs `windlass outbox`.
pub(crate) fn run(args: OutboxArgs, out: Output) -> Result<(), CliError> {
    match args.verb {
        OutboxVerb::Sql if out.json => out.json_value(&serde_json::json!({ "sql": CREATE_TABLE })),
        OutboxVerb::Sql => out.line(CREATE_TABLE.trim_end()),
        OutboxVerb::List => block_on(async move {
            let server = Server::connect(&args.client).await?;
            server.show(ops::ListOutboxes, out, |outboxes| list(&outboxes, out)).await
        }),
    }
}

const HEADERS: [&str; 7] = ["OUTBOX", "DATABASE", "STATE", "PENDING", "OLDEST", "REFUSED", "RELAYED"];

fn list(outboxes: &[OutboxView], out: Output) -> Result<(), CliError> {
    if outboxes.is_empty() {
        out.hint("the server reads no outbox; start it with --outbox postgres://user@host/database");
        return Ok(());
    }
    out.table(&HEADERS, outboxes.iter().map(row).collect())?;
    // The explanations follow the table, because its cells would cut them off.
    for outbox in outboxes {
        let waiting = outbox.waiting_reason.iter().map(|reason| format!("rows are waiting: {reason}"));
        let refused =
            outbox.refused_rows.iter().map(|row| format!("row {} is refused: {}", row.seq, row.reason));
        for text in outbox.error.iter().cloned().chain(waiting).chain(refused) {
            out.line(format!("{}: {}", outbox.name, shown(&text)))?;
        }
    }
    if outboxes.iter().any(|outbox| outbox.refused > 0) {
        out.hint("delete refused rows, or correct them and set the column refused to NULL");
    }
    Ok(())
}

fn row(outbox: &OutboxView) -> Vec<TableCell> {
    let state = match (outbox.connected, &outbox.error) {
        (true, _) => TableCell::coloured(32, "connected"),
        (false, Some(_)) => TableCell::coloured(31, "failing"),
        (false, None) => "connecting".into(),
    };
    let oldest = if outbox.pending == 0 { "-".to_owned() } else { span(outbox.oldest_age_ms) };
    vec![
        outbox.name.as_str().into(),
        cell(&outbox.database).into(),
        state,
        count(outbox.pending).into(),
        oldest.into(),
        count(outbox.refused).into(),
        count(outbox.relayed_total).into(),
    ]
}

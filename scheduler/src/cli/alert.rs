//! `windlass alert`: lists what needs the attention of an operator.

use clap::Subcommand;
use windlass_core::requests::{Alert, Request};
use windlass_core::shown::shown;

use super::connect::{ClientCommand, Server, block_on};
use super::error::CliError;
use super::output::Output;

/// Arguments of `windlass alert`.
pub(crate) type AlertArgs = ClientCommand<Verb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass alert list
  windlass alert list --json | jq -r '.[].code'")]
pub(crate) enum Verb {
    /// List the current alerts, most urgent first
    #[command(visible_alias = "ls")]
    List,
}

/// Runs `windlass alert`.
pub(crate) fn run(args: AlertArgs, out: Output) -> Result<(), CliError> {
    let print = |alerts: Vec<Alert>| {
        if alerts.is_empty() {
            out.hint("nothing needs attention");
        }
        alerts
            .iter()
            .try_for_each(|alert| out.line(format!("{:<10} {}", alert.code.name(), shown(&alert.text))))
    };
    block_on(async { Server::connect(&args.client).await?.show(Request::ListAlerts, out, print).await })
}

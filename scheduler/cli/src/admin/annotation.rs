//! `windlass annotation`: marks an event in the dashboard's charts.

use clap::Subcommand;
use windlass_protocol::requests::ops;

use crate::connect::{ClientCommand, Server, block_on};
use crate::error::CliError;
use crate::output::Output;

/// Arguments of `windlass annotation`.
pub type AnnotationArgs = ClientCommand<AnnotationVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass annotation add deploy 1.4.2")]
pub enum AnnotationVerb {
    /// Mark the current time in all charts, at most ten times an hour
    Add {
        /// What happened, in at most 200 bytes
        #[arg(required = true)]
        text: Vec<String>,
    },
}

/// Runs `windlass annotation`.
pub fn run(args: AnnotationArgs, out: Output) -> Result<(), CliError> {
    let AnnotationVerb::Add { text } = args.verb;
    let request = ops::AddAnnotation { text: text.join(" ") };
    let print = |_| out.line("the annotation was added");
    block_on(async { Server::connect(&args.client).await?.show(request, out, print).await })
}

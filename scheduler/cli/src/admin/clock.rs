//! `windlass clock`: ends a hold on deletions.

use std::io::IsTerminal;

use clap::Subcommand;
use windlass_protocol::requests::ops::{AcceptClock, HeldData};
use windlass_protocol::requests::{Request, ops};

use crate::connect::{ClientCommand, Server, block_on};
use crate::error::CliError;
use crate::output::{self, Output, count};

/// Arguments of `windlass clock`.
pub type ClockArgs = ClientCommand<ClockVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # After a downtime of more than a day
  windlass clock accept
  # Put a paused copy into use
  windlass clock accept --resume")]
pub enum ClockVerb {
    /// Confirm the server's time, so that the namespace deletes old data again
    Accept {
        /// Also resume the queues and schedules that were paused with the copy; missed firings are skipped
        #[arg(long)]
        resume: bool,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
}

fn describe(held: &HeldData) -> String {
    if held.since.is_none() {
        return "this namespace already follows the clock".to_owned();
    }
    let timers = if held.paused_copy {
        "; waiting jobs past their expiry expire, and workflows past their deadline run their failure nodes"
    } else {
        ""
    };
    format!(
        "up to {} ended jobs and {} messages are deleted if they are past their retention{timers}",
        count(held.jobs),
        count(held.messages)
    )
}

/// Runs `windlass clock`.
pub fn run(args: ClockArgs, out: Output) -> Result<(), CliError> {
    let ClockVerb::Accept { resume, yes } = args.verb;
    block_on(async {
        let server = Server::connect(&args.client).await?;
        let held = server.call(AcceptClock { dry_run: true }).await?;
        let report = |text: &str| if out.json { out.json_value(&held) } else { out.line(text) };
        let (effect, yes) = (describe(&held), yes || held.since.is_none());
        if !yes && !std::io::stdin().is_terminal() {
            return Err(CliError::usage(format!("clock: if you pass --yes, {effect}")));
        }
        if !yes && !output::confirmed(format!("{effect}; go on?"))? {
            return report("nothing was changed");
        }
        // The hold ends last, so that the command can be repeated after an error.
        let queues = held
            .paused_queues
            .iter()
            .map(|queue| Request::ResumeQueue(ops::ResumeQueue { queue: queue.clone() }));
        let schedules = held
            .paused_schedules
            .iter()
            .map(|name| Request::ResumeSchedule(ops::ResumeSchedule { name: name.clone() }));
        let paused: Vec<_> = queues.chain(schedules).collect();
        for request in paused.iter().filter(|_| resume) {
            server.call(request.clone()).await?;
        }
        server.call(AcceptClock { dry_run: false }).await?;
        report(&match (paused.len(), resume) {
            (0, _) => effect,
            (number, true) => format!("{effect}; resumed queues and schedules: {number}"),
            (number, false) => {
                format!("{effect}; queues and schedules that stay paused without --resume: {number}")
            }
        })
    })
}

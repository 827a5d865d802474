//! `windlass alert`: lists what needs the attention of an operator, and changes the rules for that.

use std::time::Duration;

use clap::Subcommand;
use windlass_protocol::alert::AlertRules;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::ops::{AlertStatus, GetAlerts, SetQueueAlerts, SilenceAlert, TestAlerts};
use windlass_protocol::shown::shown;
use windlass_protocol::time::millis;

use crate::connect::{ClientCommand, Server, block_on};
use crate::error::CliError;
use crate::output::{self, Output, span};
use crate::value;

/// Arguments of `windlass alert`.
pub type AlertArgs = ClientCommand<AlertVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass alert list
  windlass alert list --json | jq -r '.[].code'
  windlass alert silence no_worker:mail --for 2h
  windlass alert set reports --max-wait 1h")]
pub enum AlertVerb {
    /// List the current alerts that are not silenced, most urgent first
    #[command(visible_alias = "ls")]
    List {
        /// Exit with 1 if there is an alert
        #[arg(long)]
        exit_code: bool,
    },
    /// Silence an alert for a time
    Silence {
        /// The key that `alert list` shows in brackets, or its beginning up to a colon
        #[arg(value_parser = value::bare)]
        key: String,
        /// Length of the silence; 0s ends it
        #[arg(long = "for", value_name = "DURATION", value_parser = value::duration)]
        length: Duration,
    },
    /// Replace the rules for the alerts of a queue
    #[command(group(clap::ArgGroup::new("rule").required(true)))]
    Set {
        /// Name of the queue
        queue: QueueName,
        /// How long a ready job may wait, also without workers or in a pause
        #[arg(long, group = "rule", value_name = "DURATION", value_parser = value::duration)]
        max_wait: Option<Duration>,
        /// Turn the queue's alerts off
        #[arg(long, group = "rule")]
        off: bool,
        /// Restore the defaults
        #[arg(long, group = "rule")]
        default: bool,
    },
    /// List the silences and the rules of queues
    Rules,
    /// Post a test message to the server's --alert-url
    Test,
}

/// Runs `windlass alert`.
pub fn run(args: AlertArgs, out: Output) -> Result<(), CliError> {
    block_on(async {
        let server = Server::connect(&args.client).await?;
        match args.verb {
            AlertVerb::List { exit_code } => return list(&server, exit_code, out).await,
            AlertVerb::Test => {
                let done = server.call(TestAlerts).await?;
                return if out.json {
                    out.json_value(&done)
                } else {
                    out.line("the receiver has accepted the test")
                };
            }
            AlertVerb::Silence { key, length } => {
                server.call(SilenceAlert { key: key.clone(), for_ms: millis(length) }).await?;
                if !server
                    .call(GetAlerts { brief: false })
                    .await?
                    .alerts
                    .iter()
                    .any(|it| it.key.starts_with(&key))
                {
                    output::note("no current alert has this key");
                }
            }
            AlertVerb::Set { queue, max_wait, off, .. } => {
                server.call(SetQueueAlerts { queue, off, max_wait_ms: max_wait.map(millis) }).await?;
            }
            AlertVerb::Rules => {}
        }
        let rules = server.call(GetAlerts { brief: false }).await?.rules;
        if out.json { out.json_value(&rules) } else { print_rules(&rules, out) }
    })
}

async fn list(server: &Server, exit_code: bool, out: Output) -> Result<(), CliError> {
    let AlertStatus { alerts: all, .. } = server.call(GetAlerts { brief: false }).await?;
    let (alerts, silenced): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.silenced_until.is_none());
    if out.json {
        out.json_value(&alerts)?;
    } else {
        alerts
            .iter()
            .try_for_each(|it| out.line(shown(&format!("{:<10} {} [{}]", it.code, it.text, it.key))))?;
    }
    if !silenced.is_empty() {
        output::note(format!("silenced alerts: {}; see `windlass alert rules`", silenced.len()));
    } else if alerts.is_empty() {
        out.hint("nothing needs attention");
    }
    if exit_code && !alerts.is_empty() {
        return Err(CliError::failure(format!("alerts that need attention: {}", alerts.len())));
    }
    Ok(())
}

fn print_rules(rules: &AlertRules, out: Output) -> Result<(), CliError> {
    if *rules == AlertRules::default() {
        return out.line("there are no silences, and all queues have the default rules");
    }
    let silences =
        rules.silences.iter().map(|(key, until)| format!("{key} is silenced until {}", until.to_rfc3339()));
    let queues = rules.queues.iter().map(|(queue, rule)| match rule.max_wait_ms.filter(|_| !rule.off) {
        Some(ms) => format!("the jobs of queue {queue} may wait for {}", span(ms)),
        None => format!("the alerts of queue {queue} are off"),
    });
    silences.chain(queues).try_for_each(|line| out.line(shown(&line)))
}

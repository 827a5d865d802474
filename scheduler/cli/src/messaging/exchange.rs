//! `windlass exchange` manages exchanges and their bindings.

use clap::{Subcommand, ValueEnum};
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{
    ApiError, Binding, EVENTS_EXCHANGE, ErrorCode, ExchangeKind, ExchangeView, ops, topic_matches,
};

use super::message;
use crate::connect::{ClientCommand, Server, block_on};
use crate::error::CliError;
use crate::output::{Output, cell, note};

/// Arguments of `windlass exchange`.
pub type ExchangeArgs = ClientCommand<ExchangeVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Deliver every message of the exchange alarms to the queue pager
  windlass exchange add alarms --type fanout
  windlass exchange bind alarms pager
  windlass message publish fire --exchange alarms
  # Show all exchanges and their bindings
  windlass exchange list")]
pub enum ExchangeVerb {
    /// List exchanges and their bindings
    #[command(visible_alias = "ls")]
    List,
    /// Create an exchange
    Add {
        /// Name of the exchange
        name: String,
        /// How the exchange routes messages to queues
        #[arg(long = "type", value_enum, default_value = "topic")]
        kind: KindFlag,
    },
    /// Delete an exchange and its bindings; queues and their messages are kept
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the exchange
        name: String,
    },
    /// Bind a queue to an exchange, creating the queue if it does not exist
    Bind(BindArgs),
    /// Remove a binding; the routing key and filter must match those given to bind
    Unbind(BindArgs),
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum KindFlag {
    /// To the queues bound with exactly the message's routing key
    Direct,
    /// To all bound queues
    Fanout,
    /// To the queues bound with a pattern that matches the message's routing key
    Topic,
}

#[derive(Debug, clap::Args)]
pub struct BindArgs {
    /// Name of the exchange
    exchange: String,
    /// Name of the queue
    queue: QueueName,
    /// Routing key or topic pattern; not needed for a fanout exchange
    #[arg(default_value = "")]
    routing_key: String,
    /// Route only messages that match this filter, such as args.total>100
    #[arg(long = "where", value_name = "FILTER", default_value = "")]
    filter: String,
}

/// Runs `windlass exchange`.
pub fn run(args: ExchangeArgs, out: Output) -> Result<(), CliError> {
    let binding =
        |BindArgs { exchange, queue, routing_key, filter }| Binding { exchange, queue, routing_key, filter };
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        let (done, line) = match args.verb {
            ExchangeVerb::List => return server.show(ops::ListExchanges, out, |all| list(&all, out)).await,
            ExchangeVerb::Add { name: exchange, kind } => {
                let kind = match kind {
                    KindFlag::Direct => ExchangeKind::Direct,
                    KindFlag::Fanout => ExchangeKind::Fanout,
                    KindFlag::Topic => ExchangeKind::Topic,
                };
                let line = format!("exchange {exchange} added");
                (server.call(ops::PutExchange { exchange, kind }).await?, line)
            }
            ExchangeVerb::Delete { name: exchange } => {
                let line = format!("exchange {exchange} deleted");
                (server.call(ops::DeleteExchange { exchange }).await?, line)
            }
            ExchangeVerb::Bind(bind) => {
                let line = format!("queue {} bound to exchange {}", bind.queue, bind.exchange);
                let binding = binding(bind);
                warn_of_unmatched_events(&server, &binding).await;
                (server.call(ops::BindQueue { binding }).await?, line)
            }
            ExchangeVerb::Unbind(bind) => {
                let (queue, exchange) = (bind.queue.clone(), cell(&bind.exchange));
                let done = server.call(ops::UnbindQueue { binding: binding(bind) }).await?;
                if done.count == 0 {
                    let text = format!(
                        "queue {queue} is not bound to exchange {exchange}; see `windlass exchange list`"
                    );
                    return Err(CliError::api(&ApiError::new(ErrorCode::NotFound, text)));
                }
                (done, format!("queue {queue} no longer bound to exchange {exchange}"))
            }
        };
        if out.json { out.json_value(&done) } else { out.line(line) }
    })
}

/// Prints a note if a binding for job events matches no event of an existing queue, as after a typing error.
async fn warn_of_unmatched_events(server: &Server, binding: &Binding) {
    if binding.exchange != EVENTS_EXCHANGE {
        return;
    }
    // The token may lack the right to list queues, and the binding is valid in any case.
    let Ok(queues) = server.call(ops::ListQueues).await else { return };
    let names = queues.iter().map(|queue| &queue.name).chain([&binding.queue]);
    let states = JobState::ALL.into_iter().filter(|state| state.is_final());
    let mut keys =
        names.flat_map(|name| states.clone().map(move |state| format!("job.{state}.{}", name.as_str())));
    if !keys.any(|key| topic_matches(&binding.routing_key, &key)) {
        note(format!(
            "note: '{}' matches no event of an existing queue; their routing keys look like job.dead.QUEUE",
            cell(&binding.routing_key)
        ));
    }
}

fn list(exchanges: &[ExchangeView], out: Output) -> Result<(), CliError> {
    let mut rows = Vec::new();
    for exchange in exchanges {
        let head = || [cell(&exchange.name).into(), exchange.kind.name().into()];
        if exchange.bindings.is_empty() {
            rows.push(head().into_iter().chain(["-".into(), "".into()]).collect());
        }
        rows.extend(exchange.bindings.iter().map(|to| head().into_iter().chain(message::row(to)).collect()));
    }
    out.table(&["EXCHANGE", "TYPE", "TO", "TOPIC OR KEY"], rows)
}

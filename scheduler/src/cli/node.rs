//! `windlass node` operates on one node of a cluster.

use std::time::Duration;

use clap::Subcommand;
use windlass_core::requests::{ClusterView, Request};
use windlass_core::time::millis;

use super::connect::{ClientCommand, Server, block_on};
use super::error::CliError;
use super::output::{Output, span};
use super::value;

/// Arguments of `windlass node`.
pub(crate) type NodeArgs = ClientCommand<Verb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Make the current owner hand over to another node
  windlass node drain
  # Keep a node from being the owner during five minutes of maintenance
  windlass node drain node-7f3a9c --for 5m")]
pub(crate) enum Verb {
    /// Make a node hand over the queues gracefully and not take them back for a while; running jobs continue
    Drain {
        /// Name of the node, as shown by `windlass cluster status`
        /// [default: the node that owns the namespace]
        name: Option<String>,
        /// How long to keep the node from becoming the owner, up to 1h
        #[arg(long = "for", value_name = "DURATION", default_value = "30s", value_parser = value::duration)]
        hold: Duration,
    },
}

/// Runs `windlass node`.
pub(crate) fn run(args: NodeArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        let Verb::Drain { name, hold } = args.verb;
        let hold_ms = millis(hold);
        // Always name the node in the request. Otherwise a request that is retried after a lost response
        // would drain the node that has just taken over.
        let node = match name {
            Some(name) => name,
            None => owner(&server).await?,
        };
        let what = format!("node {node}");
        let request = Request::DrainNode { node: Some(node), hold_ms };
        let print = |_: u64| {
            out.line(format!("{what} is draining and will not become the owner for {}", span(hold_ms)))?;
            out.hint("to see the new owner, run: windlass cluster status");
            Ok(())
        };
        server.about(&what).show(request, out, print).await
    })
}

/// Returns the name of the node that owns the queues, or of the responding node if there is no owner.
async fn owner(server: &Server) -> Result<String, CliError> {
    let ClusterView { shards, node, .. } = *server.get::<Box<ClusterView>>(Request::GetCluster).await?;
    // With several namespaces, the responding node is the owner of the one that was asked.
    if shards.len() > 1 {
        return Ok(node);
    }
    Ok(shards.into_iter().find_map(|shard| shard.owner).unwrap_or(node))
}

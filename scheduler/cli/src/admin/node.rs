//! `windlass node` operates on one node of a cluster.

use std::time::{Duration, Instant};

use clap::Subcommand;
use windlass_protocol::namespace::NamespaceState;
use windlass_protocol::requests::{ClusterView, NamespaceView, ops};
use windlass_protocol::time::millis;

use crate::connect::{ClientCommand, Server, block_on};
use crate::error::CliError;
use crate::output::{Output, span};
use crate::value;

/// The interval at which the owners are read while the namespaces leave.
const POLL: Duration = Duration::from_millis(200);

/// Arguments of `windlass node`.
pub type NodeArgs = ClientCommand<NodeVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Make the current owner hand over to another node
  windlass node drain
  # Take a node out of service for as long as it takes, and put it back
  windlass node maintenance node-7f3a9c
  windlass node maintenance node-7f3a9c --end")]
pub enum NodeVerb {
    /// Make a node hand over the queues gracefully and not take them back for a while; running jobs continue
    Drain {
        /// Name of the node, as shown by `windlass cluster status`
        /// [default: the node that owns the namespace]
        name: Option<String>,
        /// How long to keep the node from becoming the owner, up to 1h
        #[arg(long = "for", value_name = "DURATION", default_value = "30s", value_parser = value::duration)]
        hold: Duration,
    },
    /// Take a node out of service, also across restarts, and wait until its namespaces have left; its
    /// readiness probes fail
    Maintenance {
        /// Name of the node, as shown by `windlass cluster status`
        name: String,
        /// Put the node back into service
        #[arg(long)]
        end: bool,
        /// How long to wait until other nodes serve its namespaces
        #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = value::duration, conflicts_with = "end")]
        timeout: Duration,
    },
}

/// Runs `windlass node`.
pub fn run(args: NodeArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        match args.verb {
            NodeVerb::Drain { name, hold } => {
                drain(&Server::connect(&args.client).await?, name, hold, out).await
            }
            NodeVerb::Maintenance { name, end, timeout } => {
                let server = Server::connect(&args.client.in_namespace(None)).await?;
                let name = windlass_protocol::text::value(&name);
                server.call(ops::SetMaintenance { node: name.to_owned(), is_on: !end }).await?;
                if !end {
                    wait_until_left(&server, name, timeout).await?;
                }
                match (out.json, end) {
                    (true, _) => out.json_value(&serde_json::json!({"node": name, "maintenance": !end})),
                    (false, true) => out.line(format!("node {name} is back in service")),
                    (false, false) => out.line(format!(
                        "node {name} is in maintenance and owns nothing; end it with `windlass node maintenance {name} --end`"
                    )),
                }
            }
        }
    })
}

async fn drain(server: &Server, name: Option<String>, hold: Duration, out: Output) -> Result<(), CliError> {
    let hold_ms = millis(hold);
    // Always name the node in the request. Otherwise a request that is retried after a lost response
    // would drain the node that has just taken over.
    let node = match name {
        Some(name) => name,
        None => owner(server).await?,
    };
    let what = format!("node {node}");
    let request = ops::DrainNode { node: Some(node), hold_ms };
    let print = |_| {
        out.line(format!("{what} is draining and will not become the owner for {}", span(hold_ms)))?;
        out.hint("to see the new owner, run: windlass cluster status");
        Ok(())
    };
    server.about(&what).show(request, out, print).await
}

/// Waits until another node serves every namespace that does not have a failure of its own.
async fn wait_until_left(server: &Server, node: &str, timeout: Duration) -> Result<(), CliError> {
    let begun = Instant::now();
    loop {
        let waiting = namespaces_waiting_for(server, node).await?;
        if waiting.is_empty() {
            return Ok(());
        }
        if begun.elapsed() >= timeout {
            return Err(CliError::failure(format!(
                "node {node} is in maintenance, but no other node serves {} yet; do not stop it, and see `windlass \
                 namespace list`",
                waiting.join(", ")
            )));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the namespaces that have yet to move. If there are none, it warns about those that have failed.
async fn namespaces_waiting_for(server: &Server, node: &str) -> Result<Vec<String>, CliError> {
    // An operator of `default` may manage nodes without the right to list the namespaces.
    let Ok(all) = server.call(ops::ListNamespaces).await else {
        let view = server.call(ops::GetCluster).await?;
        let is_waiting = view.shards.iter().any(|it| it.owner.as_deref().is_none_or(|owner| owner == node));
        return Ok(Vec::from_iter(is_waiting.then(|| "default".to_owned())));
    };
    let is_waiting = |view: &&NamespaceView| match &view.owner {
        Some(owner) => owner == node,
        None => view.state == NamespaceState::Active && view.error.is_none(),
    };
    let waiting: Vec<_> = all.iter().filter(is_waiting).map(|view| view.name.to_string()).collect();
    for view in all.iter().filter(|view| waiting.is_empty() && view.owner.is_none()) {
        if let Some(error) = &view.error {
            crate::output::note(format!("windlass: no node serves namespace {}: {error}", view.name));
        }
    }
    Ok(waiting)
}

/// Returns the name of the node that owns the queues, or of the responding node if there is no owner.
async fn owner(server: &Server) -> Result<String, CliError> {
    let ClusterView { shards, node, .. } = server.call(ops::GetCluster).await?;
    // With several namespaces, the responding node is the owner of the one that was asked.
    if shards.len() > 1 {
        return Ok(node);
    }
    Ok(shards.into_iter().find_map(|shard| shard.owner).unwrap_or(node))
}

//! Runs a node with an embedded store. The node starts, serves until it is stopped or fails, and shuts down.

use std::sync::mpsc::SyncSender;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tokio::sync::watch;

use super::compose::{Addrs, BoundPorts, LocalNode};
use super::descriptors::{ConnectionShares, raise_limit};
use super::ports::Ports;
use super::{NodeConfig, StartError, leadership};
use crate::dispatch::Dispatcher;
use crate::listener::Port;
use crate::outbox::Outboxes;
use crate::poll::on_own_wake;
use crate::store::Engine;
use crate::store::writer::StoreWriter;

/// Number of threads for blocking reads from the store. More threads would only wait for the disk.
const BLOCKING_THREADS: usize = 8;

/// A command to a running node. `Stop` overrides `Run`, and `Kill` overrides both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeOrder {
    Run,
    Stop,
    Kill,
}

/// The addresses and the dispatcher of a node that has started.
pub(super) struct Started {
    pub addrs: Addrs,
    /// The current dispatcher. While another node owns the store, its requests fail.
    pub api: Arc<RwLock<Dispatcher>>,
}

pub(super) type StartedSender = SyncSender<Result<Started, StartError>>;

/// Builds the single-threaded tokio runtime for an arbiter.
pub(super) fn current_thread() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS)
        .build()
        .expect("a tokio runtime can be created")
}

/// Runs a node until it stops.
pub(super) fn run(
    config: NodeConfig,
    outboxes: Outboxes,
    ready: StartedSender,
    orders: watch::Receiver<NodeOrder>,
) {
    if config.store.engine == Engine::Postgres {
        return leadership::run(config, outboxes, ready, orders);
    }
    let shares = ConnectionShares::share(raise_limit(), config.amqp.is_some());
    let system = actix_rt::System::with_tokio_rt(current_thread);
    let (bound, writer) = match system.block_on(async { open(&config) }) {
        Ok(opened) => opened,
        // The send fails only if the caller is no longer waiting.
        Err(error) => return drop(ready.send(Err(error))),
    };
    let composed = LocalNode::compose(config, outboxes, shares, bound, writer.clone(), None);
    let started = system.block_on(async {
        match composed.await {
            Ok(node) => live(node, ready, orders).await,
            Err(error) => {
                let _ = ready.send(Err(error));
                return false;
            }
        }
        true
    });
    // Stop all tasks that use the store before closing it.
    drop(system);
    if let Err(error) = writer.stop() {
        tracing::error!(%error, "the store was not closed cleanly; the next start will recover it from disk");
    }
    // After a failed start, the caller receives the error and nothing is logged here.
    if started {
        tracing::info!("node stopped");
    }
}

/// Binds the ports and opens the store. Must be called on the node's actix arbiter.
fn open(config: &NodeConfig) -> Result<(BoundPorts<Port>, StoreWriter), StartError> {
    let bound = Ports::bind(config)?.adopt(None)?;
    let store = crate::store::open(&config.store)?;
    let writer = StoreWriter::bounded(store, config.memory.waiting_bytes())?;
    writer.commit_in_turn();
    Ok((bound, writer))
}

/// Reports to the caller that the node has started, then serves until the node should stop.
async fn live(node: LocalNode, ready: StartedSender, orders: watch::Receiver<NodeOrder>) {
    let addrs = node.addrs;
    let [http, native, faktory, gossip] = addrs.shown();
    tracing::info!(node = node.api.node, http, native, faktory, gossip, "node started");
    let api = Arc::new(RwLock::new(node.api()));
    if ready.send(Ok(Started { addrs, api })).is_ok() {
        serve(&node, orders).await;
    }
}

/// Serves until the node is stopped or killed, or an essential component panics.
pub(super) async fn serve(node: &LocalNode, mut orders: watch::Receiver<NodeOrder>) {
    let mut killed = orders.clone();
    // Dropping the node's handle closes the channel, which also kills the node.
    let ordered = async {
        tokio::select! {
            biased;
            order = orders.wait_for(|order| *order > NodeOrder::Run) => order.map_or(NodeOrder::Kill, |order| *order),
            () = node.api.writer.lifelines().cut() => NodeOrder::Kill,
        }
    };
    // The enclosing task is polled whenever any actor has work. `on_own_wake` avoids polling the shutdown
    // channels each time.
    if on_own_wake(ordered).await == NodeOrder::Stop {
        tracing::info!("node stopping");
        tokio::select! {
            biased;
            _ = killed.wait_for(|order| *order == NodeOrder::Kill) => {}
            () = node.stop() => {}
        }
    }
    if let Some((server, dashboard)) = &node.http {
        dashboard.stop();
        // If the node was killed, this stops the HTTP threads. After a graceful stop, they have already
        // exited.
        let _ = tokio::time::timeout(Duration::from_secs(1), server.stop(false)).await;
    }
}

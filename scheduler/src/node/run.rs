//! The life of a node with its own store: start, serve until an order or a failure, stop.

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
use crate::poll::on_own_wake;
use crate::store::Engine;
use crate::store::writer::StoreWriter;

/// Threads for reads of the store. More of them would only wait for the disk.
const BLOCKING_THREADS: usize = 8;

/// Orders to a running node; the latest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeOrder {
    Run,
    Stop,
    Kill,
}

/// A started node.
pub(super) struct Started {
    pub addrs: Addrs,
    /// The current dispatcher. While another node owns the store, its requests fail.
    pub api: Arc<RwLock<Dispatcher>>,
}

pub(super) type StartedSender = SyncSender<Result<Started, StartError>>;

/// A runtime for a thread with an arbiter.
pub(super) fn current_thread() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS)
        .build()
        .expect("the system has given this thread, and gives it a runtime")
}

/// Runs a node until it ends.
pub(super) fn run(config: NodeConfig, ready: StartedSender, orders: watch::Receiver<NodeOrder>) {
    if config.store.engine == Engine::Postgres {
        return leadership::run(config, ready, orders);
    }
    let doors = ConnectionShares::share(raise_limit(), config.amqp.is_some());
    let system = actix_rt::System::with_tokio_rt(current_thread);
    let (bound, writer) = match system.block_on(async { open(&config) }) {
        Ok(opened) => opened,
        // The caller waits for this, or is gone.
        Err(error) => return drop(ready.send(Err(error))),
    };
    let composed = LocalNode::compose(config, doors, bound, writer.clone(), None);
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
    // Ends everything that uses the store before it is closed.
    drop(system);
    if let Err(error) = writer.stop() {
        tracing::error!(%error, "the store was not closed in order; the next start reads what is on the disk");
    }
    // The error of a failed start is returned instead.
    if started {
        tracing::info!("node stopped");
    }
}

/// Binds the ports and opens the store. Must run on the arbiter.
fn open(config: &NodeConfig) -> Result<(BoundPorts<Port>, StoreWriter), StartError> {
    let bound = Ports::bind(config)?.adopt(None)?;
    let store = crate::store::open(&config.store)?;
    let writer = StoreWriter::bounded(store, config.memory.waiting_bytes())?;
    writer.commit_in_turn();
    Ok((bound, writer))
}

/// Tells that the node has started, and serves until it is to end.
async fn live(node: LocalNode, ready: StartedSender, orders: watch::Receiver<NodeOrder>) {
    let addrs = node.addrs;
    let [http, native, faktory, gossip] = addrs.shown();
    tracing::info!(node = node.api.node, http, native, faktory, gossip, "node started");
    let api = Arc::new(RwLock::new(node.api()));
    if ready.send(Ok(Started { addrs, api })).is_ok() {
        serve(&node, orders).await;
    }
}

/// Serves until an order arrives or an essential part fails.
pub(super) async fn serve(node: &LocalNode, mut orders: watch::Receiver<NodeOrder>) {
    let mut killed = orders.clone();
    // If the handle was dropped, the channel is closed, which also ends the node.
    let ordered = async {
        tokio::select! {
            biased;
            order = orders.wait_for(|order| *order > NodeOrder::Run) => order.map_or(NodeOrder::Kill, |order| *order),
            () = node.api.writer.lifelines().cut() => NodeOrder::Kill,
        }
    };
    // The arbiter polls this function whenever any actor has work.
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
        // After a graceful stop there is nothing left to do; after a kill this ends the HTTP threads.
        let _ = tokio::time::timeout(Duration::from_secs(1), server.stop(false)).await;
    }
}

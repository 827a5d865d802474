//! Defines the orders for a running node, and starts the node's own thread.

use std::sync::mpsc::SyncSender;
use std::sync::{Arc, RwLock};

use tokio::sync::watch;
use windlass_broker::dispatch::Dispatcher;
use windlass_broker::support::task;

use super::compose::Addrs;
use super::{NodeConfig, StartError, embedded, leadership};
use crate::store::Engine;

/// Number of threads for blocking reads from the store. More threads would only wait for the disk.
const BLOCKING_THREADS: usize = 8;

/// A command to a running node or namespace. `Stop` overrides `Run`, and `Kill` overrides both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeOrder {
    Run,
    Stop,
    Kill,
}

impl NodeOrder {
    /// Waits for `Stop` or `Kill`. Dropping the sender counts as `Kill`.
    pub(super) async fn next(orders: &mut watch::Receiver<NodeOrder>) -> NodeOrder {
        orders.wait_for(|order| *order > NodeOrder::Run).await.map_or(NodeOrder::Kill, |order| *order)
    }

    /// Waits for `Kill`.
    pub(super) async fn kill(orders: &mut watch::Receiver<NodeOrder>) {
        let _ = orders.wait_for(|order| *order == NodeOrder::Kill).await;
    }
}

/// The addresses and the dispatcher of a node that has started.
pub(super) struct StartedNode {
    pub addrs: Addrs,
    /// The current dispatcher of `default`. While another node owns that namespace, its requests fail.
    pub api: Arc<RwLock<Dispatcher>>,
}

pub(super) type StartedSender = SyncSender<Result<StartedNode, StartError>>;

/// Builds the single-threaded tokio runtime for an arbiter.
pub(super) fn current_thread() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS)
        .build()
        .expect("a tokio runtime can be created")
}

/// Runs a node until it stops.
pub(super) fn run(config: NodeConfig, ready: StartedSender, sender: watch::Sender<NodeOrder>) {
    let system = actix_rt::System::with_tokio_rt(current_thread);
    let result = system.block_on(async {
        let orders = sender.subscribe();
        task::spawn_local(async move {
            task::panicked().await;
            sender.send_replace(NodeOrder::Kill);
        });
        match config.store.engine {
            Engine::Postgres => leadership::run(config, &ready, orders).await,
            Engine::Sled | Engine::Memory => embedded::run(config, &ready, orders).await,
        }
    });
    drop(system);
    match result {
        Ok(()) => tracing::info!("node stopped"),
        // The send fails only if the caller is no longer waiting.
        Err(error) => drop(ready.send(Err(error))),
    }
}

//! Watches the leader rows of all shards, and tells the node which shards to claim and to release.
//!
//! One task per database reads the rows and passes them to the [`Planner`], so a database that is away delays
//! only its own shards. The task for the main database also reads the catalog. Once there is a catalog, it
//! sends this node's heartbeat and reads those of the other nodes. Until then it writes nothing.

mod main_database;
mod poller;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use windlass_core::catalog::Catalog;
use windlass_core::cluster::{FailoverTiming, Nonce, Planner, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::time::{Mono, millis};

use self::poller::Poller;
use super::Cluster;
use crate::clock::Clock;
use crate::mutex::lock;
use crate::store::postgres::catalog::StoredCatalog;
use crate::store::postgres::database::{Database, DbConnection, DbError};
use crate::store::postgres::databases::Databases;
use crate::store::postgres::leader_row::{NodeAddresses, ShardRow};
use crate::store::postgres::nodes::{self, NodeRow};
use crate::task;

/// Capacity of the channel for orders. Each shard has at most one claim and one release waiting.
const ORDERS_MAX: usize = 2 * limits::NAMESPACES_MAX;
/// How long [`ShardWatch::refresh`] and [`ShardWatch::leave`] wait for the database.
const DATABASE_WAIT: Duration = Duration::from_secs(2);

/// The node on whose behalf a [`ShardWatch`] runs.
#[derive(Clone)]
pub struct WatchSettings {
    /// The node's name.
    pub me: NodeName,
    /// The node's addresses.
    pub addresses: NodeAddresses,
    /// See [`NodeRow::key`].
    pub key: Nonce,
    /// Whether the node releases shards to even out the load.
    pub rebalance: bool,
    /// The node's databases.
    pub databases: Databases,
    /// The gossip, which can shorten the wait for a dead owner.
    pub cluster: Cluster,
    /// The node's clock.
    pub clock: Clock,
}

/// An action that the node must take.
#[derive(Debug)]
pub enum ShardOrder {
    /// Claim the shard and serve it. Call [`ShardWatch::serving`] when the term has begun, and
    /// [`ShardWatch::ended`] when the claim has failed or the term is over.
    Claim {
        /// The shard.
        shard: ShardNo,
        /// The handle to open the store with. It has its own thread, except for shard 0.
        database: Database,
        /// The leader row that the claim must compare.
        row: Box<ShardRow>,
        /// The reason, for the history of owners.
        why: String,
    },
    /// Stop serving the shard gracefully. The term may already have ended for another reason.
    Release {
        /// The shard.
        shard: ShardNo,
        /// The reason, for the log.
        why: String,
    },
}

/// The state of the cluster as this node last read it. While a database is away, its part stays unchanged.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClusterView {
    /// The leader rows of the active namespaces, except those in a database that this node does not have.
    pub rows: BTreeMap<ShardNo, ShardRow>,
    /// The shards for which this node has seen another node's heartbeat since it last owned them.
    pub live: BTreeSet<ShardNo>,
    /// For each row, the earliest time at which its last heartbeat can have been sent, or when this node
    /// first read the row.
    pub beat_at: BTreeMap<ShardNo, Instant>,
    /// Why the leader rows of active namespaces could not be read.
    pub problems: BTreeMap<ShardNo, &'static str>,
    /// The nodes that sent a heartbeat within the last minute or are in maintenance, by name. Empty while
    /// there is no catalog.
    pub nodes: Arc<[NodeRow]>,
    /// The catalog as it is stored.
    pub catalog: Arc<StoredCatalog>,
    /// The decoded catalog.
    pub namespaces: Arc<Catalog>,
    /// When the last successful read of the main database began, or `None` before the first.
    pub read_at: Option<Mono>,
    /// The same instant by the system's clock, which is finer.
    asked: Option<Instant>,
}

/// A cheap handle to the tasks that watch the shards.
#[derive(Clone)]
pub struct ShardWatch {
    shared: Arc<Shared>,
}

struct Shared {
    settings: WatchSettings,
    planner: Mutex<Planner>,
    facts: Mutex<Bytes>,
    view: watch::Sender<Arc<ClusterView>>,
    orders: mpsc::Sender<ShardOrder>,
}

impl Shared {
    fn now(&self) -> Mono {
        self.settings.clock.now().mono
    }

    fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.view.borrow())
    }
}

impl ShardWatch {
    /// Starts the tasks, which run until the receiver of the orders is dropped. Must be called on the node's
    /// actix arbiter.
    pub fn start(settings: WatchSettings) -> (ShardWatch, mpsc::Receiver<ShardOrder>) {
        let (orders, ordered) = mpsc::channel(ORDERS_MAX);
        let planner = Mutex::new(Planner::new(settings.me.clone(), FailoverTiming::default()));
        let view = watch::Sender::new(Arc::default());
        let shared = Arc::new(Shared { settings, planner, facts: Mutex::default(), view, orders });
        let databases = &shared.settings.databases;
        for name in std::iter::once(None).chain(databases.names().map(Some)) {
            let Some(database) = databases.get(name) else { continue };
            let poller = Poller::new(Arc::clone(&shared), name, database.clone());
            let orders = shared.orders.clone();
            task::guarded("watch the owners", async move {
                tokio::select! {
                    biased;
                    () = orders.closed() => {}
                    () = poller.run() => {}
                }
            });
        }
        (ShardWatch { shared }, ordered)
    }

    /// Returns a receiver for the state of the cluster, which is published after every read.
    pub fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.shared.view.subscribe()
    }

    /// Waits until the view contains a read of the main database that began after this call. It causes no
    /// additional statement. Returns `false` if no such read succeeds within two seconds.
    pub async fn refresh(&self) -> bool {
        let (called, mut view) = (Instant::now(), self.view());
        let fresh = async { view.wait_for(|view| view.asked > Some(called)).await.is_ok() };
        tokio::time::timeout(DATABASE_WAIT, fresh).await.unwrap_or(false)
    }

    /// Reads the nodes now, because the view may lack a drain that has only just been ordered. Returns those
    /// of the view if the main database does not answer.
    pub async fn current_nodes(&self) -> Arc<[NodeRow]> {
        let database = self.shared.settings.databases.main();
        let mut session = DbConnection::new(database.clone());
        let read = database.run(async move { nodes::read(&mut session).await });
        match tokio::time::timeout(DATABASE_WAIT, read).await {
            Ok(Ok(nodes)) => nodes.into(),
            _ => Arc::clone(&self.shared.view().nodes),
        }
    }

    /// Reports that this node has begun to serve the shard.
    pub fn serving(&self, shard: ShardNo) {
        lock(&self.shared.planner).serving(shard);
    }

    /// Reports that a claim has failed or a term is over. The node does not claim the shard during `hold`.
    pub fn ended(&self, shard: ShardNo, hold: Duration) {
        lock(&self.shared.planner).ended(shard, self.shared.now().plus_ms(millis(hold)));
    }

    /// Sets the data that is sent with this node's heartbeats. Data larger than
    /// [`FACTS_BYTES_MAX`](nodes::FACTS_BYTES_MAX) is not sent, and an error is logged.
    pub fn set_facts(&self, facts: Bytes) {
        if facts.len() > nodes::FACTS_BYTES_MAX {
            return tracing::error!(bytes = facts.len(), "the data for this node's heartbeat is too large");
        }
        *lock(&self.shared.facts) = facts;
    }

    /// Makes a node release all its shards and claim none during `hold`. Returns `false` if no live node has
    /// this name. Without a catalog, only this node can be drained.
    ///
    /// # Errors
    /// Returns [`DbError`] if the order for another node cannot be stored.
    pub async fn drain(&self, node: &NodeName, hold: Duration) -> Result<bool, DbError> {
        if *node != self.shared.settings.me {
            return self.store_drain(node, hold).await;
        }
        // Store the order first, so that the other nodes do not wait for this one to claim its shards again.
        // If that fails, they only take a little longer.
        let _ = tokio::time::timeout(DATABASE_WAIT, self.store_drain(node, hold)).await;
        lock(&self.shared.planner).drain_until(self.shared.now().plus_ms(millis(hold)));
        Ok(true)
    }

    /// See [`Planner::spare`].
    pub fn spare(&self, shards: BTreeSet<ShardNo>) {
        lock(&self.shared.planner).spare(shards);
    }

    /// Returns the databases of this node.
    pub fn databases(&self) -> &Databases {
        &self.shared.settings.databases
    }

    /// Drains this node for the rest of its life. Call it before a graceful stop.
    pub async fn leave(&self) {
        // Draining this node cannot fail.
        let _ = self.drain(&self.shared.settings.me, Duration::from_millis(limits::DRAIN_HOLD_MS_MAX)).await;
    }

    async fn store_drain(&self, node: &NodeName, hold: Duration) -> Result<bool, DbError> {
        if self.shared.view().catalog.version == 0 {
            return Ok(false);
        }
        let database = self.shared.settings.databases.main();
        let (mut session, node) = (DbConnection::new(database.clone()), node.clone());
        database.run(async move { nodes::drain(&mut session, &node, millis(hold)).await }).await
    }
}

//! Holds the node's table from namespaces to the places where they run: a thread of this node, or another
//! node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use litemap::LiteMap;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use windlass_broker::clock::Clock;
use windlass_broker::cluster::shard_watch::ShardWatch;
use windlass_broker::dispatch::Dispatcher;
use windlass_broker::listener::{ConnectionLimit, RoutedConnection, ShutdownPhases, Tls};
use windlass_broker::namespaces::{Restores, SharedCatalog};
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{DEFAULT_SHARD, NamespaceName, NamespaceState};
use windlass_core::requests::NamespaceFigures;
use windlass_dashboard::Dashboard;

use super::reports::Reports;
use super::{NodeConfig, NodeMemory};
use crate::proxy::{Peer, Protocol, Traffic};
use crate::store::StoreConfig;

/// Timeout for responding to pending operator requests before connections are closed.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a namespace may take to measure its load. A stalled namespace must not delay lists and
/// heartbeats.
pub(super) const MEASURE_TIMEOUT: Duration = Duration::from_millis(800);

/// A namespace that this node serves. The handle does not keep the namespace alive.
pub(super) struct LocalNamespace {
    pub(super) api: Dispatcher,
    pub(super) native: mpsc::Sender<RoutedConnection>,
    pub(super) amqp: mpsc::Sender<RoutedConnection>,
    /// The counters of its native and AMQP connections.
    pub(super) connections: Vec<Arc<ConnectionLimit>>,
    pub(super) memory: NodeMemory,
    pub(super) phases: ShutdownPhases,
    pub(super) dashboard: Dashboard,
}

impl LocalNamespace {
    pub(super) fn inbox(&self, protocol: Protocol) -> &mpsc::Sender<RoutedConnection> {
        if protocol == Protocol::Amqp { &self.amqp } else { &self.native }
    }

    pub(super) fn connection_count(&self) -> u32 {
        self.connections.iter().map(|open| open.taken()).sum()
    }

    pub(super) async fn figures(&self) -> Option<NamespaceFigures> {
        let mut figures = timeout(MEASURE_TIMEOUT, self.api.namespace_figures()).await.ok()?.ok()?;
        figures.connections = self.connection_count();
        figures.memory_limit_bytes = self.memory.0;
        Some(figures)
    }

    /// Returns why the namespace refuses new jobs, or `None` if it accepts them.
    pub(super) fn trouble(&self) -> Option<String> {
        Some(self.api.obstacles().join("; ")).filter(|text| !text.is_empty())
    }

    /// Begins a graceful stop: asks clients to reconnect, and ends long polls and live streams. Requests are
    /// still executed.
    pub(super) async fn drain(&self) {
        // One of the pending requests may be the drain that caused this stop. Without a response, the client
        // would retry it and drain the next owner too.
        let _ = timeout(RESPONSE_TIMEOUT, self.api.answered()).await;
        self.phases.draining.cancel();
        self.dashboard.stop();
    }
}

/// Where the namespaces run, by shard.
#[derive(Default)]
pub(super) struct PlaceMap {
    pub(super) local: LiteMap<ShardNo, Arc<LocalNamespace>>,
    pub(super) remote: LiteMap<ShardNo, Arc<Peer>>,
    /// Why this node last failed to create, open or remove a namespace.
    pub(super) errors: LiteMap<ShardNo, String>,
}

/// The result of looking up a namespace.
pub(super) enum NamespaceLookup {
    Local(Arc<LocalNamespace>),
    Remote(ShardNo, Arc<Peer>),
    /// The reason is sent to clients before they are authenticated, so it contains no details.
    Unavailable(String),
    Unknown,
}

/// A cheap handle to the table, usable from any thread.
#[derive(Clone)]
pub(super) struct Table(Arc<TableParts>);

/// The contents of a [`Table`].
pub(super) struct TableParts {
    pub(super) node: String,
    pub(super) catalog: SharedCatalog,
    /// Every change wakes all forwarded connections, so the figures of other nodes are kept in `reports`.
    pub(super) places: watch::Sender<PlaceMap>,
    pub(super) reports: watch::Sender<Reports>,
    /// Set if the node shares its store with others.
    pub(super) watch: OnceLock<ShardWatch>,
    /// The names of the additional databases in this node's settings.
    pub(super) databases: Vec<String>,
    pub(super) traffic: Traffic,
    pub(super) tls: Option<Tls>,
    pub(super) clock: Clock,
    pub(super) restores: Restores,
    /// Lets each maintenance see the previous one, so that concurrent requests cannot take all nodes.
    pub(super) maintenance: tokio::sync::Mutex<()>,
    /// The settings of the main store.
    pub(super) store: StoreConfig,
}

impl std::ops::Deref for Table {
    type Target = TableParts;

    fn deref(&self) -> &TableParts {
        &self.0
    }
}

impl Table {
    pub(super) fn new(
        node: String,
        databases: Vec<String>,
        config: &NodeConfig,
        tls: Option<Tls>,
        catalog: SharedCatalog,
    ) -> Table {
        Table(Arc::new(TableParts {
            node,
            catalog,
            places: watch::Sender::default(),
            reports: watch::Sender::default(),
            watch: OnceLock::new(),
            databases,
            traffic: Traffic::default(),
            tls,
            clock: config.clock.clone(),
            restores: Restores::default(),
            maintenance: tokio::sync::Mutex::default(),
            store: config.store.clone(),
        }))
    }

    pub(super) fn local(&self, shard: ShardNo) -> Option<Arc<LocalNamespace>> {
        self.places.borrow().local.get(&shard).cloned()
    }

    pub(super) fn all_local(&self) -> Vec<(ShardNo, Arc<LocalNamespace>)> {
        self.places.borrow().local.iter().map(|(shard, local)| (*shard, Arc::clone(local))).collect()
    }

    /// Returns `default` if this node serves it and no other namespace exists. Connections then need no
    /// routing.
    pub(super) fn only_namespace(&self) -> Option<Arc<LocalNamespace>> {
        self.local(DEFAULT_SHARD).filter(|_| !self.catalog.get().has_several())
    }

    pub(super) fn add_local(&self, shard: ShardNo, local: Arc<LocalNamespace>) {
        self.places.send_modify(|places| {
            places.local.insert(shard, local);
            places.errors.remove(&shard);
        });
    }

    pub(super) fn remove_local(&self, shard: ShardNo) {
        self.places.send_if_modified(|places| places.local.remove(&shard).is_some());
    }

    /// Records why a namespace could not be created, opened or removed, or that the cause is gone.
    pub(super) fn set_error(&self, shard: ShardNo, error: Option<String>) {
        self.places.send_if_modified(|places| match error {
            Some(error) => places.errors.insert(shard, error.clone()) != Some(error),
            None => places.errors.remove(&shard).is_some(),
        });
    }

    /// Publishes the catalog that was last read from the database. Does nothing with an embedded store.
    pub(super) fn follow_catalog(&self) {
        if let Some(watch) = self.watch.get() {
            self.catalog.publish_latest(|| Arc::clone(&watch.view().borrow().namespaces));
        }
    }

    /// Looks up a namespace, and waits until `deadline` if it has no owner.
    pub(super) async fn locate(&self, name: &NamespaceName, deadline: Instant) -> NamespaceLookup {
        // Another node may have created the namespace a moment ago.
        if let Some(watch) = self.watch.get()
            && self.catalog.get().named(name).is_none()
        {
            if !watch.refresh().await {
                return NamespaceLookup::Unavailable(
                    "the list of namespaces cannot be read; try again".to_owned(),
                );
            }
            self.follow_catalog();
        }
        let shard = match self.catalog.get().named(name) {
            Some(record) if record.state <= NamespaceState::Active => record.shard,
            _ => return NamespaceLookup::Unknown,
        };
        let mut places = self.places.subscribe();
        loop {
            let (found, has_failed) = {
                let places = places.borrow_and_update();
                let local = places.local.get(&shard).cloned().map(NamespaceLookup::Local);
                let remote =
                    || places.remote.get(&shard).map(|peer| NamespaceLookup::Remote(shard, Arc::clone(peer)));
                (local.or_else(remote), places.errors.contains_key(&shard))
            };
            if let Some(place) = found {
                return place;
            }
            // No other node could open the namespace instead, so waiting is pointless.
            let is_hopeless = has_failed && self.watch.get().is_none();
            if is_hopeless || timeout_at(deadline, places.changed()).await.is_err() {
                return NamespaceLookup::Unavailable(format!(
                    "namespace {name} is not available at this moment; try again, or run `windlass namespace \
                     list` to see why"
                ));
            }
        }
    }

    /// Resolves when a process other than `owner` owns the shard. While there is no owner, the previous one
    /// may still be sending its last responses.
    pub(super) async fn replaced(&self, shard: ShardNo, owner: &Peer) {
        let is_replaced = |places: &PlaceMap| {
            places.local.contains_key(&shard)
                || places.remote.get(&shard).is_some_and(|peer| peer.key != owner.key)
        };
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.places.subscribe().wait_for(is_replaced).await;
    }
}

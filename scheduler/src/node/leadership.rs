//! Runs a node with a shared store. For each namespace, the node is a standby until it can claim the
//! namespace's shard. It then serves as the owner for a period called a term, and afterwards becomes a
//! standby again.
//!
//! ```text
//!            ┌──────────── claim ─────────────┐
//!         standby                           owner
//!   connections are forwarded,       a thread with all services of
//!   the leader row is read           the namespace
//!            └─ fenced, failed, released ─────┘
//! ```
//!
//! [`ShardWatch`] decides when to claim and to release a shard. The ports stay bound, so clients that connect
//! while the node changes its role only wait briefly. The node stays in the gossip throughout.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use litemap::LiteMap;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use windlass_broker::cluster::leadership_view::OwnerHistory;
use windlass_broker::cluster::peer_addresses::PeerAddresses;
use windlass_broker::cluster::shard_watch::{ClusterView, ShardOrder, ShardWatch, WatchSettings};
use windlass_broker::cluster::takeovers::Takeovers;
use windlass_broker::cluster::{DrainOrder, NodeLoad, facts, keep_heartbeat, no_other_node};
use windlass_broker::listener::ProxyHeaders;
use windlass_broker::support::task;
use windlass_core::cluster::{Nonce, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::namespace::DEFAULT_SHARD;
use windlass_core::requests::{ApiError, ErrorCode, NodeState};
use windlass_core::store::Epoch;
use windlass_core::wire::GossipKey;

use super::claim::Claim;
use super::clock_check::compare_at_start;
use super::compose::{JoinedCluster, gossip, own_facts};
use super::descriptors::{ConnectionShares, raise_limit};
use super::host::Host;
use super::maintenance::has_other_candidate;
use super::port_roles::PortRoles;
use super::ports::{Ports, RelayShared, Relays, advertised_addresses};
use super::run::{NodeOrder, StartedSender};
use super::table::{MEASURE_TIMEOUT, Table};
use super::{NodeConfig, StartError};
use crate::proxy::Protocol;
use crate::store::postgres::database::{Database, DbConnection, DbError};
use crate::store::postgres::databases::Databases;
use crate::store::postgres::gossip_key;
use crate::store::postgres::keys_in_use;
use crate::store::postgres::leader_row::NodeAddresses;
use crate::store::postgres::migrations::{self, Schema};
use crate::store::postgres::{Unfit, prepare};
use crate::store::{Keys, OpenError};

/// How long the node waits for the database at startup.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to reach the database at startup.
const START_RETRY: Duration = Duration::from_millis(500);
/// The age at which the catalog no longer proves that a cluster token is valid, in milliseconds.
const CATALOG_AGE_MS_MAX: u64 = 3_000;
/// A node that has not read the database for this long tells the others, in milliseconds.
const CUT_OFF_MS: u64 = 10_000;
/// Interval at which the age of the catalog is checked, and changes of ownership are read for display.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The state of a node that is kept while its terms begin and end.
pub(super) struct SharedNode {
    pub(super) host: Rc<Host>,
    pub(super) name: NodeName,
    pub(super) addresses: NodeAddresses,
    pub(super) databases: Databases,
    pub(super) watch: ShardWatch,
    pub(super) roles: PortRoles,
    pub(super) owners: OwnerHistory,
    pub(super) peers: PeerAddresses,
    pub(super) takeovers: Takeovers,
    pub(super) first_claim_at: tokio::time::Instant,
    /// For each shard that this node claims or serves, the signal to release it.
    pub(super) releases: RefCell<LiteMap<ShardNo, CancellationToken>>,
    /// For each shard whose last term failed to start, the delay that followed.
    pub(super) delays: RefCell<LiteMap<ShardNo, Duration>>,
    /// The state that the node publishes in the gossip.
    shown: Cell<Option<NodeState>>,
    /// The channel that reports the end of startup to the caller. `None` once it has been used.
    ready: Cell<Option<StartedSender>>,
}

/// The channels from which a node receives its work.
struct Inputs {
    shards: mpsc::Receiver<ShardOrder>,
    drains: mpsc::Receiver<DrainOrder>,
}

/// Runs the node until it stops.
///
/// # Errors
/// Fails only if the node has not started.
pub(super) async fn run(
    config: NodeConfig,
    ready: &StartedSender,
    mut orders: watch::Receiver<NodeOrder>,
) -> Result<(), StartError> {
    let (node, mut inputs) = tokio::select! {
        biased;
        _ = NodeOrder::next(&mut orders) => {
            return Err(StartError::Failed("the node was stopped during startup".to_owned()));
        }
        begun = SharedNode::begin(config, ready.clone()) => begun?,
    };
    let node = Rc::new(node);
    let [http, native, faktory, gossip] = node.host.addrs().shown();
    let database = node.databases.main().place();
    tracing::info!(node = %node.name, http, native, faktory, gossip, database, "node started");
    node.show(NodeState::Standby, 0);
    node.keep_heartbeat();
    let order = tokio::select! {
        biased;
        order = NodeOrder::next(&mut orders) => order,
        never = node.follow_cluster(&mut inputs.shards) => match never {},
        never = node.take_drains(&mut inputs.drains) => match never {},
        never = node.check_regularly() => match never {},
        never = node.check_clock() => match never {},
    };
    drop(inputs.drains);
    if order == NodeOrder::Stop {
        node.show_draining();
        node.watch.leave().await;
    }
    let front = node.roles.stop().await;
    node.host.shut_down(order, front.as_ref(), orders).await;
    Ok(())
}

impl SharedNode {
    async fn begin(mut config: NodeConfig, ready: StartedSender) -> Result<(SharedNode, Inputs), StartError> {
        let shares = ConnectionShares::share(raise_limit(), config.amqp.is_some());
        let ports = Ports::bind(&config)?;
        let (name, clock) = (node_name(&config, &ports)?, config.clock.clone());
        let url = config.store.database.clone();
        let url = url.ok_or_else(|| StartError::Failed("no database URL is configured".to_owned()))?;
        let databases = Database::new(url).and_then(|main| Databases::new(main, config.databases.clone()));
        let databases = databases.map_err(StartError::Failed)?;
        let names = databases.names().map(str::to_owned).collect();
        let table = Table::new(name.to_string(), names, &config, ports.tls.clone(), Default::default());
        let (node, traffic) = (name.as_str().into(), table.traffic.clone());
        let relay_shared = RelayShared { node, traffic: traffic.clone(), clock: clock.clone() };
        // The proxies answer `/healthz` while the node waits for the database.
        let mut relays = None;
        let waits = || relays = Some(Relays::open(&ports, &Protocol::ALL, shares, &relay_shared));
        let prepared = prepared(databases.main(), config.require_tables, &config.store.keys, waits).await;
        if let Some(relays) = relays {
            relays.close().await;
        }
        let shared_key = prepared?;
        let first_claim_at = compare_at_start(databases.main(), &clock, &mut config.clock_reference).await;
        task::guarded("check the clock", clock.clone().keep_pace());
        let addresses = advertised_addresses(ports.addrs, config.advertise.as_deref());
        let cluster = gossip(&config, name.as_str(), own_facts(&addresses), shared_key).await?;
        let peers = PeerAddresses::keep(cluster.clone(), name.clone());
        let key = Nonce(config.rng.u128());
        let (watch, shards) = ShardWatch::start(WatchSettings {
            me: name.clone(),
            addresses: addresses.clone(),
            key,
            rebalance: config.rebalance,
            databases: databases.clone(),
            cluster: cluster.clone(),
            clock: clock.clone(),
        });
        table.watch.get_or_init(|| watch.clone());
        task::guarded(
            "report the namespaces",
            table.clone().keep_reporting(watch.clone(), config.outboxes.names()),
        );
        let (owners, leadership, drains) = OwnerHistory::new();
        let joined =
            JoinedCluster { cluster, leadership: Some(leadership), others: Some(peers.others()), traffic };
        let headers = ProxyHeaders::of_node(key.into(), clock);
        let host = Rc::new(Host::new(config, ports, shares, table, joined, Some(headers)));
        let node = SharedNode {
            roles: PortRoles::open(Rc::clone(&host), relay_shared),
            releases: RefCell::default(),
            delays: RefCell::default(),
            shown: Cell::default(),
            takeovers: Takeovers::default(),
            first_claim_at,
            ready: Cell::new(Some(ready)),
            host,
            name,
            addresses,
            databases,
            watch,
            owners,
            peers,
        };
        Ok((node, Inputs { shards, drains }))
    }

    /// Reports to the caller that startup is complete, on the first call only.
    pub(super) fn report_started(&self) {
        if let Some(ready) = self.ready.take() {
            // The send fails only if the caller is gone, which also stops the node.
            let _ = ready.send(Ok(self.host.started()));
        }
    }

    /// Follows the state of the cluster, and starts and ends terms.
    async fn follow_cluster(
        self: &Rc<Self>,
        orders: &mut mpsc::Receiver<ShardOrder>,
    ) -> std::convert::Infallible {
        let (mut views, mut known) = (self.watch.view(), Arc::<ClusterView>::default());
        loop {
            // Neither channel can close, because `self.watch` owns their senders.
            let order = tokio::select! {
                biased;
                order = orders.recv() => order,
                _ = views.changed() => None,
            };
            // An order is based on the latest view, so apply that first.
            let view = Arc::clone(&views.borrow_and_update());
            self.apply(&view, &known);
            known = view;
            match order {
                Some(ShardOrder::Claim { shard, database, row, why }) => {
                    let release = CancellationToken::new();
                    self.releases.borrow_mut().insert(shard, release.clone());
                    let unowned_since = known.beat_at.get(&shard).copied();
                    let claim = Claim { shard, database, row: *row, why, unowned_since, release };
                    self.host.tasks.spawn_local(Rc::clone(self).own(claim));
                }
                Some(ShardOrder::Release { shard, why }) => {
                    if let Some(release) =
                        self.releases.borrow().get(&shard).filter(|signal| !signal.is_cancelled())
                    {
                        let namespace = known.namespaces.of_shard(shard).map(|record| record.name.as_str());
                        tracing::info!(namespace, shard, why, "releasing a namespace");
                        release.cancel();
                    }
                }
                None => {}
            }
        }
    }

    fn apply(&self, view: &ClusterView, previous: &ClusterView) {
        let table = &self.host.table;
        table.follow_catalog();
        if !Arc::ptr_eq(&view.nodes, &previous.nodes) {
            table.follow_reports(view);
        }
        table.follow_owners(view);
        if let Some(row) = view.rows.get(&DEFAULT_SHARD) {
            self.peers.read(row.nonce);
            self.roles.follow(row, &self.name);
        }
        // A proxy cannot fail the readiness probes on a port with TLS, because it does not decrypt them.
        if (view.namespaces.has_several() || table.yields_to_other_nodes())
            && !self.roles.is_routing()
            && let Err(error) = self.roles.start_routing()
        {
            tracing::error!(%error, "cannot start routing connections to the namespaces; retrying");
        }
        // An owner is alive and connections can be forwarded to it, so the startup of this standby is
        // complete.
        if !view.live.is_empty() {
            self.report_started();
        }
    }

    /// Marks the catalog as outdated when it is, tells the other nodes about this one, and keeps the history
    /// of owners current.
    async fn check_regularly(&self) -> std::convert::Infallible {
        let (table, views) = (&self.host.table, self.watch.view());
        let age = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let age_ms =
                    views.borrow().read_at.map_or(0, |at| table.clock.now().mono.0.saturating_sub(at.0));
                table.catalog.set_outdated(age_ms > CATALOG_AGE_MS_MAX);
                self.host.joined.cluster.set(facts::CUT_OFF, (age_ms > CUT_OFF_MS).to_string());
                let keys = &self.host.config.store.keys;
                keys.refresh();
                let fingerprints = Vec::from_iter(keys.fingerprints().iter().map(ToString::to_string));
                self.host.joined.cluster.set(facts::KEYS, fingerprints.join(" "));
            }
        };
        let history = async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                // Only the namespaces of this node show the history.
                if !table.all_local().is_empty() {
                    let view = Arc::clone(&views.borrow());
                    let reported = table.reported_owners(&view);
                    self.owners.follow(&view, reported, &self.databases, table.clock.now().mono).await;
                }
            }
        };
        tokio::select! {
            never = age => never,
            never = history => never,
        }
    }

    async fn take_drains(&self, orders: &mut mpsc::Receiver<DrainOrder>) -> std::convert::Infallible {
        loop {
            let Some(DrainOrder { node, hold_ms, taken }) = orders.recv().await else {
                return std::future::pending().await;
            };
            let hold = Duration::from_millis(hold_ms);
            // A send fails only if the requester has disconnected, which does not stop the drain.
            if self.is_last(node.as_deref().unwrap_or(self.name.as_str())).await {
                let _ = taken.send(Err(no_other_node()));
            } else if let Some(other) = node.filter(|node| node != self.name.as_str()) {
                let _ = taken.send(self.drain_other(&other, hold).await);
            } else {
                // Each term waits until the requester has been sent the response.
                let _ = taken.send(Ok(()));
                self.drain_self(hold).await;
            }
        }
    }

    pub(super) async fn drain_self(&self, hold: Duration) {
        // Draining this node cannot fail.
        let _ = self.watch.drain(&self.name, hold).await;
        self.show_draining();
        self.releases.borrow().values().for_each(CancellationToken::cancel);
    }

    /// Returns whether it is known that no node could take over from the one with this name.
    pub(super) async fn is_last(&self, name: &str) -> bool {
        if self.roles.is_routing() {
            return !has_other_candidate(&self.watch.current_nodes().await, name);
        }
        let cluster = &self.host.joined.cluster;
        let mut servers = cluster.members().into_iter().filter(|member| member.role == facts::SERVER);
        cluster.addr().is_some() && !servers.any(|member| member.id != name)
    }

    async fn drain_other(&self, node: &str, hold: Duration) -> Result<(), ApiError> {
        let name = NodeName::new(node).ok().filter(|_| self.roles.is_routing());
        let Some(name) = name else {
            let text = format!(
                "{node} is not the owner and does not need to be drained; it can be stopped at any time"
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        };
        match self.watch.drain(&name, hold).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                let text =
                    format!("the node {node} cannot be drained because it has stopped sending heartbeats");
                Err(ApiError::new(ErrorCode::Conflict, text))
            }
            Err(error) => {
                Err(ApiError::new(ErrorCode::Unavailable, format!("the drain cannot be stored: {error}")))
            }
        }
    }

    /// Publishes this node's state in the gossip, if it has changed.
    pub(super) fn show(&self, state: NodeState, epoch: Epoch) {
        if self.shown.replace(Some(state)) != Some(state) {
            self.host.joined.cluster.set_all([
                (facts::STATE, state.name().to_owned()),
                (facts::EPOCH, epoch.to_string()),
                (facts::SINCE, self.host.config.clock.now().wall.0.to_string()),
            ]);
        }
    }

    fn show_draining(&self) {
        if self.shown.get() == Some(NodeState::Owner) {
            let facts = self.host.joined.cluster.facts();
            self.show(
                NodeState::Draining,
                facts.get(facts::EPOCH).and_then(|text| text.parse().ok()).unwrap_or(0),
            );
        }
    }

    /// Publishes the load of all namespaces of this node in the gossip.
    fn keep_heartbeat(&self) {
        let table = self.host.table.clone();
        keep_heartbeat(self.host.joined.cluster.clone(), table.clock.clone(), async move || {
            let locals = table.all_local();
            let loads =
                join_all(locals.iter().map(|(_, local)| timeout(MEASURE_TIMEOUT, local.api.load()))).await;
            let forwarded = NodeLoad { connections: table.traffic.connections(), ..NodeLoad::default() };
            Some(loads.into_iter().flatten().flatten().fold(forwarded, |sum, load| NodeLoad {
                rate: sum.rate + load.rate,
                workers: sum.workers.saturating_add(load.workers),
                connections: sum.connections.saturating_add(load.connections),
            }))
        });
    }
}

/// Migrates and checks the database, retrying while it is unreachable. Calls the `waits` callback before the
/// first retry. Returns the key of the gossip.
async fn prepared(
    database: &Database,
    require_tables: bool,
    keys: &Keys,
    waits: impl FnOnce(),
) -> Result<GossipKey, StartError> {
    let place = database.place();
    let refuse = |error: &dyn std::fmt::Display| StartError::Database(format!("{place}: {error}"));
    let deadline = tokio::time::Instant::now() + START_TIMEOUT;
    let mut waits = Some(waits);
    loop {
        let mut session = DbConnection::new(database.clone());
        let preparing = async move {
            if require_tables && migrations::look(&mut session).await? == Schema::Absent {
                return Ok(None);
            }
            prepare(&mut session).await?;
            let in_use = keys_in_use::read(&mut session, None).await?;
            Ok(Some((in_use, gossip_key::read_or_create(&mut session, GossipKey(rand::random())).await?)))
        };
        let tried = database.run(async move { Ok(preparing.await) }).await;
        match tried.map_err(|e| refuse(&e))? {
            Ok(None) => return Err(StartError::NoTables(place)),
            Ok(Some((in_use, key))) => {
                return Ok(keys.check(in_use).map(|()| key).map_err(OpenError::from)?);
            }
            Err(Unfit::Db(error @ (DbError::Away(_) | DbError::Lost(_))))
                if tokio::time::Instant::now() < deadline =>
            {
                if let Some(waits) = waits.take() {
                    tracing::warn!(%error, database = place, "waiting for the database");
                    waits();
                }
                tokio::time::sleep(START_RETRY).await;
            }
            Err(error) => return Err(refuse(&error)),
        }
    }
}

/// Returns the configured node name, or a stable name built from the host name and the native port.
fn node_name(config: &NodeConfig, ports: &Ports) -> Result<NodeName, StartError> {
    if let Some(name) = &config.name {
        return Ok(name.clone());
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let port = ports.addrs.native.map_or(0, |addr| addr.port());
    let host: String =
        host.chars().filter(|c| c.is_ascii_alphanumeric() || "._-".contains(*c)).take(48).collect();
    let name = format!("{}:{port}", if host.is_empty() { "node" } else { &host });
    NodeName::new(&name).map_err(|error| StartError::Failed(format!("invalid node name {name}: {error}")))
}

//! Runs a node with a shared store. The node is a standby until it can claim ownership of the queues. It then
//! serves as the owner for a period called a term, and afterwards becomes a standby again.
//!
//! ```text
//!            ┌──────────── claim ─────────────┐
//!         standby                           owner
//!   proxies at the ports,            a thread with all services of a
//!   the leader row is read           node, at the same ports
//!            └─ fenced, failed, drained ──────┘
//! ```
//!
//! [`windlass_core::cluster`] decides when to claim ownership. The ports stay bound, so clients that connect
//! while the node changes its role only wait briefly. The node stays in the gossip throughout.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use windlass_core::cluster::{Decision, FailoverTiming, Nonce, PeerSigns, Standby};
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::requests::NodeState;
use windlass_core::store::{Epoch, Store};
use windlass_core::time::millis;

use super::compose::{Addrs, JoinedCluster, LocalNode, gossip, own_facts};
use super::descriptors::{ConnectionShares, raise_limit};
use super::ports::{Ports, RelayShared, Relays, presence};
use super::run::{NodeOrder, Started, StartedSender, current_thread, serve};
use super::{NodeConfig, StartError};
use crate::cluster::leadership_view::{LeadershipPublisher, drained, keep_published, publish_once};
use crate::cluster::peer_addresses::PeerAddresses;
use crate::cluster::port_probe::PortProbes;
use crate::cluster::proxy::Traffic;
use crate::cluster::{Cluster, NodeLoad, facts, keep_heartbeat};
use crate::dispatch::Dispatcher;
use crate::listener::{ProxyHeaderKey, ProxyHeaders};
use crate::outbox::Outboxes;
use crate::store::postgres::database::{Database, DbConnection, DbError};
use crate::store::postgres::leader_row::{self, ShardRow};
use crate::store::postgres::{ClaimError, Claimant, PgStore, SHARD, Unfit, prepare};
use crate::store::writer::StoreWriter;

/// How long the node waits for the database at startup.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to reach the database at startup.
const START_RETRY: Duration = Duration::from_millis(500);
/// Delay after the node failed to claim ownership or to start as owner. It gives another node the opportunity
/// to try.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
/// Interval at which the owner checks whether its store has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state of a node that is kept while it alternates between standby and owner.
struct SharedNode {
    config: NodeConfig,
    outboxes: Outboxes,
    shares: ConnectionShares,
    ports: Ports,
    cluster: Cluster,
    database: Database,
    session: Arc<tokio::sync::Mutex<DbConnection>>,
    who: Claimant,
    api: Arc<RwLock<Dispatcher>>,
    orders: watch::Receiver<NodeOrder>,
    publisher: LeadershipPublisher,
    relay_shared: RelayShared,
    peers: PeerAddresses,
    /// The owner's heartbeat counter as last read from the leader row. It never decreases, unless the
    /// database has lost commits.
    beat: Cell<u64>,
    /// The channel that reports the end of startup to the caller. `None` once it has been used.
    ready: Cell<Option<StartedSender>>,
}

/// The reason why the node's term as owner ended.
enum TermEnd {
    Ordered(NodeOrder),
    /// An operator drained the node.
    Drained {
        hold: Duration,
    },
    /// Another node claimed ownership first.
    Raced,
    /// The node failed to start as owner, or lost ownership.
    Lost,
}

/// Runs a node with a shared store until it stops.
pub(super) fn run(
    config: NodeConfig,
    outboxes: Outboxes,
    ready: StartedSender,
    orders: watch::Receiver<NodeOrder>,
) {
    let system = actix_rt::System::with_tokio_rt(current_thread);
    system.block_on(async {
        match SharedNode::begin(config, outboxes, orders).await {
            Ok(life) => life.live(ready).await,
            // The send fails only if the caller is no longer waiting.
            Err(error) => drop(ready.send(Err(error))),
        }
    });
}

impl SharedNode {
    async fn begin(
        config: NodeConfig,
        outboxes: Outboxes,
        mut orders: watch::Receiver<NodeOrder>,
    ) -> Result<SharedNode, StartError> {
        let shares = ConnectionShares::share(raise_limit(), config.amqp.is_some());
        let ports = Ports::bind(&config)?;
        let name = node_name(&config, &ports)?;
        let url = config.store.database.clone();
        let url = url.ok_or_else(|| StartError::Failed("no database URL is configured".to_owned()))?;
        let database = Database::new(url).map_err(StartError::Failed)?;
        let session = Arc::new(tokio::sync::Mutex::new(DbConnection::new(database.clone())));
        let (node, traffic, clock) = (name.as_str().into(), Traffic::default(), config.clock.clone());
        let relay_shared = RelayShared { node, traffic, clock };
        // The proxies answer `/healthz` while the node waits for the database.
        let mut relays = None;
        let waits = || relays = Some(Relays::open(&ports, shares, &relay_shared));
        let prepared = tokio::select! {
            biased;
            _ = orders.wait_for(|order| *order > NodeOrder::Run) => {
                Err(StartError::Failed("the node was stopped during startup".to_owned()))
            }
            prepared = prepared(&database, &session, waits) => prepared,
        };
        if let Some(relays) = relays {
            relays.close().await;
        }
        prepared?;
        let presence = presence(ports.addrs, config.advertise.as_deref());
        let cluster = gossip(&config, name.as_str(), own_facts(&presence)).await?;
        let peers = PeerAddresses::keep(cluster.clone(), name.clone());
        let who = Claimant { name, presence, shard: SHARD };
        let (api, publisher) = (Arc::default(), LeadershipPublisher::new());
        let (beat, ready) = (Cell::default(), Cell::default());
        Ok(SharedNode {
            config,
            outboxes,
            shares,
            ports,
            cluster,
            database,
            session,
            who,
            api,
            orders,
            publisher,
            peers,
            relay_shared,
            beat,
            ready,
        })
    }

    async fn live(mut self, ready: StartedSender) {
        self.ready.set(Some(ready));
        // Keep the monotonic clock running for the lifetime of the node. The clock advances only while a
        // `keep_pace` task runs, and the task that the node starts as owner exits when ownership ends.
        actix_rt::spawn(self.config.clock.clone().keep_pace());
        let mut standby = Standby::new(self.who.name.clone(), SHARD, FailoverTiming::default());
        let [http, native, faktory, gossip] = self.addrs().shown();
        let database = self.database.place();
        tracing::info!(node = %self.who.name, http, native, faktory, gossip, database, "node started");
        while let Some((row, why)) = self.watch(&mut standby).await {
            let hold = match self.own(&row, &why).await {
                TermEnd::Ordered(_) => break,
                TermEnd::Raced => continue,
                TermEnd::Drained { hold } => hold,
                TermEnd::Lost => {
                    // Treat the leader row as unknown, because this node's ownership claim may have succeeded
                    // even though the database did not respond.
                    standby.unreadable();
                    AFTER_FAILURE
                }
            };
            standby.hold_until(self.config.clock.now().mono.plus_ms(millis(hold)));
        }
        self.cluster.leave();
        tracing::info!("node stopped");
    }

    fn addrs(&self) -> Addrs {
        Addrs { gossip: self.cluster.addr(), ..self.ports.addrs }
    }

    /// Reports to the caller that startup is complete, on the first call only. Returns `false` if the caller
    /// is no longer waiting.
    fn report_started(&self) -> bool {
        let started = Started { addrs: self.addrs(), api: Arc::clone(&self.api) };
        self.ready.take().is_none_or(|ready| ready.send(Ok(started)).is_ok())
    }

    /// Runs as a standby, forwarding connections and polling the leader row, until this node should claim
    /// ownership. Returns the row and the reason for the claim, or `None` if the node should stop.
    async fn watch(&mut self, standby: &mut Standby) -> Option<(ShardRow, String)> {
        let relays = Relays::open(&self.ports, self.shares, &self.relay_shared);
        self.show(NodeState::Standby, 0);
        let watching = CancellationToken::new();
        let _ended = watching.clone().drop_guard();
        let traffic = self.relay_shared.traffic.clone();
        keep_heartbeat(self.cluster.clone(), self.config.clock.clone(), async move || {
            let load = NodeLoad { connections: traffic.connections(), ..NodeLoad::default() };
            (!watching.is_cancelled()).then_some(load)
        });
        let mut orders = self.orders.clone();
        let watched = tokio::select! {
            biased;
            _ = orders.wait_for(|order| *order > NodeOrder::Run) => None,
            watched = self.watch_row(standby, &relays) => watched,
        };
        relays.close().await;
        watched
    }

    async fn watch_row(&self, standby: &mut Standby, relays: &Relays) -> Option<(ShardRow, String)> {
        let mut tick = tokio::time::interval(Duration::from_millis(limits::LEADER_ROW_READ_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut first, mut warned, mut readable) = (None, false, true);
        let mut probes = PortProbes::default();
        loop {
            tick.tick().await;
            let asked = self.config.clock.now().mono;
            let row = match self.read().await {
                Ok(row) => row,
                Err(error) => {
                    standby.unreadable();
                    if std::mem::replace(&mut readable, false) {
                        tracing::warn!(%error, "cannot read the current owner from the database; retrying");
                    }
                    continue;
                }
            };
            if !std::mem::replace(&mut readable, true) {
                tracing::info!("the current owner can be read from the database again");
            }
            check_for_lost_commits(&self.beat, &row);
            self.peers.read(row.nonce);
            let now = self.config.clock.now().mono;
            relays.follow(&row, &self.who.name);
            let signs = self.signs(&row, standby.doubts(now), &mut probes).await;
            let decision = standby.observe(asked, now, &row.seat, &signs);
            let lives = *first.get_or_insert(row.seat.beat) != row.seat.beat;
            let has_my_name = row.seat.owner.as_ref() == Some(&self.who.name);
            if has_my_name && lives && !std::mem::replace(&mut warned, true) {
                let text = "the owner is another server with this node's name; give one of the two servers a \
                     different --name";
                tracing::error!(node = %self.who.name, text);
            }
            if let Decision::Claim { .. } = decision {
                let why = match &row.seat.owner {
                    None if row.seat.epoch == 0 => "there was no previous owner".to_owned(),
                    None => "the previous owner released ownership".to_owned(),
                    Some(owner) if *owner == self.who.name => {
                        "this node was already the recorded owner".to_owned()
                    }
                    Some(owner) => format!("{owner} sent no heartbeat for {} ms", standby.silence_ms(now)),
                };
                return Some((row, why));
            }
            // The owner is alive and connections can be forwarded to it, so the startup of this standby is
            // complete.
            if lives && row.seat.owner.is_some() && !has_my_name && !self.report_started() {
                return None;
            }
        }
    }

    async fn read(&self) -> Result<ShardRow, DbError> {
        let session = Arc::clone(&self.session);
        let row = self
            .database
            .run(async move { leader_row::read(&mut *session.lock().await, SHARD).await })
            .await?;
        row.ok_or_else(|| DbError::Refused("the leader row is missing from the database".to_owned()))
    }

    /// Determines which nodes appear to be alive. Set `doubt` if the owner is suspected to be dead, so that
    /// its port is probed as well.
    async fn signs(&self, row: &ShardRow, doubt: bool, probes: &mut PortProbes) -> PeerSigns {
        let other = row.seat.owner.as_ref().is_some_and(|owner| *owner != self.who.name);
        let refused = match row.presence.any() {
            Some(addr) if doubt && other => probes.find_closed(addr).await,
            _ => {
                probes.reset();
                false
            }
        };
        PeerSigns { alive: self.alive(), refused }
    }

    /// Returns the live servers in the gossip, including this node.
    fn alive(&self) -> BTreeSet<NodeName> {
        let servers = self.cluster.members().into_iter().filter(|member| member.role == "server");
        let mut alive: BTreeSet<_> = servers.filter_map(|member| NodeName::new(&member.id).ok()).collect();
        alive.insert(self.who.name.clone());
        alive
    }

    /// Claims ownership and serves until the node is stopped or drained, or loses ownership.
    async fn own(&mut self, row: &ShardRow, why: &str) -> TermEnd {
        let nonce = Nonce(self.config.chance.u128());
        let (database, who, bounds) = (self.database.clone(), self.who.clone(), self.config.store.bounds());
        let (row_seen, reason) = (row.seat.clone(), why.to_owned());
        let claim = move || PgStore::claim(&database, &who, &row_seen, nonce, bounds, &reason);
        let claimed = tokio::task::spawn_blocking(claim).await;
        let store = match claimed.unwrap_or_else(|error| Err(ClaimError::Failed(error.to_string()))) {
            Ok(store) => Arc::new(store),
            Err(ClaimError::Raced) => return TermEnd::Raced,
            Err(error) => {
                tracing::error!(%error, "failed to claim ownership of the queues");
                return TermEnd::Lost;
            }
        };
        self.peers.read(nonce);
        publish_once(&self.publisher.publish, &self.session, &self.database).await;
        // Also accept the previous owner's nonce, because standbys sign PROXY headers with it until they read
        // the updated leader row.
        let keys = [Some(nonce), row.introduced_with].into_iter().flatten().map(ProxyHeaderKey::from);
        match self.term(&store, ProxyHeaders::new(keys, self.config.clock.clone())) {
            Ok(term) => self.serve(&store, term).await,
            Err(error) => {
                tracing::error!(%error, "failed to start as owner");
                TermEnd::Lost
            }
        }
    }

    /// Publishes this node's state in the gossip.
    fn show(&self, state: NodeState, epoch: Epoch) {
        self.cluster.set_all([
            (facts::STATE, state.name().to_owned()),
            (facts::EPOCH, epoch.to_string()),
            (facts::SINCE, self.config.clock.now().wall.0.to_string()),
        ]);
    }

    /// Starts the thread that runs this node's services while it is the owner.
    fn term(&self, store: &Arc<PgStore>, proxy_headers: ProxyHeaders) -> Result<RunningTerm, StartError> {
        let bound = self.ports.share()?;
        let writer = StoreWriter::bounded(Arc::clone(store) as _, self.config.memory.waiting_bytes())?;
        let config = NodeConfig { name: Some(self.who.name.clone()), ..self.config.clone() };
        let outboxes = self.outboxes.clone();
        let shares = self.shares;
        let joined = JoinedCluster {
            cluster: self.cluster.clone(),
            seats: self.publisher.leadership.clone(),
            others: Some(self.peers.others()),
            traffic: self.relay_shared.traffic.clone(),
        };
        let (orders, ordered) = watch::channel(NodeOrder::Run);
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let (ended_sender, ended) = watch::channel(false);
        let thread = std::thread::Builder::new().name("windlass-owner".to_owned()).spawn(move || {
            let system = actix_rt::System::with_tokio_rt(current_thread);
            system.block_on(async {
                let bound = match bound.adopt(Some(&proxy_headers)) {
                    Ok(bound) => bound,
                    Err(error) => return drop(begun.send(Err(error.into()))),
                };
                match LocalNode::compose(config, outboxes, shares, bound, writer.clone(), Some(joined)).await
                {
                    Ok(node) => {
                        // The send cannot fail, because the receiver exists until this thread exits.
                        let _ = begun.send(Ok(node.api()));
                        serve(&node, ordered).await;
                    }
                    Err(error) => drop(begun.send(Err(error))),
                }
            });
            // Stop all tasks that use the store before closing it.
            drop(system);
            if let Err(error) = writer.stop() {
                tracing::warn!(%error, "ownership was not released cleanly; no confirmed change is lost");
            }
            ended_sender.send_replace(true);
        })?;
        Ok(RunningTerm { orders, begun: has_begun, ended, thread })
    }

    /// Sends `order` to the owner's thread and waits for it to exit. If the node is killed during the wait,
    /// the thread is killed too.
    async fn end_term(
        &self,
        order: NodeOrder,
        orders: &watch::Sender<NodeOrder>,
        ended: &mut watch::Receiver<bool>,
    ) {
        orders.send_replace(order);
        let mut killed = self.orders.clone();
        let kill = tokio::select! {
            biased;
            _ = ended.wait_for(|ended| *ended) => false,
            _ = killed.wait_for(|order| *order == NodeOrder::Kill) => true,
        };
        if kill {
            orders.send_replace(NodeOrder::Kill);
            // An error from the channel also means that the thread has exited.
            let _ = ended.wait_for(|ended| *ended).await;
        }
    }

    async fn serve(&mut self, store: &Arc<PgStore>, term: RunningTerm) -> TermEnd {
        let RunningTerm { orders, begun, mut ended, thread } = term;
        let began = match begun.await {
            Ok(Ok(api)) => {
                *self.api.write().unwrap_or_else(PoisonError::into_inner) = api;
                self.report_started()
            }
            Ok(Err(error)) => {
                tracing::error!(%error, "failed to start as owner");
                orders.send_replace(NodeOrder::Kill);
                true
            }
            Err(_) => true,
        };
        self.show(NodeState::Owner, store.epoch());
        let mut own_orders = self.orders.clone();
        let mut result = TermEnd::Lost;
        let (cluster, me) = (self.cluster.clone(), self.who.name.clone());
        let (drains, publish) = (&mut self.publisher.drains, &self.publisher.publish);
        let beat = &self.beat;
        let published =
            keep_published(publish, &self.session, &self.database, |row| check_for_lost_commits(beat, row));
        let failed = async {
            while store.failure().is_none() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if began {
            tokio::select! {
                biased;
                order = own_orders.wait_for(|order| *order > NodeOrder::Run) => {
                    result = TermEnd::Ordered(order.map_or(NodeOrder::Kill, |order| *order));
                }
                _ = ended.wait_for(|ended| *ended) => {}
                hold = drained(drains, &cluster, &me) => result = TermEnd::Drained { hold },
                never = published => match never {},
                () = failed => tracing::warn!("this node is no longer the owner and becomes a standby"),
            }
        } else {
            result = TermEnd::Ordered(NodeOrder::Kill);
        }
        // Stop gracefully on a stop or drain request, but immediately if ownership was lost.
        let order = match &result {
            TermEnd::Ordered(order) => *order,
            TermEnd::Drained { .. } => NodeOrder::Stop,
            TermEnd::Raced | TermEnd::Lost => NodeOrder::Kill,
        };
        if order == NodeOrder::Stop {
            self.show(NodeState::Draining, store.epoch());
        }
        self.end_term(order, &orders, &mut ended).await;
        *self.api.write().unwrap_or_else(PoisonError::into_inner) = Dispatcher::default();
        if thread.join().is_err() {
            tracing::error!("the owner's thread panicked; this node becomes a standby");
        }
        result
    }
}

/// Logs an error if the database has lost commits, for example after a fail-over to a lagging replica. The
/// nodes continue with the remaining data, so this log line is the only sign of the loss.
fn check_for_lost_commits(beat: &Cell<u64>, row: &ShardRow) {
    if beat.replace(row.seat.beat) > row.seat.beat {
        let advice = "check whether a backup was restored or a lagging replica was promoted";
        let text = "the database has gone back in time to an earlier state; changes that were \
             confirmed after that state are lost";
        tracing::error!(epoch = row.seat.epoch, advice, text);
    }
}

/// The handle to the thread that runs the node's services while it is the owner.
struct RunningTerm {
    orders: watch::Sender<NodeOrder>,
    begun: tokio::sync::oneshot::Receiver<Result<Dispatcher, StartError>>,
    ended: watch::Receiver<bool>,
    thread: std::thread::JoinHandle<()>,
}

/// Migrates and checks the database, retrying while it is unreachable. Calls the `waits` callback before the
/// first retry.
async fn prepared(
    database: &Database,
    session: &Arc<tokio::sync::Mutex<DbConnection>>,
    waits: impl FnOnce(),
) -> Result<(), StartError> {
    let place = database.place();
    let refuse = |error: &dyn std::fmt::Display| StartError::Database(format!("{place}: {error}"));
    let deadline = tokio::time::Instant::now() + START_TIMEOUT;
    let mut waits = Some(waits);
    loop {
        let theirs = Arc::clone(session);
        let tried = database.run(async move { Ok(prepare(&mut *theirs.lock().await).await) }).await;
        match tried.map_err(|e| refuse(&e))? {
            Ok(()) => return Ok(()),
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

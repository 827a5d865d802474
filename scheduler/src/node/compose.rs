//! Creates the components of one namespace on the current arbiter, and stops them in order. A node runs this
//! code on a dedicated thread for each namespace. The simulation runs it with its own listener and writer.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use windlass_amqp::{AmqpParts, AmqpState, AmqpStateParts};
use windlass_broker::access::{Access, Audit};
use windlass_broker::alerts::Alerts;
use windlass_broker::budgets::BudgetHandle;
use windlass_broker::clock::Clock;
use windlass_broker::cluster::facts::{self, Facts};
use windlass_broker::cluster::{Cluster, GossipConfig, Leadership};
use windlass_broker::dispatch::Erasures;
use windlass_broker::dispatch::{
    BulkOperations, Dispatcher, DispatcherParts, History, RequestLimits, stored_worker_limits,
};
use windlass_broker::listener::{
    ConnectionLimit, Inbox, Listen, Listener, Port, RoutedConnection, ShutdownPhases, Tls,
};
use windlass_broker::namespaces::Scope;
use windlass_broker::outbox::{OutboxRelays, Outboxes};
use windlass_broker::queue::consumers::ByteLimits;
use windlass_broker::queue::{MemoryBudget, Op, QueueRegistry, QueueRegistryParts};
use windlass_broker::routing::Router;
use windlass_broker::schedules;
use windlass_broker::support::task;
use windlass_broker::workers::outages::hold_leases_during_outages;
use windlass_broker::workers::{HttpWorkers, WorkerHandle, WorkerTable, WorkerTableParts};
use windlass_broker::workflows::Workflows;
use windlass_core::connection_memory::ConnectionMemory;
use windlass_core::horizon::Hold;
use windlass_core::requests::NodeState;
use windlass_core::store::Write;
use windlass_core::store::keys::meta_key;
use windlass_core::wire::{GossipInvitation, GossipKey, NodeAt};
use windlass_core::workers::Timing;
use windlass_faktory::{FaktoryParts, FaktoryState, FaktoryStateParts};

use super::descriptors::ConnectionShares;
use super::ports::advertised_addresses;
use super::table::RESPONSE_TIMEOUT;
use super::{NodeConfig, StartError, quota};
use crate::native::{self, ClusterPeers, Greeting, SessionParts};
use crate::proxy::Traffic;
use crate::rng::Rng;
use crate::store::postgres::leader_row::NodeAddresses;
use crate::store::writer::StoreWriter;

/// Timeout for the firings in flight, which wait for as long as the store does.
const SCHEDULES_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for queues to commit pending changes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for native connections to receive their last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for writing the last minute of the history, which is not worth delaying a hand-over for.
const SERIES_TIMEOUT: Duration = Duration::from_secs(1);

/// What a namespace gets from its node.
pub(super) struct Setup {
    /// The node's name.
    pub(super) node: String,
    pub(super) scope: Scope,
    pub(super) outboxes: Outboxes,
    pub(super) shares: ConnectionShares,
    pub(super) memory: ConnectionMemory,
    pub(super) tls: Option<Tls>,
    pub(super) joined: JoinedCluster,
    /// When the node last saw a sign of the previous owner. `None` with an embedded store.
    pub(super) unowned_since: Option<Instant>,
}

/// The cluster as seen by the node.
#[derive(Clone)]
pub(super) struct JoinedCluster {
    pub(super) cluster: Cluster,
    /// The handle for reading which node owns each shard. `None` with an embedded store, which allows only
    /// one node.
    pub(super) leadership: Option<Leadership>,
    /// Addresses of the other nodes. `None` with an embedded store.
    pub(super) others: Option<watch::Receiver<Vec<NodeAt>>>,
    /// The counters of the traffic that this node has forwarded to other nodes.
    pub(super) traffic: Traffic,
}

impl JoinedCluster {
    /// Joins the gossip for a node with an embedded store, which has no other servers.
    pub(super) async fn alone(
        config: &NodeConfig,
        node: &str,
        addrs: Addrs,
    ) -> Result<JoinedCluster, StartError> {
        let own = own_facts(&advertised_addresses(addrs, config.advertise.as_deref()));
        // No other server needs the key, and workers get it whenever they connect, so it is not stored.
        let cluster = gossip(config, node, own, GossipKey(rand::random())).await?;
        Ok(JoinedCluster { cluster, leadership: None, others: None, traffic: Traffic::default() })
    }
}

/// A namespace that runs on the current arbiter and stops when the arbiter stops.
pub struct LocalNode {
    pub(super) api: Arc<DispatcherParts>,
    workers: WorkerTable,
    /// The listeners, in the order in which they are closed.
    listeners: Vec<Listener>,
    /// The counters of the native and AMQP connections.
    pub(super) connections: Vec<Arc<ConnectionLimit>>,
    pub(super) phases: ShutdownPhases,
    outbox_relays: OutboxRelays,
}

/// The addresses of the ports.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Addrs {
    pub(super) http: Option<SocketAddr>,
    pub(super) native: Option<SocketAddr>,
    pub(super) faktory: Option<SocketAddr>,
    pub(super) amqp: Option<SocketAddr>,
    pub(super) gossip: Option<SocketAddr>,
}

impl Addrs {
    /// Formats the HTTP, native, Faktory and gossip addresses for the log.
    pub(super) fn shown(&self) -> [String; 4] {
        let shown = |addr: Option<SocketAddr>| addr.map_or_else(|| "off".to_owned(), |addr| addr.to_string());
        [self.http, self.native, self.faktory, self.gossip].map(shown)
    }
}

impl LocalNode {
    /// Starts a node that accepts native connections from `listener` at `addr` and sends its batches to
    /// `writer`. Ignores the addresses and the store in `config`. The node has no HTTP port and no gossip.
    ///
    /// # Errors
    /// Returns [`StartError`] if the contents of the store cannot be read.
    pub async fn start<L: Listen>(
        config: NodeConfig,
        listener: L,
        addr: SocketAddr,
        writer: StoreWriter,
    ) -> Result<LocalNode, StartError> {
        // Only the simulation calls this function, so skip the check that public ports require
        // authentication.
        let config = NodeConfig { gossip: None, insecure_bind: true, ..config };
        let node = name_of(&config, &writer).await?;
        let joined =
            JoinedCluster::alone(&config, &node, Addrs { native: Some(addr), ..Addrs::default() }).await?;
        // A simulated network uses no file descriptors, so pass the highest possible limit.
        let shares = ConnectionShares::share(u64::from(u32::MAX), true);
        let setup = Setup {
            node,
            scope: Scope::default(),
            outboxes: Outboxes::default(),
            shares,
            memory: ConnectionMemory::default(),
            tls: None,
            joined,
            unowned_since: None,
        };
        let (mut node, sessions) = LocalNode::compose(&config, setup, writer).await?;
        node.listeners.push(native::open(listener, sessions));
        Ok(node)
    }

    /// Starts all components except the listeners. Also returns the parts that the native listener needs.
    pub(super) async fn compose(
        config: &NodeConfig,
        setup: Setup,
        writer: StoreWriter,
    ) -> Result<(LocalNode, SessionParts), StartError> {
        let Setup { node, scope, outboxes, shares, tls, joined, .. } = setup;
        let (clock, rng) = (config.clock.clone(), config.rng.clone());
        task::guarded("check the clock", clock.clone().keep_pace());
        let guards = guards(config, scope.clone(), &writer)?;
        let registry = recover(config, &scope, &writer)?;
        let budget = Arc::new(RequestLimits::new(shares.native, config.memory.enqueue_bytes(), setup.memory));
        let workers = recover_workers(config, &registry, &guards.0, &budget).await?;
        let worker_handle = WorkerHandle::start(workers.clone());
        let router = router(config, &registry, &writer).await?;
        quota::count_workflows(&scope, &writer).await?;
        Workflows::of(&router).coordinate(rng.clone());
        windlass_broker::dead_letter::forward_dead_letters(&router);
        let catalog = scope.catalog.clone();
        hold_leases_during_outages(&registry, catalog, clock.clone(), config.lease_ms, setup.unowned_since)
            .map_err(unreadable)?;
        let schedules = schedules::start(router.clone(), writer.clone(), clock.clone(), rng.clone())?;
        let peers = peers(&joined, &node, &writer, &rng).await?;
        let JoinedCluster { cluster, leadership, traffic, .. } = joined;
        let (shard, epoch) = (scope.record.shard, writer.store().epoch());
        let leadership = leadership.unwrap_or_else(|| Leadership::alone_with(shard, &node, epoch, &clock));
        // All namespaces follow the same gossip, so only one of them logs its changes.
        cluster.report_members(workers.clone(), scope.name().is_default());
        let (phases, erasures) =
            (ShutdownPhases::default(), Erasures::load(&**writer.store()).map_err(unreadable)?);
        let parts = Arc::new(DispatcherParts {
            // These fields come first, because they borrow values that are moved into the fields below.
            http_workers: http_workers(config, &registry, &worker_handle, &guards.0, &phases),
            bulks: BulkOperations::new(registry.clone(), guards.clone(), clock.clone(), erasures),
            history: history(
                &router,
                &clock,
                Alerts::load(config.alerts.clone(), &writer).map_err(unreadable)?,
            ),
            budgets: BudgetHandle::start(registry.clone(), clock.clone()).map_err(unreadable)?,
            registry,
            router,
            workers: worker_handle,
            faktory_connections: Arc::new(ConnectionLimit::new(shares.faktory)),
            access: guards.0,
            audit: guards.1,
            schedules,
            cluster,
            leadership,
            relays: Box::new(move || traffic.all()),
            tls,
            writer,
            clock,
            budget,
            node,
            stopping: AtomicBool::new(false),
            changes: TaskTracker::new(),
        });
        if scope.places.is_some() {
            quota::enforce_size(&parts, scope);
        }
        parts.keep_following_runs();
        windlass_broker::dispatch::keep_erasing(&parts);
        windlass_broker::dispatch::start_alerts(&parts).map_err(unreadable)?;
        let outbox_relays = start_outboxes(&outboxes, &parts)?;
        let sessions = sessions(config, &parts, &workers, peers, &phases);
        let connections = vec![Arc::clone(&parts.budget.connection_limit)];
        Ok((
            LocalNode { api: parts, workers, listeners: Vec::new(), connections, phases, outbox_relays },
            sessions,
        ))
    }

    /// Recovers the reservations of Faktory workers, and then accepts their connections.
    pub(super) async fn open_faktory(
        &mut self,
        port: Option<Port>,
        config: &NodeConfig,
    ) -> Result<(), StartError> {
        let Some(port) = port else { return Ok(()) };
        let parts = &self.api;
        let state = FaktoryState::new(FaktoryStateParts {
            registry: parts.registry.clone(),
            clock: config.clock.clone(),
            rng: config.rng.clone(),
            workers: self.workers.clone(),
            connection_limit: Arc::clone(&parts.faktory_connections),
            memory: parts.budget.memory.clone(),
        });
        let recovered = state.recover_reservations().await;
        recovered.map_err(|e| StartError::Failed(format!("the reserved jobs cannot be read: {e}")))?;
        let guards = (parts.access.clone(), parts.audit.clone());
        let password = config.faktory_password.clone();
        let served = FaktoryParts::new(state, password, guards, self.phases.clone());
        self.listeners.push(windlass_faktory::open(port, served));
        Ok(())
    }

    /// Serves the connections that the node's router sends. `amqp` is `None` if that port is off.
    pub(super) async fn open_routed(
        &mut self,
        native: mpsc::Receiver<RoutedConnection>,
        sessions: SessionParts,
        amqp: Option<mpsc::Receiver<RoutedConnection>>,
        config: &NodeConfig,
        shares: ConnectionShares,
    ) -> Result<(), StartError> {
        let scope = self.api.access.scope();
        let inbox = |connections, open: &[Arc<ConnectionLimit>]| Inbox {
            connections,
            reached_quota: quota::connection_check(scope.clone(), open.to_vec()),
        };
        if let Some(amqp) = amqp {
            let state = amqp_state(&self.api, &self.workers, config, shares).await?;
            if config.celery_failures {
                state.store_celery_failures();
            }
            self.connections.push(state.connection_limit());
            let guards = (self.api.access.clone(), self.api.audit.clone());
            let served = AmqpParts::new(state, guards, self.phases.clone());
            self.listeners.push(windlass_amqp::open_routed(inbox(amqp, &self.connections), served));
        }
        self.listeners.push(native::open_routed(inbox(native, &self.connections), sessions));
        Ok(())
    }

    /// Returns a dispatcher that executes requests in-process, without a socket.
    pub fn api(&self) -> Dispatcher {
        Dispatcher::new(&self.api)
    }

    /// Gracefully stops all components except the store writer, because stopping the writer blocks the
    /// thread. See [`super`] for the order.
    pub async fn stop(&self) {
        let _ = timeout(RESPONSE_TIMEOUT, self.api.answered()).await;
        self.listeners.iter().for_each(Listener::drain);
        self.phases.draining.cancel();
        // A firing is committed together with its job, so the next owner completes one that is cut off.
        let _ = timeout(SCHEDULES_TIMEOUT, self.api.schedules.stop()).await;
        self.outbox_relays.stop().await;
        flush(&self.api.registry).await;
        self.api.stop();
        for listener in &self.listeners {
            listener.close(CLOSE_TIMEOUT).await;
        }
        // Commit the changes that arrived while the connections were closing.
        flush(&self.api.registry).await;
        let _ = timeout(SERIES_TIMEOUT, self.api.follow_runs()).await;
        if self.api.history.series.has_unwritten_work() {
            let (registry, now) = (self.api.registry.clone(), self.api.clock.now().wall);
            let _ = timeout(SERIES_TIMEOUT, self.api.history.clone().write_series(registry, now)).await;
        }
    }
}

/// Loads the access tokens and the audit log. Fails if a port would listen on a non-loopback address without
/// authentication.
pub(super) fn guards(
    config: &NodeConfig,
    scope: Scope,
    writer: &StoreWriter,
) -> Result<(Access, Audit), StartError> {
    let (clock, rng) = (config.clock.clone(), config.rng.clone());
    let access = Access::recover_in(scope, writer.clone(), clock.clone(), rng, config.tokens())?;
    config.check_exposure(access.is_closed())?;
    Ok((access, Audit::recover(writer.clone(), clock)?))
}

fn start_outboxes(outboxes: &Outboxes, parts: &DispatcherParts) -> Result<OutboxRelays, StartError> {
    let started = outboxes.start(&parts.router, &parts.clock, parts.writer.panic_guards());
    started.map_err(|e| StartError::Failed(format!("the outboxes cannot be started: {e}")))
}

fn unreadable(error: impl std::fmt::Display) -> StartError {
    StartError::Failed(format!("the store cannot be read: {error}"))
}

fn history(router: &Router, clock: &Clock, alerts: Alerts) -> History {
    let (mut history, registry, router) = (History::default(), router.registry().clone(), router.clone());
    (history.alerts, history.started_at) = (Arc::new(alerts), clock.now().wall);
    history.follow_with(registry, clock.clone(), move |queue| router.is_temporary(queue));
    history
}

fn recover(config: &NodeConfig, scope: &Scope, writer: &StoreWriter) -> Result<QueueRegistry, StartError> {
    let budget = if scope.name().is_default() { MemoryBudget::new } else { MemoryBudget::for_namespace };
    let parts = QueueRegistryParts {
        writer: writer.clone(),
        clock: config.clock.clone(),
        rng: config.rng.clone(),
        lease_ms: timing(config).queue_lease_ms(),
        resume_grace_ms: config.resume_grace_ms,
        memory: budget(config.memory.window_bytes()),
        ids: config.ids,
    };
    let reference = config.clock_reference;
    let horizon = reference.horizon(&**writer.store(), &config.clock).map_err(unreadable)?;
    // No worker can resume its leases until all queues have been read.
    let registry = config.clock.stall_during(|| QueueRegistry::recover_at(parts, horizon))?;
    let backup = scope.backup.clone().filter(|_| scope.name().is_default());
    let hold_backup =
        move |hold: Hold| backup.iter().for_each(|it| it.uploader().allow_deletions(!hold.is_on()));
    task::guarded(
        "move the horizon",
        registry.clone().follow_clock(config.clock.clone(), reference, hold_backup),
    );
    registry.limit_archives();
    Ok(registry)
}

async fn router(
    config: &NodeConfig,
    registry: &QueueRegistry,
    writer: &StoreWriter,
) -> Result<Router, StartError> {
    let (clock, rng) = (config.clock.clone(), config.rng.clone());
    let mut limits = windlass_core::routing::TopologyLimits::default();
    // Raise the memory limit for bindings by an eighth of `--memory`. Waiting jobs get the same share.
    limits.binding_bytes += config.memory.window_bytes();
    let router = Router::recover_with(registry.clone(), writer.clone(), clock, rng, limits).await;
    router.map_err(|e| StartError::Failed(format!("exchanges cannot be read: {e}")))
}

fn sessions(
    config: &NodeConfig,
    api: &Arc<DispatcherParts>,
    workers: &WorkerTable,
    peers: Option<ClusterPeers>,
    phases: &ShutdownPhases,
) -> SessionParts {
    // Send the full gossip address, because a worker that connects through a proxy cannot derive it from its
    // connection.
    let gossip = api.cluster.addr().zip(api.cluster.key()).map(|(addr, key)| GossipInvitation {
        addr: advertised_addr(addr, config.advertise.as_deref()),
        cluster: config.cluster.clone(),
        key,
    });
    let greeting = Greeting {
        server: concat!("windlass/", env!("CARGO_PKG_VERSION")).to_owned(),
        node: api.node.clone(),
        gossip,
        cluster: config.cluster.clone(),
    };
    SessionParts {
        registry: api.registry.clone(),
        api: Dispatcher::new(api),
        workers: workers.clone(),
        clock: config.clock.clone(),
        rng: config.rng.clone(),
        greeting: Arc::new(greeting),
        peers,
        access: api.access.clone(),
        budget: Arc::clone(&api.budget),
        lingering: Arc::default(),
        phases: phases.clone(),
        reserve: None,
    }
}

fn timing(config: &NodeConfig) -> Timing {
    Timing { heartbeat_ms: config.heartbeat_ms, lease_ms: config.lease_ms, grace_ms: config.resume_grace_ms }
}

async fn recover_workers(
    config: &NodeConfig,
    registry: &QueueRegistry,
    access: &Access,
    budget: &RequestLimits,
) -> Result<WorkerTable, StartError> {
    let parts = WorkerTableParts {
        registry: registry.clone(),
        clock: config.clock.clone(),
        rng: config.rng.clone(),
        access: access.clone(),
        memory: budget.memory.clone(),
        timing: timing(config),
        limits: stored_worker_limits(registry.writer()).map_err(unreadable)?,
    };
    Ok(WorkerTable::recover(parts).await)
}

fn http_workers(
    config: &NodeConfig,
    registry: &QueueRegistry,
    workers: &WorkerHandle,
    access: &Access,
    phases: &ShutdownPhases,
) -> Arc<HttpWorkers> {
    Arc::new(HttpWorkers {
        workers: workers.clone(),
        registry: registry.clone(),
        access: access.clone(),
        clock: config.clock.clone(),
        rng: config.rng.clone(),
        timing: timing(config),
        draining: phases.draining.clone(),
    })
}

async fn amqp_state(
    parts: &DispatcherParts,
    workers: &WorkerTable,
    config: &NodeConfig,
    shares: ConnectionShares,
) -> Result<AmqpState, StartError> {
    let limits = if parts.access.scope().name().is_default() {
        ByteLimits::for_memory
    } else {
        ByteLimits::for_namespace
    };
    parts.registry.consumers().table().set_limits(limits(config.memory.0));
    let state = AmqpState::recover(AmqpStateParts {
        router: parts.router.clone(),
        clock: config.clock.clone(),
        rng: config.rng.clone(),
        workers: workers.clone(),
        connections_max: shares.amqp,
        memory: parts.budget.memory.clone(),
    });
    state.await.map_err(|e| StartError::Failed(format!("the messages of AMQP clients cannot be read: {e}")))
}

pub(super) async fn gossip(
    config: &NodeConfig,
    node: &str,
    facts: Facts,
    key: GossipKey,
) -> Result<Cluster, StartError> {
    let Some(listen) = config.gossip else { return Ok(Cluster::alone(&config.cluster, facts)) };
    let (cluster, seeds) = (config.cluster.clone(), config.seeds.clone());
    let advertise = config.advertise.clone();
    let gossip = GossipConfig { listen, advertise, cluster, key, seeds, node: node.to_owned(), facts };
    Ok(Cluster::open(gossip, config.clock.clone()).await?)
}

/// Returns the address at which other machines reach a port that is bound to `addr`. If `host` is given, it
/// replaces the IP address.
pub(super) fn advertised_addr(addr: SocketAddr, host: Option<&str>) -> String {
    match host {
        // A bare IPv6 address needs brackets before the port is appended.
        Some(host) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{}", addr.port()),
        Some(host) => format!("{host}:{}", addr.port()),
        None => addr.to_string(),
    }
}

/// Returns the initial key-value pairs that the node publishes in the gossip. The state is `Owner`, because a
/// node with an embedded store is the owner from the start.
pub(super) fn own_facts(addresses: &NodeAddresses) -> Facts {
    let NodeAddresses { http, native, faktory, .. } = addresses.clone();
    let ports = [(facts::HTTP, http), (facts::NATIVE, native), (facts::FAKTORY, faktory)];
    let words = [
        (facts::ROLE, facts::SERVER.to_owned()),
        (facts::VERSION, env!("CARGO_PKG_VERSION").to_owned()),
        (facts::STATE, NodeState::Owner.name().to_owned()),
    ];
    let ports = ports.into_iter().filter_map(|(key, addr)| Some((key, addr?)));
    ports.chain(words).map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns the configured node name. Without one, returns the permanent id in the store, which is created on
/// the first start.
pub(super) async fn name_of(config: &NodeConfig, writer: &StoreWriter) -> Result<String, StartError> {
    if let Some(name) = &config.name {
        return Ok(name.to_string());
    }
    let initial = format!("node-{:016x}", config.rng.u64());
    let id = read_or_init(writer, "node", initial.into()).await?;
    Ok(String::from_utf8_lossy(&id).into_owned())
}

/// Returns the node addresses to send to clients, or `None` with an embedded store, which allows only one
/// node.
async fn peers(
    joined: &JoinedCluster,
    node: &str,
    writer: &StoreWriter,
    rng: &Rng,
) -> Result<Option<ClusterPeers>, StartError> {
    let Some(others) = joined.others.clone() else { return Ok(None) };
    let initial = Bytes::copy_from_slice(&rng.u128().to_be_bytes());
    let cluster = read_or_init(writer, "cluster", initial).await?;
    let cluster = cluster.as_ref().try_into().map_err(|_| {
        StartError::Failed(format!("the stored cluster id has {} bytes instead of 16", cluster.len()))
    })?;
    let native = joined.cluster.facts().get(facts::NATIVE).cloned().unwrap_or_default();
    Ok(Some(ClusterPeers { cluster, owner: NodeAt { name: node.to_owned(), native }, others }))
}

/// Returns the metadata value `name` from the store. If it is absent, stores and returns `initial`.
async fn read_or_init(writer: &StoreWriter, name: &str, initial: Bytes) -> Result<Bytes, StartError> {
    let key = meta_key(name);
    let failed = |error: String| StartError::Failed(format!("cannot read or write the {name} id: {error}"));
    if let Some(value) = writer.store().get(&key).map_err(|e| failed(e.to_string()))? {
        return Ok(value);
    }
    let put = Write::Put { key, value: initial.clone() };
    writer.write(vec![put], true).await.map_err(|e| failed(e.to_string()))?;
    Ok(initial)
}

async fn flush(registry: &QueueRegistry) {
    let queues = registry.all();
    let flushes = join_all(queues.iter().map(|queue| queue.ask::<u64>(Op::Flush)));
    match timeout(FLUSH_TIMEOUT, flushes).await {
        Ok(results) => {
            for error in results.into_iter().filter_map(Result::err) {
                tracing::warn!(%error, "a queue failed to commit its pending changes");
            }
        }
        Err(_) => {
            tracing::warn!(
                "the queues did not commit their pending changes in time; confirmed changes are safe"
            );
        }
    }
}

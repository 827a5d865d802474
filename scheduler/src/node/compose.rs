//! Creates the components of a node on the current arbiter, and stops them in order.
//! [`Node::start`](super::Node::start) runs this code on a dedicated thread. The simulation runs it with its
//! own listener and writer.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use windlass_core::requests::NodeState;
use windlass_core::store::keys::meta_key;
use windlass_core::store::{Epoch, Write};
use windlass_core::wire::NodeAt;
use windlass_dashboard::{Dashboard, Options};

use super::descriptors::ConnectionShares;
use super::ports::presence;
use super::{NodeConfig, StartError};
use crate::access::{Access, Audit, ConfiguredTokens};
use crate::amqp::{self, AmqpParts, AmqpState, AmqpStateParts};
use crate::clock::Clock;
use crate::cluster::facts::{self, Facts};
use crate::cluster::proxy::Traffic;
use crate::cluster::{Cluster, GossipConfig, Leadership, keep_heartbeat};
use crate::dispatch::{BulkOperations, Dispatcher, DispatcherParts, History, RequestLimits};
use crate::faktory::{self, FaktoryParts, FaktoryState, FaktoryStateParts};
use crate::listener::{Listen, Listener, Port, ProxyHeaders, ShutdownPhases, Tls};
use crate::native::{self, ClusterPeers, Greeting, SessionParts};
use crate::outbox::{OutboxRelays, Outboxes};
use crate::queue::consumers::ByteLimits;
use crate::queue::{MemoryBudget, Op, QueueRegistry, QueueRegistryParts};
use crate::rng::Rng;
use crate::routing::Router;
use crate::store::postgres::leader_row::NodeAddresses;
use crate::store::writer::StoreWriter;
use crate::workers::{HttpWorkers, HttpWorkersParts, WorkerRegistry, WorkerRegistryParts};
use crate::{http, schedules};

/// Timeout for responding to pending operator requests before connections are closed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for queues to commit pending changes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for native connections to receive their last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The ports of a node after they are bound and before they accept connections.
pub(super) struct BoundPorts<L> {
    pub(super) http: Option<TcpListener>,
    pub(super) native: Option<L>,
    pub(super) faktory: Option<Port>,
    pub(super) amqp: Option<Port>,
    pub(super) tls: Option<Tls>,
    /// Verifies PROXY headers on the HTTP port. The other ports contain their own verifier.
    pub(super) proxy_headers: Option<ProxyHeaders>,
    /// The bound addresses. The gossip address is not known yet.
    pub(super) addrs: Addrs,
}

/// The cluster as seen by the node.
pub(super) struct JoinedCluster {
    pub(super) cluster: Cluster,
    /// The handle for reading which node currently owns the queues.
    pub(super) seats: Leadership,
    /// Addresses of the other nodes. `None` with an embedded store, which allows only one node.
    pub(super) others: Option<watch::Receiver<Vec<NodeAt>>>,
    /// The proxy's traffic counters from the periods in which this node was a standby.
    pub(super) traffic: Traffic,
}

impl JoinedCluster {
    /// Joins the gossip for a node with an embedded store, which has no other servers.
    async fn alone(
        config: &NodeConfig,
        node: &str,
        addrs: Addrs,
        epoch: Epoch,
    ) -> Result<JoinedCluster, StartError> {
        let own = own_facts(&presence(addrs, config.advertise.as_deref()));
        Ok(JoinedCluster {
            cluster: gossip(config, node, own).await?,
            seats: Leadership::alone(node, epoch, &config.clock),
            others: None,
            traffic: Traffic::default(),
        })
    }
}

/// A node that runs on the current arbiter and stops when the arbiter stops.
pub struct LocalNode {
    pub(super) api: Arc<DispatcherParts>,
    /// The listeners, in the order in which they are closed.
    listeners: Vec<Listener>,
    phases: ShutdownPhases,
    outbox_relays: OutboxRelays,
    pub(super) http: Option<(ServerHandle, Dashboard)>,
    pub(super) addrs: Addrs,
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
        let bound = BoundPorts {
            http: None,
            native: Some(listener),
            faktory: None,
            amqp: None,
            tls: None,
            proxy_headers: None,
            addrs: Addrs { native: Some(addr), ..Addrs::default() },
        };
        // A simulated network uses no file descriptors, so pass the highest possible limit.
        let shares = ConnectionShares::share(u64::from(u32::MAX), true);
        LocalNode::compose(config, Outboxes::default(), shares, bound, writer, None).await
    }

    /// Starts all components. With a shared store, the caller passes `joined`, because the node stays in the
    /// cluster while it alternates between standby and owner. Otherwise the node joins the cluster here and
    /// leaves it when it stops.
    pub(super) async fn compose<L: Listen>(
        config: NodeConfig,
        outboxes: Outboxes,
        shares: ConnectionShares,
        bound: BoundPorts<L>,
        writer: StoreWriter,
        joined: Option<JoinedCluster>,
    ) -> Result<LocalNode, StartError> {
        let (clock, rng) = (config.clock.clone(), config.chance.clone());
        actix_rt::spawn(clock.clone().keep_pace());
        let node = name_of(&config, &writer, &rng).await?;
        let guards = guards(&config, &writer)?;
        let (registry, workers) = (recover(&config, &writer)?, start_worker_registry(&config));
        let router = router(&config, &registry, &writer).await?;
        let schedules = schedules::start(router.clone(), writer.clone(), clock.clone(), rng.clone())?;
        let addrs = bound.addrs;
        let joined = match joined {
            Some(joined) => joined,
            None => JoinedCluster::alone(&config, &node, addrs, writer.store().epoch()).await?,
        };
        let peers = peers(&joined, &node, &writer, &rng).await?;
        let JoinedCluster { cluster, seats, traffic, .. } = joined;
        cluster.tell(workers.clone());
        let budget = Arc::new(RequestLimits::new(shares.native, config.memory.enqueue_bytes()));
        let phases = ShutdownPhases::default();
        let parts = Arc::new(DispatcherParts {
            // These fields come first, because they borrow values that are moved into the fields below.
            faktory: faktory_state(&config, shares, &registry),
            polls: polls(&config, &registry, &workers, &guards.0, &phases),
            bulks: BulkOperations::new(registry.clone(), guards.clone(), clock.clone()),
            history: history(&registry, &clock),
            started_at: clock.now().wall,
            registry,
            router,
            hub: workers,
            access: guards.0,
            audit: guards.1,
            schedules,
            cluster,
            seats,
            traffic,
            tls: bound.tls.clone(),
            writer,
            clock,
            budget,
            node,
            stopping: AtomicBool::new(false),
            changes: TaskTracker::new(),
        });
        let api = Dispatcher::new(&parts);
        start_heartbeat(&parts);
        let outbox_relays = start_outboxes(&outboxes, &parts)?;
        let sessions = sessions(&config, &parts, peers, &phases);
        let amqp = open_amqp(bound.amqp, &parts, &config, shares, &phases).await?;
        let faktory = open_faktory(bound.faktory, &parts, &config, &phases).await?;
        let native = bound.native.map(|listener| native::open(listener, sessions));
        let (tls, proxy_headers) = (bound.tls, bound.proxy_headers);
        let entry = bound.http.map(|listener| http::HttpPort { listener, tls, proxy_headers });
        let http = entry.map(|entry| serve_http(entry, &config, shares, &api, addrs.native)).transpose()?;
        Ok(LocalNode {
            addrs: Addrs { gossip: parts.cluster.addr(), ..addrs },
            api: parts,
            listeners: [faktory, amqp, native].into_iter().flatten().collect(),
            phases,
            outbox_relays,
            http,
        })
    }

    /// Returns a dispatcher that executes requests in-process, without a socket.
    #[must_use]
    pub fn api(&self) -> Dispatcher {
        Dispatcher::new(&self.api)
    }

    /// Gracefully stops all components except the store writer, because stopping the writer blocks the
    /// thread. See [`super`] for the order.
    pub async fn stop(&self) {
        // One of the pending requests may be the drain that caused this stop. Without a response, the client
        // would retry it and drain the next owner too.
        let _ = timeout(RESPONSE_TIMEOUT, self.api.answered()).await;
        self.listeners.iter().for_each(Listener::drain);
        self.phases.draining.cancel();
        if let Some((server, dashboard)) = &self.http {
            dashboard.stop();
            server.stop(true).await;
        }
        self.api.schedules.stop().await;
        self.outbox_relays.stop().await;
        flush(&self.api.registry).await;
        self.api.stop();
        for listener in &self.listeners {
            listener.close(CLOSE_TIMEOUT).await;
        }
        // Commit the changes that arrived while the connections were closing.
        flush(&self.api.registry).await;
        if self.api.seats.is_alone() {
            self.api.cluster.leave();
        }
    }
}

/// Loads the access tokens and the audit log. Fails if a port would listen on a non-loopback address without
/// authentication.
fn guards(config: &NodeConfig, writer: &StoreWriter) -> Result<(Access, Audit), StartError> {
    let (clock, rng) = (config.clock.clone(), config.chance.clone());
    let access = Access::recover(writer.clone(), clock.clone(), rng, ConfiguredTokens::of(config))?;
    config.check_exposure(access.is_closed())?;
    Ok((access, Audit::recover(writer.clone(), clock)?))
}

fn start_outboxes(outboxes: &Outboxes, parts: &DispatcherParts) -> Result<OutboxRelays, StartError> {
    let started = outboxes.start(&parts.router, &parts.clock, parts.writer.lifelines());
    started.map_err(|e| StartError::Failed(format!("the outboxes cannot be started: {e}")))
}

fn history(registry: &QueueRegistry, clock: &Clock) -> History {
    let history = History::default();
    history.follow(registry.clone(), clock.clone());
    history
}

fn recover(config: &NodeConfig, writer: &StoreWriter) -> Result<QueueRegistry, StartError> {
    let parts = QueueRegistryParts {
        writer: writer.clone(),
        clock: config.clock.clone(),
        chance: config.chance.clone(),
        lease_ms: config.lease_ms,
        resume_grace_ms: config.resume_grace_ms,
        memory: MemoryBudget::new(config.memory.window_bytes()),
        ids: config.ids,
    };
    Ok(QueueRegistry::recover(parts)?)
}

async fn router(
    config: &NodeConfig,
    registry: &QueueRegistry,
    writer: &StoreWriter,
) -> Result<Router, StartError> {
    let (clock, rng) = (config.clock.clone(), config.chance.clone());
    let mut limits = windlass_core::routing::TopologyLimits::default();
    // Raise the memory limit for bindings by an eighth of `--memory`. Waiting jobs get the same share.
    limits.binding_bytes += config.memory.window_bytes();
    let router = Router::recover_with(registry.clone(), writer.clone(), clock, rng, limits).await;
    router.map_err(|e| StartError::Failed(format!("exchanges cannot be read: {e}")))
}

fn sessions(
    config: &NodeConfig,
    api: &Arc<DispatcherParts>,
    peers: Option<ClusterPeers>,
    phases: &ShutdownPhases,
) -> SessionParts {
    // Send the full gossip address, because a worker that connects through a proxy cannot derive it from its
    // connection.
    let gossip = api.cluster.addr().map(|addr| advertised_addr(addr, config.advertise.as_deref()));
    let greeting = Greeting {
        server: concat!("windlass/", env!("CARGO_PKG_VERSION")).to_owned(),
        node: api.node.clone(),
        gossip_addr: gossip.unwrap_or_default(),
        cluster: config.cluster.clone(),
    };
    SessionParts {
        registry: api.registry.clone(),
        api: Dispatcher::new(api),
        hub: api.hub.clone(),
        clock: config.clock.clone(),
        chance: config.chance.clone(),
        greeting: Arc::new(greeting),
        peers,
        access: api.access.clone(),
        heartbeat_ms: config.heartbeat_ms,
        lease_ms: config.lease_ms,
        resume_grace_ms: config.resume_grace_ms,
        budget: Arc::clone(&api.budget),
        lingering: Arc::default(),
        phases: phases.clone(),
    }
}

fn start_worker_registry(config: &NodeConfig) -> WorkerRegistry {
    WorkerRegistry::start(WorkerRegistryParts {
        clock: config.clock.clone(),
        heartbeat_ms: config.heartbeat_ms,
        lease_ms: config.lease_ms,
        resume_grace_ms: config.resume_grace_ms,
    })
}

fn polls(
    config: &NodeConfig,
    registry: &QueueRegistry,
    workers: &WorkerRegistry,
    access: &Access,
    phases: &ShutdownPhases,
) -> HttpWorkers {
    HttpWorkers::open(HttpWorkersParts {
        registry: registry.clone(),
        hub: workers.clone(),
        clock: config.clock.clone(),
        chance: config.chance.clone(),
        heartbeat_ms: config.heartbeat_ms,
        lease_ms: config.lease_ms,
        draining: phases.draining.clone(),
        access: access.clone(),
    })
}

fn faktory_state(config: &NodeConfig, shares: ConnectionShares, registry: &QueueRegistry) -> FaktoryState {
    FaktoryState::new(FaktoryStateParts {
        registry: registry.clone(),
        clock: config.clock.clone(),
        chance: config.chance.clone(),
        lease_ms: config.lease_ms,
        connections_max: shares.faktory,
    })
}

async fn open_faktory(
    port: Option<Port>,
    parts: &DispatcherParts,
    config: &NodeConfig,
    phases: &ShutdownPhases,
) -> Result<Option<Listener>, StartError> {
    let Some(port) = port else { return Ok(None) };
    let adopted = parts.faktory.adopt().await;
    adopted.map_err(|e| StartError::Failed(format!("the reserved jobs cannot be read: {e}")))?;
    let guards = (parts.access.clone(), parts.audit.clone());
    let password = config.faktory_password.clone();
    let served = FaktoryParts::new(parts.faktory.clone(), password, guards, phases.clone());
    Ok(Some(faktory::open(port, served)))
}

async fn open_amqp(
    port: Option<Port>,
    parts: &DispatcherParts,
    config: &NodeConfig,
    shares: ConnectionShares,
    phases: &ShutdownPhases,
) -> Result<Option<Listener>, StartError> {
    let Some(port) = port else { return Ok(None) };
    parts.registry.consumers().table().set_limits(ByteLimits::for_memory(config.memory.0));
    let state = AmqpState::recover(AmqpStateParts {
        router: parts.router.clone(),
        clock: config.clock.clone(),
        chance: config.chance.clone(),
        lease_ms: config.lease_ms,
        connections_max: shares.amqp,
    });
    let state = state
        .await
        .map_err(|e| StartError::Failed(format!("the messages of AMQP clients cannot be read: {e}")))?;
    let served = AmqpParts::new(state, (parts.access.clone(), parts.audit.clone()), phases.clone());
    tracing::info!(addr = %port.addr(), "AMQP port open");
    Ok(Some(amqp::open(port, served)))
}

pub(super) async fn gossip(config: &NodeConfig, node: &str, facts: Facts) -> Result<Cluster, StartError> {
    let Some(listen) = config.gossip else { return Ok(Cluster::alone(&config.cluster, facts)) };
    let (cluster, seeds) = (config.cluster.clone(), config.seeds.clone());
    let advertise = config.advertise.clone();
    let gossip = GossipConfig { listen, advertise, cluster, seeds, node: node.to_owned(), facts };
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
pub(super) fn own_facts(presence: &NodeAddresses) -> Facts {
    let NodeAddresses { http, native, faktory, .. } = presence.clone();
    let ports = [(facts::HTTP, http), (facts::NATIVE, native), (facts::FAKTORY, faktory)];
    let words = [
        (facts::ROLE, facts::SERVER.to_owned()),
        (facts::VERSION, env!("CARGO_PKG_VERSION").to_owned()),
        (facts::STATE, NodeState::Owner.name().to_owned()),
    ];
    let ports = ports.into_iter().filter_map(|(key, addr)| Some((key, addr?)));
    ports.chain(words).map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Starts the gossip heartbeat. Does nothing with an embedded store, which allows only one node.
fn start_heartbeat(parts: &Arc<DispatcherParts>) {
    if parts.seats.is_alone() {
        return;
    }
    let weak = Arc::downgrade(parts);
    keep_heartbeat(parts.cluster.clone(), parts.clock.clone(), async move || {
        let parts = weak.upgrade()?;
        parts.load().await.ok()
    });
}

fn serve_http(
    entry: http::HttpPort,
    config: &NodeConfig,
    shares: ConnectionShares,
    api: &Dispatcher,
    native: Option<SocketAddr>,
) -> Result<(ServerHandle, Dashboard), StartError> {
    let options = Options {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        hosts: config.hosts.iter().chain(&config.advertise).cloned().collect(),
        read_only: config.read_only_dashboard,
        badge: config.badge.clone(),
        native_addr: native
            .map(|addr| if entry.tls.is_some() { format!("tls://{addr}") } else { addr.to_string() }),
        tls: entry.tls.is_some(),
    };
    let dashboard = Dashboard::new(Arc::new(api.clone()), options);
    let handle = http::serve(entry, shares.http, dashboard.gateway())?;
    Ok((handle, dashboard))
}

/// Returns the configured node name. Without one, returns the permanent id in the store, which is created on
/// the first start.
async fn name_of(config: &NodeConfig, writer: &StoreWriter, rng: &Rng) -> Result<String, StartError> {
    if let Some(name) = &config.name {
        return Ok(name.to_string());
    }
    let initial = format!("node-{:016x}", rng.u64());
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

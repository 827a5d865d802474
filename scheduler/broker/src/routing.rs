//! Routes messages for every protocol, using exchanges, bindings and queue declarations.
//!
//! [`windlass_core::routing`] defines the routing table and its rules. This module owns the table and does
//! the I/O.
//!
//! - `changes` applies changes to the table. A change is durable before it is confirmed or used for routing.
//! - `dead_letters` reads the dead jobs that must be published to a dead-letter exchange.
//! - `publish` sends messages to their queues, `publish_request` does so for a caller that waits for the
//!   result, and `job_events` publishes events for ended jobs.
//! - `publish_many` publishes several messages together, and `streams` has the content of the streams.
//! - `outbox_status` and `workflow_inbox` hold the state of the outboxes and of the workflow coordinator,
//!   which add their jobs through the router.
//! - `traffic` counts the messages of each exchange.
//! - `consumers` deletes temporary queues when their connection closes, their last consumer leaves or they
//!   expire.

mod changes;
mod consumers;
mod dead_letters;
mod error;
mod job_events;
mod keyed_messages;
pub(crate) mod outbox_status;
mod publish;
mod publish_many;
mod publish_request;
mod streams;
mod traffic;
pub(crate) mod workflow_inbox;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use changes::RoutingChanged;
pub(crate) use error::RoutingRecoverError;
use outbox_status::OutboxStatuses;
use publish::Transfers;
pub use publish::{CopyFor, Outgoing, PublishOrder, Recipient, with_permits};
use streams::Streams;
pub use streams::{ConnectedReader, Found, Lane, MemoryWait, PageMemory, StreamCursor};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use windlass_core::id::QueueName;
use windlass_core::job::JobSpec;
use windlass_core::queue::{Command, DeclaredRules};
use windlass_core::requests::ApiError;
pub(crate) use windlass_core::routing::{DeadLetterTarget, HeaderValue};
use windlass_core::routing::{
    DeletionReason, Destination, RecoverError, Recovered, Requester, Topology, TopologyLimits,
};
pub use windlass_core::routing::{MessageFacts, QueueSettings, RoutingError};
use windlass_core::stream::{Appends, StreamNo};
use windlass_core::time::Mono;
use workflow_inbox::WorkflowInbox;

use crate::background::Next;
use crate::clock::Clock;
use crate::dropped::DropReason;
use crate::queue::{Op, QueueHandle, QueueRegistry};
use crate::rng::Rng;
use crate::store::writer::StoreWriter;

/// A cheap handle to the routing topology.
#[derive(Clone)]
pub struct Router {
    inner: Arc<RouterShared>,
}

struct RouterShared {
    registry: QueueRegistry,
    writer: StoreWriter,
    clock: Clock,
    rng: Rng,
    transfers: Arc<Transfers>,
    streams: Arc<Streams>,
    limits: TopologyLimits,
    state: Mutex<State>,
    /// Serialises topology changes. It is held until a change is durable.
    change_lock: tokio::sync::Mutex<()>,
    lost_consumers: watch::Sender<()>,
    traffic: traffic::Traffic,
    outboxes: OutboxStatuses,
    workflow_inbox: WorkflowInbox,
    /// Whether the task that publishes the dead letters has started.
    has_forwarder: AtomicBool,
}

struct State {
    table: Topology,
    /// The handles of all declared queues. They are held here because the registry drops an empty queue once
    /// no handle to it remains.
    handles: BTreeMap<QueueName, QueueHandle>,
    /// For each queue with consumers, a token that is cancelled when the queue is deleted.
    deleted: BTreeMap<QueueName, CancellationToken>,
}

impl State {
    /// Sends a declared queue the rules that it applies itself. The state is locked meanwhile, so they arrive
    /// before any message that is routed by the new settings.
    fn send_declared_rules(&self, name: &QueueName) {
        let Some((queue, declared)) = self.handles.get(name).zip(self.table.queue(name)) else { return };
        let mut rules = DeclaredRules::default();
        (rules.ready_max, rules.has_dead_letters) =
            (declared.settings.ready_max(), declared.settings.dead_letter.is_some());
        rules.message_ttl_ms = declared.settings.message_ttl_ms;
        queue.tell(vec![Op::Tell(Command::SetDeclared(rules))]);
    }
}

/// The queues and streams that a message is routed to.
#[derive(Default)]
pub struct Targets {
    /// The queues, each with its settings.
    pub queues: Vec<(QueueHandle, QueueSettings)>,
    /// The streams.
    pub streams: Vec<StreamNo>,
    /// The names of the streams, in the same order.
    stream_names: Vec<QueueName>,
}

impl Targets {
    /// Whether no queue or stream gets the message.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.streams.is_empty()
    }

    /// Returns the names of the queues and streams.
    pub fn names(&self) -> impl Iterator<Item = &QueueName> {
        self.queues.iter().map(|(queue, _)| queue.name()).chain(&self.stream_names)
    }

    /// Estimates the bytes that all these queues and streams together store for a message.
    pub fn copies_bytes(&self, message: &JobSpec) -> usize {
        message.weight() * (self.queues.len() + self.streams.len())
    }

    /// See [`Appends::check_size`].
    pub fn check_size(&self, message: &JobSpec) -> Result<(), ApiError> {
        Appends::check_size(message, self.streams.len())
    }
}

fn reserve_stream_names(registry: &QueueRegistry, table: &Topology) {
    let names = table.streams().map(|(name, _)| name.clone()).collect();
    *registry.notices().stream_names.write().unwrap_or_else(PoisonError::into_inner) = names;
}

impl Router {
    #[cfg(any(test, feature = "testing"))]
    pub(crate) async fn recover(
        registry: QueueRegistry,
        writer: StoreWriter,
        clock: Clock,
        rng: Rng,
    ) -> Result<Router, RoutingRecoverError> {
        Router::recover_with(registry, writer, clock, rng, TopologyLimits::default()).await
    }

    /// Loads the topology, deletes the transient queues from before the restart, and resumes unfinished
    /// transfers. Must be called on the arbiter.
    ///
    /// # Errors
    /// Fails if the store or a queue cannot be read.
    pub async fn recover_with(
        registry: QueueRegistry,
        writer: StoreWriter,
        clock: Clock,
        rng: Rng,
        limits: TopologyLimits,
    ) -> Result<Router, RoutingRecoverError> {
        let is_stored = |name: &QueueName| registry.find(name).is_some_and(|queue| !queue.is_vacant());
        let Recovered { mut table, skipped, cleanup } =
            Topology::recover(&**writer.store(), clock.now().mono, &is_stored)?;
        if writer.store().is_shared() {
            table.inherit_transient_queues();
        }
        let names = table.queues().map(|(name, _)| name.clone()).collect();
        let handles = registry.open_recovered(names).await?.into_iter();
        let handles = handles.map(|queue| (queue.name().clone(), queue)).collect();
        let transient =
            table.transient_queues().into_iter().map(|name| (name, DeletionReason::Restarted)).collect();
        let streams = Streams::recover(&**writer.store(), &table, registry.notices(), clock.now().wall)
            .map_err(RecoverError::from)?;
        reserve_stream_names(&registry, &table);
        let state = State { table, handles, deleted: BTreeMap::new() };
        state.handles.keys().for_each(|name| state.send_declared_rules(name));
        let state = Mutex::new(state);
        let (streams, notices) = (Arc::new(streams), Arc::clone(registry.notices()));
        let transfers = Arc::new(Transfers::new(
            writer.clone(),
            notices,
            Arc::clone(&streams),
            clock.clone(),
            rng.clone(),
        ));
        crate::task::guarded("hand over messages", Arc::clone(&transfers).retry());
        let (change_lock, lost_consumers) = (tokio::sync::Mutex::default(), watch::Sender::default());
        let inner = RouterShared {
            registry,
            writer,
            clock,
            rng,
            transfers,
            streams,
            limits,
            state,
            change_lock,
            lost_consumers,
            traffic: traffic::Traffic::default(),
            outboxes: OutboxStatuses::default(),
            workflow_inbox: WorkflowInbox::default(),
            has_forwarder: AtomicBool::new(false),
        };
        let router = Router { inner: Arc::new(inner) };
        for record in skipped {
            tracing::warn!(record, "skipping and deleting an invalid routing record");
        }
        for batch in cleanup {
            if let Err(error) = router.write(batch, true).await {
                tracing::warn!(%error, "cannot delete invalid routing records; will retry at the next start");
            }
        }
        router.delete_orphans(transient).await;
        router.resume_transfers().await?;
        // Start the expiry timers of queues now, because clients could not use them while the server was
        // down.
        let now = router.now();
        router.state().table.postpone_all_expiries(now);
        router.repeat("delete expired queues", Router::delete_expired_queues);
        router.repeat("publish job events", Router::publish_events);
        streams::keep_streams(&router);
        Ok(router)
    }

    /// Repeats a [background task](crate::background::Background::repeat) until the router is dropped.
    pub(crate) fn repeat(
        &self,
        name: &str,
        mut step: impl AsyncFnMut(Router) -> Result<Next, ApiError> + 'static,
    ) -> tokio::task::JoinHandle<()> {
        let router = Arc::downgrade(&self.inner);
        self.registry().background().repeat(name, async move || match router.upgrade() {
            Some(inner) => step(Router { inner }).await,
            None => Ok(Next::Never),
        })
    }

    /// Returns the queues.
    pub fn registry(&self) -> &QueueRegistry {
        &self.inner.registry
    }

    pub(crate) fn outboxes(&self) -> &OutboxStatuses {
        &self.inner.outboxes
    }

    pub(crate) fn workflow_inbox(&self) -> &WorkflowInbox {
        &self.inner.workflow_inbox
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.inner.clock
    }

    /// Returns the room that the store and the namespace's quota leave.
    pub fn room(&self) -> windlass_core::store::Room {
        self.inner.writer.room()
    }

    /// Blocks all changes of the topology, such as the deletion of a queue, until the guard is dropped.
    pub(crate) async fn lock_topology(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.change_lock.lock().await
    }

    /// Calls `read` with the routing table locked. It must be quick, because it blocks routing.
    pub fn with_table<T>(&self, read: impl FnOnce(&Topology) -> T) -> T {
        read(&self.state().table)
    }

    /// The settings of a declared queue.
    pub fn settings_of(&self, name: &QueueName) -> Option<QueueSettings> {
        self.state().table.queue(name).map(|queue| queue.settings.clone())
    }

    /// Returns whether a client has declared, subscribed or bound the queue, so that it exists even without
    /// jobs.
    pub(crate) fn is_declared(&self, name: &QueueName) -> bool {
        self.state().table.queue(name).is_some()
    }

    /// Whether the queue is deleted when its client goes away, so that its waiting messages are no cause for
    /// concern.
    pub fn is_temporary(&self, name: &QueueName) -> bool {
        self.state().table.queue(name).is_some_and(|queue| queue.settings.is_temporary())
    }

    /// Returns the queue's [delay](QueueSettings::delay_ms).
    pub(crate) fn delay_ms_of(&self, name: &QueueName) -> Option<u64> {
        self.state().table.queue(name)?.settings.delay_ms()
    }

    /// Returns each pair of a queue and a queue at which its dead letters end.
    pub(crate) fn dead_letter_routes(&self) -> Vec<(QueueName, QueueName)> {
        let (table, mut pairs) = (&self.state().table, Vec::new());
        for (name, queue) in table.queues() {
            let Some(target) = &queue.settings.dead_letter else { continue };
            let bound = table.bindings_to(Destination::Queue(name.clone())).map(|it| it.routing_key.as_str());
            let keys = match &target.routing_key {
                Some(key) => vec![key.as_str()],
                None => bound.chain([name.as_str()]).collect(),
            };
            let targets =
                route_names(table, &target.exchange, &keys, MessageFacts::NONE).into_iter().flatten();
            let is_end = |it: &QueueName| table.queue(it).is_none_or(|it| it.settings.dead_letter.is_none());
            pairs.extend(targets.filter(is_end).map(|target| (name.clone(), target)));
        }
        pairs
    }

    /// Returns the names of the [temporary](Router::is_temporary) queues.
    pub(crate) fn temporary_queues(&self) -> Vec<QueueName> {
        let state = self.state();
        state
            .table
            .queues()
            .filter(|(_, queue)| queue.settings.is_temporary())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns the message counters of the exchanges.
    pub fn traffic(&self) -> &traffic::Traffic {
        &self.inner.traffic
    }

    /// Returns the declared queues whose settings satisfy the given predicate.
    pub(crate) fn declared_queues(
        &self,
        matches: impl Fn(&QueueSettings) -> bool,
    ) -> Vec<(QueueHandle, QueueSettings)> {
        let state = self.state();
        let found = state.table.queues().filter(|(_, queue)| matches(&queue.settings));
        found
            .filter_map(|(name, queue)| Some((state.handles.get(name)?.clone(), queue.settings.clone())))
            .collect()
    }

    /// Looks up the queue that an AMQP method names. This counts as a use of the queue and postpones its
    /// expiry.
    ///
    /// # Errors
    /// Returns `Denied` if the caller lacks the right, `Locked` if the queue is exclusive to another
    /// connection, or `NoQueue` if it does not exist.
    pub fn find_queue(
        &self,
        requester: Requester<'_>,
        name: &QueueName,
    ) -> Result<QueueHandle, RoutingError> {
        let now = self.now();
        let mut state = self.state();
        state.table.check_visible(requester, name)?;
        state.table.postpone_expiry(name, now);
        self.existing_queue(&state, name).ok_or_else(|| RoutingError::NoQueue(name.clone()))
    }

    fn existing_queue(&self, state: &State, name: &QueueName) -> Option<QueueHandle> {
        let with_jobs = || self.registry().find(name).filter(|queue| !queue.is_vacant());
        state.handles.get(name).cloned().or_else(with_jobs)
    }

    fn now(&self) -> Mono {
        self.inner.clock.now().mono
    }

    /// Locks the router's state. The lock is never held across an await.
    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the queues and streams that a client's message is routed to.
    ///
    /// # Errors
    /// Returns `NoExchange` for an unknown exchange, and `Internal` for an internal exchange.
    pub fn route(
        &self,
        exchange: &str,
        routing_keys: &[&str],
        message: MessageFacts<'_>,
    ) -> Result<Targets, RoutingError> {
        if !exchange.is_empty() && self.state().table.exchange(exchange)?.internal {
            return Err(RoutingError::Internal(exchange.to_owned()));
        }
        self.route_from_server(exchange, routing_keys, message)
    }

    /// Routes a message that the server itself publishes, which may use internal exchanges. The default
    /// exchange, whose name is empty, routes to the queue that the routing key names.
    ///
    /// # Errors
    /// Returns `NoExchange` for an unknown exchange.
    pub(crate) fn route_from_server(
        &self,
        exchange: &str,
        routing_keys: &[&str],
        message: MessageFacts<'_>,
    ) -> Result<Targets, RoutingError> {
        let state = self.state();
        let names = route_names(&state.table, exchange, routing_keys, message)?;
        Ok(self.targets_in(&state, names))
    }

    /// Returns the queues and streams that have these names now.
    pub fn targets_named(&self, names: Vec<QueueName>) -> Targets {
        self.targets_in(&self.state(), names)
    }

    fn targets_in(&self, state: &State, names: impl IntoIterator<Item = QueueName>) -> Targets {
        let mut targets = Targets::default();
        for name in names {
            if let Some(stream) = state.table.stream(&name) {
                targets.streams.push(stream.no);
                targets.stream_names.push(name);
            } else if let Some(queue) = self.existing_queue(state, &name) {
                let settings = state.table.queue(&name).map(|queue| queue.settings.clone());
                targets.queues.push((queue, settings.unwrap_or_default()));
            }
        }
        targets
    }

    /// Returns the streams of a job event. If its copies do not fit into a commit, they are dropped, because
    /// no publisher could be refused instead.
    pub(crate) fn streams_that_fit(&self, message: &JobSpec, targets: &Targets) -> Vec<StreamNo> {
        let fits = targets
            .check_size(message)
            .inspect_err(|error| self.dropped().record(DropReason::TooLarge, 1, error));
        if fits.is_ok() { targets.streams.clone() } else { Vec::new() }
    }
}

#[cfg(any(test, feature = "testing"))]
impl Router {
    /// A router over an empty store.
    pub async fn in_memory() -> Router {
        let registry = QueueRegistry::in_memory();
        let writer = registry.writer().clone();
        Router::recover(registry, writer, Clock::system(), Rng::system())
            .await
            .expect("an empty store is valid")
    }
}

/// Routes a message, also through the default exchange, which the table does not have.
fn route_names(
    table: &Topology,
    exchange: &str,
    routing_keys: &[&str],
    message: MessageFacts<'_>,
) -> Result<std::collections::BTreeSet<QueueName>, RoutingError> {
    if exchange.is_empty() {
        // An unknown queue makes the message unroutable, which is not an error.
        return Ok(routing_keys.iter().filter_map(|key| QueueName::new(key).ok()).collect());
    }
    table.route_any(exchange, routing_keys, message)
}

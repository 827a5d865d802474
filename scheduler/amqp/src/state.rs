//! State shared by all AMQP connections: the consumer table, the direct reply addresses and the disk-full
//! flag.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use tokio::sync::watch;
use windlass_broker::clock::Clock;
use windlass_broker::definitions::policies::Policies;
use windlass_broker::listener::ConnectionLimit;
use windlass_broker::queue::QueueRegistry;
use windlass_broker::queue::consumers::{Consumers, QueueOps};
use windlass_broker::routing::Router;
use windlass_broker::workers::WorkerTable;
use windlass_core::connection_memory::ConnectionMemory;
use windlass_core::id::WorkerId;
use windlass_core::requests::{ApiError, JobView};
use windlass_core::time::Now;
use windlass_core::wire::Verdict;
use windlass_store::support::rng::Rng;
use windlass_support::mutex::lock;

use crate::delivered_tasks::DeliveredTasks;
use crate::reply_addresses::ReplyAddresses;

/// Maximum number of distinct argument names that are logged as unsupported. A limit is needed because
/// clients can send arbitrary names.
const IGNORED_NAMES_MAX: usize = 100;
/// The number of messages that are requeued in one store write after a restart.
const REQUEUE_BATCH_JOBS: usize = 1_000;

/// The dependencies and settings of [`AmqpState`].
#[derive(Clone)]
pub struct AmqpStateParts {
    /// Exchanges, bindings and queues.
    pub router: Router,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for queue names, consumer tags and reply addresses.
    pub rng: Rng,
    /// The table of workers.
    pub workers: WorkerTable,
    /// Maximum number of connections.
    pub connections_max: u32,
    /// The namespace's memory for connections.
    pub memory: ConnectionMemory,
}

/// A cheap handle to the state that all AMQP connections share.
#[derive(Clone)]
pub struct AmqpState {
    pub(super) inner: Rc<SharedAmqpState>,
}

pub(super) struct SharedAmqpState {
    parts: AmqpStateParts,
    pub(super) connection_limit: Arc<ConnectionLimit>,
    next_connection: AtomicU32,
    /// The names of the unsupported arguments that have already been logged.
    ignored: Mutex<BTreeSet<String>>,
    pub(super) reply_addresses: Arc<ReplyAddresses>,
    /// Bytes of published messages that have not been committed yet.
    pub(super) publish_bytes: Arc<AtomicUsize>,
    /// Bytes of messages in open transactions.
    pub(super) transaction_bytes: Arc<AtomicUsize>,
    /// Whether the store is out of space, which blocks publishes.
    pub(super) is_full: watch::Sender<bool>,
    /// The stored policies with their compiled form.
    policies: Mutex<Option<(Arc<str>, Arc<Policies>)>>,
    /// Set if failed Celery tasks are stored.
    pub(super) celery_tasks: OnceLock<Mutex<DeliveredTasks>>,
}

impl AmqpState {
    /// Creates the state, and requeues the messages that were unacknowledged when the server last stopped.
    ///
    /// # Errors
    /// Fails if a queue cannot be read.
    pub async fn recover(parts: AmqpStateParts) -> Result<AmqpState, ApiError> {
        // Start connection numbers at a random value. Stored attempts refer to connections by number, so
        // numbers from before the restart must not be reused.
        let first_connection = (parts.rng.u64() >> 33) as u32 + 1;
        let state = AmqpState {
            inner: Rc::new(SharedAmqpState {
                connection_limit: Arc::new(ConnectionLimit::new(parts.connections_max)),
                parts,
                next_connection: AtomicU32::new(first_connection),
                ignored: Mutex::default(),
                reply_addresses: Arc::default(),
                publish_bytes: Arc::default(),
                transaction_bytes: Arc::default(),
                is_full: watch::Sender::default(),
                policies: Mutex::default(),
                celery_tasks: OnceLock::new(),
            }),
        };
        for queue in state.registry().all() {
            // AMQP connections cannot resume after a restart, so requeue their messages.
            let held = queue.running_by(WorkerId::is_amqp).await?;
            for some in held.chunks(REQUEUE_BATCH_JOBS) {
                let release =
                    |job: &JobView| Some((job.id, job.attempts.last()?.token?, Verdict::Snooze { ms: 0 }));
                queue.report_without_waiting(some.iter().filter_map(release).collect());
            }
        }
        Ok(state)
    }

    /// Starts storing failed Celery tasks as dead jobs.
    pub fn store_celery_failures(&self) {
        self.inner.celery_tasks.get_or_init(Mutex::default);
    }

    pub(super) fn parts(&self) -> &AmqpStateParts {
        &self.inner.parts
    }

    pub(super) fn router(&self) -> &Router {
        &self.inner.parts.router
    }

    pub(super) fn registry(&self) -> &QueueRegistry {
        self.router().registry()
    }

    pub(super) fn now(&self) -> Now {
        self.inner.parts.clock.now()
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> u32 {
        self.inner.connection_limit.taken()
    }

    /// Returns the counter of the open connections.
    pub fn connection_limit(&self) -> Arc<ConnectionLimit> {
        Arc::clone(&self.inner.connection_limit)
    }

    pub(super) fn next_connection_number(&self) -> u32 {
        self.inner.next_connection.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn consumers(&self) -> &Consumers {
        self.registry().consumers()
    }

    /// Returns the imported policies, if there are any.
    pub(super) fn policies(&self) -> Option<Arc<Policies>> {
        let stored = self.router().with_table(|table| table.policies().cloned())?;
        let mut known = lock(&self.inner.policies);
        if known.as_ref().is_none_or(|(text, _)| !Arc::ptr_eq(text, &stored)) {
            let policies = Policies::parse(&stored)
                .inspect_err(|error| tracing::error!(error, "cannot read the policies"));
            *known = Some((stored, Arc::new(policies.ok()?)));
        }
        known.as_ref().map(|(_, policies)| Arc::clone(policies))
    }

    /// Logs that an argument of a method has no effect, once for each name.
    pub(super) fn log_ignored_once(&self, argument: &str) {
        let mut ignored = lock(&self.inner.ignored);
        if ignored.len() < IGNORED_NAMES_MAX && ignored.insert(argument.to_owned()) {
            tracing::warn!(argument, "an AMQP client has sent an argument that Windlass ignores");
        }
    }

    /// Updates the disk-full flag, and wakes the consumers that wait for memory which others may have freed.
    pub(super) fn check_room(&self) {
        let is_full = self.registry().is_full();
        self.inner.is_full.send_if_modified(|was| std::mem::replace(was, is_full) != is_full);
        let mut ops = QueueOps::default();
        self.consumers().table().wake_all(&mut ops);
        ops.send();
    }
}

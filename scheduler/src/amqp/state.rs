//! State shared by all AMQP connections: the table of consumers, the receivers of direct replies, and whether there is space.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use windlass_core::id::WorkerId;
use windlass_core::requests::{ApiError, JobView};
use windlass_core::time::{Mono, Now};
use windlass_core::wire::Verdict;

use super::direct_reply::ReplyAddresses;
use crate::clock::Clock;
use crate::listener::ConnectionLimit;
use crate::mutex::lock;
use crate::queue::consumers::{Consumers, QueueOps, connection_of};
use crate::queue::{QueueHandle, QueueRegistry};
use crate::rng::Rng;
use crate::routing::Router;
use crate::workers::keeper::{LeaseOwner, report_aside};

/// Different names of ignored arguments that are logged. Clients choose the names, so their number needs a limit.
const IGNORED_NAMES_MAX: usize = 100;
/// Messages of the last run that are given back at a time, since they are written together.
const REPORTED_TOGETHER: usize = 1_000;

/// What the protocol works with.
#[derive(Clone)]
pub struct AmqpStateParts {
    /// Exchanges, bindings and queues.
    pub router: Router,
    /// The node's clock.
    pub clock: Clock,
    /// Source of names.
    pub chance: Rng,
    /// How long a lease is good without renewal, in milliseconds.
    pub lease_ms: u64,
    /// Most connections.
    pub connections_max: u32,
}

/// A cheap handle of what the connections share.
#[derive(Clone)]
pub struct AmqpState {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    parts: AmqpStateParts,
    pub(super) places: Arc<ConnectionLimit>,
    next_connection: AtomicU32,
    /// The ignored arguments that have been logged.
    ignored: Mutex<BTreeSet<String>>,
    pub(super) reply_addresses: Arc<ReplyAddresses>,
    /// Bytes of messages that are on their way to the store.
    pub(super) publish_bytes: Arc<AtomicUsize>,
    /// Bytes of messages that wait for the end of their transactions.
    pub(super) transaction_bytes: Arc<AtomicUsize>,
    /// Whether new messages wait for space.
    pub(super) is_full: watch::Sender<bool>,
}

impl AmqpState {
    /// Gives back what clients of the last run held.
    ///
    /// # Errors
    /// What keeps a queue from being read.
    pub async fn recover(parts: AmqpStateParts) -> Result<AmqpState, ApiError> {
        // Attempts name their connection by its number, so a new run must not reuse the numbers of the last one.
        let first_connection = (parts.chance.u64() >> 33) as u32 + 1;
        let state = AmqpState {
            inner: Arc::new(Inner {
                places: Arc::new(ConnectionLimit::new(parts.connections_max)),
                parts,
                next_connection: AtomicU32::new(first_connection),
                ignored: Mutex::default(),
                reply_addresses: Arc::default(),
                publish_bytes: Arc::default(),
                transaction_bytes: Arc::default(),
                is_full: watch::Sender::default(),
            }),
        };
        for queue in state.registry().all() {
            // Connections cannot resume, so their messages go to others.
            let held = queue.running_by(|holder| connection_of(holder).is_some()).await?;
            for some in held.chunks(REPORTED_TOGETHER) {
                let release = |job: &JobView| Some((job.id, job.attempts.last()?.token?, Verdict::Released));
                report_aside(&queue, some.iter().filter_map(release).collect());
            }
        }
        Ok(state)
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

    /// Open connections.
    #[must_use]
    pub fn connections(&self) -> u32 {
        self.inner.places.taken()
    }

    pub(super) fn number_connection(&self) -> u32 {
        self.inner.next_connection.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn consumers(&self) -> &Consumers {
        self.registry().consumers()
    }

    /// Logs that an argument of a method has no effect, once for each name.
    pub(super) fn log_ignored_once(&self, argument: &str) {
        let mut ignored = lock(&self.inner.ignored);
        if ignored.len() < IGNORED_NAMES_MAX && ignored.insert(argument.to_owned()) {
            tracing::warn!(argument, "an AMQP client has sent an argument that Windlass ignores");
        }
    }
}

impl LeaseOwner for AmqpState {
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)> {
        self.consumers().table().holders()
    }

    /// Leases of living connections never end by themselves. The keeper's tick serves for two other periodic checks.
    fn end_overdue(&self, _now: Mono) -> Vec<impl Future<Output = ()> + 'static> {
        let is_full = self.registry().is_full();
        self.inner.is_full.send_if_modified(|was| std::mem::replace(was, is_full) != is_full);
        let mut ops = QueueOps::default();
        self.consumers().table().wake_all(&mut ops);
        ops.send();
        Vec::<std::future::Ready<()>>::new()
    }
}

//! The state that all Faktory connections share: their dependencies and the statistics.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use windlass_broker::clock::Clock;
use windlass_broker::listener::ConnectionLimit;
use windlass_broker::queue::QueueRegistry;
use windlass_broker::workers::WorkerTable;
use windlass_core::connection_memory::ConnectionMemory;
use windlass_core::id::QueueName;
use windlass_core::time::{Now, Timestamp};
use windlass_store::support::rng::Rng;

/// The dependencies and settings of [`FaktoryState`].
#[derive(Clone)]
pub struct FaktoryStateParts {
    /// The queues.
    pub registry: QueueRegistry,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for password salts and retry jitter.
    pub rng: Rng,
    /// The table of workers.
    pub workers: WorkerTable,
    /// Counts and limits the connections.
    pub connection_limit: Arc<ConnectionLimit>,
    /// The namespace's memory for connections.
    pub memory: ConnectionMemory,
}

/// A cheap handle to the state that all Faktory connections share.
#[derive(Clone)]
pub struct FaktoryState {
    pub(super) inner: Rc<FaktoryShared>,
}

pub(super) struct FaktoryShared {
    parts: FaktoryStateParts,
    pub(super) started_at: Timestamp,
    state: RefCell<SharedTables>,
}

/// The state that commands change.
#[derive(Default)]
pub(super) struct SharedTables {
    /// The number of commands received since the server started.
    pub(super) commands: u64,
    /// Queues that `INFO` omits until they have a job. These are queues that `QUEUE REMOVE` has removed, and
    /// queues that exist only because a `FETCH` named them.
    pub(super) hidden: BTreeSet<QueueName>,
    /// The number of jobs with `retry: 0` that failed and were discarded. They are counted here because their
    /// queues count them as cancelled, not as failed.
    pub(super) discarded: u64,
    /// The totals of processed and failed jobs at the last `FLUSH`.
    pub(super) flushed: (u64, u64),
}

impl FaktoryState {
    /// Creates the state.
    pub fn new(parts: FaktoryStateParts) -> FaktoryState {
        let started_at = parts.clock.now().wall;
        FaktoryState { inner: Rc::new(FaktoryShared { parts, started_at, state: RefCell::default() }) }
    }

    pub(super) fn parts(&self) -> &FaktoryStateParts {
        &self.inner.parts
    }

    pub(super) fn registry(&self) -> &QueueRegistry {
        &self.inner.parts.registry
    }

    pub(super) fn workers(&self) -> &WorkerTable {
        &self.inner.parts.workers
    }

    pub(super) fn now(&self) -> Now {
        self.inner.parts.clock.now()
    }

    /// Returns the number of open Faktory connections.
    pub fn connections(&self) -> u32 {
        self.parts().connection_limit.taken()
    }

    /// Borrows the shared tables. They must not stay borrowed across an await.
    pub(super) fn state(&self) -> RefMut<'_, SharedTables> {
        self.inner.state.borrow_mut()
    }
}

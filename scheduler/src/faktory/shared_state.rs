//! The state that all Faktory connections share: reservations, worker processes and statistics.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use windlass_core::access::Grant;
use windlass_core::connection_memory::ConnectionMemory;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::requests::{WorkerJob, WorkerView};
use windlass_core::time::{Now, Timestamp};

use super::processes::{Process, ProcessKey, ProcessState as WorkerState, Processes};
use super::reservations::Reservations;
use crate::clock::Clock;
use crate::listener::ConnectionLimit;
use crate::queue::QueueRegistry;
use crate::rng::Rng;
use crate::workers::labels;

/// Maximum number of running jobs that are listed per worker.
const RUNNING_LISTED_MAX: usize = 100;

/// The dependencies and settings of [`FaktoryState`].
#[derive(Clone)]
pub(crate) struct FaktoryStateParts {
    /// The queues.
    pub registry: QueueRegistry,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for password salts and retry jitter.
    pub rng: Rng,
    /// How long a lease lasts without renewal, in milliseconds.
    pub lease_ms: u64,
    /// Maximum number of connections.
    pub connections_max: u32,
    /// The namespace's memory for connections.
    pub memory: ConnectionMemory,
}

/// A cheap handle to the state that all Faktory connections share, usable from any thread.
#[derive(Clone)]
pub struct FaktoryState {
    pub(super) inner: Arc<FaktoryShared>,
}

pub(super) struct FaktoryShared {
    parts: FaktoryStateParts,
    pub(super) started_at: Timestamp,
    pub(super) connection_limit: Arc<ConnectionLimit>,
    /// The number of commands received since the server started.
    pub(super) commands: AtomicU64,
    state: Mutex<SharedTables>,
}

/// The mutable state, which is guarded by one mutex.
#[derive(Default)]
pub(super) struct SharedTables {
    pub(super) reservations: Reservations,
    /// The number of the next reservation. Numbers increase, so they order reservations by age.
    pub(super) next_reservation: u64,
    /// The value of `Access::changes` when the callers of reservations were last checked.
    pub(super) access_changes: u64,
    pub(super) workers: Processes,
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
    /// Creates a state without workers or reservations.
    pub(crate) fn new(parts: FaktoryStateParts) -> FaktoryState {
        let started_at = parts.clock.now().wall;
        let connection_limit = Arc::new(ConnectionLimit::new(parts.connections_max));
        FaktoryState {
            inner: Arc::new(FaktoryShared {
                parts,
                started_at,
                connection_limit,
                commands: AtomicU64::new(0),
                state: Mutex::default(),
            }),
        }
    }

    pub(super) fn parts(&self) -> &FaktoryStateParts {
        &self.inner.parts
    }

    pub(super) fn registry(&self) -> &QueueRegistry {
        &self.inner.parts.registry
    }

    pub(super) fn now(&self) -> Now {
        self.inner.parts.clock.now()
    }

    /// Returns the number of open Faktory connections.
    pub fn connections(&self) -> u32 {
        self.inner.connection_limit.taken()
    }

    /// Locks the shared tables. The lock is held for a few map operations and never across an await.
    pub(super) fn state(&self) -> MutexGuard<'_, SharedTables> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many worker processes are connected.
    pub(crate) fn workers_connected(&self) -> usize {
        self.state().workers.connected()
    }

    /// Lists the worker processes with their running jobs. Only jobs in queues that `grant` covers are
    /// included.
    pub fn list_workers(&self, grant: &Grant) -> Vec<WorkerView> {
        let now = self.now();
        let state = self.state();
        let mut running: HashMap<ProcessKey, Vec<WorkerJob>> = HashMap::new();
        for held in state.reservations.iter().filter(|held| grant.covers(held.queue.name())) {
            let Some(process) = held.process() else { continue };
            running.entry(process).or_default().push(WorkerJob {
                queue: held.queue.name().clone(),
                id: held.id,
                kind: held.with.kind.clone(),
                attempt: held.with.attempt,
                started_at: held.with.started_at,
            });
        }
        let known = state.workers.iter().filter(|(_, process)| !process.info.wid.is_empty());
        known
            .map(|(key, process)| view(key, process, running.remove(&key).unwrap_or_default(), now))
            .collect()
    }

    /// How many connected worker processes take jobs from each queue.
    pub fn subscribers(&self) -> HashMap<QueueName, u32> {
        let mut counts = HashMap::new();
        for (_, process) in self.state().workers.iter().filter(|(_, process)| process.is_connected()) {
            for queue in &process.queues {
                *counts.entry(queue.clone()).or_default() += 1;
            }
        }
        counts
    }

    /// Whether a connected worker process of a queue has all these labels.
    pub fn has_worker(&self, queue: &QueueName, labels: &[String]) -> bool {
        let has_all = |process: &Process| labels.iter().all(|label| process.info.labels.contains(label));
        let state = self.state();
        let mut connected = state.workers.iter().map(|(_, process)| process).filter(|p| p.is_connected());
        connected.any(|process| process.queues.contains(queue) && has_all(process))
    }

    /// Returns display names for those of `ids` that are Faktory lease holders.
    pub fn names(&self, ids: &[WorkerId]) -> HashMap<WorkerId, String> {
        let state = self.state();
        let name = |id: &WorkerId| {
            let (key, _) = ProcessKey::of_holder(id)?;
            let wid = state.workers.get(key).map(|process| &process.info.wid).filter(|wid| !wid.is_empty());
            Some((*id, wid.cloned().unwrap_or_else(|| "Faktory client".to_owned())))
        };
        ids.iter().filter_map(name).collect()
    }
}

fn view(key: ProcessKey, process: &Process, mut running: Vec<WorkerJob>, now: Now) -> WorkerView {
    let running_count = u32::try_from(running.len()).unwrap_or(u32::MAX);
    running.sort_by_key(|job| job.started_at);
    running.truncate(RUNNING_LISTED_MAX);
    let status = match process.state {
        _ if !process.is_connected() => "away",
        WorkerState::Running => "connected",
        WorkerState::Quiet => "quiet",
        WorkerState::Terminate => "terminate",
    };
    WorkerView {
        id: key.listed(),
        name: process.info.wid.clone(),
        host: process.info.host.clone(),
        pid: process.info.pid,
        client: labels::with_client("Faktory", &process.info.labels),
        queues: process.queues.iter().map(|queue| (queue.clone(), 1)).collect(),
        strict: true,
        kinds: Vec::new(),
        free_slots: None,
        running,
        running_count,
        connected_at: process.info.connected_at,
        heartbeat_age_ms: process.silent_ms(now.mono),
        status: status.to_owned(),
        gossip: "unknown".to_owned(),
    }
}

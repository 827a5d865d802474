//! Finds queues by name, creates and deletes them, and recovers all of them at startup.
//!
//! A queue that was only fetched from, or that was deleted, has no record in the store. The registry drops
//! such a queue once no handle to it remains.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use actix::fut::{ActorFutureExt, wrap_future};
use actix::{Actor, Addr, AsyncContext, Context, Handler, Message};
use futures_util::future::join_all;
use tokio::sync::Notify;
use windlass_core::access::Grant;
use windlass_core::horizon::Horizon;
use windlass_core::id::QueueName;
use windlass_core::job::{BadRecord, JobSpec};
use windlass_core::limits;
use windlass_core::queue::{
    ChunkShape, Command, DispatchMode, Effects, Memory, NewJobs, Queue, QueueConfig, QueueRecord, Window,
    read,
};
use windlass_core::requests::{ApiError, EnqueueOutcome, ErrorCode};
use windlass_core::store::keys::QueueNo;
use windlass_core::store::{ReadError, Space, Store, Write};

use super::actor::QueueActor;
use super::consumers::Consumers;
use super::defaults::Defaults;
use super::deletion::{Deletion, sweep};
use super::memory_budget::MemoryBudget;
use super::op::{ExclusiveOp, Op};
use super::{MAILBOX_MESSAGES_MAX, QueueAddress, QueueFigures, QueueHandle, no_queue};
use crate::background::Background;
use crate::clock::Clock;
use crate::mailbox::start_actor;
use crate::mutex::lock;
use crate::rng::Rng;
use crate::store::writer::StoreWriter;

/// How often the registry drops unused queues.
const RETIRE_EVERY: Duration = Duration::from_secs(10);

/// The dependencies and settings that all queues of a node share.
#[derive(Clone)]
pub struct QueueRegistryParts {
    /// The writer that commits the queues' batches.
    pub writer: StoreWriter,
    /// The node's clock.
    pub clock: Clock,
    /// The random number generator for job ids and jitter.
    pub rng: Rng,
    /// How long a lease lasts without renewal, in milliseconds.
    pub lease_ms: u64,
    /// How long a disconnected worker has to resume its leases, in milliseconds.
    pub resume_grace_ms: u64,
    /// Memory for waiting jobs.
    pub memory: Arc<MemoryBudget>,
    /// How long the ids of ended jobs are kept for duplicate detection.
    pub ids: Memory,
}

/// The error returned when a queue cannot be recovered.
#[derive(Debug, thiserror::Error)]
pub enum QueueRecoverError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A record cannot be read.
    #[error("queue {queue}: {source}")]
    Record {
        /// The name of the queue.
        queue: String,
        /// The decoding error.
        source: BadRecord,
    },
}

/// The maximum number of waits that look up their job at a time. Each sends two messages to its queue.
const WAIT_LOOKUPS_MAX: usize = super::MAILBOX_MESSAGES_MAX / 8;

/// A cheap handle to the node's queues. Lookups read a shared map, and only creating a queue sends a message
/// to the registry actor.
#[derive(Clone)]
pub struct QueueRegistry {
    consumers: Consumers,
    directory: QueuesByName,
    writer: StoreWriter,
    notices: Arc<QueueNotices>,
    next_no: Arc<AtomicU32>,
    addr: Addr<QueueRegistryActor>,
    /// Limits the concurrent lookups of waits for single jobs, which would otherwise fill the mailboxes.
    pub(crate) wait_lookups: Arc<tokio::sync::Semaphore>,
}

/// The state that all queues of a namespace share, including the signals through which they notify background
/// tasks of pending work.
#[derive(Default)]
pub struct QueueNotices {
    /// Notified when a job dies that must be forwarded to a
    /// [dead-letter exchange](windlass_core::job::Job::is_dead_lettered).
    pub(crate) dead_letters: Notify,
    /// Notified when there are job events to be [published](windlass_core::transfer::announced).
    pub(crate) announced: Notify,
    /// Notified when the workflow coordinator has a new command or end record.
    pub(crate) workflows: Notify,
    /// The deleted jobs whose schedules still have their errors and output.
    pub(crate) deleted_runs: std::sync::Mutex<std::collections::BTreeSet<windlass_core::id::JobId>>,
    /// Notified when `deleted_runs` has grown.
    pub(crate) run_deleted: Arc<Notify>,
    /// Counts the messages that are refused or dropped.
    pub dropped: crate::dropped::DroppedMessages,
    /// The names of the streams, which new queues cannot have.
    pub(crate) stream_names: RwLock<std::collections::BTreeSet<QueueName>>,
    /// The background tasks of the namespace.
    pub(crate) background: Background,
    /// See [`MemoryBudget::stream_page_bytes`].
    pub(crate) stream_page_bytes: usize,
    /// How long an id that a client has chosen is remembered, in milliseconds.
    pub(crate) chosen_ids_ms: u64,
    pub(super) defaults: Defaults,
    pub(super) archives: super::archive::Archives,
    /// Locked until a new queue is in the registry, so that it cannot miss a change.
    pub(super) horizon: std::sync::Mutex<Horizon>,
    suspects: windlass_core::queue::Suspects,
    /// The searches that are running, and their recent results.
    pub(super) scans: super::summary::Scans,
}

/// The queues by name. Only the registry actor modifies this map.
type QueuesByName = Arc<RwLock<BTreeMap<QueueName, QueueHandle>>>;

struct QueueRegistryActor {
    parts: QueueRegistryParts,
    directory: QueuesByName,
    notices: Arc<QueueNotices>,
    next_no: Arc<AtomicU32>,
    /// The numbers of the deleted queues whose keys had not all been removed from the store before the
    /// restart.
    unswept: Vec<QueueNo>,
}

impl Actor for QueueRegistryActor {
    type Context = Context<QueueRegistryActor>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let (writer, unswept) = (self.parts.writer.clone(), std::mem::take(&mut self.unswept));
        crate::task::guarded("remove the keys of deleted queues", async move {
            for no in unswept {
                sweep(writer.clone(), no).await;
            }
        });
        ctx.run_interval(RETIRE_EVERY, QueueRegistryActor::retire);
    }
}

fn take_no(next_no: &AtomicU32) -> Result<QueueNo, ApiError> {
    next_no
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |no| no.checked_add(1))
        .map_err(|_| super::busy())
}

/// Asks the registry actor to open or create queues.
#[derive(Message)]
#[rtype(result = "Result<Vec<QueueHandle>, ApiError>")]
struct OpenQueues(Vec<QueueName>, OpenReason);

/// The reason why a queue is opened. It determines which checks apply if the queue must be created.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OpenReason {
    /// A job or worker refers to the queue. If the queue is new, its name must pass
    /// [`QueueName::check_plain`].
    FirstUse,
    /// A client has declared the queue, and the router has already validated its name.
    Declared,
    /// The queue's declaration was recovered from the store, so the limit on the number of queues does not
    /// apply.
    Recovered,
}

/// Drops unused queues now, to make room for new ones.
#[derive(Message)]
#[rtype(result = "()")]
struct RetireUnused;

impl QueueRegistry {
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn recover(parts: QueueRegistryParts) -> Result<QueueRegistry, QueueRecoverError> {
        QueueRegistry::recover_at(parts, Horizon::default())
    }

    /// Recovers every queue from the store, with the hold of `horizon`, and starts its actor. Must be called
    /// on the arbiter.
    ///
    /// # Errors
    /// Returns [`QueueRecoverError`] if any queue is damaged. A store is never opened partially.
    pub fn recover_at(
        parts: QueueRegistryParts,
        horizon: Horizon,
    ) -> Result<QueueRegistry, QueueRecoverError> {
        let started = std::time::Instant::now();
        let directory = QueuesByName::default();
        let notices = Arc::new(QueueNotices {
            defaults: Defaults::recover(&**parts.writer.store())?,
            stream_page_bytes: parts.memory.stream_page_bytes(),
            chosen_ids_ms: parts.ids.chosen_ms,
            horizon: horizon.into(),
            ..QueueNotices::default()
        });
        let mut actor = QueueRegistryActor {
            parts,
            directory: directory.clone(),
            notices: Arc::clone(&notices),
            next_no: Arc::new(AtomicU32::new(1)),
            unswept: Vec::new(),
        };
        let records = queue_records(&**actor.parts.writer.store())?;
        let count = records.len();
        for (name, record) in records {
            actor.next_no.fetch_max(record.no.saturating_add(1), Ordering::Relaxed);
            if record.is_deleted() {
                actor.unswept.push(record.no);
                continue;
            }
            let (queue, first) = actor.rebuild(&name, record)?;
            actor.start_queue(name, queue, first);
        }
        let ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::info!(queues = count, ms, "queues recovered");
        let (writer, next_no) = (actor.parts.writer.clone(), Arc::clone(&actor.next_no));
        Ok(QueueRegistry {
            consumers: Consumers::default(),
            directory,
            writer,
            notices,
            next_no,
            addr: actor.start(),
            wait_lookups: Arc::new(tokio::sync::Semaphore::new(WAIT_LOOKUPS_MAX)),
        })
    }

    /// The queue with this name, if there is one.
    pub fn find(&self, name: &QueueName) -> Option<QueueHandle> {
        self.directory.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// Returns all queues, sorted by name.
    pub fn all(&self) -> Vec<QueueHandle> {
        self.directory.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Returns the queues that the caller may see, sorted by name.
    pub(crate) fn visible_to(&self, grant: &Grant) -> Vec<QueueHandle> {
        let mut queues = self.all();
        queues.retain(|queue| grant.covers(queue.name()));
        queues
    }

    /// Returns the store's writer.
    pub fn writer(&self) -> &StoreWriter {
        &self.writer
    }

    /// Returns the state that all queues share.
    pub fn notices(&self) -> &Arc<QueueNotices> {
        &self.notices
    }

    /// Returns the background tasks of the namespace.
    pub fn background(&self) -> &Background {
        &self.notices.background
    }

    /// The AMQP consumers of all queues.
    pub fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    /// Whether the store has no room for new jobs.
    pub fn is_full(&self) -> bool {
        self.writer.space() == Space::Low
    }

    /// How many queues there are.
    pub fn count(&self) -> usize {
        self.directory.read().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Returns the queues with these names in the same order, creating those that do not exist.
    ///
    /// # Errors
    /// Returns `Invalid` if the name of a new queue fails [`QueueName::check_plain`], `Busy` if there would
    /// be more than [`limits::QUEUES_MAX`] queues, and `Unavailable` while the node is stopping.
    pub async fn open(&self, names: &[QueueName]) -> Result<Vec<QueueHandle>, ApiError> {
        self.open_for(names, OpenReason::FirstUse).await
    }

    /// Opens a queue that a client has declared. The stricter rules for names of implicitly created queues do
    /// not apply.
    pub(crate) async fn open_declared(&self, name: &QueueName) -> Result<QueueHandle, ApiError> {
        self.open_for(std::slice::from_ref(name), OpenReason::Declared)
            .await?
            .pop()
            .ok_or_else(super::stopping)
    }

    /// Opens the queues whose declarations were recovered from the store, even if they exceed the limit on
    /// the number of queues.
    pub(crate) async fn open_recovered(&self, names: Vec<QueueName>) -> Result<Vec<QueueHandle>, ApiError> {
        self.open_for(&names, OpenReason::Recovered).await
    }

    /// Checks that a later [`open`](QueueRegistry::open) will not refuse the name.
    pub(crate) fn check_name(&self, name: &QueueName) -> Result<(), ApiError> {
        if self.find(name).is_some() { Ok(()) } else { self.notices().check_new_name(name) }
    }

    async fn open_for(&self, names: &[QueueName], opening: OpenReason) -> Result<Vec<QueueHandle>, ApiError> {
        let found: Vec<_> = names.iter().filter_map(|name| self.find(name)).collect();
        if found.len() == names.len() {
            return Ok(found);
        }
        // Deleted queues count towards the queue limit until the periodic clean-up drops them. Run the
        // clean-up now if the limit would be exceeded.
        if self.count() + names.len() - found.len() > limits::QUEUES_MAX {
            self.addr.send(RetireUnused).await.map_err(|_| super::stopping())?;
        }
        self.addr.send(OpenQueues(names.to_vec(), opening)).await.unwrap_or_else(|_| Err(super::stopping()))
    }

    /// Deletes the jobs and limits of a queue. Requests go through the router, which also removes its
    /// bindings.
    ///
    /// Returns the number of deleted jobs. With `if_empty`, a queue that has jobs is not deleted. A queue
    /// with running jobs is deleted only if `running` is set. Afterwards the name behaves as if it had never
    /// been used.
    ///
    /// # Errors
    /// Returns `NotFound` for an unknown queue, `Conflict` with the number of jobs that prevent the deletion,
    /// or the store's error.
    pub async fn delete(&self, name: &QueueName, if_empty: bool, running: bool) -> Result<u64, ApiError> {
        let handle = self.find(name).ok_or_else(|| no_queue(name))?;
        let order = Deletion { next_no: take_no(&self.next_no)?, if_empty, running };
        handle.ask(|then| Op::Exclusive(ExclusiveOp::Delete(order), then)).await
    }

    /// Enqueues jobs and commits the writes in `alongside` with them. Returns once they are durable.
    ///
    /// # Errors
    /// Returns the queue's error, `Busy` or `Unavailable`.
    pub async fn enqueue(
        &self,
        queue: &QueueName,
        jobs: Vec<JobSpec>,
        alongside: Vec<Write>,
    ) -> Result<Vec<EnqueueOutcome>, ApiError> {
        let handle = self.open(std::slice::from_ref(queue)).await?.pop().ok_or_else(super::stopping)?;
        let new = NewJobs { jobs, alongside, ..NewJobs::default() };
        handle.request(|reply| Command::Enqueue { reply, new }).await
    }
}

impl Handler<OpenQueues> for QueueRegistryActor {
    type Result = Result<Vec<QueueHandle>, ApiError>;

    fn handle(&mut self, open: OpenQueues, _: &mut Self::Context) -> Self::Result {
        let OpenQueues(names, opening) = open;
        names.into_iter().map(|name| self.open(name, opening)).collect()
    }
}

impl Handler<RetireUnused> for QueueRegistryActor {
    type Result = ();

    fn handle(&mut self, _: RetireUnused, ctx: &mut Self::Context) {
        self.retire(ctx);
    }
}

impl QueueNotices {
    fn check_new_name(&self, name: &QueueName) -> Result<(), ApiError> {
        if self.stream_names.read().unwrap_or_else(PoisonError::into_inner).contains(name) {
            return Err(windlass_core::routing::not_a_queue(name));
        }
        name.check_plain().map_err(|error| ApiError::new(ErrorCode::Invalid, error.0))
    }
}

impl QueueRegistryActor {
    /// Drops the queues that have no data in the store and no handle outside the registry.
    fn retire(&mut self, ctx: &mut Context<Self>) {
        let mut directory = self.directory.write().unwrap_or_else(PoisonError::into_inner);
        // A reference count of 1 means that only the directory has a handle. No new handle can be cloned
        // while the directory is locked.
        let unused = |handle: &QueueHandle| handle.is_vacant() && Arc::strong_count(&handle.0) == 1;
        let names: Vec<_> =
            directory.iter().filter(|(_, handle)| unused(handle)).map(|(name, _)| name.clone()).collect();
        let gone: Vec<_> = names.iter().filter_map(|name| directory.remove(name)).collect();
        drop(directory);
        if gone.is_empty() {
            return;
        }
        // The mailbox is ordered, so the actor handles all operations from handles that have since been
        // dropped before it handles `Retire`.
        let asked = async move {
            let results = join_all(
                gone.iter().map(|handle| handle.ask::<u64>(|then| Op::Exclusive(ExclusiveOp::Retire, then))),
            )
            .await;
            // Keep a queue that refuses to stop and responds with `Busy`, because it has jobs or is about to
            // get some.
            let stay = gone.into_iter().zip(results).filter(|(_, gone)| gone.is_err());
            stay.map(|(handle, _)| handle).collect()
        };
        ctx.wait(wrap_future::<_, Self>(asked).map(|stay: Vec<QueueHandle>, actor, _| {
            let mut directory = actor.directory.write().unwrap_or_else(PoisonError::into_inner);
            directory.extend(stay.into_iter().map(|handle| (handle.name().clone(), handle)));
        }));
    }

    fn open(&mut self, name: QueueName, opening: OpenReason) -> Result<QueueHandle, ApiError> {
        let known = self.directory.read().unwrap_or_else(PoisonError::into_inner).get(&name).cloned();
        if let Some(handle) = known {
            return Ok(handle);
        }
        if opening == OpenReason::FirstUse {
            self.notices.check_new_name(&name)?;
        }
        let count = self.directory.read().unwrap_or_else(PoisonError::into_inner).len();
        if count >= limits::QUEUES_MAX && opening != OpenReason::Recovered {
            let text = format!(
                "cannot create a queue: there are already {count} queues; delete some or use fewer names"
            );
            return Err(ApiError::new(ErrorCode::Busy, text));
        }
        let no = take_no(&self.next_no)?;
        let queue = Queue::vacant(name.clone(), no, self.config(), self.parts.clock.now());
        tracing::info!(queue = %name, no, "queue opened");
        Ok(self.start_queue(name, queue, Effects::default()))
    }

    fn config(&self) -> QueueConfig {
        QueueConfig {
            epoch: self.parts.writer.store().epoch(),
            seed: self.parts.rng.u64(),
            lease_ms: self.parts.lease_ms,
            resume_grace_ms: self.parts.resume_grace_ms,
            window: Window::default(),
            chunk: ChunkShape::default(),
            memory: self.parts.ids,
            dispatch: if self.parts.writer.store().is_shared() {
                DispatchMode::Safe
            } else {
                DispatchMode::Fast
            },
        }
    }

    fn start_queue(&self, name: QueueName, mut queue: Queue, first: Effects) -> QueueHandle {
        let defaults = lock(&self.notices.defaults.current);
        queue.set_defaults(*defaults);
        let horizon = lock(&self.notices.horizon);
        queue.set_hold(horizon.hold, self.parts.clock.now().wall);
        queue.share_suspects(self.notices.suspects.clone());
        let figures = Arc::new(QueueFigures::default());
        let no = queue.no();
        figures.keys_no.store(no, Ordering::Relaxed);
        let notices = Arc::clone(&self.notices);
        let actor = QueueActor::new(queue, first, Arc::clone(&figures), notices, &self.parts);
        let (gauges, report) = (Arc::clone(&actor.gauges), Arc::clone(&actor.report));
        let addr = start_actor(actor, MAILBOX_MESSAGES_MAX);
        let address = QueueAddress {
            name: name.clone(),
            no,
            addr,
            figures,
            gauges,
            report,
            deletions: AtomicU32::new(0),
        };
        let handle = QueueHandle(Arc::new(address));
        self.directory.write().unwrap_or_else(PoisonError::into_inner).insert(name, handle.clone());
        handle
    }

    fn rebuild(&self, name: &QueueName, record: QueueRecord) -> Result<(Queue, Effects), QueueRecoverError> {
        let store = &**self.parts.writer.store();
        let time = (self.parts.clock.now(), lock(&self.notices.horizon).hold);
        read::recover_held(store, name.clone(), record, self.config(), time).map_err(|error| match error {
            read::RecoverError::Read(error) => QueueRecoverError::Read(error),
            read::RecoverError::Record(source) => {
                QueueRecoverError::Record { queue: name.to_string(), source }
            }
        })
    }
}

fn queue_records(store: &dyn Store) -> Result<Vec<(QueueName, QueueRecord)>, QueueRecoverError> {
    let records: Result<_, _> = read::queues(store)?.into_iter().collect();
    records.map_err(|(queue, source)| QueueRecoverError::Record { queue, source })
}

#[cfg(any(test, feature = "testing"))]
impl QueueRegistry {
    /// A registry over an empty store.
    pub(crate) fn in_memory() -> QueueRegistry {
        let store = windlass_core::store::memory::MemoryStore::new();
        let parts = QueueRegistryParts {
            writer: StoreWriter::start(Arc::new(store)).expect("the writer starts"),
            clock: Clock::system(),
            rng: Rng::system(),
            lease_ms: 8_000,
            resume_grace_ms: 3_000,
            memory: MemoryBudget::new(1 << 30),
            ids: windlass_core::queue::Memory::default(),
        };
        QueueRegistry::recover(parts).expect("an empty store is valid")
    }
}

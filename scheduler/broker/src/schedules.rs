//! Runs cron schedules. One actor loads them at startup, sleeps until the next one is due, and enqueues its
//! job.
//!
//! ```text
//!   core::schedule::Plan ──next──► one timer ──due──► Queue: Enqueue(job, alongside: record) ──durable──►
//! record in memory
//! ```
//!
//! A schedule may publish a message instead of enqueuing a job. The message is then stored for its
//! destination queues in the same commit as the schedule's record.
//!
//! Each scheduled (nominal) time fires exactly once. The job and the schedule's record, which contains the
//! last nominal time, are written in the same commit, so a crash leaves both or neither. The job's id is
//! derived from the schedule and the nominal time, so an accidental second enqueue is recognised as a
//! duplicate.
//!
//! The in-memory records contain only committed state, and each schedule has at most one change in progress.
//! If the clock was ahead and is set back by hours, the affected schedules are corrected, whether this
//! happens while the server runs, across a restart or at a fail-over. [`windlass_core::schedule`] decides
//! when to fire and how to treat missed times.

mod actor;
#[cfg(test)]
mod actor_test;
mod change;
#[cfg(test)]
mod clock_test;
mod entry;
mod persistence;
pub(crate) mod runs;
mod zones;

pub(crate) use change::no_schedule;
pub use zones::Zones;

use actix::Addr;
use tokio::sync::oneshot;
use windlass_core::access::Grant;
use windlass_core::alert::KeyedAlert;
use windlass_core::job::BadRecord;
use windlass_core::requests::ops::Done;
use windlass_core::requests::{ApiError, Enqueued, ErrorCode, FiringList, ScheduleView};
use windlass_core::schedule::ScheduleSpec;
use windlass_core::store::ReadError;
use windlass_core::time::Timestamp;

use crate::clock::Clock;
use crate::mailbox::start_actor;
use crate::queue::{busy, stopping};
use crate::rng::Rng;
use crate::routing::Router;
use crate::store::writer::StoreWriter;
use actor::{FireDue, GetWarnings, ScheduleActor, ScheduleRequest, StopSchedules};
use change::{ChangeRequest, Reply, ScheduleChanged};
use persistence::NodePersistence;

/// Maximum number of schedules per node. Each may fire every second, and all are read at startup.
pub(crate) const SCHEDULES_MAX: usize = 10_000;
/// Maximum total size of all schedules, in bytes. They are held in memory, and their list must fit into one
/// frame.
pub(crate) const SCHEDULES_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of pending changes for one schedule.
pub(crate) const WAITING_PER_SCHEDULE_MAX: usize = 16;
/// The mailbox capacity of the schedule actor.
pub(crate) const MAILBOX_MESSAGES_MAX: usize = 256;

/// A generous estimate of the extra bytes that a schedule needs in a list response, for its next firing times
/// and its counters.
const LISTED_BYTES: usize = 256;
const _: () = assert!(
    SCHEDULES_BYTES_MAX + SCHEDULES_MAX * LISTED_BYTES < windlass_core::limits::FRAME_BYTES_MAX,
    "the list of all schedules must fit into a frame"
);

/// Why the schedules cannot be loaded. The node does not start without them.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleLoadError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A record is invalid.
    #[error("the schedule {name:?} cannot be read: {error}")]
    Record {
        /// The name of the schedule.
        name: String,
        /// The decoding error.
        error: BadRecord,
    },
}

/// Returns whether a caller has access to a schedule's queue and to all queues of its workflow.
pub(crate) fn may_see(grant: &Grant, spec: &ScheduleSpec, now: Timestamp) -> bool {
    !grant.is_limited() || spec.queues(now).iter().all(|queue| grant.covers(queue))
}

/// A cheap handle to the schedules.
#[derive(Clone)]
pub struct ScheduleHandle {
    addr: Addr<ScheduleActor>,
    pub(crate) runs: std::sync::Arc<runs::Runs>,
}

/// Loads the schedules and starts their actor on the current arbiter. Queues and exchanges must be recovered
/// first, because missed firings are caught up immediately.
///
/// # Errors
/// Returns [`ScheduleLoadError`] if a stored schedule is invalid, since skipping it would lose the schedule
/// silently.
pub fn start(
    router: Router,
    writer: StoreWriter,
    clock: Clock,
    rng: Rng,
) -> Result<ScheduleHandle, ScheduleLoadError> {
    let store = writer.store().clone();
    let guard = writer.panic_guards().hold("the schedules");
    let zones = Zones::of_system();
    tracing::debug!(%zones, "schedules are loaded");
    let persistence = Box::new(NodePersistence { router, writer, _guard: guard });
    let actor = ScheduleActor::load(&*store, persistence, clock, rng, zones.database)?;
    Ok(ScheduleHandle { runs: actor.runs.clone(), addr: start_actor(actor, MAILBOX_MESSAGES_MAX) })
}

/// Starts the actor with the compiled-in time zone rules, so that tests do not depend on the machine.
#[cfg(test)]
fn start_with(
    store: &dyn windlass_core::store::Store,
    persistence: impl persistence::Persistence,
    clock: Clock,
    rng: Rng,
) -> Result<ScheduleHandle, ScheduleLoadError> {
    let zones = Zones::compiled().database;
    let actor = ScheduleActor::load(store, Box::new(persistence), clock, rng, zones)?;
    Ok(ScheduleHandle { runs: actor.runs.clone(), addr: start_actor(actor, MAILBOX_MESSAGES_MAX) })
}

impl ScheduleHandle {
    /// Returns all schedules, sorted by name.
    pub(crate) async fn list(&self) -> Result<Vec<ScheduleView>, ApiError> {
        self.request(ScheduleRequest::List).await
    }

    pub(crate) async fn get(&self, name: &str) -> Result<ScheduleView, ApiError> {
        self.request(|reply| ScheduleRequest::Get(name.to_owned(), reply)).await
    }

    pub(crate) async fn firings(&self, name: &str) -> Result<FiringList, ApiError> {
        self.request(|reply| ScheduleRequest::ListFirings(name.to_owned(), reply)).await
    }

    pub(crate) async fn put(&self, spec: ScheduleSpec) -> Result<ScheduleView, ApiError> {
        self.update(&spec.name.clone(), ChangeRequest::Put(Box::new(spec))).await
    }

    pub(crate) async fn pause(&self, name: &str) -> Result<ScheduleView, ApiError> {
        self.update(name, ChangeRequest::Pause).await
    }

    pub(crate) async fn resume(&self, name: &str) -> Result<ScheduleView, ApiError> {
        self.update(name, ChangeRequest::Resume).await
    }

    /// Fires a schedule for one of its past times, or else for the current time.
    pub(crate) async fn trigger(&self, name: &str, nominal: Option<Timestamp>) -> Result<Enqueued, ApiError> {
        let job = self.change(name, ChangeRequest::Trigger(nominal)).await?.job;
        job.ok_or_else(|| ApiError::new(ErrorCode::Internal, "the firing has enqueued no job"))
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<Done, ApiError> {
        self.change(name, ChangeRequest::Delete).await.map(|_| Done { count: 1 })
    }

    async fn update(&self, name: &str, change: ChangeRequest) -> Result<ScheduleView, ApiError> {
        self.change(name, change).await?.view.ok_or_else(|| no_schedule(name))
    }

    /// Returns once the change is durable, or with `Busy` if too many changes are pending.
    async fn change(&self, name: &str, change: ChangeRequest) -> Result<ScheduleChanged, ApiError> {
        self.request(|reply| ScheduleRequest::Change(name.to_owned(), change, reply)).await
    }

    async fn request<T>(&self, request: impl FnOnce(Reply<T>) -> ScheduleRequest) -> Result<T, ApiError> {
        let (reply, answer) = oneshot::channel();
        self.addr.try_send(request(reply)).map_err(|refused| match refused {
            actix::dev::SendError::Full(_) => busy(),
            actix::dev::SendError::Closed(_) => stopping(),
        })?;
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Returns up to `named_max` warnings about schedules whose queues the caller may access, and the total
    /// number of such warnings.
    #[cfg(test)]
    pub(crate) async fn oddities(&self, grant: &Grant, named_max: usize) -> (Vec<String>, usize) {
        let all = self.warnings(grant).await;
        (all.iter().take(named_max).map(|alert| alert.text.clone()).collect(), all.len())
    }

    /// Returns an alert for each schedule that does not fire as planned, unless the actor has stopped.
    pub(crate) async fn warnings(&self, grant: &Grant) -> Vec<KeyedAlert> {
        self.addr.send(GetWarnings { grant: grant.clone() }).await.unwrap_or_default()
    }

    /// Fires the schedules that are due, waits until their jobs are enqueued, and returns the next firing
    /// time of any schedule. Only one call may run at a time.
    pub(crate) async fn fire_due(&self) -> Result<Option<Timestamp>, ApiError> {
        let (reply, next) = oneshot::channel();
        self.addr.send(FireDue { reply }).await.map_err(|_| stopping())?;
        next.await.map_err(|_| stopping())
    }

    /// Stops firing, waits for pending commits and stops the actor. It is safe to call this more than once.
    pub async fn stop(&self) {
        let (reply, done) = oneshot::channel();
        // Wait for room in the mailbox, because this message must not be lost. An error means that the actor
        // has stopped.
        if self.addr.send(StopSchedules { reply }).await.is_ok() {
            // An error here also means that the actor has stopped.
            let _ = done.await;
        }
    }
}

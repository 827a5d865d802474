//! The state that a handler, its executor and the connection share: whether the job has started, and whether
//! it should stop.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::context::JobCtx;
use crate::outage_clock::OutageClock;

/// A job that has waited this long for a thread or a layer was not about to start when the worker stopped.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// The reason for a stop request. Later variants take precedence over earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum StopLevel {
    /// The job was cancelled.
    Cancelled = 1,
    /// The attempt exceeded its timeout.
    TimedOut = 2,
    /// The worker is stopping and its stop deadline has passed.
    Shutdown = 3,
    /// The worker is stopping immediately.
    Now = 4,
    /// The worker has lost the job's lease.
    LeaseLost = 5,
    /// The server has suspended the job, which also ends its lease.
    Suspended = 6,
}

impl StopLevel {
    const ALL: [StopLevel; 6] = [
        StopLevel::Cancelled,
        StopLevel::TimedOut,
        StopLevel::Shutdown,
        StopLevel::Now,
        StopLevel::LeaseLost,
        StopLevel::Suspended,
    ];
}

/// The signal that asks one handler to stop. Checking it takes no lock.
#[derive(Debug, Default)]
pub(crate) struct Stop {
    level: AtomicU8,
    notify: Notify,
    /// Whether the handler has seen the stop request. If it has, it may return `Ok` without having finished
    /// its work.
    is_seen: AtomicBool,
    /// Whether the handler gets a grace period after its timeout. This is set for handlers that check for
    /// stop requests, and for blocking handlers. The future of any other handler is dropped immediately.
    needs_grace: AtomicBool,
    /// Whether the handler called [`JobCtx::complete_anyway`].
    pub(crate) completes_anyway: AtomicBool,
    /// Whether the attempt ended while its handler was still waiting for a thread or a slot.
    never_started: AtomicBool,
    /// The duration passed to [`JobCtx::throttle`], in milliseconds, or 0 if it was not called.
    pub(crate) throttled_ms: AtomicU64,
    /// When the executor took the job, or `None` if the connection has withdrawn it first.
    started_at: OnceLock<Option<Instant>>,
    /// The time by which the timeout is postponed.
    pub(crate) outages: OutageClock,
    /// The number of [`ThreadGuard`]s.
    threads: AtomicU32,
    /// Whether the worker is stopping or the job has expired, so that no further step may begin.
    pub(crate) is_draining: AtomicBool,
    /// Whether the handler was stopped between two steps, which interrupts no work.
    pub(crate) is_between_steps: AtomicBool,
}

impl Stop {
    /// Returns when the job started, and starts it if necessary. Returns `None` if it has been withdrawn.
    pub(crate) fn start(&self) -> Option<Instant> {
        *self.started_at.get_or_init(|| Some(Instant::now()))
    }

    /// Keeps the job from starting. Returns `false` if it is too late.
    pub(crate) fn withdraw(&self) -> bool {
        self.started_at.get_or_init(|| None).is_none()
    }

    /// Whether the worker's stop has ended the handler in the middle of its work.
    pub(crate) fn was_interrupted(&self) -> bool {
        matches!(self.reason(), Some(StopLevel::Shutdown | StopLevel::Now))
            && self.started_at.get().is_some_and(Option::is_some)
            && !self.never_started()
            && !self.is_between_steps.load(Ordering::Acquire)
    }

    /// Waits until no other thread works on the job.
    pub(crate) async fn threads_ended(&self) {
        loop {
            let mut notified = std::pin::pin!(self.notify.notified());
            notified.as_mut().enable();
            if self.threads.load(Ordering::Acquire) == 0 {
                return;
            }
            notified.await;
        }
    }

    /// Asks the handler to stop.
    pub(crate) fn raise(&self, reason: StopLevel) {
        self.level.fetch_max(reason as u8, Ordering::AcqRel);
        self.notify.notify_waiters();
    }

    /// Returns why the handler should stop, or `None` if it may continue.
    pub(crate) fn reason(&self) -> Option<StopLevel> {
        let level = self.level.load(Ordering::Acquire);
        StopLevel::ALL.into_iter().find(|reason| *reason as u8 == level)
    }

    /// Like `reason`, but for calls from the handler: it also records that the handler has seen the request.
    pub(crate) fn observe(&self) -> Option<StopLevel> {
        self.request_grace();
        let reason = self.reason()?;
        self.is_seen.store(true, Ordering::Release);
        Some(reason)
    }

    pub(crate) fn request_grace(&self) {
        self.needs_grace.store(true, Ordering::Release);
    }

    /// Whether the handler gets a grace period in which to return after its timeout.
    pub(crate) fn needs_grace(&self) -> bool {
        self.needs_grace.load(Ordering::Acquire)
    }

    /// Whether the attempt ended before its handler started.
    pub(crate) fn never_started(&self) -> bool {
        self.never_started.load(Ordering::Acquire)
    }

    /// Whether the handler's request to delay its job by `ms` milliseconds came from [`JobCtx::throttle`]. If
    /// so, the delay applies to the job's whole group.
    pub(crate) fn is_throttled_for(&self, ms: u64) -> bool {
        ms > 0 && self.throttled_ms.load(Ordering::Acquire) == ms
    }

    /// Whether the handler may have stopped early, so that its `Ok` does not mean that the work is complete.
    pub(crate) fn may_have_stopped_early(&self) -> bool {
        self.is_seen.load(Ordering::Acquire) && !self.completes_anyway.load(Ordering::Acquire)
    }

    /// Waits for a stop request whose reason takes precedence over `known`, and returns that reason.
    pub(crate) async fn raised(&self, known: Option<StopLevel>) -> StopLevel {
        loop {
            let mut notified = std::pin::pin!(self.notify.notified());
            // Register for the notification before reading the level, so that a concurrent `raise` is not
            // missed.
            notified.as_mut().enable();
            if let Some(reason) = self.reason()
                && Some(reason) > known
            {
                return reason;
            }
            notified.await;
        }
    }
}

/// A guard for a job whose handler waits for a thread, a slot or more jobs. The guard is dropped when the
/// attempt ends. If the handler has not started by then, it never runs this job, so that it cannot occupy a
/// thread or a slot that the next attempt needs.
pub(crate) struct StartGuard(StartPermit);

/// The permission to start the handler of a job, which is valid while its [`StartGuard`] exists.
#[derive(Clone)]
pub(crate) struct StartPermit {
    job: JobCtx,
    /// Whether the handler has started or the guard has revoked the permission.
    is_taken: Arc<AtomicBool>,
    since: Instant,
}

impl StartGuard {
    pub(crate) fn new(job: JobCtx) -> (StartGuard, StartPermit) {
        let permit = StartPermit { job, is_taken: Arc::default(), since: Instant::now() };
        (StartGuard(permit.clone()), permit)
    }

    /// Waits until the job is asked to stop. Never returns if the handler has started by then.
    pub(crate) async fn stopped_before_start(&self) {
        self.revoke_after(self.0.job.running().stop.raised(None)).await;
    }

    /// Waits for an event, and then revokes the permission. Never returns if the handler has started by then.
    pub(crate) async fn revoke_after(&self, event: impl Future) {
        event.await;
        if !self.revoke() {
            std::future::pending::<()>().await;
        }
    }

    /// Revokes the permission, and returns `true` if it had not been used.
    fn revoke(&self) -> bool {
        let is_unused = !self.0.is_taken.swap(true, Ordering::AcqRel);
        self.0.job.running().stop.never_started.fetch_or(is_unused, Ordering::AcqRel);
        is_unused
    }
}

impl Drop for StartGuard {
    fn drop(&mut self) {
        self.revoke();
    }
}

impl StartPermit {
    /// Returns whether the handler may start, and records that it has.
    pub(crate) fn claim(&self) -> bool {
        !self.is_taken.swap(true, Ordering::AcqRel)
    }

    /// Like [`claim`](StartPermit::claim), but the wait does not count towards the job's timeout. After a
    /// long wait, a stopping worker releases the job instead, because it might have to interrupt it.
    pub(crate) fn claim_after_wait(&self) -> bool {
        let (stop, waited) = (&self.job.running().stop, self.since.elapsed());
        if waited >= LONG_WAIT && stop.is_draining.load(Ordering::Acquire) {
            stop.raise(StopLevel::Shutdown);
            return false;
        }
        self.postpone_timeout();
        self.claim()
    }

    /// Keeps the wait so far from counting towards the job's timeout, unless the job has been stopped.
    pub(crate) fn postpone_timeout(&self) {
        let stop = &self.job.running().stop;
        if stop.reason().is_none() {
            stop.outages.add(self.since.elapsed());
        }
    }
}

/// A guard for work of a job on another thread. Such work cannot be dropped, so a retry must wait for it.
pub(crate) struct ThreadGuard(JobCtx);

impl ThreadGuard {
    pub(crate) fn new(job: JobCtx) -> ThreadGuard {
        job.running().stop.threads.fetch_add(1, Ordering::AcqRel);
        ThreadGuard(job)
    }
}

impl Drop for ThreadGuard {
    fn drop(&mut self) {
        let stop = &self.0.running().stop;
        stop.threads.fetch_sub(1, Ordering::AcqRel);
        stop.notify.notify_waiters();
    }
}

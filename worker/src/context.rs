//! What a handler can know about its job and do while it runs.

use std::any::{Any, TypeId, type_name};
use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{Payload, clip};
use windlass_core::limits;
use windlass_core::requests::Enqueued;
use windlass_core::time::{Timestamp, millis};
use windlass_core::wire::{Delivery, LeaseRef, Token};

use crate::client::Client;
use crate::job::IntoJob;
use crate::verdict::Verdict;

/// Everything about the running job; cheap to clone, and an argument that any handler may take.
#[derive(Debug, Clone)]
pub struct JobCtx(Arc<RunningJob>);

/// A job that has been handed to this process.
#[derive(Debug)]
pub(crate) struct RunningJob {
    pub(crate) delivery: Delivery,
    pub(crate) stop: Stop,
    pub(crate) deadline: Option<Instant>,
    pub(crate) states: Arc<StateMap>,
    pub(crate) progress: mpsc::Sender<ProgressNote>,
    pub(crate) client: Client,
}

/// Progress on its way to the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProgressNote {
    pub(crate) lease: LeaseRef,
    pub(crate) percent: u8,
    pub(crate) message: String,
}

impl JobCtx {
    pub(crate) fn new(running: Arc<RunningJob>) -> JobCtx {
        JobCtx(running)
    }

    pub(crate) fn running(&self) -> &RunningJob {
        &self.0
    }

    /// The job's id.
    #[must_use]
    pub fn id(&self) -> JobId {
        self.0.delivery.id
    }

    /// The job's queue.
    #[must_use]
    pub fn queue(&self) -> &QueueName {
        &self.0.delivery.queue
    }

    /// Which handler runs it.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.0.delivery.kind
    }

    /// Number of this attempt, from 1.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.0.delivery.attempt
    }

    /// Attempts that the job may use.
    #[must_use]
    pub fn max_attempts(&self) -> u32 {
        self.0.delivery.max_attempts
    }

    /// Whether a failure of this attempt makes the job dead.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        self.attempt() >= self.max_attempts()
    }

    /// The fencing token: larger with every hand-out of the same job. A system that remembers the largest token it has seen
    /// can refuse a run that was given up on.
    #[must_use]
    pub fn token(&self) -> Token {
        self.0.delivery.token
    }

    /// The payload as it came.
    #[must_use]
    pub fn payload(&self) -> &Payload {
        &self.0.delivery.payload
    }

    /// When the job was enqueued.
    #[must_use]
    pub fn enqueued_at(&self) -> Timestamp {
        self.0.delivery.enqueued_at
    }

    /// The job's labels.
    #[must_use]
    pub fn tags(&self) -> &[String] {
        &self.0.delivery.tags
    }

    /// The job's headers.
    #[must_use]
    pub fn headers(&self) -> &[(String, String)] {
        &self.0.delivery.headers
    }

    /// One header, by name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// When the job's timeout fails this attempt. A blocking handler, and one that has called [`JobCtx::check`], [`JobCtx::cancelled`]
    /// or the like, then has the worker's `cancel_grace` to return. The future of any other handler is dropped at once.
    #[must_use]
    pub fn deadline(&self) -> Option<std::time::Instant> {
        self.0.deadline.map(Instant::into_std)
    }

    /// Enqueues a job, over the worker's own connection; see [`Client::enqueue`]. A handler may run again, and then enqueues again:
    /// where that must not make a second job, give it a key that is made of this one.
    ///
    /// ```
    /// use serde::{Deserialize, Serialize};
    /// use windlass_worker::{Error, Job, JobCtx, JobKind};
    ///
    /// #[derive(Serialize, Deserialize, Job)]
    /// struct Order { number: u64 }
    ///
    /// #[derive(Serialize, Deserialize, Job)]
    /// struct SendReceipt { order: u64 }
    ///
    /// async fn charge(order: Order, job: JobCtx) -> Result<(), Error> {
    ///     let receipt = SendReceipt { order: order.number }.job();
    ///     job.enqueue(receipt.idempotency_key(format!("receipt of {}", job.id()))).await?;
    ///     Ok(())
    /// }
    /// # let _ = charge;
    /// ```
    ///
    /// # Errors
    /// As [`Client::enqueue`]; [`ErrorCode::Denied`](crate::ErrorCode::Denied) when the worker's token may not enqueue.
    pub async fn enqueue(&self, job: impl IntoJob) -> Result<Enqueued, crate::Error> {
        self.client().enqueue(job).await
    }

    /// A client over the worker's own connection, with the rights of the worker's token. It ends with the worker.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Says how far the attempt is: 0 to 100 percent and a few words. Not durable; lost when the server is away.
    pub async fn progress(&self, percent: u8, message: impl Into<String>) {
        // The connection outlives its jobs; when it does not, nobody is there to listen.
        let _ = self.0.progress.send(self.note(percent, message.into())).await;
    }

    /// Like [`JobCtx::progress`] from a blocking handler; dropped when too much progress is under way.
    pub fn try_progress(&self, percent: u8, message: impl Into<String>) {
        let _ = self.0.progress.try_send(self.note(percent, message.into()));
    }

    fn note(&self, percent: u8, message: String) -> ProgressNote {
        let message = clip(message, limits::PROGRESS_BYTES_MAX);
        ProgressNote { lease: lease_of(&self.0.delivery), percent: percent.min(100), message }
    }

    /// Ends a handler that should stop, by `?`:
    ///
    /// ```
    /// use windlass_worker::{JobCtx, Verdict};
    ///
    /// async fn import(rows: Vec<String>, job: JobCtx) -> Result<usize, Verdict> {
    ///     for row in &rows {
    ///         job.check()?;
    ///         println!("{row}");
    ///     }
    ///     Ok(rows.len())
    /// }
    /// # let _ = import;
    /// ```
    ///
    /// What becomes of the job follows from the reason, and not from what the handler says: when the worker stops, the job is given
    /// back, uses no attempt and runs again from its beginning; when somebody cancelled it, it is cancelled. That holds however the
    /// handler learnt of the stop, and for an `Ok` as well, since a loop that was left half way ends in one. A handler that has not
    /// looked since the stop has finished its work, and its `Ok` counts; one that looked and finished all the same says so with
    /// [`JobCtx::complete_anyway`].
    ///
    /// # Errors
    /// [`Stopped`] when the handler should stop.
    pub fn check(&self) -> Result<(), Stopped> {
        self.stop_reason().map_or(Ok(()), |reason| Err(Stopped(reason)))
    }

    /// Why the handler should stop; `None` while it should not. See [`JobCtx::check`] for what becomes of the job.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.0.stop.look().map(StopReason::from)
    }

    /// Whether the handler should stop, for whatever [reason](StopReason). See [`JobCtx::check`] for what becomes of the job.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.stop.look().is_some()
    }

    /// Returns when the handler should stop. See [`JobCtx::check`] for what becomes of the job.
    pub async fn cancelled(&self) {
        self.0.stop.request_grace();
        self.0.stop.raised(None).await;
        self.0.stop.look();
    }

    /// The handler has seen that it should stop, and its work is complete all the same: an `Ok` counts. So it is where the rest of the work
    /// was enqueued as another job, or where only a helper task waited for [`JobCtx::cancelled`].
    pub fn complete_anyway(&self) {
        self.0.stop.is_outlasted.store(true, Ordering::Release);
    }

    /// The verdict for a service that asks for a pause, as with "429 Too Many Requests": the job runs again after `wait`, uses no attempt, and
    /// its whole [group](crate::Job::group) starts nothing until then. A job without a group is put off alone.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use windlass_worker::{JobCtx, Verdict};
    /// async fn call(job: JobCtx) -> Verdict {
    ///     job.throttle(Duration::from_secs(30))
    /// }
    /// ```
    #[must_use = "the handler has to return it"]
    pub fn throttle(&self, wait: Duration) -> Verdict {
        self.0.stop.throttled_ms.store(millis(wait), Ordering::Release);
        Verdict::Snooze(wait)
    }
}

/// The lease that a delivery carries.
pub(crate) fn lease_of(delivery: &Delivery) -> LeaseRef {
    LeaseRef { queue: delivery.queue.clone(), id: delivery.id, token: delivery.token }
}

/// Why a handler should stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// Somebody cancelled the job.
    Cancelled,
    /// The worker stops, and the time that running jobs had to finish is over: the job is given back, and runs again elsewhere.
    WorkerStops,
    /// The attempt ran out of time; it has failed.
    TimedOut,
    /// The job belongs to somebody else by now; nothing that this attempt says counts.
    LeaseLost,
}

impl From<StopLevel> for StopReason {
    fn from(level: StopLevel) -> StopReason {
        match level {
            StopLevel::Cancelled => StopReason::Cancelled,
            StopLevel::Shutdown | StopLevel::Now => StopReason::WorkerStops,
            StopLevel::TimedOut => StopReason::TimedOut,
            StopLevel::LeaseLost => StopReason::LeaseLost,
        }
    }
}

/// The handler should stop; see [`JobCtx::check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopped(StopReason);

impl Stopped {
    /// Why.
    #[must_use]
    pub fn reason(&self) -> StopReason {
        self.0
    }
}

impl std::fmt::Display for Stopped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            StopReason::Cancelled => "the job was cancelled",
            StopReason::WorkerStops => "the worker stops",
            StopReason::TimedOut => "the attempt ran out of time",
            StopReason::LeaseLost => "the job belongs to another worker by now",
        })
    }
}

impl std::error::Error for Stopped {}

/// What a handler was told; a later one outranks an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum StopLevel {
    /// Somebody cancelled the job.
    Cancelled = 1,
    /// The attempt ran out of time.
    TimedOut = 2,
    /// The worker stops and its stop deadline has passed.
    Shutdown = 3,
    /// The worker stops at once.
    Now = 4,
    /// The job belongs to somebody else by now.
    LeaseLost = 5,
}

impl StopLevel {
    const ALL: [StopLevel; 5] = [
        StopLevel::Cancelled,
        StopLevel::TimedOut,
        StopLevel::Shutdown,
        StopLevel::Now,
        StopLevel::LeaseLost,
    ];
}

/// Tells one handler to stop. Costs one atomic while nobody does.
#[derive(Debug, Default)]
pub(crate) struct Stop {
    level: AtomicU8,
    notify: Notify,
    /// Whether the handler knows: then an `Ok` may mean "I stopped".
    is_seen: AtomicBool,
    /// Whether dropping the handler's future is not the way to stop it: it checks for a stop, or runs on a thread.
    needs_grace: AtomicBool,
    /// Whether it said that its work is complete all the same.
    is_outlasted: AtomicBool,
    /// Whether a blocking handler was given up before it had a thread.
    is_unbegun: AtomicBool,
    /// For how long it wants its whole group to wait, in milliseconds; 0 if it does not.
    throttled_ms: AtomicU64,
}

impl Stop {
    /// Asks the handler to stop.
    pub(crate) fn raise(&self, reason: StopLevel) {
        self.level.fetch_max(reason as u8, Ordering::AcqRel);
        self.notify.notify_waiters();
    }

    /// Why the handler should stop, if it should.
    pub(crate) fn reason(&self) -> Option<StopLevel> {
        let level = self.level.load(Ordering::Acquire);
        StopLevel::ALL.into_iter().find(|reason| *reason as u8 == level)
    }

    /// The same for the handler, which knows from now on.
    fn look(&self) -> Option<StopLevel> {
        self.request_grace();
        let reason = self.reason()?;
        self.is_seen.store(true, Ordering::Release);
        Some(reason)
    }

    fn request_grace(&self) {
        self.needs_grace.store(true, Ordering::Release);
    }

    /// Whether the handler gets time to stop after its timeout.
    pub(crate) fn needs_grace(&self) -> bool {
        self.needs_grace.load(Ordering::Acquire)
    }

    /// Whether the attempt ended before its handler began.
    pub(crate) fn is_unbegun(&self) -> bool {
        self.is_unbegun.load(Ordering::Acquire)
    }

    /// Whether a handler that puts its job off for so long wants its whole group to wait with it.
    pub(crate) fn is_throttled_for(&self, ms: u64) -> bool {
        ms > 0 && self.throttled_ms.load(Ordering::Acquire) == ms
    }

    /// Whether an `Ok` of the handler may stand for half of the work.
    pub(crate) fn is_heeded(&self) -> bool {
        self.is_seen.load(Ordering::Acquire) && !self.is_outlasted.load(Ordering::Acquire)
    }

    /// Returns the reason as soon as it outranks `known`.
    pub(crate) async fn raised(&self, known: Option<StopLevel>) -> StopLevel {
        loop {
            let mut notified = std::pin::pin!(self.notify.notified());
            // Registered before the level is read, so that no raise falls between.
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

/// The place of a blocking handler in the queue for a thread. Whoever gives it up first takes it: the thread, which runs the handler, or the
/// attempt, when it ends before that; then the handler never runs, and takes no thread from the next attempt.
pub(crate) struct Place {
    job: JobCtx,
    is_taken: Arc<AtomicBool>,
}

impl Place {
    /// The place, and what the thread asks when the handler's turn has come: whether it still may run.
    pub(crate) fn new(job: JobCtx) -> (Place, impl FnOnce() -> bool + Send + use<>) {
        let is_taken = Arc::new(AtomicBool::new(false));
        let place = Place { job: job.clone(), is_taken: Arc::clone(&is_taken) };
        let may_run = move || {
            job.running().stop.request_grace();
            !is_taken.swap(true, Ordering::AcqRel)
        };
        (place, may_run)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if !self.is_taken.swap(true, Ordering::AcqRel) {
            self.job.running().stop.is_unbegun.store(true, Ordering::Release);
        }
    }
}

/// Says what comes of an attempt that ended in an error, when it knows the error.
type Judge = Box<dyn Fn(&(dyn Error + 'static), &JobCtx) -> Option<Verdict> + Send + Sync>;

/// What handlers share: values that they ask for by type, and what is known of errors.
#[derive(Default)]
pub(crate) struct StateMap {
    values: HashMap<TypeId, Box<dyn Any + Send + Sync>>,
    judges: Vec<Judge>,
}

impl StateMap {
    pub(crate) fn insert<S: Clone + Send + Sync + 'static>(&mut self, state: S) {
        self.values.insert(TypeId::of::<S>(), Box::new(state));
    }

    pub(crate) fn get<S: Clone + Send + Sync + 'static>(&self) -> Result<S, String> {
        let found = self.values.get(&TypeId::of::<S>()).and_then(|state| state.downcast_ref::<S>());
        found
            .cloned()
            .ok_or_else(|| format!("there is no state of type {0}: add it with .state(…)", type_name::<S>()))
    }

    pub(crate) fn add_judge<E: Error + 'static>(
        &mut self,
        judge: impl Fn(&E, &JobCtx) -> Option<Verdict> + Send + Sync + 'static,
    ) {
        self.judges.push(Box::new(move |error, job| {
            let mut causes =
                std::iter::successors(Some(error), |error: &&(dyn Error + 'static)| (*error).source());
            judge(causes.find_map(|cause| cause.downcast_ref::<E>())?, job)
        }));
    }

    /// What the first says who knows the error.
    pub(crate) fn judge(&self, error: &(dyn Error + 'static), job: &JobCtx) -> Option<Verdict> {
        self.judges.iter().find_map(|judge| judge(error, job))
    }
}

impl std::fmt::Debug for StateMap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "States({})", self.values.len())
    }
}

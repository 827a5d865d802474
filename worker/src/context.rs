//! The job context, through which a handler reads its job, reports progress and learns that it should stop.

mod output;

use std::any::{Any, TypeId, type_name};
use std::collections::HashMap;
use std::error::Error;
use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{Metadata, Payload, Sparse};
use windlass_protocol::output::JobProgress;
use windlass_protocol::requests::Enqueued;
use windlass_protocol::requests::ops::ExplainDelay;
use windlass_protocol::time::{Timestamp, millis};
use windlass_protocol::wire::{ClientFrame, Delivery, LeaseRef, Token, encode_frame};

pub(crate) use self::output::Output;
use crate::attempt_log::{self, AttemptLog};
use crate::client::Client;
use crate::job::IntoJob;
use crate::room::JobClient;
use crate::slots::Slots;
use crate::steps::Steps;
use crate::stop::{Stop, StopLevel};
use crate::verdict::Verdict;
use crate::worker::WorkerSettings;

/// The context of a running job. Any handler can take it as an argument, and it is cheap to clone.
///
/// It gives access to the job's metadata, reports progress, enqueues further jobs, and signals when the
/// handler should [stop](JobCtx::check).
#[derive(Debug, Clone)]
pub struct JobCtx(Arc<RunningJob>);

/// A job that was delivered to this worker.
#[derive(Debug)]
pub(crate) struct RunningJob {
    pub(crate) delivery: Delivery,
    /// The fields in the headers of the delivery, parsed on first use.
    pub(crate) meta: OnceLock<Sparse<Metadata>>,
    pub(crate) stop: Stop,
    pub(crate) log: AttemptLog,
    pub(crate) states: Arc<StateMap>,
    pub(crate) progress: mpsc::Sender<ProgressNote>,
    pub(crate) client: Client,
    /// Created when the handler first uses the client.
    pub(crate) job_client: OnceLock<Box<JobClient>>,
    /// The worker's slots, if jobs may have to wait for them.
    pub(crate) slots: Option<Arc<Slots>>,
    pub(crate) steps: Steps,
    pub(crate) output: Output,
}

impl RunningJob {
    /// Returns when the attempt times out. The time counts from its start, and not from its delivery.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let timeout = Duration::from_millis(self.delivery.timeout_ms?);
        self.stop.start()?.checked_add(timeout + self.stop.outages.total())
    }
}

/// A progress update to send to the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProgressNote {
    pub(crate) lease: LeaseRef,
    pub(crate) percent: u8,
    pub(crate) message: String,
}

impl ProgressNote {
    pub(crate) fn write(self, out: &mut bytes::BytesMut) {
        let ProgressNote { lease, percent, message } = self;
        encode_frame(out, &ClientFrame::Progress { lease, percent, message });
    }
}

impl JobCtx {
    pub(crate) fn new(running: Arc<RunningJob>) -> JobCtx {
        JobCtx(running)
    }

    /// Creates the context of a job from the namespace with the position `member`.
    pub(crate) fn of_delivery(
        delivery: Delivery,
        settings: &WorkerSettings,
        progress: mpsc::Sender<ProgressNote>,
        client: Client,
        slots: Option<Arc<Slots>>,
        member: usize,
    ) -> JobCtx {
        let (output, stop, log, job_client, meta) = Default::default();
        let (states, steps) = (Arc::clone(&settings.states), Steps::in_namespace(member));
        JobCtx(Arc::new(RunningJob {
            delivery,
            stop,
            log,
            states,
            progress,
            client,
            job_client,
            meta,
            slots,
            steps,
            output,
        }))
    }

    pub(crate) fn running(&self) -> &RunningJob {
        &self.0
    }

    pub(crate) fn downgrade(&self) -> Weak<RunningJob> {
        Arc::downgrade(&self.0)
    }

    /// Returns the job's id.
    pub fn id(&self) -> JobId {
        self.0.delivery.id
    }

    /// Returns the job's queue.
    pub fn queue(&self) -> &QueueName {
        &self.0.delivery.queue
    }

    /// Returns the job's kind, which selects its handler.
    pub fn kind(&self) -> &str {
        &self.0.delivery.kind
    }

    /// Returns the number of this attempt, starting at 1.
    pub fn attempt(&self) -> u32 {
        self.0.delivery.attempt
    }

    /// Returns the maximum number of attempts, including the first.
    pub fn max_attempts(&self) -> u32 {
        self.0.delivery.max_attempts
    }

    /// Returns `true` if the job becomes `dead` when this attempt fails.
    ///
    /// A new [step](JobCtx::step) or a suspension resets the attempts, but not after this method has returned
    /// `true`, so the handler can undo its work in steps.
    pub fn is_last_attempt(&self) -> bool {
        if self.attempt() > 1 && self.has_no_attempt_left() {
            self.0.steps.keep_attempts();
        }
        self.has_no_attempt_left()
    }

    /// Like [`JobCtx::is_last_attempt`], without its effect on later steps.
    pub(crate) fn has_no_attempt_left(&self) -> bool {
        let attempt = if self.0.steps.has_reset_attempts() { 1 } else { self.attempt() };
        attempt >= self.max_attempts()
    }

    /// Returns whether the job would be dead if this worker were lost now.
    pub(crate) fn dies_with_worker(&self) -> bool {
        self.attempt() >= self.max_attempts() && self.meta().redeliver != Some(true)
    }

    /// Returns how many earlier runs of the job have ended in a [throttle](JobCtx::throttle). They use no
    /// attempts, so a handler needs this count to give up.
    pub fn throttles(&self) -> u32 {
        self.meta().run.throttles
    }

    /// Returns the fencing token, which increases with every delivery of the same job. An external system
    /// that stores the largest token it has seen can reject writes from an attempt that has lost its lease.
    pub fn token(&self) -> Token {
        self.0.delivery.token
    }

    /// Returns the raw payload.
    pub fn payload(&self) -> &Payload {
        &self.0.delivery.payload
    }

    /// Returns the time at which the job was enqueued.
    pub fn enqueued_at(&self) -> Timestamp {
        self.0.delivery.enqueued_at
    }

    /// Returns the job's tags.
    pub fn tags(&self) -> &[String] {
        &self.0.delivery.tags
    }

    /// Returns the job's headers as pairs of name and value.
    pub fn headers(&self) -> &[(String, String)] {
        &self.0.delivery.headers
    }

    pub(crate) fn meta(&self) -> &Metadata {
        self.0.meta.get_or_init(|| Metadata::fields_of(self.headers()))
    }

    /// Returns the value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns the job's [group](crate::Job::group).
    pub fn group(&self) -> Option<&str> {
        self.meta().group()
    }

    /// In a [failure hook](crate::WorkerBuilder::on_failure), returns the job that has ended.
    pub fn ended(&self) -> Option<&crate::EndedJob> {
        self.meta().run.ended.as_deref()
    }

    /// Returns the job's [subject](crate::Job::subject).
    pub fn subject(&self) -> Option<&str> {
        self.header(windlass_protocol::job::header::SUBJECT).filter(|subject| !subject.is_empty())
    }

    /// Returns the time at which this attempt times out, or `None` if the job has no
    /// [timeout](crate::Job::timeout). It moves while a step waits for an unavailable server.
    ///
    /// After the deadline, a blocking handler has the worker's
    /// [`cancel_grace`](crate::WorkerBuilder::cancel_grace) to return. So does an async handler that has
    /// called [`JobCtx::check`], [`JobCtx::cancelled`], [`JobCtx::is_cancelled`] or [`JobCtx::stop_reason`].
    /// The future of any other handler is dropped immediately.
    pub fn deadline(&self) -> Option<std::time::Instant> {
        self.0.deadline().map(Instant::into_std)
    }

    /// Runs blocking work on another thread. If the attempt fails, times out or is cancelled, the job keeps
    /// its lease while the work runs, for up to 30 s, so that its retry does not run at the same time. A
    /// wait suspends the job only after the work has ended.
    ///
    /// Unlike [`tokio::task::spawn_blocking`], the work ends with `main`, so it does not go on beside the job
    /// that a stopped worker has released. In a process that outlives its worker, call [`JobCtx::check`].
    ///
    /// ```
    /// async fn checksum(data: Vec<u8>, job: windlass_worker::JobCtx) -> Result<u64, std::io::Error> {
    ///     Ok(job.blocking(move || data.iter().map(|byte| u64::from(*byte)).sum()).await)
    /// }
    /// # let _ = checksum;
    /// ```
    ///
    /// # Panics
    /// Panics if `work` panics.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        // The future keeps a clone, so that its caller can go on to the next step before a suspension.
        let working = crate::steps::threads::Working::begin(self).await;
        let (guards, span) = (Arc::clone(&working), tracing::Span::current());
        let work = attempt_log::inherit(crate::steps::threads::inherit(work));
        let done = crate::blocking::spawn_detached(move || {
            let _guards = guards;
            span.in_scope(work)
        });
        done.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    /// Enqueues a job over the worker's connection. See [`Client::enqueue`].
    ///
    /// If the handler is retried, it calls this method again. To avoid enqueuing a second job, use an
    /// idempotency key that contains the id of the current job:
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
    /// Like a step, it waits through an outage of the database, until the job is asked to stop.
    ///
    /// # Errors
    /// Returns the errors of [`Client::enqueue`]. The code is [`ErrorCode::Denied`](crate::ErrorCode::Denied)
    /// if the worker's access token is not allowed to enqueue.
    pub async fn enqueue(&self, job: impl IntoJob) -> Result<Enqueued, crate::Error> {
        self.client().enqueue(job).await
    }

    /// Publishes a message like [`Client::publish_message`], but waits through an outage like
    /// [`enqueue`](JobCtx::enqueue).
    ///
    /// # Errors
    /// Returns the errors of [`Client::publish_message`].
    pub async fn publish(&self, message: crate::Message) -> Result<crate::Published, crate::Error> {
        self.client().publish_message(message).await
    }

    /// Returns a client that uses the worker's connection and has the permissions of its access token. The
    /// client is closed when the worker stops. Its enqueues and publishes wait through an outage like
    /// [`enqueue`](JobCtx::enqueue).
    pub fn client(&self) -> &Client {
        &self.job_client().client
    }

    pub(crate) fn job_client(&self) -> &JobClient {
        self.0.job_client.get_or_init(|| Box::new(JobClient::new(self.0.client.of_job(self))))
    }

    /// Reports the progress of this attempt as a percentage from 0 to 100 and a short message. The last
    /// report [lasts](crate::JobView::last_progress) across waits and retries. It may be dropped while the
    /// server is unreachable. A report that a later run only replays is ignored.
    pub async fn progress(&self, percent: u8, message: impl Into<String>) {
        // Sending fails only if the connection has exited, and then the update is not needed.
        if let Some(note) = self.note(percent, message.into()) {
            let _ = self.0.progress.send(note).await;
        }
    }

    /// Like [`JobCtx::progress`], but does not wait, so blocking handlers can call it. The update is dropped
    /// if too many updates are queued.
    pub fn try_progress(&self, percent: u8, message: impl Into<String>) {
        if let Some(note) = self.note(percent, message.into()) {
            let _ = self.0.progress.try_send(note);
        }
    }

    /// Adds a line with the current time and the level `INFO` to the log of this attempt. If the attempt
    /// fails, the last 4 KiB of that log are stored with its error and shown on the job's page. With
    /// [`live_log`](crate::Job::live_log), the line is also added to the job's output.
    ///
    /// ```
    /// async fn charge(order: u64, job: windlass_worker::JobCtx) {
    ///     job.log(format_args!("charging order {order}"));
    /// }
    /// # let _ = charge;
    /// ```
    pub fn log(&self, message: impl Display) {
        self.add_log_entry(attempt_log::entry(tracing::Level::INFO, &message.to_string()));
    }

    pub(crate) fn add_log_entry(&self, entry: String) {
        if self.has_live_log() {
            self.emit_log(&entry);
        }
        self.0.log.push(entry);
    }

    /// Returns the frame for a report, unless the report is sent with the job's output to keep their order.
    fn note(&self, percent: u8, message: String) -> Option<ProgressNote> {
        let progress = JobProgress::new(percent, message, None);
        if self.is_replaying() {
            return None;
        }
        if self.has_output() {
            self.push_progress(progress);
            return None;
        }
        Some(ProgressNote {
            lease: lease_of(&self.0.delivery),
            percent: progress.percent,
            message: progress.message,
        })
    }

    /// Returns an error if the handler should stop. Use it with `?` in long-running handlers:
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
    /// Once a handler is asked to stop, the [`StopReason`] decides what happens to the job, even if the
    /// handler returns an error. If the worker is stopping, the job is returned to the queue without using an
    /// attempt, and runs again from the beginning, [unless](crate::WorkerBuilder::release_on_stop) it has
    /// only one attempt. If the job was cancelled, it becomes `cancelled`.
    ///
    /// The stop reason also decides the outcome if the handler returns `Ok` after it has seen the stop
    /// request through any method of this type. This is because a loop that exits early also returns `Ok`, so
    /// the work may be incomplete. If the handler has not seen the request, its `Ok` counts as success. A
    /// handler that has seen the request and still finishes its work must call [`JobCtx::complete_anyway`].
    ///
    /// # Errors
    /// Returns [`Stopped`] if the handler should stop.
    pub fn check(&self) -> Result<(), Stopped> {
        self.stop_reason().map_or(Ok(()), |reason| Err(Stopped(reason)))
    }

    /// Returns why the handler should stop, or `None` if it may continue. See [`JobCtx::check`] for what then
    /// happens to the job.
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.0.stop.observe().map(StopReason::from)
    }

    /// Returns `true` if the handler should stop, for any [reason](StopReason). See [`JobCtx::check`] for
    /// what then happens to the job.
    pub fn is_cancelled(&self) -> bool {
        self.0.stop.observe().is_some()
    }

    /// Waits until the handler should stop. See [`JobCtx::check`] for what then happens to the job.
    pub async fn cancelled(&self) {
        self.0.stop.request_grace();
        if self.0.stop.raised(None).await >= StopLevel::LeaseLost {
            // A suspension ends the lease too. Let the executor drop the handler before that cleans up.
            tokio::task::yield_now().await;
        }
        self.0.stop.observe();
    }

    /// Makes an `Ok` count as success even though the handler has seen a stop request.
    ///
    /// Call this method if the work is complete despite the stop request. For example, the handler may have
    /// enqueued the remaining work as another job, or only a helper task may have waited for
    /// [`JobCtx::cancelled`].
    pub fn complete_anyway(&self) {
        self.0.stop.completes_anyway.store(true, Ordering::Release);
    }

    /// Returns a verdict that pauses the job's whole [group](crate::Job::group) for `wait`. Use it when a
    /// service responds with "429 Too Many Requests", for example.
    ///
    /// The job runs again after `wait` without using an attempt, and no other job of the group starts until
    /// then. If the job has no group, only this job is delayed.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use windlass_worker::{JobCtx, Verdict};
    /// async fn call(job: JobCtx) -> Verdict {
    ///     job.throttle(Duration::from_secs(30))
    /// }
    /// ```
    #[must_use = "the handler must return this verdict"]
    pub fn throttle(&self, wait: Duration) -> Verdict {
        self.0.stop.throttled_ms.store(millis(wait), Ordering::Release);
        Verdict::Snooze(wait)
    }

    /// Gives the reason for the snooze or [throttle](JobCtx::throttle) that the handler is about to return.
    /// The job's history shows its first 512 bytes. It is dropped if the server is unreachable.
    pub async fn explain_delay(&self, reason: impl Display) {
        let call = ExplainDelay { lease: lease_of(&self.0.delivery), reason: format!("{reason:#}") };
        let client = self.own_client();
        if client.connection().is_up()
            && let Err(error) = client.call(call).await
        {
            tracing::debug!(%error, "the reason for the delay was not stored");
        }
    }
}

/// Returns the lease of a delivery.
pub(crate) fn lease_of(delivery: &Delivery) -> LeaseRef {
    LeaseRef { queue: delivery.queue.clone(), id: delivery.id, token: delivery.token }
}

/// Why a handler should stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// The job was cancelled.
    Cancelled,
    /// The worker is stopping and has no more time for running jobs. The job is returned to the queue and
    /// will run again.
    WorkerStops,
    /// The attempt exceeded the job's timeout and has failed.
    TimedOut,
    /// This worker has lost the job's lease, and another worker may be running the job. The outcome of this
    /// attempt is ignored.
    LeaseLost,
}

impl From<StopLevel> for StopReason {
    fn from(level: StopLevel) -> StopReason {
        match level {
            StopLevel::Cancelled => StopReason::Cancelled,
            StopLevel::Shutdown | StopLevel::Now => StopReason::WorkerStops,
            StopLevel::TimedOut => StopReason::TimedOut,
            StopLevel::LeaseLost | StopLevel::Suspended => StopReason::LeaseLost,
        }
    }
}

/// The error that [`JobCtx::check`] returns when the handler should stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", match .0 {
    StopReason::Cancelled => "the job was cancelled",
    StopReason::WorkerStops => "the worker is stopping",
    StopReason::TimedOut => "the attempt ran out of time",
    StopReason::LeaseLost => "the worker has lost the job's lease",
})]
pub struct Stopped(StopReason);

impl Stopped {
    /// Returns why the handler should stop.
    pub fn reason(&self) -> StopReason {
        self.0
    }
}

/// An `on_error` callback. It returns the verdict for a handler's error, or `None` if it does not handle that
/// error.
type ErrorCallback = Box<dyn Fn(&(dyn Error + 'static), &JobCtx) -> Option<Verdict> + Send + Sync>;

/// The data that all handlers of a worker share: state values by type, and the `on_error` callbacks.
#[derive(Default)]
pub(crate) struct StateMap {
    values: HashMap<TypeId, Box<dyn Any + Send + Sync>>,
    error_callbacks: Vec<ErrorCallback>,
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

    pub(crate) fn add_error_callback<E: Error + 'static>(
        &mut self,
        callback: impl Fn(&E, &JobCtx) -> Option<Verdict> + Send + Sync + 'static,
    ) {
        self.error_callbacks.push(Box::new(move |error, job| {
            let mut causes =
                std::iter::successors(Some(error), |error: &&(dyn Error + 'static)| (*error).source());
            callback(causes.find_map(|cause| cause.downcast_ref::<E>())?, job)
        }));
    }

    /// Returns the verdict of the first `on_error` callback that handles `error`.
    pub(crate) fn verdict_for(&self, error: &(dyn Error + 'static), job: &JobCtx) -> Option<Verdict> {
        self.error_callbacks.iter().find_map(|callback| callback(error, job))
    }
}

crate::log::opaque_debug!(StateMap);

//! Runs a worker's handlers in tests, without a server. Arguments, state, layers, timeouts and panics work as
//! they do in a running worker.
//!
//! To test against a complete in-process server with a controllable clock, use the `testing` module of the
//! crate `windlass-scheduler`.
//!
//! ```
//! use windlass_worker::testing::perform;
//! use windlass_worker::{Job, JobCtx, Verdict, Worker};
//!
//! async fn halve(n: u64, job: JobCtx) -> Result<u64, Verdict> {
//!     job.progress(50, "half way").await;
//!     if n % 2 == 0 { Ok(n / 2) } else { Err(Verdict::dead("odd")) }
//! }
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! let worker = Worker::builder("127.0.0.1:7421").handle("halve", halve).build();
//! let done = perform(&worker, Job::new("halve", &42)?).await?;
//! assert_eq!(done.result::<u64>()?, 21);
//! assert_eq!(done.progress, [(50, "half way".to_owned())]);
//! assert_eq!(perform(&worker, Job::new("halve", &3)?).await?.verdict, Verdict::dead("odd"));
//! # Ok::<(), windlass_worker::Error>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod fake;
mod fake_output;
mod fake_steps;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::{JobSpec, JobState};
use windlass_protocol::limits;
use windlass_protocol::wire::{self, Delivery, Token};

pub use fake::Fake;

use crate::context::{JobCtx, ProgressNote};
use crate::error::Error;
use crate::executor::{FinishedAttempt, WorkerSlot, execute};
use crate::job::{IntoJob, new_id, now};
use crate::slots::{Slots, Usage};
use crate::stop::StopLevel;
use crate::verdict::Verdict;
use crate::worker::{Worker, WorkerSettings};

/// Maximum number of progress updates recorded for one job. Later updates are dropped.
const PROGRESS_KEPT: usize = 1_024;

/// The outcome of a job that was run by [`perform`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Performed {
    /// The verdict that the worker would have reported to the server.
    pub verdict: Verdict,
    /// The handler's progress updates in order, as percentage and message. Updates beyond the first 1,024 may
    /// be dropped.
    pub progress: Vec<(u8, String)>,
}

impl Performed {
    /// Deserialises the result of a successful attempt.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the attempt did not succeed, or if its result cannot be deserialised as
    /// `R`.
    pub fn result<R: DeserializeOwned>(&self) -> Result<R, Error> {
        let Verdict::Done(result) = &self.verdict else {
            return Err(Error::Invalid(format!("the attempt did not succeed: {:?}", self.verdict)));
        };
        let data = result.as_ref().map_or(&b"null"[..], |payload| &payload.data);
        crate::json::from_slice(data)
            .map_err(|e| Error::Invalid(format!("the result does not have the expected type: {e}")))
    }
}

/// Runs the first attempt of a job. Jobs that the handler enqueues are discarded; use [`Fake`] to inspect
/// them.
///
/// A [sleep or wait](JobCtx::wait_for) times out immediately, unless [`Fake::signal`] provides its signal.
/// The handler then runs again from the top, and the outcome is that of its last run.
///
/// # Errors
/// Returns an error if the worker or the job is invalid, or if the worker has no handler for the job's kind.
/// A failed attempt is returned as a [`Verdict`], not as an error.
pub async fn perform(worker: &Worker, job: impl IntoJob) -> Result<Performed, Error> {
    perform_attempt(worker, job, 1).await
}

/// Like [`perform`], but with the given attempt number. The first attempt is 1.
///
/// # Errors
/// See [`perform`].
pub async fn perform_attempt(worker: &Worker, job: impl IntoJob, attempt: u32) -> Result<Performed, Error> {
    perform_one(worker, job, attempt, &Fake::new()).await
}

/// Runs the first attempts of several jobs concurrently, and returns their outcomes in the same order. A
/// [handler for many jobs](crate::WorkerBuilder::handle_many) gets its jobs in as few calls as its limits
/// allow, without waiting for `max_wait`.
///
/// # Errors
/// See [`perform`]. After an error, none of the jobs has run.
pub async fn perform_many(
    worker: &Worker,
    jobs: impl IntoIterator<Item = impl IntoJob>,
) -> Result<Vec<Performed>, Error> {
    Fake::new().perform_many(worker, jobs).await
}

async fn perform_one(
    worker: &Worker,
    job: impl IntoJob,
    attempt: u32,
    fake: &Fake,
) -> Result<Performed, Error> {
    Ok(perform_all(worker, [job], attempt, fake).await?.remove(0))
}

/// Runs one attempt of each job, with the client of `fake` for the handlers' [`JobCtx::client`].
async fn perform_all(
    worker: &Worker,
    jobs: impl IntoIterator<Item = impl IntoJob>,
    attempt: u32,
    fake: &Fake,
) -> Result<Vec<Performed>, Error> {
    let settings = worker.settings().map_err(|e| Error::Setup(e.to_string()))?;
    let jobs = jobs.into_iter().map(|job| job.into_job()?.into_parts()).collect::<Result<Vec<_>, _>>()?;
    if let Some((_, spec)) = jobs.iter().find(|(_, spec)| settings.registry.resolve(&spec.kind).is_none()) {
        return Err(Error::Setup(format!("it has no handler for the kind {:?}", spec.kind)));
    }
    let (slots, count) = (&Slots::new(settings, tokio::runtime::Handle::current(), false), jobs.len());
    let runs = jobs.into_iter().map(|(queue, spec)| async move {
        let performed = run_to_end(settings, queue, spec, attempt, fake, slots).await;
        // Count a finished job like a gathered one, because no call needs to wait for it.
        (performed, slots.share(Usage { jobs: 1, ..Usage::default() }))
    });
    let flush = async {
        // This cannot fail, because `slots` owns the sender.
        let _ = slots.usage().wait_for(|usage| usage.jobs as usize >= count).await;
        slots.flush();
    };
    let (finished, ()) = tokio::join!(join_all(runs), flush);
    finished.into_iter().map(|(performed, _)| performed).collect()
}

/// Runs the handler again after each suspension. The limit on the steps of a job bounds the number of runs.
async fn run_to_end(
    settings: &WorkerSettings,
    queue: QueueName,
    spec: JobSpec,
    attempt: u32,
    fake: &Fake,
    slots: &Arc<Slots>,
) -> Result<Performed, Error> {
    let mut options = spec.options.unwrap_or_default();
    let mut delivery = Delivery {
        queue,
        id: spec.id.unwrap_or_else(new_id),
        token: Token { epoch: 1, delivery: u64::from(attempt) },
        attempt,
        max_attempts: options.max_attempts.unwrap_or(limits::MAX_ATTEMPTS_DEFAULT),
        kind: spec.kind,
        payload: spec.payload,
        enqueued_at: now(),
        timeout_ms: options.timeout_ms,
        headers: options.meta.to_headers(),
        tags: options.tags,
    };
    let mut progress = Vec::new();
    loop {
        if fake.has_steps(delivery.id) && options.meta.run.steps.is_none() {
            options.meta.run.set_active();
            options.meta.run.has_step_order = true;
            delivery.headers = options.meta.to_headers();
        }
        match run(settings, delivery.clone(), fake, slots, &mut progress).await {
            Some(FinishedAttempt { verdict: Some(verdict), job }) => {
                fake.with_output(job.id(), |output| output.end(state_after(&verdict, &job)));
                return Ok(Performed { verdict: from_wire(verdict), progress });
            }
            Some(FinishedAttempt { job, .. })
                if job.running().stop.reason() == Some(StopLevel::Suspended) =>
            {
                // A suspension resets the attempts.
                delivery.attempt = 1;
                delivery.token.delivery += 1;
            }
            _ => return Err(Error::Setup("the handler produced no outcome; this is a bug".to_owned())),
        }
    }
}

async fn run(
    settings: &WorkerSettings,
    delivery: Delivery,
    fake: &Fake,
    slots: &Arc<Slots>,
    updates: &mut Vec<(u8, String)>,
) -> Option<FinishedAttempt> {
    let id = delivery.id;
    fake.with_output(id, fake_output::FakeOutput::begin_run);
    let (progress, mut notes) = mpsc::channel(PROGRESS_KEPT);
    let (outcomes, mut ends) = mpsc::channel(1);
    let client = fake.client().with_hooks(&settings.hooks);
    let job = JobCtx::of_delivery(delivery, settings, progress, client, Some(Arc::clone(slots)), 0);
    tokio::spawn(execute(Arc::clone(&settings.registry), WorkerSlot::new(job, outcomes)));
    let mut record = |note: ProgressNote| {
        fake.with_output(id, |output| output.set_progress(note.percent, note.message.clone()));
        updates.extend((updates.len() < PROGRESS_KEPT).then_some((note.percent, note.message)));
    };
    let finished = loop {
        tokio::select! {
            biased;
            Some(note) = notes.recv() => record(note),
            finished = ends.recv() => break finished,
        }
    };
    std::iter::from_fn(|| notes.try_recv().ok()).for_each(record);
    fake.with_output(id, |output| updates.append(&mut output.progress));
    finished
}

/// Returns the final state of a job, or `None` if a server would run it again.
fn state_after(verdict: &wire::Verdict, job: &JobCtx) -> Option<JobState> {
    match verdict {
        wire::Verdict::Done(_) => Some(JobState::Succeeded),
        wire::Verdict::Cancelled { .. } => Some(JobState::Cancelled),
        wire::Verdict::Dead { .. } => Some(JobState::Dead),
        wire::Verdict::Retry { .. } if job.has_no_attempt_left() => Some(JobState::Dead),
        _ => None,
    }
}

fn from_wire(verdict: wire::Verdict) -> Verdict {
    match verdict {
        wire::Verdict::Done(result) => Verdict::Done(result),
        wire::Verdict::Retry { error, retry_in_ms } => {
            Verdict::Retry { error, retry_in: retry_in_ms.map(Duration::from_millis) }
        }
        wire::Verdict::Snooze { ms } | wire::Verdict::Throttle { ms } => {
            Verdict::Snooze(Duration::from_millis(ms))
        }
        wire::Verdict::Dead { error } => Verdict::Dead { error },
        wire::Verdict::Cancelled { reason } => Verdict::Cancel { reason },
        // In this test helper, a job is only returned to the queue if its task is dropped, which means that
        // the runtime is shutting down.
        wire::Verdict::Released => Verdict::retry("the runtime stopped before the handler did"),
    }
}

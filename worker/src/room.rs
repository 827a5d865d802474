//! Lets a job wait if its handler has met a quota or a length limit, so that accepted work does not die of
//! either.
//!
//! The delay is a quarter of the job's age, within bounds. `try_step` does not count such an error as a
//! failure either. Python and TypeScript follow the same rules.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::{EnqueueOutcome, ErrorCode};

use crate::client::Client;
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::now;
use crate::mutex::Mutex;

const DELAY_MIN: Duration = Duration::from_secs(5);
const DELAY_MAX: Duration = Duration::from_secs(600);

tokio::task_local! {
    /// Whether the running handler has enqueued or published something since its last saved step.
    /// It also has the handler's job, unless it runs many.
    static HANDLER: (Cell<bool>, Option<JobCtx>);
}

/// Notes the enqueues of a handler's future.
pub(crate) fn watch<F: Future>(job: Option<JobCtx>, handler: F) -> impl Future<Output = F::Output> {
    HANDLER.scope((Cell::new(false), job), handler)
}

/// Notes the enqueues of a blocking handler.
pub(crate) fn watch_blocking<R>(job: Option<JobCtx>, handler: impl FnOnce() -> R) -> R {
    HANDLER.sync_scope((Cell::new(false), job), handler)
}

/// Returns whether the caller runs in the handler's own task or thread.
pub(crate) fn is_in_handler() -> bool {
    HANDLER.try_with(|_| ()).is_ok()
}

/// Returns the job in whose task or thread the caller runs.
pub(crate) fn current_job() -> Option<JobCtx> {
    HANDLER.try_with(|(_, job)| job.clone()).ok().flatten()
}

/// The client of a job, and what it has done in any task or thread.
#[derive(Debug)]
pub(crate) struct JobClient {
    pub(crate) client: Client,
    has_enqueued: AtomicBool,
    /// The text of the last error that was a lack of room.
    refusal: Mutex<Option<String>>,
    /// The kinds for which this run has repeated an idempotency key.
    repeated_kinds: Mutex<BTreeSet<String>>,
}

impl JobClient {
    pub(crate) fn new(client: Client) -> JobClient {
        JobClient {
            client,
            has_enqueued: AtomicBool::new(false),
            refusal: Mutex::new(None),
            repeated_kinds: Mutex::default(),
        }
    }
}

/// Notes whether an enqueue or a publish has stored something. `job` owns the client, if any job does.
pub(crate) fn note_enqueue(job: Option<&JobCtx>, outcome: Result<bool, &Error>) {
    match (outcome, job) {
        (Ok(true), _) => set_has_enqueued(job, true),
        (Err(error), Some(job)) if is_full(error) => {
            *job.job_client().refusal.lock() = Some(error.to_string());
        }
        _ => {}
    }
}

/// Returns the kind of these jobs if they all have it, with an idempotency key and no unique key.
pub(crate) fn keyed_kind(jobs: &[JobSpec]) -> Option<String> {
    let kind = &jobs.first()?.kind;
    let is_keyed = |job: &JobSpec| job.id.is_some_and(|id| id.is_derived()) && job.unique().is_none();
    jobs.iter().all(|job| job.kind == *kind && is_keyed(job)).then(|| kind.clone())
}

/// Returns whether a duplicate in this run has shown that the idempotency keys of a kind are not random.
pub(crate) fn repeats_keys(job: &JobCtx, kind: String, answers: &[EnqueueOutcome]) -> bool {
    let mut kinds = job.job_client().repeated_kinds.lock();
    if answers.iter().any(|answer| answer.duplicate) {
        kinds.insert(kind);
        return true;
    }
    kinds.contains(&kind)
}

pub(crate) fn set_has_enqueued(job: Option<&JobCtx>, has_enqueued: bool) {
    let _ = HANDLER.try_with(|(cell, _)| cell.set(has_enqueued));
    job.inspect(|job| job.job_client().has_enqueued.store(has_enqueued, Ordering::Release));
}

fn is_full(error: &Error) -> bool {
    matches!(error, Error::QueueFull(_)) || error.code() == Some(ErrorCode::StoreFull)
}

/// Returns the delay of a job whose error is a lack of room, or `None` if the error must use an attempt.
pub(crate) fn delay_after(error: &(dyn std::error::Error + 'static), job: &JobCtx) -> Option<Duration> {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.find_map(|cause| match cause.downcast_ref() {
        Some(error) if is_full(error) => delay(job),
        // A transparent wrapper shows only the text of its error.
        _ => delay_after_text(&cause.to_string(), job),
    })
}

/// Like [`delay_after`], for an error that `?` has converted into the text of a verdict.
pub(crate) fn delay_after_text(error: &str, job: &JobCtx) -> Option<Duration> {
    let refusal = job.job_client().refusal.lock();
    error.contains(refusal.as_deref()?).then(|| delay(job))?
}

/// Delays are not counted, so a run must be safe to repeat without end. That excludes a job with one attempt,
/// and a run that would enqueue the same jobs again.
fn delay(job: &JobCtx) -> Option<Duration> {
    let delivery = &job.running().delivery;
    let waits = delivery.max_attempts > 1
        && HANDLER.try_with(|(cell, _)| cell.get()).ok() == Some(false)
        && !job.job_client().has_enqueued.load(Ordering::Acquire);
    let age = || Duration::from_millis(now().since_ms(delivery.enqueued_at));
    waits.then(|| (age() / 4).clamp(DELAY_MIN, DELAY_MAX))
}

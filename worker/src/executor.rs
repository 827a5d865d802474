//! One job as a pipeline: resolve the handler, run it under its deadline, classify how it ended, report.
//!
//! Decoding the payload is the handler's first step (see [`crate::FromJob`]), so that layers see the job before it.

use std::any::Any;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::Instrument;
use windlass_core::requests::topic_matches;
use windlass_core::wire;

use crate::context::{JobCtx, StopLevel};
use crate::handler::JobService;
use crate::verdict::Verdict;

/// Time that a handler has to stop after its lease was lost, before it is dropped.
const LEASE_LOST_GRACE: Duration = Duration::from_secs(1);
/// Time that a handler has to stop after the worker's own deadline, before it is dropped and given back.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Shortest wait of a job whose kind has no handler here: another worker may be idle that has one.
const NO_HANDLER_WAIT_MIN: Duration = Duration::from_secs(5);
/// Longest one, when it has been so for a while: such jobs go round and round until a worker with the handler finds them.
const NO_HANDLER_WAIT_MAX: Duration = Duration::from_secs(60);
/// Wait of a job whose time was over before a thread was free for it.
const NO_THREAD_WAIT: Duration = Duration::from_secs(1);
/// Kinds without a handler that are remembered.
const UNKNOWN_KINDS_MAX: usize = 1_000;

/// All handlers of a worker, by kind.
#[derive(Debug)]
pub(crate) struct HandlerRegistry {
    pub(crate) handlers: HashMap<String, JobService>,
    /// Time that a handler has to stop after a cancellation or a timeout, before it is dropped.
    pub(crate) cancel_grace: Duration,
    /// Kinds that came and have no handler.
    pub(crate) unknown: Mutex<HashMap<String, Unknown>>,
}

/// A kind without a handler.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unknown {
    /// When its first job came.
    since: Instant,
    /// When the log was told last.
    told: Instant,
}

impl HandlerRegistry {
    pub(crate) fn resolve(&self, kind: &str) -> Option<&JobService> {
        self.handlers.get(kind).or_else(|| {
            // The longest topic says most.
            let matching = self.handlers.iter().filter(|(topic, _)| topic_matches(topic, kind));
            matching.max_by_key(|(topic, _)| (topic.len(), *topic)).map(|(_, service)| service)
        })
    }

    /// How long a job waits that has no handler here. Says so in the log, for each kind once a minute at most.
    fn without_handler(&self, kind: &str) -> Duration {
        let now = Instant::now();
        let mut unknown = self.unknown.lock().unwrap_or_else(PoisonError::into_inner);
        if unknown.len() >= UNKNOWN_KINDS_MAX && !unknown.contains_key(kind) {
            unknown.clear();
        }
        let known = unknown.get(kind).copied();
        let since = known.map_or(now, |known| known.since);
        let told =
            known.map(|known| known.told).filter(|told| now.duration_since(*told) < NO_HANDLER_WAIT_MAX);
        if told.is_none() {
            tracing::warn!(
                kind,
                "this worker has no handler for the kind: its jobs are given back without using an attempt, and wait for a worker that \
                 has one; register a handler, or keep such jobs out of this worker's queues"
            );
        }
        unknown.insert(kind.to_owned(), Unknown { since, told: told.unwrap_or(now) });
        now.duration_since(since).clamp(NO_HANDLER_WAIT_MIN, NO_HANDLER_WAIT_MAX)
    }

    fn grace(&self, reason: StopLevel) -> Duration {
        match reason {
            StopLevel::Cancelled | StopLevel::TimedOut => self.cancel_grace,
            StopLevel::Shutdown => SHUTDOWN_GRACE,
            StopLevel::LeaseLost => LEASE_LOST_GRACE,
            StopLevel::Now => Duration::ZERO,
        }
    }
}

/// How an attempt ended, seen from outside of the handler.
enum Ending {
    Returned(Verdict),
    TimedOut,
    /// Dropped, because it did not stop when it was asked to.
    Dropped(StopLevel),
}

/// The end of a job in this process.
#[derive(Debug)]
pub(crate) struct FinishedAttempt {
    pub(crate) job: JobCtx,
    /// What to report; `None` when the job belongs to somebody else by now.
    pub(crate) verdict: Option<wire::Verdict>,
}

/// A job that occupies a slot of the worker until its end was told; also when its task is dropped half way.
#[derive(Debug)]
pub(crate) struct WorkerSlot {
    job: JobCtx,
    outcomes: Option<mpsc::Sender<FinishedAttempt>>,
}

impl WorkerSlot {
    pub(crate) fn new(job: JobCtx, outcomes: mpsc::Sender<FinishedAttempt>) -> WorkerSlot {
        WorkerSlot { job, outcomes: Some(outcomes) }
    }

    fn tell(&mut self, verdict: Option<wire::Verdict>) {
        if let Some(outcomes) = self.outcomes.take() {
            // The channel holds as many ends as there are slots; it is closed only when the worker is gone.
            let _ = outcomes.try_send(FinishedAttempt { job: self.job.clone(), verdict });
        }
    }
}

impl Drop for WorkerSlot {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = "the handler panicked while it was dropped".to_owned();
            self.tell(Some(wire::Verdict::Retry { error, retry_in_ms: None }));
        } else {
            self.tell(Some(wire::Verdict::Released));
        }
    }
}

/// Runs one job from its delivery to its report.
pub(crate) async fn execute(registry: Arc<HandlerRegistry>, mut slot: WorkerSlot) {
    let job = slot.job.clone();
    let span = tracing::info_span!("job", id = %job.id(), queue = %job.queue(), kind = job.kind(), attempt = job.attempt());
    let ending = match registry.resolve(job.kind()) {
        Some(service) => run(&registry, service, &job).instrument(span.clone()).await,
        // It waits for a worker that can run it.
        None => Ending::Returned(Verdict::Snooze(registry.without_handler(job.kind()))),
    };
    let _in_span = span.entered();
    slot.tell(classify(&job, ending));
}

/// Runs the handler until it returns, its time is over, or it has been asked to stop for too long.
async fn run(registry: &HandlerRegistry, service: &JobService, job: &JobCtx) -> Ending {
    let called = AssertUnwindSafe(async { service.call_once(job.clone()).await });
    let stop = &job.running().stop;
    let mut has_timed_out = false;
    let timeout = async {
        if let Some(deadline) = job.running().deadline {
            tokio::time::sleep_until(deadline).await;
            has_timed_out = true;
            stop.raise(StopLevel::TimedOut);
            if !stop.needs_grace() {
                return;
            }
        }
        std::future::pending::<()>().await;
    };
    let ending = tokio::select! {
        biased;
        result = called.catch_unwind() => Ending::Returned(match result {
            Ok(Ok(verdict)) => verdict,
            // A layer around the handler failed.
            Ok(Err(e)) => Verdict::retry(e),
            Err(panic) => Verdict::retry(format!("the handler panicked: {}", panic_text(&*panic))),
        }),
        () = timeout => Ending::TimedOut,
        reason = overdue(registry, job) => Ending::Dropped(reason),
    };
    // The grace is for cleaning up. The attempt has failed, whatever the handler returns during it.
    if has_timed_out { Ending::TimedOut } else { ending }
}

/// Returns when the handler was asked to stop and its grace is over. A further reason can only shorten the grace.
async fn overdue(registry: &HandlerRegistry, job: &JobCtx) -> StopLevel {
    let stop = &job.running().stop;
    let mut reason = stop.raised(None).await;
    let mut left = registry.grace(reason);
    loop {
        let begun = Instant::now();
        tokio::select! {
            biased;
            worse = stop.raised(Some(reason)) => reason = worse,
            () = tokio::time::sleep(left) => return reason,
        }
        left = left.saturating_sub(begun.elapsed()).min(registry.grace(reason));
    }
}

/// What is to be reported of an ending.
fn classify(job: &JobCtx, ending: Ending) -> Option<wire::Verdict> {
    let stop = &job.running().stop;
    let verdict = match ending {
        _ if stop.reason() == Some(StopLevel::LeaseLost) => {
            tracing::warn!("the lease was lost; whatever the handler did is not reported");
            return None;
        }
        Ending::Returned(verdict) => verdict,
        Ending::TimedOut if stop.is_unbegun() => {
            tracing::warn!(
                "no thread was free for the handler in time; the job is given back without using an attempt: raise blocking_threads, \
                 or look for handlers that run on after their timeout"
            );
            Verdict::Snooze(NO_THREAD_WAIT)
        }
        Ending::TimedOut => return Some(tell(job, Verdict::retry(timeout_text(job)).into_wire())),
        Ending::Dropped(StopLevel::Cancelled) => Verdict::cancel("cancelled while it ran"),
        Ending::Dropped(_) => return Some(wire::Verdict::Released),
    };
    // A handler that was asked to stop has neither failed nor refused its job, and when it knew of the stop, it may have done half of it.
    let is_whole = match &verdict {
        Verdict::Done(_) => !stop.is_heeded(),
        Verdict::Snooze(_) => true,
        Verdict::Retry { .. } | Verdict::Dead { .. } | Verdict::Cancel { .. } => false,
    };
    match stop.reason() {
        Some(StopLevel::Shutdown | StopLevel::Now) if !is_whole => {
            tracing::info!("the worker stops; the job is given back");
            Some(wire::Verdict::Released)
        }
        Some(StopLevel::Cancelled) if !is_whole => Some(cancelled(verdict).into_wire()),
        _ => Some(match tell(job, verdict.into_wire()) {
            wire::Verdict::Snooze { ms } if job.running().stop.is_throttled_for(ms) => {
                wire::Verdict::Throttle { ms }
            }
            verdict => verdict,
        }),
    }
}

/// What a handler said after somebody cancelled its job.
fn cancelled(verdict: Verdict) -> Verdict {
    match verdict {
        Verdict::Retry { error, .. } => Verdict::cancel(format!("cancelled while it ran ({error})")),
        Verdict::Done(_) => Verdict::cancel("cancelled while it ran"),
        verdict => verdict,
    }
}

/// Puts into the log what somebody should know who looks only at warnings.
fn tell(job: &JobCtx, verdict: wire::Verdict) -> wire::Verdict {
    match &verdict {
        wire::Verdict::Dead { error } => tracing::error!(error, "the handler refuses the job; it is dead"),
        wire::Verdict::Retry { error, .. } if job.is_last_attempt() => {
            tracing::error!(error, "the last attempt failed; the job is dead");
        }
        wire::Verdict::Retry { error, .. } => tracing::warn!(error, "the attempt failed"),
        wire::Verdict::Done(Some(result)) => {
            if let Some(note) = result.as_note() {
                tracing::warn!(note, "the job succeeded without its result");
            }
        }
        _ => {}
    }
    verdict
}

fn timeout_text(job: &JobCtx) -> String {
    let ms = job.running().delivery.timeout_ms.unwrap_or_default();
    format!("the attempt took longer than its timeout of {:?}", Duration::from_millis(ms))
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "(no text)".to_owned()
    }
}

#[cfg(test)]
#[path = "executor_test.rs"]
mod tests;

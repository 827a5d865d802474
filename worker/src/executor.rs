//! Runs one job: looks up its handler, runs the handler with the job's timeout, and converts the result into
//! the outcome to report.
//!
//! The payload is decoded inside the handler service (see [`crate::FromJob`]), so layers see the job before
//! it is decoded.

use std::any::Any;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::Instrument;
use windlass_protocol::requests::topic_matches;
use windlass_protocol::wire;

use crate::attempt_log::capture;
use crate::context::JobCtx;
use crate::handler::JobService;
use crate::log;
use crate::mutex::Mutex;
use crate::spans::Span;
use crate::stop::StopLevel;
use crate::verdict::Verdict;
use crate::worker::WorkerSettings;

/// How long a handler has to return after its lease is lost, before its future is dropped.
const LEASE_LOST_GRACE: Duration = Duration::from_secs(1);
/// How often a timeout is checked after an outage has postponed it.
const POSTPONED_TIMEOUT_POLL: Duration = Duration::from_millis(100);
/// How long a handler has to return after the worker's stop deadline. After that, its future is dropped and
/// its job is returned to the queue.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Minimum delay before a job is delivered again if this worker has no handler for its kind. It is short
/// because another worker may have the handler.
const NO_HANDLER_WAIT_MIN: Duration = Duration::from_secs(5);
/// Maximum delay before a job is delivered again if this worker has no handler for its kind. The delay grows
/// while such jobs keep arriving, because they are redelivered until a worker with the handler gets them.
const NO_HANDLER_WAIT_MAX: Duration = Duration::from_secs(60);
/// Delay before a job is delivered again if it timed out while waiting for a blocking thread or a slot.
const NOT_STARTED_WAIT: Duration = Duration::from_secs(1);
/// The worker keeps track of at most this many job kinds for which it has no handler.
const UNKNOWN_KINDS_MAX: usize = 1_000;

/// All handlers of a worker, by kind.
#[derive(Debug)]
pub(crate) struct HandlerRegistry {
    pub(crate) handlers: HashMap<String, JobService>,
    /// Grace period after a cancellation or a timeout, before the handler's future is dropped.
    pub(crate) cancel_grace: Duration,
    /// How long a job keeps its lease after its timeout while blocking work of its handler runs.
    pub(crate) blocking_grace: Duration,
    /// The job kinds that were delivered although this worker has no handler for them.
    pub(crate) unknown: Mutex<HashMap<String, Unknown>>,
}

/// The state of a job kind for which this worker has no handler.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unknown {
    /// When the first job of this kind was delivered.
    since: Instant,
    /// When the last warning about this kind was logged.
    warned_at: Instant,
}

impl HandlerRegistry {
    pub(crate) fn resolve(&self, kind: &str) -> Option<&JobService> {
        self.entry(kind).map(|(_, service)| service)
    }

    /// Returns the handler for a kind, and the kind or pattern under which it is registered.
    pub(crate) fn entry(&self, kind: &str) -> Option<(&String, &JobService)> {
        self.handlers.get_key_value(kind).or_else(|| {
            // If several topic patterns match, prefer the longest as the most specific.
            let matching = self.handlers.iter().filter(|(topic, _)| topic_matches(topic, kind));
            matching.max_by_key(|(topic, _)| (topic.len(), *topic))
        })
    }

    /// Returns how long to delay a job whose kind has no handler. Logs a warning at most once a minute per
    /// kind.
    fn without_handler(&self, kind: &str) -> Duration {
        let now = Instant::now();
        let mut unknown = self.unknown.lock();
        if unknown.len() >= UNKNOWN_KINDS_MAX && !unknown.contains_key(kind) {
            unknown.clear();
        }
        let known = unknown.get(kind).copied();
        let since = known.map_or(now, |known| known.since);
        let warned_at = known
            .map(|known| known.warned_at)
            .filter(|warned_at| now.duration_since(*warned_at) < NO_HANDLER_WAIT_MAX);
        if warned_at.is_none() {
            log::warning!(
                kind,
                "this worker has no handler for the kind; jobs of this kind are returned to the queue \
                 without using an attempt, until a worker with a handler takes them; register a \
                 handler, or keep such jobs out of this worker's queues"
            );
        }
        unknown.insert(kind.to_owned(), Unknown { since, warned_at: warned_at.unwrap_or(now) });
        now.duration_since(since).clamp(NO_HANDLER_WAIT_MIN, NO_HANDLER_WAIT_MAX)
    }

    fn grace(&self, reason: StopLevel) -> Duration {
        match reason {
            StopLevel::Cancelled | StopLevel::TimedOut => self.cancel_grace,
            StopLevel::Shutdown => SHUTDOWN_GRACE,
            StopLevel::LeaseLost => LEASE_LOST_GRACE,
            StopLevel::Now | StopLevel::Suspended => Duration::ZERO,
        }
    }
}

/// How the execution of a handler ended.
enum HandlerEnd {
    Returned(Verdict),
    TimedOut,
    /// The attempt has timed out, and its blocking work still runs.
    Abandoned,
    /// The handler's future was dropped because it did not stop within the grace period.
    Dropped(StopLevel),
}

/// An attempt that has finished in this worker.
#[derive(Debug)]
pub(crate) struct FinishedAttempt {
    pub(crate) job: JobCtx,
    /// The outcome to report, or `None` if the lease was lost or the job was suspended.
    pub(crate) verdict: Option<wire::Verdict>,
}

/// A guard for a job that occupies a worker slot. It sends exactly one outcome to the connection, even if the
/// job's task is dropped before it finishes.
#[derive(Debug)]
pub(crate) struct WorkerSlot {
    job: JobCtx,
    outcomes: Option<mpsc::Sender<FinishedAttempt>>,
}

impl WorkerSlot {
    pub(crate) fn new(job: JobCtx, outcomes: mpsc::Sender<FinishedAttempt>) -> WorkerSlot {
        WorkerSlot { job, outcomes: Some(outcomes) }
    }

    pub(crate) fn job(&self) -> &JobCtx {
        &self.job
    }

    /// Ends the attempt without starting the handler. The job is released, unless it was cancelled or has
    /// lost its lease.
    pub(crate) fn skip(mut self) {
        if self.job.running().stop.reason().is_some() {
            self.report(classify(&self.job, HandlerEnd::Returned(not_started())));
        }
    }

    fn report(&mut self, verdict: Option<wire::Verdict>) {
        if let Some(outcomes) = self.outcomes.take() {
            // The channel has room for every outcome, so sending fails only if the worker has exited.
            let _ = outcomes.try_send(FinishedAttempt { job: self.job.clone(), verdict });
        }
    }
}

impl Drop for WorkerSlot {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = "the handler panicked while it was dropped".to_owned();
            self.report(Some(wire::Verdict::Retry { error, retry_in_ms: None }));
        } else if self.outcomes.is_some() {
            // The runtime may drop the task before the worker notices its own end.
            self.job.running().stop.raise(StopLevel::Now);
            self.report(Some(wire::Verdict::Released));
        }
    }
}

/// Spawns a task for each job. The jobs of a handler for many jobs join their calls here, because tasks start
/// in any order.
pub(crate) fn spawn_all(settings: &WorkerSettings, slots: impl Iterator<Item = WorkerSlot>) {
    let registry = &settings.registry;
    for slot in slots {
        if settings.gathers(slot.job.kind()) {
            let mut task = Box::pin(execute(Arc::clone(registry), slot));
            if task.as_mut().now_or_never().is_none() {
                tokio::spawn(task);
            }
        } else {
            tokio::spawn(execute(Arc::clone(registry), slot));
        }
    }
}

/// Runs one job from its delivery to its report.
pub(crate) async fn execute(registry: Arc<HandlerRegistry>, mut slot: WorkerSlot) {
    let job = slot.job.clone();
    if job.running().stop.start().is_none() {
        return slot.report(None);
    }
    let service = registry.resolve(job.kind());
    let process = service.map(|_| Span::process(&job.running().delivery));
    // At a lower level, a filter such as `warn` would remove these fields from the job's warnings and errors.
    let new_span = || tracing::error_span!("job", id = %job.id(), queue = %job.queue(), kind = job.kind(), attempt = job.attempt());
    // If the application exports `tracing` spans too, this one becomes a child of `process`.
    let span = process.as_ref().map_or_else(new_span, |process| process.in_scope(new_span));
    let ending = match service.zip(process.as_ref()) {
        Some((service, process)) => {
            let work = capture(std::slice::from_ref(&job), run(&registry, service, &job));
            process.around(work.instrument(span.clone())).await
        }
        // Return the job to the queue with a delay, so that a worker that has a handler for it can get it.
        None => HandlerEnd::Returned(Verdict::Snooze(registry.without_handler(job.kind()))),
    };
    job.flush_output().await;
    let _in_span = span.entered();
    let verdict = classify(&job, ending);
    if let Some(process) = process {
        process.end(match &verdict {
            Some(wire::Verdict::Retry { error, .. } | wire::Verdict::Dead { error }) => Some(error.as_str()),
            Some(_) => None,
            None if job.running().stop.reason() == Some(StopLevel::Suspended) => None,
            None => Some("the lease was lost"),
        });
    }
    slot.report(verdict);
}

/// Runs the handler until it returns, times out, or exceeds the grace period of a stop request.
async fn run(registry: &HandlerRegistry, service: &JobService, job: &JobCtx) -> HandlerEnd {
    let called = AssertUnwindSafe(crate::room::watch(Some(job.clone()), async {
        job.prepare_replay().await;
        service.call_once(job.clone()).await
    }));
    let stop = &job.running().stop;
    let deadline = job.running().deadline();
    let passed_deadline = || job.running().deadline().filter(|deadline| *deadline <= Instant::now());
    let timeout = async {
        if let Some(deadline) = deadline {
            tokio::time::sleep_until(deadline).await;
            while passed_deadline().is_none() {
                tokio::time::sleep(POSTPONED_TIMEOUT_POLL).await;
            }
            stop.raise(StopLevel::TimedOut);
            if !stop.needs_grace() {
                return;
            }
        }
        std::future::pending::<()>().await;
    };
    let ending = tokio::select! {
        biased;
        result = called.catch_unwind() => HandlerEnd::Returned(match result {
            Ok(Ok(verdict)) => job.review(verdict).await,
            // A tower layer that wraps the handler returned an error.
            Ok(Err(e)) => Verdict::retry(e),
            Err(panic) => panicked(&*panic),
        }),
        () = timeout => HandlerEnd::TimedOut,
        reason = overdue(registry, job) => HandlerEnd::Dropped(reason),
    };
    // A late attempt has failed, whatever the handler returns. A handler that blocks its thread also keeps
    // the timer from firing, so the clock decides.
    let Some(deadline) = passed_deadline() else {
        if let HandlerEnd::Returned(verdict) = &ending {
            job.notice_cancellation(verdict).await;
        }
        if matches!(ending, HandlerEnd::Returned(Verdict::Retry { .. } | Verdict::Snooze(_))) {
            // `try_join!` or `timeout` may have dropped the future of blocking work, which still runs.
            tokio::select! {
                biased;
                () = stop.threads_ended() => {}
                _ = stop.raised(None) => {}
                () = tokio::time::sleep(registry.blocking_grace) => {}
            }
        }
        if stop.reason() == Some(StopLevel::Cancelled) {
            // The end of the job lets the next one of its group or schedule start.
            tokio::select! {
                biased;
                () = stop.threads_ended() => {}
                _ = stop.raised(Some(StopLevel::Cancelled)) => {}
                () = tokio::time::sleep(registry.blocking_grace.saturating_sub(registry.cancel_grace)) => {}
            }
        }
        return ending;
    };
    stop.raise(StopLevel::TimedOut);
    tokio::select! {
        biased;
        () = stop.threads_ended() => HandlerEnd::TimedOut,
        () = tokio::time::sleep(registry.blocking_grace.saturating_sub(deadline.elapsed())) => HandlerEnd::Abandoned,
        _ = stop.raised(Some(StopLevel::TimedOut)) => HandlerEnd::Abandoned,
    }
}

/// Waits until the handler has been asked to stop and its grace period has passed. A later stop reason can
/// shorten the grace period, but not extend it.
async fn overdue(registry: &HandlerRegistry, job: &JobCtx) -> StopLevel {
    let stop = &job.running().stop;
    let mut reason = stop.raised(None).await;
    let mut left = registry.grace(reason);
    while reason != StopLevel::Suspended {
        let begun = Instant::now();
        tokio::select! {
            biased;
            worse = stop.raised(Some(reason)) => reason = worse,
            () = tokio::time::sleep(left) => return reason,
        }
        left = left.saturating_sub(begun.elapsed()).min(registry.grace(reason));
    }
    reason
}

/// Returns the outcome to report for an attempt, or `None` if the lease was lost or the job was suspended.
fn classify(job: &JobCtx, ending: HandlerEnd) -> Option<wire::Verdict> {
    let stop = &job.running().stop;
    let verdict = match ending {
        _ if stop.reason() >= Some(StopLevel::LeaseLost) => {
            match stop.reason() {
                Some(StopLevel::Suspended) => tracing::debug!("the job is suspended"),
                _ => log::warning!("the lease was lost; the handler's outcome is not reported"),
            }
            return None;
        }
        HandlerEnd::Returned(verdict) => verdict,
        HandlerEnd::TimedOut if stop.never_started() => {
            log::warning!(
                "no thread or slot was free for the handler before the job's timeout, so the job is \
                 returned to the queue without using an attempt; raise blocking_threads or concurrency, or \
                 look for handlers that keep running after their timeout"
            );
            Verdict::Snooze(NOT_STARTED_WAIT)
        }
        HandlerEnd::TimedOut => return Some(log_outcome(job, Verdict::retry(timeout_text(job)).into_wire())),
        HandlerEnd::Abandoned => {
            let text = format!("{}; its blocking work did not end and was abandoned", timeout_text(job));
            return Some(log_outcome(job, Verdict::retry(text).into_wire()));
        }
        HandlerEnd::Dropped(StopLevel::Cancelled) => Verdict::cancel("cancelled while it ran"),
        HandlerEnd::Dropped(_) => return Some(wire::Verdict::Released),
    };
    // After a stop request, a handler's error does not count as a failed attempt. If the handler saw the
    // request, its `Ok` does not count as success either, because the handler may have done only part of the
    // work.
    let is_complete = match &verdict {
        Verdict::Done(_) => !stop.may_have_stopped_early(),
        Verdict::Snooze(_) => true,
        Verdict::Retry { .. } | Verdict::Dead { .. } | Verdict::Cancel { .. } => false,
    };
    match stop.reason() {
        Some(StopLevel::Shutdown | StopLevel::Now) if !is_complete => Some(wire::Verdict::Released),
        Some(StopLevel::Cancelled) if !is_complete => Some(log_outcome(job, cancelled(verdict).into_wire())),
        _ => Some(match log_outcome(job, verdict.into_wire()) {
            wire::Verdict::Snooze { ms } if job.running().stop.is_throttled_for(ms) => {
                wire::Verdict::Throttle { ms }
            }
            verdict => verdict,
        }),
    }
}

/// Converts the verdict of a handler whose job was cancelled. A success or failure becomes `Cancel`.
fn cancelled(verdict: Verdict) -> Verdict {
    match verdict {
        Verdict::Retry { error, .. } | Verdict::Dead { error } => {
            Verdict::cancel(format!("cancelled while it ran ({error})"))
        }
        Verdict::Done(_) => Verdict::cancel("cancelled while it ran"),
        verdict => verdict,
    }
}

/// Logs a failed attempt or a cancellation, and returns the verdict unchanged.
fn log_outcome(job: &JobCtx, verdict: wire::Verdict) -> wire::Verdict {
    match &verdict {
        wire::Verdict::Dead { error } => {
            log::error!(in job, error, "the handler rejected the job; the job is dead");
        }
        wire::Verdict::Retry { error, .. } if job.has_no_attempt_left() => {
            log::error!(in job, error, "the last attempt failed; the job is dead");
        }
        wire::Verdict::Retry { error, .. } => {
            log::warning!(in job, error, "the attempt failed; the job will be retried");
        }
        wire::Verdict::Cancelled { reason } => tracing::info!(reason, "the job was cancelled"),
        _ => {}
    }
    verdict
}

fn timeout_text(job: &JobCtx) -> String {
    let ms = job.running().delivery.timeout_ms.unwrap_or_default();
    format!("the attempt took longer than its timeout of {:?}", Duration::from_millis(ms))
}

/// Returns the verdict for a job that was asked to stop before its handler started. It is only reported if
/// the job was cancelled; [`classify`] replaces it for every other reason.
pub(crate) fn not_started() -> Verdict {
    Verdict::cancel("cancelled before its handler started")
}

/// Returns the verdict for a job that cannot get a thread, and logs why.
pub(crate) fn without_thread() -> Verdict {
    log::error!(
        "all blocking threads run handlers that did not stop after a timeout or cancellation, so the job is \
         returned to the queue without using an attempt; restart the worker"
    );
    Verdict::Snooze(NOT_STARTED_WAIT)
}

/// Returns the verdict for a handler that panicked.
pub(crate) fn panicked(panic: &(dyn Any + Send)) -> Verdict {
    let text = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref().map(String::as_str));
    Verdict::retry(format!("the handler panicked: {}", text.unwrap_or("(no text)")))
}

#[cfg(test)]
#[path = "executor_test.rs"]
mod tests;

//! Builds the view of a job.

use crate::attempt_log::without_log;
use crate::id::{JobId, QueueName};
use crate::job::{Job, JobSpec, JobState, accepted, amqp};
use crate::requests::{AttemptView, JobView};
use crate::time::{Mono, Now, Timestamp};

/// Returns the view of a message that binding filters inspect before the message is routed to any queue.
pub fn preview(mut message: JobSpec) -> JobView {
    if let Some(options) = &mut message.options
        && let Some(decoded) = options.meta.message_headers()
    {
        // Decode the headers once here, instead of in the filter of each binding.
        options.meta.envelope.amqp_properties = None;
        options.meta.headers.extend(decoded);
        // Filters read an AMQP message without a content type as JSON, and need the removed header for that.
        if message.payload.content_type == amqp::UNTYPED {
            message.payload.content_type.clear();
        }
    }
    let now = Now { wall: Timestamp(0), mono: Mono(0) };
    show(&accepted(now, JobId([0; 16]), message), JobState::Ready, QueueName::default())
}

/// Returns the view of a job of this queue that is in `state`.
pub fn show(job: &Job, state: JobState, queue: QueueName) -> JobView {
    let options = job.options.as_deref();
    let past = job.past.as_deref();
    let history = past.map(|p| p.history.as_slice()).unwrap_or_default();
    let last_error = history.last().map(|a| without_log(&a.error)).unwrap_or_default();
    let reason = past.map(|p| p.reason.as_str()).unwrap_or_default();
    let reason = match reason {
        "" if state == JobState::Scheduled => {
            job.awaited().map_or_else(|| last_error.to_owned(), suspended_at)
        }
        "" => last_error.to_owned(),
        // Append the last error, because "all attempts failed" does not explain the cause.
        reason if state == JobState::Dead && !last_error.is_empty() && !reason.contains(last_error) => {
            format!("{reason}: {last_error}")
        }
        reason => reason.to_owned(),
    };
    JobView {
        id: job.id,
        queue,
        kind: job.kind.clone(),
        state,
        priority: job.priority,
        payload: job.payload.clone(),
        enqueued_at: job.enqueued_at,
        run_at: job.run_at,
        // A time of 0 means that the end time is unknown, because the job's record was deleted.
        ended_at: past.and_then(|p| p.ended).map(|(_, at)| at).filter(|at| at.0 > 0),
        expires_at: job.expires_at(),
        timeout_ms: options.and_then(|o| o.timeout_ms),
        attempt: job.attempts(),
        max_attempts: job.max_attempts(),
        backoff: options.and_then(|o| o.backoff.clone()).unwrap_or_default(),
        retention_ms: options.and_then(|o| o.retention_ms),
        crashes: past.map_or(0, |p| p.crashes),
        attempts: history
            .iter()
            .map(|a| AttemptView {
                attempt: a.attempt,
                worker: a.worker,
                worker_name: String::new(),
                started_at: a.started_at,
                ended_at: Some(a.ended_at),
                outcome: Some(a.outcome),
                error: a.error.clone(),
                token: None,
            })
            .collect(),
        result: past.and_then(|p| p.result.clone()),
        reason,
        progress: None,
        cancel_requested: false,
        tags: options.map(|o| o.tags.clone()).unwrap_or_default(),
        meta: job.shown_meta(),
    }
}

/// Returns the reason that is shown for a job which is suspended on this name.
pub fn suspended_at(name: &str) -> String {
    match crate::budget::of_wait(name) {
        Some(budget) => format!("waits for the budget {budget}"),
        None => format!("suspended at the wait {name:?}"),
    }
}

//! Keeps the last lines that a handler has logged, and appends them to the error of a failed attempt.

#[cfg(feature = "attempt-log")]
mod layer;

use std::collections::VecDeque;
use std::sync::Arc;

#[cfg(feature = "attempt-log")]
pub use layer::AttemptLogLayer;
use tracing::Level;
use windlass_protocol::attempt_log::{LOG_BYTES_MAX, append};
use windlass_protocol::failure::clip;
use windlass_protocol::wire;

use crate::context::JobCtx;
use crate::job::now;
use crate::mutex::Mutex;

/// A longer message loses its middle, so that it does not displace all other lines.
const MESSAGE_BYTES_MAX: usize = 2 * 1024;

tokio::task_local! {
    /// The jobs of the running handler. It is `None` if the layer that reads it is not compiled.
    static RUNNING: Option<Arc<[JobCtx]>>;
}

/// The newest log entries of one attempt. They have at most [`LOG_BYTES_MAX`] bytes.
#[derive(Debug, Default)]
pub(crate) struct AttemptLog(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    entries: VecDeque<String>,
    /// The size of the entries, with a line break after each.
    bytes: usize,
}

impl AttemptLog {
    /// Adds the result of [`entry`], and drops the oldest entries that no longer fit.
    pub(crate) fn push(&self, entry: String) {
        let mut log = self.0.lock();
        log.bytes += entry.len() + 1;
        log.entries.push_back(entry);
        while log.bytes > LOG_BYTES_MAX
            && let Some(oldest) = log.entries.pop_front()
        {
            log.bytes -= oldest.len() + 1;
        }
    }

    fn text(&self) -> String {
        self.0.lock().entries.make_contiguous().join("\n")
    }

    /// Appends the lines to the error if the attempt has failed.
    pub(crate) fn append_to(&self, mut verdict: wire::Verdict) -> wire::Verdict {
        if let wire::Verdict::Retry { error, .. } | wire::Verdict::Dead { error } = &mut verdict {
            *error = append(std::mem::take(error), &self.text());
        }
        verdict
    }
}

/// Formats a message with the current time. Its further lines are indented, so that they cannot pass for
/// other entries.
pub(crate) fn entry(level: Level, message: &str) -> String {
    let message = clip(message.trim_end().replace('\n', "\n  "), MESSAGE_BYTES_MAX);
    format!("{} {level} {message}", now().to_rfc3339())
}

/// Assigns the `tracing` events of `work` to these jobs. A task-local value is used instead of the span
/// `job`, because the application's filter may disable that span.
pub(crate) fn capture<F: Future>(jobs: &[JobCtx], work: F) -> impl Future<Output = F::Output> + use<F> {
    RUNNING.scope(cfg!(feature = "attempt-log").then(|| jobs.into()), work)
}

/// Assigns the `tracing` events of `work`, which runs on another thread, to the caller's jobs.
pub(crate) fn inherit<R>(work: impl FnOnce() -> R) -> impl FnOnce() -> R {
    let jobs = RUNNING.try_with(Option::clone).ok().flatten();
    move || RUNNING.sync_scope(jobs, work)
}

#[cfg(test)]
#[path = "attempt_log_test.rs"]
mod tests;

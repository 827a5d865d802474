//! Publishes the statistics and the view of a queue. The actor updates them a second after a change, because
//! that costs too much for every message.
//!
//! The view spares an idle queue from being woken by every list of queues or alerts. It is used only while it
//! equals what the queue itself would answer.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use windlass_core::job::JobState;
use windlass_core::queue::{Deadline, Queue};
use windlass_core::requests::{ApiError, QueueView};
use windlass_core::series::QueueStats;
use windlass_core::time::{Now, Timestamp, millis};

use super::QueueHandle;
use crate::mutex::lock;

/// The time between a change of a queue and its report.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(1);

/// What a queue has reported.
#[derive(Default)]
pub(super) struct QueueReport {
    /// The attempts since the last sample, and the time at which the longest-waiting job became ready.
    stats: Mutex<(QueueStats, Option<Timestamp>)>,
    /// The number of messages that have been sent to the actor.
    sent: AtomicU64,
    idle: Mutex<Option<IdleView>>,
}

/// The view of a queue that has not changed since.
struct IdleView {
    view: QueueView,
    is_vacant: bool,
    has_ordered_groups: bool,
    waiting_since: Option<Timestamp>,
    /// The number of messages that the actor had handled.
    handled: u64,
    /// When the queue changes without a message.
    deadline: Deadline,
}

impl QueueReport {
    /// Adds ended attempts, and sets the time at which the longest-waiting job became ready.
    pub(super) fn add(&self, attempts: &QueueStats, waiting_since: Option<Timestamp>) {
        let mut stats = lock(&self.stats);
        stats.0.add(attempts);
        stats.1 = waiting_since;
    }

    /// Counts a message. It must be called before the message is sent.
    pub(super) fn count_sent(&self) {
        self.sent.fetch_add(1, Ordering::SeqCst);
    }

    /// Takes back the count of a message that the mailbox has rejected.
    pub(super) fn count_rejected(&self) {
        self.sent.fetch_sub(1, Ordering::SeqCst);
    }

    /// Publishes the view of a queue that has executed its first `handled` messages.
    pub(super) fn set_view(&self, queue: &Queue, now: Now, handled: u64, deadline: Deadline) {
        *lock(&self.idle) = Some(IdleView {
            view: queue.snapshot(now),
            is_vacant: queue.is_vacant(),
            has_ordered_groups: queue.has_ordered_groups(),
            waiting_since: queue.waiting_since(),
            handled,
            deadline,
        });
    }

    /// Withdraws the view. It must be called before the queue changes.
    pub(super) fn clear_view(&self) {
        *lock(&self.idle) = None;
    }

    /// Reads the published view, unless the queue may have changed since.
    fn read_idle<T>(&self, now: Now, read: impl FnOnce(&IdleView) -> T) -> Option<T> {
        let (sent, idle) = (self.sent.load(Ordering::SeqCst), lock(&self.idle));
        idle.as_ref().filter(|idle| idle.handled == sent && !idle.deadline.is_due(now)).map(read)
    }

    fn view(&self, now: Now) -> Option<(QueueView, bool)> {
        self.read_idle(now, |idle| {
            let oldest_wait_ms = idle.waiting_since.map_or(0, |since| now.wall.since_ms(since));
            (QueueView { oldest_wait_ms, ..idle.view.clone() }, idle.is_vacant)
        })
    }
}

impl QueueHandle {
    /// Returns the queue's view and whether the queue is vacant, after all operations that were sent before.
    ///
    /// # Errors
    /// See [`read`](QueueHandle::read).
    pub async fn view(&self, now: Now) -> Result<(QueueView, bool), ApiError> {
        match self.0.report.view(now) {
            Some(view) => Ok(view),
            None => self.read(|queue, now| (queue.snapshot(now), queue.is_vacant())).await,
        }
    }

    /// Returns `false` if the queue is idle and has no running job. It does not wake the queue.
    pub(crate) fn may_have_running_jobs(&self, now: Now) -> bool {
        let has_any =
            |idle: &IdleView| idle.view.counts.get(&JobState::Running).is_some_and(|jobs| *jobs > 0);
        self.0.report.read_idle(now, has_any).unwrap_or(true)
    }

    /// Returns `false` if the queue is idle and has no ordered group in memory. It does not wake the queue.
    pub(crate) fn may_have_ordered_groups(&self, now: Now) -> bool {
        self.0.report.read_idle(now, |idle| idle.has_ordered_groups).unwrap_or(true)
    }

    /// Returns the number of messages that have been sent to the queue's actor.
    #[cfg(any(test, feature = "testing"))]
    pub fn messages_sent(&self) -> u64 {
        self.0.report.sent.load(Ordering::SeqCst)
    }

    /// Returns the attempts that the queue has reported since the last call, and its longest wait.
    pub(crate) fn take_report(&self, now: Timestamp) -> QueueStats {
        let mut report = lock(&self.0.report.stats);
        // The oldest job may have started since the report, so the time since then does not count.
        let oldest_wait_ms =
            report.1.map_or(0, |since| now.since_ms(since).saturating_sub(millis(REPORT_DELAY)));
        QueueStats { oldest_wait_ms, ..std::mem::take(&mut report.0) }
    }
}

//! Passes the statistics of a queue to the history. The actor updates them at most once a second, because
//! that costs too much for every message.

use std::sync::Mutex;
use std::time::Duration;

use windlass_core::series::QueueStats;
use windlass_core::time::{Timestamp, millis};

use super::QueueHandle;
use crate::mutex::lock;

/// The time between a change of a queue and its report.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(1);

/// What a queue has reported since the last sample.
#[derive(Default)]
pub(super) struct QueueReport(Mutex<(QueueStats, Option<Timestamp>)>);

impl QueueReport {
    /// Adds ended attempts, and sets the time at which the longest-waiting job became ready.
    pub(super) fn add(&self, attempts: &QueueStats, waiting_since: Option<Timestamp>) {
        let mut report = lock(&self.0);
        report.0.add(attempts);
        report.1 = waiting_since;
    }
}

impl QueueHandle {
    /// Returns the attempts that the queue has reported since the last call, and its longest wait.
    pub(crate) fn take_report(&self, now: Timestamp) -> QueueStats {
        let mut report = lock(&self.0.report.0);
        // The oldest job may have started since the report, so the time since then does not count.
        let oldest_wait_ms =
            report.1.map_or(0, |since| now.since_ms(since).saturating_sub(millis(REPORT_DELAY)));
        QueueStats { oldest_wait_ms, ..std::mem::take(&mut report.0) }
    }
}

//! Counts the finished jobs that stay in the store for a retention time of their own, and deletes them when
//! it ends. The module [`history`](super::history) applies the retention of the queue.

use std::sync::Arc;

use super::finished::state_of;
use super::history::end_time;
use super::removal::end_of;
use crate::job::JobState;
use crate::limits;
use crate::queue::admission::size::KEY_BYTES;
use crate::queue::command::Stored;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::StateCounts;
use crate::store::keys::JobPosition;
use crate::time::Timestamp;

/// The interval between scans for finished jobs whose retention has ended, in milliseconds. It is used when
/// the next expiry time is unknown. Such a scan is cheap.
const RESCAN_MS: u64 = 1_000;

/// Counts the finished jobs that stay in the store for a retention time, and schedules the scans that delete
/// them. The jobs themselves are not in memory.
#[derive(Debug, Default)]
pub(crate) struct KeptJobs {
    counts: StateCounts,
    bytes: u64,
    /// When to scan for jobs whose retention has ended. `None` if no scan is needed.
    next_scan: Option<Timestamp>,
    /// Whether a scan for jobs whose retention has ended is in flight.
    is_loading: bool,
    /// Whether no job is deleted.
    pub(super) is_held: bool,
}

impl KeptJobs {
    /// Counts a job that has ended in `state` and stays in the store until `until`.
    pub(crate) fn add(&mut self, state: JobState, until: Timestamp, record_bytes: usize) {
        self.bytes += record_bytes as u64 + KEY_BYTES;
        *self.counts.entry(state).or_default() += 1;
        self.next_scan = Some(self.next_scan.map_or(until, |next| next.min(until)));
    }

    /// Stops counting a finished job, because it is deleted or retried.
    pub(crate) fn remove(&mut self, state: JobState, record_bytes: usize) {
        self.bytes = self.bytes.saturating_sub(record_bytes as u64 + KEY_BYTES);
        if let Some(count) = self.counts.get_mut(&state) {
            *count = count.saturating_sub(1);
        }
    }

    /// Returns the number of finished jobs that are retained in the store.
    pub(crate) fn count(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Returns the size of these jobs without their steps, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of retained jobs in each final state.
    pub(crate) fn by_state(&self) -> &StateCounts {
        &self.counts
    }

    /// Returns the time of the next scan for expired jobs, or `None` if no scan is needed or one is in
    /// flight.
    pub(crate) fn next_scan(&self) -> Option<Timestamp> {
        if self.is_loading || self.is_held { None } else { self.next_scan }
    }

    /// Returns whether a scan is due, and if so marks it as in flight. The caller must request the load.
    pub(crate) fn begin_scan(&mut self, now: Timestamp) -> bool {
        let is_due = self.next_scan().is_some_and(|at| at <= now);
        if is_due {
            self.is_loading = true;
        }
        is_due
    }

    /// Schedules the next scan after a scan up to `until` has completed. `next` is the earliest later expiry
    /// time that the scan found, and `exhausted` is false if the scan stopped at its limit.
    fn end_scan(&mut self, until: Timestamp, next: Option<Timestamp>, exhausted: bool) {
        self.is_loading = false;
        self.next_scan = match (self.count(), exhausted, next) {
            (0, _, _) => None,
            (_, _, Some(next)) => Some(next),
            (_, true, None) => Some(until.plus_ms(RESCAN_MS)),
            (_, false, None) => Some(until),
        };
    }
}

impl Queue {
    /// Returns the number of finished jobs that are kept in the store, for their own retention time or that
    /// of the queue.
    pub fn kept_count(&self) -> u64 {
        self.ended.stored() - self.dead_count()
    }

    /// Deletes the loaded jobs whose retention ends by `until`.
    pub(crate) fn drop_kept(
        &mut self,
        until: Timestamp,
        found: Vec<Stored>,
        exhausted: bool,
        fx: &mut EffectsBuilder,
    ) {
        let mut next = None;
        for Stored { place, in_chunk, job } in found {
            let JobPosition::Kept { until: kept_until, .. } = place else { continue };
            if kept_until > until {
                next = Some(kept_until);
                break;
            }
            if self.is_stale_record(&job.id, place, in_chunk) {
                continue;
            }
            self.split_batch(fx);
            let state = state_of(&job);
            self.uncount_ended(place, &job);
            let mut job = Arc::new(job);
            self.erase(place, &job, end_of(state), fx);
            // A unique key or output may have kept the job for less time than the default does.
            if until.since_ms(end_time(&job, until)) < limits::FINISHED_MS_DEFAULT {
                if job.has_output() {
                    crate::output::stored::mark_erased(Arc::make_mut(&mut job));
                }
                if self.ended.archive_job(&job, until, self.commits.current(), fx) {
                    self.ended.archive.backdate(state, end_time(&job, until));
                }
            }
        }
        self.ended.kept.end_scan(until, next, exhausted);
    }
}

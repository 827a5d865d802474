//! Orders the waiting jobs in memory by their expiry. A job that is only in the store is checked when it is
//! loaded.

use std::collections::BTreeSet;

use super::window::{WaitingJob, seq_of};
use crate::id::JobId;
use crate::time::Timestamp;

/// The expiry times of the waiting jobs in memory. The second part of an entry is the job's sequence number,
/// so that jobs with the same time expire in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Expiries(BTreeSet<(Timestamp, Option<u64>, JobId)>);

impl Expiries {
    /// Adds a job, if it has an expiry.
    pub(crate) fn watch(&mut self, entry: &WaitingJob) {
        if let Some(at) = entry.job.expires_at() {
            self.0.insert((at, seq_of(entry.place), entry.job.id));
        }
    }

    /// Removes a job. Its position and expiry must be the same as when it was added.
    pub(crate) fn unwatch(&mut self, entry: &WaitingJob) {
        if let Some(at) = entry.job.expires_at() {
            self.0.remove(&(at, seq_of(entry.place), entry.job.id));
        }
    }

    /// Returns the earliest expiry time.
    #[inline]
    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.0.first().map(|(at, ..)| *at)
    }

    /// Removes and returns the job that expires first, if it has expired by `now`.
    #[inline]
    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<JobId> {
        self.next().filter(|at| *at <= now)?;
        self.0.pop_first().map(|(.., id)| id)
    }
}

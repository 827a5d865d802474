//! Ensures that two jobs with the same unique key and the setting
//! [`rerun`](crate::unique::UniqueOption::rerun) never run at the same time.
//!
//! The keys of the running jobs are derived from the leases. If a fetch reaches a job whose key is in use,
//! that job is *blocked*: it stays ready and in memory, but leaves the delivery order until the lease ends.
//! Blocking is not stored. After a restart, the next fetch blocks the job again.
//!
//! The [`unique`](super::unique) module allows only one waiting job per key, so there are no more blocked
//! jobs than leases.

use std::collections::BTreeMap;

use super::machine::{EffectsBuilder, JobSlot, Queue};
use super::size::JobBytes;
use super::window::WaitingJob;
use crate::id::JobId;
use crate::job::Job;
use crate::requests::JobView;
use crate::store::keys::JobPosition;
use crate::unique::{UniqueKey, UniqueOption};

/// The running jobs that have the setting `rerun`, and the jobs that wait for them.
#[derive(Debug, Default)]
pub(super) struct Reruns {
    running: BTreeMap<UniqueKey, Run>,
    /// The positions of blocked jobs whose key has become free during the current command.
    freed: Vec<JobPosition>,
}

#[derive(Debug)]
struct Run {
    id: JobId,
    /// The positions of the jobs that were blocked. They may have been changed or removed since.
    blocked: Vec<JobPosition>,
}

impl Reruns {
    /// Records that a job has a lease. Returns whether the job has the setting `rerun`.
    #[inline]
    pub(super) fn started(&mut self, job: &Job) -> bool {
        let Some(key) = job.rerun_key() else { return false };
        self.running.insert(key, Run { id: job.id, blocked: Vec::new() });
        true
    }

    /// Records that the lease of a job has ended.
    #[inline]
    pub(super) fn ended(&mut self, job: &Job) {
        if let Some(run) = self.key_in_use(job).and_then(|key| self.running.remove(&key)) {
            self.freed.extend(run.blocked);
        }
    }

    /// Returns the job's key if the job has the setting `rerun` and a job with that key is running.
    #[inline]
    pub(super) fn key_in_use(&self, job: &Job) -> Option<UniqueKey> {
        if self.running.is_empty() {
            return None;
        }
        job.rerun_key().filter(|key| self.running.contains_key(key))
    }

    /// Returns the unique key of a job, and the running job that has this key and the setting `rerun`.
    #[inline]
    pub(super) fn running_with_key_of(&self, job: &Job) -> Option<(UniqueKey, JobId)> {
        if self.running.is_empty() {
            return None;
        }
        job.unique_key().and_then(|key| Some((key, self.running(&key)?)))
    }

    /// Returns the running job with this key.
    pub(super) fn running(&self, key: &UniqueKey) -> Option<JobId> {
        self.running.get(key).map(|run| run.id)
    }

    /// Whether the end of some lease will unblock the job at this position.
    pub(super) fn will_unblock(&self, place: JobPosition) -> bool {
        self.running.values().any(|run| run.blocked.contains(&place))
    }
}

impl Queue {
    /// Blocks a job that a fetch has pulled, until the running job with this key has ended.
    #[cold]
    pub(super) fn block(&mut self, key: UniqueKey, mut entry: WaitingJob, fx: &mut EffectsBuilder) {
        // A group must account for all records in its lanes. The job therefore waits among the timers, and
        // joins its group again like a delayed job.
        if matches!(entry.place, JobPosition::Grouped { .. }) {
            self.split_batch(fx);
            self.ready.groups.not_started(entry.place);
            self.unwatch_expiry(&entry);
            self.remove_record(entry.place, fx);
            entry.place = JobPosition::Timer { run_at: entry.job.run_at, seq: self.take_seq(fx) };
            entry.ticket = self.commits.current();
            self.write_at(entry.place, &entry.job, fx);
            self.unflushed.recall(&entry.job.id);
            self.watch_expiry(&entry);
            self.slots.insert(entry.job.id, JobSlot::Ready(entry.place, entry.job.priority));
        }
        if let Some(run) = self.reruns.running.get_mut(&key) {
            run.blocked.retain(|place| self.ready.blocked.contains_key(place));
            run.blocked.push(entry.place);
        }
        self.ready.count_in(JobBytes::of(&entry.job));
        self.ready.blocked.insert(entry.place, entry);
    }

    /// Returns the blocked jobs whose key has become free to the delivery order.
    #[inline]
    pub(super) fn unblock_freed(&mut self, fx: &mut EffectsBuilder) {
        while let Some(place) = self.reruns.freed.pop() {
            let Some(entry) = self.ready.take_blocked(place) else { continue };
            if self.ready.groups.takes(&entry.job) {
                self.split_batch(fx);
                self.join_group(entry, fx);
            } else {
                self.requeue(entry, fx);
            }
        }
    }

    /// Returns the running job that must end before this job can start, because both have the same unique key
    /// and the setting `rerun`.
    #[must_use]
    pub fn running_before(&self, job: &JobView) -> Option<JobId> {
        let option = UniqueOption::of(&job.headers).filter(|option| option.rerun)?;
        self.reruns.running(&option.unique.key_of(&job.kind, &job.payload)).filter(|id| *id != job.id)
    }
}

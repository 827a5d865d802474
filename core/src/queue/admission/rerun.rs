//! Ensures that two jobs with the same unique key and the setting
//! [`rerun`](crate::unique::UniqueOption::rerun) never run at the same time.
//!
//! The keys of the running jobs are derived from the leases. If a fetch reaches a job whose key is in use,
//! that job is *blocked*: it stays ready and in memory, but leaves the delivery order until the lease ends.
//! Blocking is not stored. After a restart, the next fetch blocks the job again.
//!
//! The [`unique`](super::unique) module allows only one waiting job per key, so there are no more blocked
//! jobs than leases.
//!
//! A job with steps keeps its key in use between its runs, because a newer job would otherwise cancel it in
//! the middle of its work. There is no bound on the number of such jobs, so the newer job is not held in
//! memory. It is delayed, and tries again.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::JobId;
use crate::job::Job;
use crate::queue::machine::{EffectsBuilder, JobSlot, Queue};
use crate::queue::waiting::window::WaitingJob;
use crate::requests::JobView;
use crate::store::keys::JobPosition;
use crate::time::Now;
use crate::unique::UniqueKey;

/// A job that waits for a job with steps is delayed by a tenth of its age, within these bounds, in
/// milliseconds.
const DELAY_MS: std::ops::RangeInclusive<u64> = 1_000..=60_000;

/// The running jobs that have the setting `rerun`, and the jobs that wait for them.
#[derive(Debug, Default)]
pub(crate) struct Reruns {
    running: BTreeMap<UniqueKey, Run>,
    /// The positions of blocked jobs whose key has become free during the current command.
    freed: Vec<JobPosition>,
    /// The jobs with steps that have had a run and have not ended, by key and by id.
    begun: BTreeMap<UniqueKey, JobId>,
    keys_of_begun: BTreeMap<JobId, UniqueKey>,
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
    pub(crate) fn started(&mut self, job: &Job) -> bool {
        let Some(key) = job.rerun_key() else { return false };
        self.running.insert(key, Run { id: job.id, blocked: Vec::new() });
        true
    }

    /// Records that the lease of a job has ended.
    #[inline]
    pub(crate) fn ended(&mut self, job: &Job) {
        if let Some(run) = self.key_in_use(job).and_then(|key| self.running.remove(&key)) {
            self.freed.extend(run.blocked);
        }
    }

    /// Records that a job is between two runs. Returns whether it keeps its key in use meanwhile.
    #[inline]
    pub(crate) fn pauses(&mut self, job: &Job) -> bool {
        let Some(key) = job.has_steps().then(|| job.rerun_key()).flatten() else { return false };
        self.forget(&job.id);
        if let Some(other) = self.begun.insert(key, job.id) {
            self.keys_of_begun.remove(&other);
        }
        self.keys_of_begun.insert(job.id, key);
        true
    }

    /// Records that a job has ended or was deleted.
    #[inline]
    pub(crate) fn forget(&mut self, id: &JobId) {
        if let Some(key) = self.keys_of_begun.remove(id) {
            self.begun.remove(&key);
        }
    }

    /// Whether this job with steps has had a run, and newer jobs with its key wait for its end.
    pub(crate) fn has_begun(&self, id: &JobId) -> bool {
        self.keys_of_begun.contains_key(id)
    }

    /// Whether a job must wait for the end of another job with steps.
    #[inline]
    pub(crate) fn follows_begun(&self, job: &Job) -> bool {
        !self.begun.is_empty()
            && job.rerun_key().and_then(|key| self.begun.get(&key)).is_some_and(|id| *id != job.id)
    }

    /// Returns the job's key if the job has the setting `rerun` and a job with that key is running.
    #[inline]
    pub(crate) fn key_in_use(&self, job: &Job) -> Option<UniqueKey> {
        if self.running.is_empty() {
            return None;
        }
        job.rerun_key().filter(|key| self.running.contains_key(key))
    }

    /// Returns the unique key of a job, and the running job that has this key and the setting `rerun`.
    #[inline]
    pub(crate) fn running_with_key_of(&self, job: &Job) -> Option<(UniqueKey, JobId)> {
        if self.running.is_empty() {
            return None;
        }
        job.unique_key().and_then(|key| Some((key, self.running(&key)?)))
    }

    /// Returns the job with this key that is running, or that has steps and is between two runs.
    pub(crate) fn running(&self, key: &UniqueKey) -> Option<JobId> {
        self.running.get(key).map(|run| run.id).or_else(|| self.begun.get(key).copied())
    }

    /// Whether the end of some lease will unblock the job at this position.
    pub(crate) fn will_unblock(&self, place: JobPosition) -> bool {
        self.running.values().any(|run| run.blocked.contains(&place))
    }
}

impl Queue {
    /// Blocks a job that a fetch has pulled, until the running job with this key has ended.
    #[cold]
    pub(crate) fn block(&mut self, key: UniqueKey, mut entry: WaitingJob, fx: &mut EffectsBuilder) {
        // A group must account for all records in its lanes. The job therefore waits among the timers, and
        // joins its group again like a delayed job.
        if matches!(entry.place, JobPosition::Grouped { .. }) {
            self.split_batch(fx);
            self.ready.not_started(entry.place);
            self.expiries.unwatch(&entry);
            self.remove_record(entry.place, fx);
            entry.place = JobPosition::Timer { run_at: entry.job.run_at, seq: self.take_seq(fx) };
            entry.ticket = self.commits.current();
            self.write_at(entry.place, &entry.job, fx);
            self.unflushed.recall(&entry.job.id);
            self.expiries.watch(&entry);
            self.slots.insert(entry.job.id, JobSlot::Ready(entry.place, entry.job.priority));
        }
        if let Some(run) = self.reruns.running.get_mut(&key) {
            run.blocked.retain(|place| self.ready.blocked().contains_key(place));
            run.blocked.push(entry.place);
        }
        self.ready.put_blocked(entry);
    }

    /// Delays a job that a fetch has pulled, because a job with steps and the same key has not ended.
    #[cold]
    pub(crate) fn delay_behind_begun(&mut self, now: Now, mut entry: WaitingJob, fx: &mut EffectsBuilder) {
        self.put_aside(&entry, fx);
        let delay_ms =
            (now.wall.since_ms(entry.job.enqueued_at) / 10).clamp(*DELAY_MS.start(), *DELAY_MS.end());
        Arc::make_mut(&mut entry.job).run_at = now.wall.plus_ms(delay_ms);
        self.move_to_timer(entry.place, entry.job, fx);
    }

    /// Returns the blocked jobs whose key has become free to the delivery order.
    #[inline]
    pub(crate) fn unblock_freed(&mut self, fx: &mut EffectsBuilder) {
        while let Some(place) = self.reruns.freed.pop() {
            let Some(entry) = self.ready.take_blocked(place) else { continue };
            if self.ready.groups().takes(&entry.job) {
                self.split_batch(fx);
                self.join_group(entry, fx);
            } else {
                self.requeue(entry, fx);
            }
        }
    }

    /// Returns the running job that must end before this job can start, because both have the same unique key
    /// and the setting `rerun`.
    pub fn running_before(&self, job: &JobView) -> Option<JobId> {
        let option = job.meta.unique.as_ref().filter(|option| option.rerun)?;
        self.reruns.running(&option.unique.key_of(&job.kind, &job.payload)).filter(|id| *id != job.id)
    }
}

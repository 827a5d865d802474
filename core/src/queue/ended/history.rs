//! Applies a queue's [`Retention`] to its history: the dead jobs, and the finished jobs that are stored
//! because of that retention.
//!
//! The store has one list of jobs for each final state, oldest first. Memory holds only a few numbers per
//! list. When the first job of a list is due, or the history is too large, a scan reads a page from the front
//! and deletes jobs until it finds one that must stay. The retention is compared with each job at that point,
//! so a change applies to the jobs that are already stored.
//!
//! - Jobs that finished before their state had a time stay in the [archive](super::archive) or in memory.
//! - A deletion publishes no job event. It frees a unique key that a dead job holds until success.
//! - A job that must stay beyond the retention or the size limit stops counting against that limit, and is
//!   checked again every ten minutes.
//! - The remembered id of a deleted job stays on disk, and does not count against the size limit.
//! - An idle server frees the space about ten seconds after a sixteenth of its data, and at least 4 MiB, was
//!   deleted.

mod lists;
mod preview;
pub(crate) mod read;

use std::sync::Arc;

use self::lists::Fate;
pub(crate) use self::lists::{History, StoredSize};
pub use self::preview::RetentionPreview;
use super::EndedJobs;
use super::removal::end_of;
use crate::job::{BadRecord, Job, JobState};
use crate::limits;
use crate::queue::admission::unique;
use crate::queue::command::Stored;
use crate::queue::dead_letter;
use crate::queue::effect::Ticket;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::{QueueDefaults, Retention, RetentionChange, RetentionView};
use crate::store::keys::{self, End, JobPosition, QueueNo};
use crate::time::Timestamp;

impl EndedJobs {
    /// Writes the retention of the queue to the store.
    pub(crate) fn save_retention(&self, no: QueueNo, fx: &mut EffectsBuilder) {
        fx.put_setting(keys::retention_key(no), &self.history.retention());
        if self.history.counts_steps() {
            fx.put(keys::counts_steps_key(no), bytes::Bytes::new());
        } else {
            fx.delete(keys::counts_steps_key(no));
        }
    }

    /// Restores the retention from its stored record.
    pub(crate) fn recover_retention(&mut self, value: &[u8]) -> Result<(), BadRecord> {
        let read = serde_json::from_slice(value);
        self.history.set_retention(read.map_err(|error| BadRecord::Damaged(error.to_string()))?);
        Ok(())
    }
}

impl Queue {
    /// Returns the retention of the queue, and the number and size of the jobs that it applies to.
    pub fn retention(&self) -> RetentionView {
        let (jobs, bytes) = self.ended.history.size();
        let (jobs, bytes) = (jobs + self.ended.archive.count(), bytes + self.ended.archive.bytes());
        let (finished_max, retention) = (self.record.finished_max, self.ended.history.retention());
        RetentionView { finished_max, retention, jobs, bytes }
    }

    /// Returns the number of ended jobs that are stored on disk, including the dead ones.
    pub fn stored_ended(&self) -> u64 {
        self.ended.stored() + self.ended.archive.count()
    }

    /// Returns a sequence number above those of all jobs in the history that have ended in `state`, or `None`
    /// if there are no such jobs. A [listing](crate::queue::read::newest_in_history) starts there.
    pub fn history_end(&self, state: JobState) -> Option<u64> {
        (self.ended.history.jobs(state) > 0).then_some(self.next_seq)
    }

    /// Whether the queue has yet to check its history for jobs that are due to be deleted.
    pub fn is_trimming_history(&self, now: Timestamp) -> bool {
        let checks = [self.ended.history.next_scan(Ticket::MAX), self.ended.archive.next_check(Ticket::MAX)];
        checks.into_iter().flatten().any(|at| at <= now)
    }

    pub(crate) fn change_retention(
        &mut self,
        now: Timestamp,
        change: &RetentionChange,
        fx: &mut EffectsBuilder,
    ) {
        let before = self.ended.history.retention();
        let retention = change.apply_to(before);
        // A vacant queue only has the defaults in memory, and they may still change.
        let confirms_defaults =
            self.is_vacant() && before != Retention::default() && change.changes_stored_jobs();
        if retention != before || confirms_defaults {
            self.ended.history.set_retention(retention);
            if retention.max_bytes != before.max_bytes {
                self.ended.history.set_counts_steps(retention.max_bytes.is_some());
            }
            self.ended.save_retention(self.record.no, fx);
            self.ended.history.wait_for(self.commits.current());
            self.ended.restart(now);
        }
        if let Some(finished_max) = change.new_finished_max() {
            self.record.finished_max = finished_max;
            self.ended.finished.set_max(finished_max);
            self.save_record(fx);
        }
    }

    /// Sets the settings that the queue begins with, now if it is vacant, and otherwise after a deletion.
    pub fn set_defaults(&mut self, defaults: QueueDefaults) {
        self.defaults = defaults;
        if self.is_vacant() {
            self.ended.history.set_retention(defaults.retention);
            self.ended.history.set_counts_steps(defaults.retention.max_bytes.is_some());
        }
    }

    /// Chooses the position of a job that finishes now, and counts the job as stored there. Returns `None` if
    /// no retention time applies to the job.
    #[inline]
    pub(crate) fn keep_finished(
        &mut self,
        now: Timestamp,
        job: &Job,
        state: JobState,
        fx: &mut EffectsBuilder,
    ) -> Option<JobPosition> {
        let output_ms = if job.has_output() { limits::OUTPUT_RETENTION_MS } else { 0 };
        let own_ms = unique::retention_ms(job, now).unwrap_or(0).max(output_ms);
        // A job that holds its unique key for longer than the queue's retention is stored by its own time.
        // In the history, the scans would have to skip it repeatedly.
        let place = if self.ended.history.retention().time_ms(state).is_some_and(|ms| ms >= own_ms.max(1))
            && own_retention_ms(job).is_none()
        {
            JobPosition::in_history(state, self.take_seq(fx))
        } else if own_ms > 0 {
            let until = now.plus_ms(own_ms.min(limits::DELAY_MS_MAX));
            JobPosition::Kept { until, seq: self.take_seq(fx) }
        } else {
            return None;
        };
        self.ended.add(place, job, self.steps.sizes.of(job), now);
        Some(place)
    }

    /// Stops counting an ended job that is stored at `place`, because it is deleted or retried.
    pub(crate) fn uncount_ended(&mut self, place: JobPosition, job: &Job) {
        self.ended.remove(place, job, self.steps.sizes.of(job));
    }

    /// Deletes the loaded jobs that are too old, or that exceed the size limit.
    pub(crate) fn trim_history(
        &mut self,
        now: Timestamp,
        found: Vec<Stored>,
        exhausted: bool,
        fx: &mut EffectsBuilder,
    ) {
        let Some(mut scan) = self.ended.history.take_scan() else { return };
        for Stored { place, in_chunk, job } in found {
            let Some((state, seq)) = place.as_history().filter(|(state, _)| scan.reads(*state)) else {
                continue;
            };
            if !self.is_stale_record(&job.id, place, in_chunk) {
                let ended_at = end_time(&job, now);
                let is_protected = self.is_protected(&job, state, ended_at, now);
                match self.ended.history.fate(&mut scan, state, ended_at, is_protected, now) {
                    Fate::NotDue => continue,
                    Fate::Skipped => {
                        self.ended.history.skip(state, StoredSize::of(&job, self.steps.sizes.of(&job)), now);
                    }
                    Fate::Deleted => self.delete_from_history(place, state, job, fx),
                }
            }
            self.ended.history.advance(state, seq);
        }
        self.ended.history.end_scan(&scan, exhausted, now);
    }

    fn delete_from_history(
        &mut self,
        place: JobPosition,
        state: JobState,
        job: Job,
        fx: &mut EffectsBuilder,
    ) {
        self.split_batch(fx);
        self.uncount_ended(place, &job);
        let end = if state == JobState::Dead { End::Deleted } else { end_of(state) };
        self.erase(place, &Arc::new(job), end, fx);
        self.ended.history.wait_for(self.commits.current());
    }

    /// Whether deleting a job now would break another guarantee. The job may have its own retention time,
    /// hold its unique key for a fixed time, block an ordered group, or be a dead letter that has yet to be
    /// forwarded.
    fn is_protected(&self, job: &Job, state: JobState, ended_at: Timestamp, now: Timestamp) -> bool {
        own_retention_ms(job).is_some_and(|ms| ended_at.plus_ms(ms) > now)
            || unique::held_ms(job, now).is_some_and(|ms| ms > 0)
            || state == JobState::Dead && (job.is_dead_lettered() || dead_letter::blocks_group(self, job))
    }
}

/// Returns when a job has ended, or `now` if its record does not say.
pub(crate) fn end_time(job: &Job, now: Timestamp) -> Timestamp {
    job.past.as_ref().and_then(|past| past.ended).map_or(now, |(_, at)| at)
}

pub(super) fn own_retention_ms(job: &Job) -> Option<u64> {
    job.options.as_ref()?.retention_ms
}

//! Owns the ended jobs of a queue. They are in the store by default (`archive`), for their own retention
//! (`kept`), or for the queue's retention or as dead jobs (`history`). The latest finished jobs without a
//! retention time are also in memory (`finished`).

pub(super) mod archive;
pub(super) mod ended_kinds;
pub(super) mod events;
pub(super) mod finished;
pub(super) mod history;
pub(super) mod hooks;
pub(super) mod kept;
pub(super) mod removal;
pub(super) mod workflow_ends;

use std::sync::Arc;

use self::archive::{Archive, ArchiveLimits};
use self::finished::{FinishedJobs, state_of};
use self::history::{History, StoredSize, end_time, own_retention_ms};
use self::hooks::Hooks;
use self::kept::KeptJobs;
use self::removal::end_of;
use super::command::Known;
use super::effect::{LoadFrom, Refusal, Reply, Ticket};
use super::machine::{EffectsBuilder, Queue};
use super::storage::commits::CommitProgress;
use super::storage::read_ids;
use crate::horizon::Hold;
use crate::id::{JobId, RequestId};
use crate::job::{BadRecord, Job, JobState, decode_job, record_bytes};
use crate::limits::FINISHED_MS_DEFAULT;
use crate::requests::{JobView, Retention, StateCounts};
use crate::store::keys::{End, JobPosition, QueueNo};
use crate::time::Timestamp;

/// The ended jobs of a queue. A stored job is counted only through [`add`](EndedJobs::add) and
/// [`remove`](EndedJobs::remove).
#[derive(Debug)]
pub(crate) struct EndedJobs {
    finished: FinishedJobs,
    pub(super) archive: Archive,
    kept: KeptJobs,
    history: History,
    last_dead: u64,
    pub(super) hooks: Hooks,
}

impl EndedJobs {
    pub(super) fn new(seed: u64, finished_max: u32) -> EndedJobs {
        let finished = FinishedJobs::new(seed, finished_max);
        let archive = Archive::new(seed);
        let (kept, history, hooks) = Default::default();
        EndedJobs { finished, archive, kept, history, last_dead: 0, hooks }
    }

    /// Counts a job that ends now and is stored at `place`. `step_bytes` is the size of its steps.
    pub(super) fn add(&mut self, place: JobPosition, job: &Job, step_bytes: u64, now: Timestamp) {
        match (place.as_history(), place) {
            (Some((state, _)), _) => self.history.add(state, StoredSize::of(job, step_bytes), now),
            (None, JobPosition::Kept { until, .. }) => self.kept.add(state_of(job), until, record_bytes(job)),
            (None, _) => {}
        }
        if let JobPosition::Dead { seq } = place {
            self.last_dead = seq;
        }
    }

    /// Stops counting the job at `place`, because it is deleted or retried.
    pub(super) fn remove(&mut self, place: JobPosition, job: &Job, step_bytes: u64) {
        match place.as_history() {
            Some((state, seq)) => self.history.remove(state, seq, StoredSize::of(job, step_bytes)),
            None => self.kept.remove(state_of(job), record_bytes(job)),
        }
    }

    /// Counts the `record` of a job that recovery has found at `place`.
    pub(super) fn recover(
        &mut self,
        place: JobPosition,
        record: &[u8],
        step_bytes: u64,
    ) -> Result<(), BadRecord> {
        match (place.as_history(), place) {
            (Some((state, _)), _) => {
                self.history.recover(state, StoredSize { record: record.len(), steps: step_bytes });
            }
            (None, JobPosition::Kept { until, .. }) => {
                self.kept.add(state_of(&decode_job(record)?), until, record.len());
            }
            (None, _) => {}
        }
        Ok(())
    }

    /// Makes the size limit of the retention include steps. Recovery calls this before it finds any job.
    pub(super) fn count_steps(&mut self) {
        self.history.set_counts_steps(true);
    }

    /// Schedules the first scan of the recovered jobs.
    pub(super) fn finish_recovery(&mut self, now: Timestamp) {
        self.archive.close_recovered();
        self.restart(now);
    }

    /// Checks all stored jobs against the retention again.
    fn restart(&mut self, now: Timestamp) {
        self.history.restart(now);
        self.archive.check_by(now);
    }

    /// Adds a finished job that has left its position to the archive, in the batch `ticket`. Returns `false`
    /// if the default retention does not apply to the job, or there is no room.
    #[inline]
    fn archive_job(
        &mut self,
        job: &Arc<Job>,
        now: Timestamp,
        ticket: Ticket,
        fx: &mut EffectsBuilder,
    ) -> bool {
        let state = state_of(job);
        let is_default = self.history.retention().time_ms(state).is_none() && own_retention_ms(job).is_none();
        let Some(at) = is_default.then(|| self.archive.add(job, state, now, fx)).flatten() else {
            return false;
        };
        self.finished.push_archived(Arc::clone(job), at, ticket);
        true
    }

    #[inline]
    fn archive_limits(&self) -> ArchiveLimits {
        let retention = self.history.retention();
        let history_bytes = retention.max_bytes.map_or(0, |_| self.history.size().1);
        ArchiveLimits { retention, history_bytes, is_held: self.history.is_held() }
    }

    /// Deletes the archived jobs that are too old or exceed a limit.
    #[inline]
    pub(super) fn trim_archive(
        &mut self,
        queue: QueueNo,
        now: Timestamp,
        commits: &CommitProgress,
        fx: &mut EffectsBuilder,
    ) {
        if self.archive.must_trim(|| self.archive_limits(), now, commits.durable())
            && let Some(last) = self.archive.trim(queue, self.archive_limits(), now, commits.current(), fx)
        {
            self.finished.unarchive(|at| at.page <= last && !self.archive.has(at));
            let ArchiveLimits { retention, is_held, .. } = self.archive_limits();
            // The time 0 keeps a job in memory.
            let time_ms = |job: &Job| {
                retention.time_ms(state_of(job)).filter(|ms| *ms > 0).unwrap_or(FINISHED_MS_DEFAULT)
            };
            self.finished.drop_expired(|job| !is_held && end_time(job, now).plus_ms(time_ms(job)) <= now);
        }
    }

    /// Lets the archived jobs of durable batches leave memory.
    #[inline]
    pub(super) fn drop_durable(&mut self, durable: Ticket) {
        self.finished.set_durable(durable);
    }

    /// Notes that a signal of a dead job now has `new` bytes instead of `old`.
    pub(super) fn resize_signal(&mut self, old: u64, new: u64) {
        self.history.count_signal(old, new);
    }

    /// Returns a finished job that is in memory, and still has all its details.
    pub(super) fn find(&self, id: &JobId) -> Option<&Arc<Job>> {
        self.finished.get(id)
    }

    /// Like [`find`](EndedJobs::find), and removes the job.
    pub(super) fn take(&mut self, id: &JobId) -> Option<Arc<Job>> {
        let (job, archived) = self.finished.remove(id)?;
        if let Some(at) = archived {
            self.archive.remove(at);
        }
        Some(job)
    }

    /// Drops the result that is kept for late waits.
    pub(super) fn forget_result(&mut self, id: &JobId) {
        self.finished.forget_result(id);
    }

    /// Drops the older results, and returns the ids of the other finished jobs in memory.
    pub(super) fn begin_purge(&mut self) -> impl Iterator<Item = JobId> {
        self.finished.clear_unlisted();
        self.finished.ids()
    }

    /// Returns the number of jobs in each final state.
    pub(super) fn counts(&self) -> StateCounts {
        let mut counts = self.finished.counts().clone();
        for (state, kept) in self.kept.by_state() {
            *counts.entry(*state).or_default() += kept;
        }
        for (state, archived) in self.archive.counts() {
            *counts.entry(state).or_default() += archived;
        }
        for state in Retention::STATES {
            if self.history.jobs(state) > 0 || matches!(state, JobState::Succeeded | JobState::Dead) {
                *counts.entry(state).or_default() += self.history.jobs(state);
            }
        }
        counts
    }

    /// Returns the number of stored jobs outside the archive, including the dead ones.
    pub(super) fn stored(&self) -> u64 {
        self.history.count() + self.kept.count()
    }

    /// Returns the size of the stored jobs that are not evictable, without their steps, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        let retained = self.archive.bytes() - self.archive.default_bytes(&self.history.retention());
        self.history.record_bytes() + self.kept.bytes() + retained
    }

    /// Returns when to look for stored jobs whose retention has ended.
    pub(super) fn next_scan(&self, durable: Ticket) -> Option<Timestamp> {
        let scans =
            [self.history.next_scan(durable), self.kept.next_scan(), self.archive.next_check(durable)];
        scans.into_iter().flatten().min()
    }

    /// Starts a scan if one is due, and returns the read from the store that the scan needs.
    pub(super) fn begin_scan(&mut self, now: Timestamp, durable: Ticket, limit: usize) -> Option<LoadFrom> {
        if self.kept.begin_scan(now) {
            return Some(LoadFrom::Kept { until: now, limit });
        }
        self.history.next_scan(durable).is_some_and(|at| at <= now).then(|| self.history.begin_scan(now))
    }
}

impl Queue {
    /// Suspends or resumes the deletions by age, and the expiry of waiting jobs. An expired job is never
    /// delivered.
    pub fn set_hold(&mut self, hold: Hold, now: Timestamp) {
        if std::mem::replace(&mut self.hold, hold) != hold {
            self.ended.kept.is_held = hold.is_on();
            self.ended.history.set_held(hold.is_on(), now);
            self.ended.archive.check_by(now);
        }
    }

    /// Returns the number of stored ended jobs whose retention has a time limit.
    pub fn ended_with_time_limit(&self) -> u64 {
        let has_limit = self.ended.history.retention().dead_ms.is_some();
        self.stored_ended() - if has_limit { 0 } else { self.dead_count() }
    }

    /// Moves a job that has just finished to the place for its retention, or else to the archive.
    #[inline]
    pub(super) fn place_finished(
        &mut self,
        now: Timestamp,
        from: JobPosition,
        job: &Arc<Job>,
        fx: &mut EffectsBuilder,
    ) {
        let state = state_of(job);
        self.ended.finished.forget_result(&job.id);
        match self.keep_finished(now, job, state, fx) {
            Some(place) => {
                self.remove_record(from, fx);
                self.write_at(place, job, fx);
                self.ids.add_stored(&job.id);
                self.unflushed.put(self.commits.current(), place, job.clone());
                fx.report_steps(job, false);
            }
            None => {
                self.erase(from, job, end_of(state), fx);
                if !self.ended.archive_job(job, now, self.commits.current(), fx) {
                    self.ended.finished.push(job.clone());
                }
            }
        }
    }

    /// Replies with a job once it has ended.
    pub(super) fn watch(
        &mut self,
        reply: RequestId,
        id: JobId,
        known: Known,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let view = self.view(&id).or_else(|| self.view_of(known.as_deref()?));
        // The store has only the outcome of an unlisted job, or still shows the job in its chunk.
        let may_be_unlisted = view
            .as_ref()
            .map_or(known.is_some(), |job| job.state == JobState::Succeeded && !job.has_details());
        let unlisted = may_be_unlisted.then(|| self.ended.finished.unlisted(&id)).flatten();
        let job =
            unlisted.map(|job| self.show(&job, JobState::Succeeded)).or(view).ok_or(Refusal::NoJob(id))?;
        if job.state.is_final() {
            fx.reply(reply, Reply::Job(Box::new(job)));
            return Ok(());
        }
        self.watchers.add(id, reply)
    }

    /// Returns a job from memory, or else from what was read from the store. A job whose details are no
    /// longer kept has its result for as long as a wait would return it.
    pub fn find(&self, id: &JobId, stored: &Known) -> Option<JobView> {
        let in_store = || self.view_of(stored.as_deref()?).or_else(|| self.view_of_unlisted(id));
        let mut job = self.view(id).or_else(in_store)?;
        if job.state == JobState::Succeeded && !job.has_details() {
            job.result = self.ended.finished.unlisted_result(id);
        }
        Some(job)
    }

    /// Returns the state of a job that has succeeded and is no longer listed. The store may not show its end
    /// yet.
    pub(crate) fn view_of_unlisted(&self, id: &JobId) -> Option<JobView> {
        self.ended.finished.unlisted(id)?;
        Some(self.show(&read_ids::of(*id, Some(End::Succeeded)), JobState::Succeeded))
    }

    /// Returns views of the finished jobs that are only in memory, newest first.
    pub fn finished(&self) -> impl Iterator<Item = JobView> {
        self.ended.finished.unarchived().map(|job| self.show(job, state_of(job)))
    }

    /// Returns the size of the finished jobs in memory, in bytes.
    pub fn finished_bytes(&self) -> usize {
        self.ended.finished.bytes()
    }

    /// Drops the oldest finished jobs from memory until at most `bytes` are left. Their ids are still checked
    /// for duplicates.
    pub fn trim_finished(&mut self, bytes: usize) {
        self.ended.finished.trim_to(bytes);
    }

    /// Returns the number of dead jobs.
    pub fn dead_count(&self) -> u64 {
        self.ended.history.jobs(JobState::Dead)
    }

    /// Returns the sequence number of the last job that has died since the server started. It never
    /// decreases.
    pub fn last_dead(&self) -> u64 {
        self.ended.last_dead
    }
}

/// Returns whether an id belongs to a finished job that is still in memory, but is no longer remembered.
fn is_id_expired(queue: &Queue, id: &JobId) -> bool {
    queue.ids.chosen_expired_by().is_some_and(|at| queue.ended.finished.has_ended_by(id, at))
}

/// Drops the finished jobs with these ids from memory if the ids have expired, so that new jobs can take
/// them.
#[inline]
pub(crate) fn free_expired_ids(queue: &mut Queue, ids: impl Iterator<Item = JobId>) {
    if queue.ids.chosen_expired_by().is_some_and(|at| queue.ended.finished.may_have_ended_by(at)) {
        for id in ids {
            if is_id_expired(queue, &id) {
                queue.ended.finished.remove(&id);
            }
        }
    }
}

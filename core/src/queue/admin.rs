//! Handles an operator's commands on individual jobs: retry, delete, mark as dead, and watch.

use std::sync::Arc;

use super::command::{Known, Stored};
use super::effect::{QueueOutput, Refusal, Reply};
use super::ended::finished::state_of;
use super::machine::{EffectsBuilder, Queue};
use super::waiting::window::WaitingJob;
use crate::id::{JobId, RequestId};
use crate::job::HEADER_SCHEDULE;
use crate::job::{Job, JobState};
use crate::store::keys::{End, JobPosition};
use crate::time::Now;
use crate::unique::UniqueKey;
use crate::wire::Verdict;

/// A job that is not running and has been removed from the queue's windows and counters.
pub(crate) struct RemovedJob {
    /// The position of the job's record. `None` for a finished job in memory or in the archive.
    pub(super) place: Option<JobPosition>,
    pub(super) job: Arc<Job>,
}

/// How long an AMQP consumer must have held a message before a retry or cancellation takes it away, in
/// milliseconds. A bulk operation therefore does not interrupt consumers that work normally.
pub(super) const HELD_MS_MIN: u64 = 60_000;

/// Whether a manual retry keeps or resets the job's attempt count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempts {
    Keep,
    /// The next attempt is attempt 1. The history of earlier attempts stays.
    Reset,
}

impl Queue {
    /// Returns the ready job in memory that has waited longest. The cost is linear in the number of jobs in
    /// memory.
    pub fn oldest_ready(&self) -> Option<crate::requests::JobView> {
        let oldest = self.ready.entries().min_by_key(|entry| entry.job.run_at)?;
        Some(self.show(&oldest.job, JobState::Ready))
    }

    pub(super) fn retry(
        &mut self,
        now: Now,
        reply: RequestId,
        id: JobId,
        known: Known,
        attempts: Attempts,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let state = self.state_in_store(&id, known.as_deref())?;
        match state {
            JobState::Running => return self.take_from_consumer(now, reply, id, fx),
            JobState::Succeeded => {
                return Err(Refusal::WrongState { id, state, advice: "enqueue a new job to run it again" });
            }
            JobState::Cancelled | JobState::Expired => {
                let (job, _) = self.job_anywhere(&id, &known)?;
                if job.membership().is_some() || job.has_steps() {
                    let advice =
                        "it had steps or was part of a workflow, so it cannot go on; enqueue a new job";
                    return Err(Refusal::WrongState { id, state, advice });
                }
            }
            _ => {}
        }
        let key = self.key_to_reacquire(now.wall, &id, known.as_deref())?;
        if state == JobState::Dead && self.job_anywhere(&id, &known)?.0.meta().run.is_closed {
            let advice = "its failure hook may undo its saved steps, so enqueue a new job; if the steps still \
                          hold once the hook has succeeded or was deleted, use `job retry --despite-hook`";
            return Err(Refusal::WrongState { id, state, advice });
        }
        let Some(taken) = self.remove_job(&id, known) else { return Err(no_details(id, state)) };
        let job = self.revive(now, taken, key, attempts, fx);
        fx.reply(reply, Reply::Job(Box::new(self.show(&job, JobState::Ready))));
        Ok(())
    }

    /// Returns a message that an AMQP consumer has held for some time to its queue. Unlike a worker, such a
    /// consumer cannot be asked to stop.
    fn take_from_consumer(
        &mut self,
        now: Now,
        reply: RequestId,
        id: JobId,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let refuse = |advice| Err(Refusal::WrongState { id, state: JobState::Running, advice });
        let Some(lease) = self.lease_of(&id).filter(|lease| lease.worker.is_amqp() && !lease.cancel) else {
            return refuse("cancel it first, or wait until it has ended");
        };
        if now.wall.since_ms(lease.started_at) < HELD_MS_MIN {
            return refuse("its consumer has had it for less than a minute; wait");
        }
        let view = self.show(&lease.job, JobState::Ready);
        self.dismiss_consumer(now, id, fx);
        fx.reply(reply, Reply::Job(Box::new(view)));
        Ok(())
    }

    /// Ends the lease of an AMQP consumer, for which a `CancelRun` means that its channel is closed.
    pub(super) fn dismiss_consumer(&mut self, now: Now, id: JobId, fx: &mut EffectsBuilder) {
        let Some((worker, token)) = self.lease_of(&id).map(|lease| (lease.worker, lease.token)) else {
            return;
        };
        fx.now(QueueOutput::CancelRun { worker, id, token });
        fx.now(QueueOutput::LeaseEnded { worker, id, token });
        self.end_attempt(now, &id, Verdict::Released, fx);
    }

    pub(super) fn delete(
        &mut self,
        reply: RequestId,
        id: JobId,
        known: Known,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let state = self.state_in_store(&id, known.as_deref())?;
        if state == JobState::Running {
            return Err(Refusal::WrongState {
                id,
                state,
                advice: "cancel it first, or wait until it has ended",
            });
        }
        let Some(taken) = self.remove_job(&id, known) else { return Err(no_details(id, state)) };
        self.delete_removed(&taken, fx);
        fx.reply(reply, Reply::Done(1));
        Ok(())
    }

    /// Deletes the record of a removed job, and answers the requests that wait for the job to end.
    pub(super) fn delete_removed(&mut self, taken: &RemovedJob, fx: &mut EffectsBuilder) {
        let id = taken.job.id;
        self.return_key(&taken.job, fx);
        self.ended.forget_result(&id);
        report_deleted_run(&taken.job, fx);
        match taken.place {
            Some(place) => self.erase(place, &taken.job, End::Deleted, fx),
            None => {
                self.remember(&taken.job, End::Deleted, None, fx);
            }
        }
        for request in self.watchers.take(&id) {
            fx.reply(request, Reply::Refused(Refusal::NoJob(id)));
        }
    }

    pub(super) fn mark_waiting_dead(
        &mut self,
        now: Now,
        reply: RequestId,
        id: JobId,
        known: Known,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let state = self.state_in_store(&id, known.as_deref())?;
        if !matches!(state, JobState::Scheduled | JobState::Retrying) {
            return Err(Refusal::WrongState {
                id,
                state,
                advice: "only a scheduled or retrying job can be marked as dead",
            });
        }
        let Some(RemovedJob { place: Some(place), job }) = self.remove_job(&id, known) else {
            return Err(Refusal::NoJob(id));
        };
        let job = self.mark_dead(now, place, job, "marked as dead on request".to_owned(), fx);
        fx.reply(reply, Reply::Job(Box::new(self.show(&job, JobState::Dead))));
        Ok(())
    }

    pub(super) fn retry_dead(
        &mut self,
        now: Now,
        reply: RequestId,
        dead: Vec<Stored>,
        attempts: Attempts,
        fx: &mut EffectsBuilder,
    ) {
        let mut count = 0;
        for stored in dead.into_iter().filter(|stored| !stored.job.meta().run.is_closed) {
            self.split_batch(fx);
            // A job stays dead if another job has taken its unique key in the meantime.
            let Ok(key) = self.key_to_reacquire(now.wall, &stored.job.id, Some(&stored)) else { continue };
            if let Some(taken) = self.take_dead(stored) {
                self.revive(now, taken, key, attempts, fx);
                count += 1;
            }
        }
        fx.reply(reply, Reply::Done(count));
    }

    pub(super) fn delete_dead(&mut self, reply: RequestId, dead: Vec<Stored>, fx: &mut EffectsBuilder) {
        let mut count = 0;
        for stored in dead {
            self.split_batch(fx);
            if let Some(RemovedJob { place: Some(place), job }) = self.take_dead(stored) {
                self.erase(place, &job, End::Deleted, fx);
                report_deleted_run(&job, fx);
                count += 1;
            }
        }
        fx.reply(reply, Reply::Done(count));
    }

    /// Returns the state of a job. If the job is not in memory, the state comes from `known`, the record that
    /// the caller read from the store.
    pub(super) fn state_in_store(&self, id: &JobId, known: Option<&Stored>) -> Result<JobState, Refusal> {
        let from_memory = self.in_memory(id).map(|(_, state)| state);
        let from_store = || self.view_of(known.filter(|stored| stored.job.id == *id)?).map(|view| view.state);
        from_memory.or_else(from_store).ok_or(Refusal::NoJob(*id))
    }

    /// Removes a job that is not running from memory and from the counters. Its record stays in the store.
    pub(super) fn remove_job(&mut self, id: &JobId, known: Known) -> Option<RemovedJob> {
        if self.slots.contains_key(id) {
            return self
                .take_waiting(id)
                .map(|entry| RemovedJob { place: Some(entry.place), job: entry.job });
        }
        if let Some(job) = self.ended.take(id) {
            return Some(RemovedJob { place: None, job });
        }
        if let Some(at) = known.as_ref().and_then(|stored| stored.place.as_archived()) {
            let job = Arc::new(known.filter(|stored| stored.job.id == *id)?.job);
            return self.ended.archive.remove(at).then_some(RemovedJob { place: None, job });
        }
        let (place, job) = self.find_stored(id, known)?;
        if place.as_ended().is_some() {
            return None;
        }
        self.remove_stored(place, &job).then_some(RemovedJob { place: Some(place), job })
    }

    /// Updates the counters for the removal of a job that is on disk and not in memory. Returns `false` if no
    /// such job is counted at `place`, which means that the caller's read was stale.
    fn remove_stored(&mut self, place: JobPosition, job: &Job) -> bool {
        match place {
            JobPosition::Ready { .. } | JobPosition::Grouped { .. } => {
                let is_stored = self.ready.remove_cold(place);
                if is_stored {
                    self.ready.count_out(job);
                }
                is_stored
            }
            JobPosition::Timer { run_at, seq } => {
                let is_stored = self.timers.remove_cold((run_at, seq));
                if is_stored {
                    self.timers.uncount_retry(place, job);
                    self.timers.count_out(job);
                }
                is_stored
            }
            JobPosition::Dead { .. } | JobPosition::Kept { .. } => {
                self.uncount_ended(place, job);
                true
            }
        }
    }

    /// Removes a dead job from the counters during a bulk retry or delete. Returns `None` if the job is no
    /// longer dead.
    fn take_dead(&mut self, stored: Stored) -> Option<RemovedJob> {
        let is_dead = matches!(stored.place, JobPosition::Dead { .. });
        if !is_dead || self.is_stale_record(&stored.job.id, stored.place, stored.in_chunk) {
            return None;
        }
        self.uncount_ended(stored.place, &stored.job);
        Some(RemovedJob { place: Some(stored.place), job: Arc::new(stored.job) })
    }

    /// Makes a job ready immediately, and ensures that it has at least one attempt left.
    pub(super) fn revive(
        &mut self,
        now: Now,
        taken: RemovedJob,
        key: Option<UniqueKey>,
        attempts: Attempts,
        fx: &mut EffectsBuilder,
    ) -> Arc<Job> {
        self.report_retried(taken.place, &taken.job, fx);
        let mut job = Arc::unwrap_or_clone(taken.job);
        job.run_at = now.wall;
        crate::output::stored::forget_erased(&mut job);
        if let Some(past) = job.past.as_mut().filter(|_| attempts == Attempts::Reset) {
            past.attempts = 0;
        }
        if job.attempts() >= job.max_attempts() {
            let attempts = job.attempts();
            job.options.get_or_insert_with(Box::default).max_attempts = Some(attempts + 1);
        }
        let (run, has_ended) = (&job.meta().run, job.past.as_ref().is_some_and(|it| it.ended.is_some()));
        if has_ended && (run.throttles > 0 || run.is_failed_task) {
            // A handler that has given up after many throttles would otherwise give up at the next one.
            let run = &mut *job.meta_mut().run;
            (run.throttles, run.is_failed_task) = (0, false);
        }
        let was_cancelled =
            matches!(job.past.as_ref().and_then(|it| it.ended), Some((JobState::Cancelled, _)));
        if was_cancelled && job.meta().run.skips_hook {
            job.meta_mut().run.skips_hook = false;
        }
        // A closed job is still woken to compensate.
        if job.meta().run.is_closed {
            job.meta_mut().run.is_closed = false;
        }
        if let Some(options) = &mut job.options
            && options.expires_at.is_some_and(|at| at <= now.wall)
        {
            options.expires_at = None;
        }
        if let Some(past) = &mut job.past {
            past.crashes = 0;
            past.ended = None;
            past.result = None;
            past.reason.clear();
        }
        if let Some(place) = taken.place.filter(|place| self.ready.groups().keeps_place(*place, &job)) {
            let job = Arc::new(job);
            self.make_ready_again(place, job.clone(), fx);
            return job;
        }
        if let Some(place) = taken.place {
            self.remove_record(place, fx);
        }
        // A dead job that blocks its ordered group goes back to the front of that group.
        let before = self.ready.unblock_group(&job);
        let place = before.unwrap_or_else(|| self.ready_place(&job, fx));
        self.write_at(place, &job, fx);
        let job = Arc::new(job);
        if before.is_some() {
            self.unflushed.recall(&job.id);
            self.requeue(WaitingJob { place, job: job.clone(), ticket: self.commits.current() }, fx);
        } else {
            self.make_room(place);
            self.admit(place, job.clone());
        }
        key.into_iter().for_each(|key| self.take_key(key, job.id, fx));
        job
    }
}

fn report_deleted_run(job: &Job, fx: &mut EffectsBuilder) {
    if job.meta().header(HEADER_SCHEDULE).is_some() {
        fx.now(QueueOutput::RunDeleted(job.id));
    }
}

/// Returns the error for a job that has no stored record, because the job has ended or never existed.
fn no_details(id: JobId, state: JobState) -> Refusal {
    match state.is_final() {
        true => Refusal::WrongState { id, state, advice: "it has ended, and its details are no longer kept" },
        false => Refusal::NoJob(id),
    }
}

/// Returns the state of a job whose record is at `place`.
pub(super) fn state_of_stored(place: JobPosition, job: &Job) -> JobState {
    match place {
        JobPosition::Ready { .. } | JobPosition::Grouped { .. } => JobState::Ready,
        JobPosition::Timer { .. } if job.awaits_retry() => JobState::Retrying,
        JobPosition::Timer { .. } => JobState::Scheduled,
        JobPosition::Dead { .. } => JobState::Dead,
        JobPosition::Kept { .. } => state_of(job),
    }
}

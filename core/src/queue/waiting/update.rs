//! Changes the priority, start time, payload or maximum number of attempts of a waiting or dead job.
//!
//! Updates and deliveries are commands of the same queue, so they never overlap. An update either finds the
//! job waiting and changes it, or finds it running and is refused.
//!
//! - A ready job moves behind the other ready jobs of its new priority.
//! - A start time after the job's expiry is refused, and so is `max_attempts` for a Faktory job.
//! - A group that equals the value in the payload follows the new payload. AMQP properties do not change, and
//!   a repeated enqueue with the `Idempotency-Key` and the old payload is refused.
//! - In an ordered group, a job keeps its position. If it gets a future start time and has never failed or
//!   been snoozed, it joins the end of the group when it is due.

use std::sync::Arc;

use super::window::WaitingJob;
use crate::id::{JobId, RequestId};
use crate::job::{Job, JobState};
use crate::limits;
use crate::queue::admin::RemovedJob;
use crate::queue::admission::length::Length;
use crate::queue::command::Known;
use crate::queue::effect::{Refusal, Reply};
use crate::queue::groups::retry_at;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::JobUpdate;
use crate::store::keys::JobPosition;
use crate::time::Timestamp;

impl Queue {
    #[expect(clippy::too_many_arguments, reason = "five of them are the fields of `Command::Update`")]
    pub(crate) fn update(
        &mut self,
        now: Timestamp,
        reply: RequestId,
        id: JobId,
        known: Known,
        update: &JobUpdate,
        only_unstarted: bool,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        update.validate(now).map_err(|error| Refusal::BadJob { index: 0, reason: error.0 })?;
        let (old, state) = self.job_anywhere(&id, &known)?;
        // A job on disk is marked as expired only when it is loaded.
        let waits = state != JobState::Running && !state.is_final();
        let state = if waits && old.is_expired(now) { JobState::Expired } else { state };
        let refuse = |advice| Refusal::WrongState { id, state, advice };
        if !state.can_be_corrected() {
            return Err(refuse("only a waiting or dead job can be updated"));
        }
        if state == JobState::Dead && update.run_at.is_some() {
            return Err(refuse("it has no start time; retry it to run it again"));
        }
        if only_unstarted && old.past.as_ref().is_some_and(|past| !past.history.is_empty()) {
            return Err(refuse(
                "a worker has already received it, so only an operator or an admin can update it",
            ));
        }
        let job = updated(now, old, update, self.group_by()).map_err(refuse)?;
        if waits {
            self.check_length(Length::growth(&old.payload, &job.payload))?;
        }
        if job.group().is_some() && job.group() != old.group() && !self.ready.groups().has_room() {
            return Err(Refusal::TooManyGroups(limits::GROUPS_MAX));
        }
        let Some(RemovedJob { place: Some(place), job: old }) = self.remove_job(&id, known) else {
            return Err(Refusal::NoJob(id));
        };
        let is_delayed = update.run_at.is_some() && job.run_at > now;
        let (job, state) = self.put_back(now, place, &old, job, is_delayed, fx);
        // Otherwise a crash could restore the old job after a worker has started the changed one.
        self.commits.hold_deliveries();
        fx.reply(reply, Reply::Job(Box::new(self.show(&job, state))));
        Ok(())
    }

    /// Stores the changed job, which was removed from `place`. `is_delayed` is true if the update has set a
    /// start time in the future. Returns the job and its state.
    pub(crate) fn put_back(
        &mut self,
        now: Timestamp,
        place: JobPosition,
        old: &Job,
        mut job: Job,
        is_delayed: bool,
        fx: &mut EffectsBuilder,
    ) -> (Arc<Job>, JobState) {
        if let JobPosition::Dead { .. } = place {
            return (self.put_back_dead(now, place, old, job, fx), JobState::Dead);
        }
        let is_timer = matches!(place, JobPosition::Timer { .. });
        let has_same_group = job.group() == old.group();
        let has_same_order = has_same_group && (job.priority, job.run_at) == (old.priority, old.run_at);
        // An ordered group ignores priorities, and its first job keeps its position while it waits for a
        // retry.
        let is_ordered = has_same_group && self.ready.groups().keeps_place(place, &job);
        let stays =
            if is_ordered { !is_delayed || retry_at(&job) > now } else { has_same_order && !is_timer };
        if stays {
            let job = Arc::new(job);
            self.make_ready_again(place, Arc::clone(&job), fx);
            return (job, JobState::Ready);
        }
        if is_delayed || retry_at(&job) > now || is_timer && (job.run_at > now || has_same_order) {
            let waiting = if job.awaits_retry() { JobState::Retrying } else { JobState::Scheduled };
            let state = if job.run_at > now { waiting } else { JobState::Ready };
            let job = Arc::new(job);
            self.move_to_timer(place, Arc::clone(&job), fx);
            return (job, state);
        }
        job.run_at = now;
        let job = Arc::new(job);
        self.join_group(WaitingJob { place, job: Arc::clone(&job), ticket: self.commits.current() }, fx);
        (job, JobState::Ready)
    }

    /// Stores a changed dead job at a new position, so that earlier reads of its record are seen to be stale.
    /// It goes on blocking its ordered group.
    fn put_back_dead(
        &mut self,
        now: Timestamp,
        from: JobPosition,
        old: &Job,
        job: Job,
        fx: &mut EffectsBuilder,
    ) -> Arc<Job> {
        if job.group() != old.group() {
            self.ready.unblock_group(old);
        }
        let (place, job) = (JobPosition::Dead { seq: self.take_seq(fx) }, Arc::new(job));
        self.remove_record(from, fx);
        self.write_at(place, &job, fx);
        self.ended.add(place, &job, self.steps.sizes.of(&job), now);
        self.unflushed.put(self.commits.current(), place, Arc::clone(&job));
        job
    }
}

/// Returns the changed job, or the reason why this job cannot be changed in this way.
fn updated(
    now: Timestamp,
    old: &Job,
    update: &JobUpdate,
    group_by: Option<&str>,
) -> Result<Job, &'static str> {
    let mut job = old.clone();
    job.priority = update.priority.unwrap_or(old.priority);
    // A job that is already due and stays due keeps its time, and so its position.
    if let Some(due) = update.run_at.map(|at| at.after(now)).filter(|due| old.run_at.max(*due) > now) {
        if old.is_expired(due) {
            return Err("it would expire before the new start time");
        }
        job.run_at = due;
    }
    if let Some(max_attempts) = update.max_attempts {
        if max_attempts <= old.attempts() {
            return Err("max_attempts must be greater than the number of attempts that it has used");
        }
        job.set_max_attempts(max_attempts);
    }
    let Some(payload) = &update.payload else { return Ok(job) };
    // Handlers, AMQP properties and Faktory's fields all depend on the type of the payload.
    if payload.mime() != old.payload.mime() {
        return Err("the new payload must have the same content type as the current one");
    }
    job.payload.data = payload.data.clone();
    if job.unique_key() != old.unique_key() {
        return Err("the new payload would change its unique key; cancel it and enqueue a new job");
    }
    if let Some(path) = group_by
        && old.group() == old.payload.group_at(path).as_deref()
    {
        job.options.get_or_insert_default().set_group(payload.group_at(path));
    }
    Ok(job)
}

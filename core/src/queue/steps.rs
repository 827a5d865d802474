//! Saves the steps of running jobs, and suspends jobs.
//!
//! Waits and [signals](self::signals) are commands of the same queue, so they never overlap and no wake-up
//! is lost. A suspended job is an ordinary delayed job whose start time is the deadline.

pub(super) mod budget_waits;
pub(super) mod output;
pub(super) mod signals;
pub(super) mod step_records;

mod waits;

use std::sync::Arc;

use self::signals::{NewSignal, SignalTarget};
use self::step_records::Records;
use super::JobWarning;
use super::admission::shortage::{Deliverable, Shortage};
use super::command::Known;
use super::effect::{QueueOutput, Refusal, Reply};
use super::ended::hooks;
use super::machine::{EffectsBuilder, Queue};
use super::running::leases::Lease;
use crate::id::{JobId, RequestId};
use crate::job::{Job, JobState, OnCancel, Payload, Stepping};
use crate::requests::ops::StepSaved;
use crate::requests::{Forgotten, StepKind, StepState};
use crate::step::{NOT_RUNNING, StepAction, StepCommand, StepOptions, StepRecord, StoredSteps, names};
use crate::time::{Now, Timestamp};
use crate::wire::{Token, Verdict};

/// How long a parent waits before it tries again to add children for which there was no room.
const PARENT_DELAY_MS: u64 = 5_000;
/// How long a job waits after an outdated worker has had it, so that this worker does not run it in a loop.
const WITHDRAWN_DELAY_MS: u64 = 10_000;

impl Queue {
    pub(super) fn step(
        &mut self,
        now: Now,
        reply: RequestId,
        id: JobId,
        known: Known,
        step: StepCommand,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let StepCommand { name, action, stored, options, has_room, receipt, has_receipt } = step;
        let answer = match action {
            StepAction::Save(token, value) => {
                let records = self.begin_step(id, token, stored, options.not_before, fx)?;
                self.save(now, &records, &name, value, &options, fx)
            }
            StepAction::Wait(token, waits) => {
                let records = self.begin_step(id, token, stored, options.not_before, fx)?;
                self.wait(now, &records, &waits, &options, fx)
            }
            StepAction::Emit(call) => {
                self.emit(&self.records_of(self.leased(id, call.lease.token)?, stored), call, has_room, fx);
                Reply::Done(1)
            }
            StepAction::LateCall => Reply::Done(self.wake_for_late_call(now, id, known, &name, fx)?.into()),
            StepAction::Reopen => Reply::Done(hooks::reopen(self, now, id, known, fx)?.into()),
            StepAction::ReleaseHook => Reply::Done(hooks::release(self, now, id, known, fx)?.into()),
            StepAction::Withdraw(token, reason) => self.withdraw(now, id, token, reason, fx)?,
            StepAction::AwaitRoom { .. } if self.lease_no(&id).is_none() => Reply::Done(NOT_RUNNING),
            StepAction::AwaitRoom { bytes } => {
                self.delay_without_room(now, id, bytes, fx).unwrap_or(Reply::Done(1))
            }
            StepAction::Attach(token) => self.attach(now, id, token, fx)?,
            StepAction::WakeOnCancel(token) => {
                self.check_can_compensate(id, token)?;
                self.wake_on_cancel(now, id, fx)
            }
            action @ (StepAction::Signal { .. } | StepAction::Append(_)) => {
                let signal = NewSignal { name, action, stored, options, receipt, has_receipt };
                Reply::Done(signal.store(self, now, id, known, fx)?)
            }
            StepAction::Replace(value) => {
                let records = self.records_for_signal(&id, &known, stored)?;
                self.replace_signal(&known, &records, &name, value, fx)?
            }
            StepAction::BeginDraw(token) => {
                let job = self.leased(id, token)?;
                let records = self.records_of(job, stored);
                let claimant = self.steps.claimant(job, &records, &name);
                self.delete_step(&records, &name, StepKind::Wait, fx);
                Reply::Claimant(Box::new(claimant))
            }
            StepAction::EndBudgetWait(value) => {
                let records = self.records_for_signal(&id, &known, stored)?;
                let target = SignalTarget { known, records: &records, name: &name };
                Reply::Presence(self.end_budget_wait(now, target, value, fx)?)
            }
            StepAction::Reset(kind) => {
                let records = self.records_for_signal(&id, &known, stored)?;
                self.reset_step(now, known, &records, &name, kind, fx)?
            }
        };
        fx.reply(reply, answer);
        Ok(())
    }

    /// Ends a run without using an attempt. A job that must not run twice becomes dead instead.
    fn withdraw(
        &mut self,
        now: Now,
        id: JobId,
        token: Token,
        reason: String,
        fx: &mut EffectsBuilder,
    ) -> Result<Reply, Refusal> {
        if self.leased(id, token)?.runs_at_most_once() {
            return Ok(self.interrupt(now, id, Verdict::Dead { error: reason }, fx));
        }
        self.forget_wait(&id, fx);
        self.explain_delay(&id, token, reason);
        Ok(self.interrupt(now, id, Verdict::Snooze { ms: WITHDRAWN_DELAY_MS }, fx))
    }

    fn attach(
        &mut self,
        now: Now,
        id: JobId,
        token: Token,
        fx: &mut EffectsBuilder,
    ) -> Result<Reply, Refusal> {
        let job = self.show(self.leased(id, token)?, JobState::Running);
        self.mark_running(&id, fx);
        let stop = self.yield_to_cancellation(now, id, fx);
        Ok(stop.or_else(|| self.delay_without_room(now, id, 0, fx)).unwrap_or(Reply::Job(Box::new(job))))
    }

    /// Checks the lease for a step or wait. If the job's workflow node received signals before the job was
    /// enqueued, this also moves them from the job's header to records of their own.
    fn begin_step(
        &mut self,
        id: JobId,
        token: Token,
        stored: StoredSteps,
        not_before: Option<Timestamp>,
        fx: &mut EffectsBuilder,
    ) -> Result<Records, Refusal> {
        let job = self.leased(id, token)?;
        let records = Records { not_before, ..self.records_of(job, stored) };
        let chooses_order = not_before.is_some() && !job.meta().run.has_step_order;
        let early = job.meta().run.early_signals.as_deref().into_iter().flatten();
        let early: Vec<_> =
            early.map(|(name, value)| (name.clone(), Payload::json(value.get().to_owned()))).collect();
        if chooses_order || !early.is_empty() {
            self.change_running(&id, fx, |job| {
                let run = &mut *job.meta_mut().run;
                run.set_active();
                run.early_signals = None;
                run.has_step_order |= chooses_order;
            });
        }
        let mut at = records.owner.enqueued_at;
        for (name, value) in early.into_iter().rev() {
            // The early signals keep their order, and come before all signals that were sent to the job
            // itself.
            at = Timestamp(at.0.saturating_sub(1));
            self.put_step(&records, &name, StepRecord::new(StepState::Signalled, Some(value), at), fx);
        }
        Ok(records)
    }

    fn save(
        &mut self,
        now: Now,
        records: &Records,
        name: &str,
        value: Payload,
        options: &StepOptions,
        fx: &mut EffectsBuilder,
    ) -> Reply {
        let (id, old) = (records.owner.job, self.steps.find_step(records, name, StepKind::Step));
        if self.shortage.current() != Shortage::None {
            self.note_step(&id, value.data.len() as u64);
        }
        self.mark_running(&id, fx);
        // A resent request must not delete a signal that has arrived since.
        let unchanged_since = old.as_ref().filter(|old| old.value.as_ref() == Some(&value)).map(|old| old.at);
        let forgotten = options.forget.as_ref().filter(|_| unchanged_since.is_none());
        // A new step or a new turn of a loop is progress. A new value for a saved step is not, because the
        // value may merely count the attempts.
        if old.is_none() || forgotten.is_some() {
            self.count_progress(&id, options.keep_attempts, fx);
        }
        for (name, kind) in forgotten.into_iter().flat_map(Forgotten::names) {
            if kind == StepKind::Wait {
                self.count_in_series(now, records, name, fx);
            }
            self.delete_step(records, name, kind, fx);
        }
        for name in options.abandon.iter().filter(|_| forgotten.is_some()) {
            self.abandon_wait(records, name, fx);
        }
        // The next turn of a loop uses the same names, and would wait for late calls at each suspension.
        if forgotten.is_some()
            && self.lease_of(&id).is_some_and(|lease| lease.job.meta().run.late_calls.is_some())
        {
            self.change_running(&id, fx, |job| job.meta_mut().run.late_calls = None);
        }
        // A resent request must not change the time of the step, because the worker may have used the time
        // from the first response.
        let kept = unchanged_since.filter(|at| records.not_before.is_some_and(|earliest| earliest <= *at));
        let at = kept.unwrap_or_else(|| self.steps.time_of_save(records, now.wall));
        if let Some(series) = &options.close {
            self.put_step(records, &names::closed(series), StepRecord::new(StepState::Saved, None, at), fx);
        }
        self.change_output(records, fx, |head, run| head.save(run, name, &value));
        self.put_step(records, name, StepRecord::new(StepState::Saved, Some(value), at), fx);
        // The worker ends the run, because only it knows whether other steps are still running.
        let cancelled = self.is_cancel_requested(&id);
        let has_expired = |lease: &Lease| lease.job.is_expired(now.wall) && lease.job.meta().keep_expiry;
        let expired = !cancelled && self.lease_of(&id).is_some_and(has_expired);
        let saved = StepSaved { count: 1, cancelled, expired, at: records.not_before.map(|_| at) };
        self.release_without_room(now, id, fx).unwrap_or(Reply::Saved(saved))
    }

    /// Records that a job has made progress: the running attempt becomes attempt 1, and the expiry is
    /// removed. The job can opt out of each change.
    fn count_progress(&mut self, id: &JobId, keeps_attempts: bool, fx: &mut EffectsBuilder) {
        self.remove_expiry(id, fx);
        let Some(no) = self.lease_no(id).filter(|_| !keeps_attempts) else { return };
        let lease = self.leases.get_mut(no);
        if lease.attempt > 1 || lease.job.past.as_ref().is_some_and(|past| past.crashes > 0) {
            lease.attempt = 1;
            lease.save(self.record.no, fx);
            self.change_running(id, fx, reset_failures);
        }
    }

    fn remove_expiry(&mut self, id: &JobId, fx: &mut EffectsBuilder) {
        if self
            .lease_of(id)
            .is_some_and(|lease| lease.job.expires_at().is_some() && !lease.job.meta().keep_expiry)
        {
            self.warnings.insert(JobWarning::ExpiryRemoved, *id);
            self.change_running(id, fx, |job| job.options.get_or_insert_default().expires_at = None);
        }
    }

    fn check_can_compensate(&self, id: JobId, token: Token) -> Result<(), Refusal> {
        let advice = "a job with `rerun` cannot compensate, because the next job would not wait for that; \
                      run these jobs in an ordered group instead";
        let refusal = Refusal::WrongState { id, state: JobState::Running, advice };
        if self.leased(id, token)?.rerun_key().is_some() { Err(refusal) } else { Ok(()) }
    }

    fn wake_on_cancel(&mut self, now: Now, id: JobId, fx: &mut EffectsBuilder) -> Reply {
        // A job that was cancelled before this request will not be woken to compensate, so it must not begin
        // its steps.
        if self.lease_of(&id).is_some_and(|lease| lease.cancel) {
            return self.interrupt(now, id, Verdict::Released, fx);
        }
        if self.lease_of(&id).is_some_and(|lease| lease.job.on_cancel().is_none()) {
            self.change_running(&id, fx, |job| {
                let options = job.options.get_or_insert_default();
                options.meta.run.set_active();
                options.meta.run.on_cancel = Some(OnCancel::Wake);
            });
        }
        if let Some(lease) = self.lease_of(&id).filter(|lease| lease.job.on_cancel() == Some(OnCancel::Woken))
        {
            // The caller goes on to look for the job's children.
            return Reply::Job(Box::new(self.show(&lease.job, JobState::Running)));
        }
        self.yield_to_cancellation(now, id, fx).unwrap_or(Reply::Done(1))
    }

    /// Ends the run of a job that was cancelled meanwhile. Returns the reply that stops its handler.
    fn yield_to_cancellation(&mut self, now: Now, id: JobId, fx: &mut EffectsBuilder) -> Option<Reply> {
        self.is_cancel_requested(&id).then(|| self.interrupt(now, id, Verdict::Released, fx))
    }

    fn is_cancel_requested(&self, id: &JobId) -> bool {
        self.lease_of(id).is_some_and(Lease::must_compensate)
    }

    /// Makes a running job ready again without using an attempt, if the store has no room for its progress.
    /// Returns the reply that stops its handler.
    fn release_without_room(&mut self, now: Now, id: JobId, fx: &mut EffectsBuilder) -> Option<Reply> {
        let lease = self.lease_of(&id).filter(|_| self.deliverable() != Deliverable::All)?;
        let job = Arc::clone(&lease.job);
        (!self.lets_continue(&job)).then(|| self.interrupt(now, id, Verdict::Released, fx))
    }

    /// Delays a parent without using an attempt, if the store has no room for its children. The parent has
    /// stored nothing, so the other jobs keep running, and the children that were already accepted can free
    /// space. Returns the reply that stops its handler.
    fn delay_without_room(
        &mut self,
        now: Now,
        id: JobId,
        bytes: u64,
        fx: &mut EffectsBuilder,
    ) -> Option<Reply> {
        let step_bytes = self.steps.sizes.of(&self.lease_of(&id)?.job);
        let verdict = Verdict::Snooze { ms: PARENT_DELAY_MS };
        (!self.admits_children(step_bytes, bytes)).then(|| self.interrupt(now, id, verdict, fx))
    }

    /// Ends the run of a job with `verdict`, and returns the reply that stops its handler.
    fn interrupt(&mut self, now: Now, id: JobId, verdict: Verdict, fx: &mut EffectsBuilder) -> Reply {
        if let Some(lease) = self.lease_of(&id) {
            fx.now(QueueOutput::LeaseEnded { worker: lease.worker, id, token: lease.token });
        }
        self.end_attempt(now, &id, verdict, fx);
        Reply::Refused(Refusal::StaleLease(id))
    }

    fn leased(&self, id: JobId, token: Token) -> Result<&Job, Refusal> {
        let lease = self.lease_of(&id).filter(|lease| lease.token == token);
        lease.map(|lease| &*lease.job).ok_or(Refusal::StaleLease(id))
    }

    /// Changes a running job and its record.
    pub(super) fn change_running(
        &mut self,
        id: &JobId,
        fx: &mut EffectsBuilder,
        change: impl FnOnce(&mut Job),
    ) {
        let Some(lease) = self.lease_no(id).map(|no| self.leases.get_mut(no)) else { return };
        change(Arc::make_mut(&mut lease.job));
        let (place, job) = (lease.place, Arc::clone(&lease.job));
        self.rewrite(place, &job, fx);
    }

    /// Marks a running job as one that has steps and is not suspended.
    pub(super) fn mark_running(&mut self, id: &JobId, fx: &mut EffectsBuilder) {
        let state = self.lease_of(id).and_then(|lease| lease.job.meta().run.steps.as_ref());
        if state != Some(&Stepping::Active) {
            self.change_running(id, fx, |job| job.meta_mut().run.set_active());
        }
    }

    /// Removes the name of an earlier wait from a job that is snoozed, which would otherwise count as
    /// suspended on that name.
    pub(super) fn forget_wait(&mut self, id: &JobId, fx: &mut EffectsBuilder) {
        if self.lease_of(id).is_some_and(|lease| lease.job.has_steps()) {
            self.mark_running(id, fx);
        }
    }
}

/// Resets the attempts and crashes of a job that has made progress, so that its earlier failures do not count
/// against its remaining steps.
fn reset_failures(job: &mut Job) {
    if let Some(past) = &mut job.past {
        (past.attempts, past.crashes) = (0, 0);
    }
}

//! Stores the signals for jobs, wakes the jobs that wait for them, and lets an operator correct steps.

use std::sync::Arc;

use windlass_protocol::budget::WAIT_PREFIX;

use super::step_records::Records;
use crate::id::JobId;
use crate::job::{Job, JobState, OnCancel, Payload};
use crate::limits;
use crate::queue::admin::{Attempts, RemovedJob};
use crate::queue::command::Known;
use crate::queue::effect::{Refusal, Reply};
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::ops::is_chosen_key;
use crate::requests::{StepKind, StepState, TooLate};
use crate::step::{
    Receipt, SECOND_SIGNAL, SERIES_ADVANCED, StepAction, StepOptions, StepRecord, StoredSteps, first_signal,
    names,
};
use crate::time::{Now, Timestamp};

/// Returns the waits that a job is suspended at, each with its signals.
pub(super) fn open_waits(job: &Job) -> Vec<(String, Vec<String>)> {
    job.awaited().map(|_| job.meta().run.waits()).unwrap_or_default()
}

/// The part of a loop's record that says where the loop is.
#[derive(serde::Deserialize, PartialEq)]
struct LoopPosition {
    turn: u64,
    done: bool,
}

/// The job and the name to which a signal is sent.
pub(crate) struct SignalTarget<'a> {
    /// The job as it was read from the store, if it is not in memory.
    pub(super) known: Known,
    pub(super) records: &'a Records,
    /// The name of the signal, or of its series.
    pub(super) name: &'a str,
}

/// A command that sends a single signal, or the next one of a series.
pub(super) struct NewSignal {
    pub(super) name: String,
    pub(super) action: StepAction,
    pub(super) stored: StoredSteps,
    pub(super) options: StepOptions,
    pub(super) receipt: Option<Receipt>,
    /// Whether the store has the receipt.
    pub(super) has_receipt: bool,
}

impl NewSignal {
    /// Stores the signal with its receipt. Returns 1, 0 for a duplicate, [`SECOND_SIGNAL`] or
    /// [`SERIES_ADVANCED`].
    pub(super) fn store(
        self,
        queue: &mut Queue,
        now: Now,
        id: JobId,
        known: Known,
        fx: &mut EffectsBuilder,
    ) -> Result<u64, Refusal> {
        let NewSignal { name, action, stored, options, receipt, has_receipt } = self;
        let earlier = receipt.filter(|receipt| has_receipt || queue.holds(&receipt.id));
        // The job may be a newer one with the same unique key, so this comes first.
        if earlier.is_some_and(|receipt| !receipt.is_by_value) {
            return Ok(0);
        }
        let outcome = queue.records_for_signal(&id, &known, stored).and_then(|mut records| {
            records.is_for_children = matches!(action, StepAction::Signal { is_from_children: true, .. });
            let target = SignalTarget { known, records: &records, name: &name };
            match action {
                StepAction::Signal { value, .. } => queue.single_signal(now, target, value, &options, fx),
                StepAction::Append(value) => queue.append_signal(now, target, value, options.key, fx),
                _ => Ok(0),
            }
        });
        match (outcome, receipt) {
            (Err(Refusal::NoJob(_) | Refusal::TooLate { .. }), _) if earlier.is_some() => Ok(0),
            (Ok(count @ (0 | 1)), Some(receipt)) if earlier.is_none() => {
                queue.remember_alias(now.wall, receipt.id, id, fx);
                Ok(count)
            }
            (outcome, _) => outcome,
        }
    }
}

/// Whether a job's cancellation means that it will never read a signal. `wait` is the record of the wait with
/// the signal's name.
///
/// A compensation may wait for any name, so the signal is refused only if the interrupted work was waiting
/// for it.
fn is_interrupted(job: &Job, name: &str, wait: Option<&StepRecord>) -> bool {
    let run = &job.meta().run;
    let is_open = |until| wait.is_some_and(|wait| wait.state == StepState::Suspended && wait.at <= until);
    let is_awaited_again =
        || open_waits(job).iter().any(|(wait, signals)| wait == name || signals.iter().any(|it| it == name));
    match (run.on_cancel, run.cancelled_at) {
        (Some(OnCancel::Requested), _) => is_open(Timestamp::MAX),
        (Some(OnCancel::Woken), Some(at)) => {
            let is_listed =
                run.interrupted_signals.as_ref().is_some_and(|all| all.iter().any(|it| it == name));
            (is_open(at) || is_listed) && !is_awaited_again()
        }
        _ => false,
    }
}

/// Why a suspended job is woken. The job stores the name in a header for its next run.
#[derive(Clone, Copy)]
pub(super) enum WakeCause<'a> {
    /// The wait with this name has ended or was reset.
    Wait(&'a str),
    /// The handler made the call with this name after its job had been suspended.
    LateCall(&'a str),
}

impl Queue {
    /// Returns a job that may be in memory or only in the store, and its state.
    pub(crate) fn job_anywhere<'a>(
        &'a self,
        id: &JobId,
        known: &'a Known,
    ) -> Result<(&'a Job, JobState), Refusal> {
        let state = self.state_in_store(id, known.as_deref())?;
        let job = self.in_memory(id).map(|(job, _)| job).or(known.as_ref().map(|stored| &stored.job));
        Ok((job.ok_or(Refusal::NoJob(*id))?, state))
    }

    pub(crate) fn records_for_signal(
        &self,
        id: &JobId,
        known: &Known,
        stored: StoredSteps,
    ) -> Result<Records, Refusal> {
        let (job, state) = self.job_anywhere(id, known)?;
        let mut records = self.records_of(job, stored);
        records.is_dead = state == JobState::Dead;
        Ok(records)
    }

    /// Like [`Queue::signal`], with an idempotency key or for one turn of a loop. Returns 1, 0 for a
    /// duplicate, or [`SECOND_SIGNAL`].
    fn single_signal(
        &mut self,
        now: Now,
        SignalTarget { known, records, name }: SignalTarget<'_>,
        value: Payload,
        options: &StepOptions,
        fx: &mut EffectsBuilder,
    ) -> Result<u64, Refusal> {
        let (id, receipt) =
            (records.owner.job, options.key.as_ref().map(|key| names::signal_receipt(name, key)));
        if let Some(earlier) = receipt.as_ref().and_then(|receipt| self.steps.step_record(records, receipt)) {
            return Ok(if earlier.value.is_some() { SECOND_SIGNAL } else { 0 });
        }
        let (job, state) = self.job_anywhere(&id, &known)?;
        let position = |name| {
            serde_json::from_slice(&self.steps.find_step(records, name, StepKind::Step)?.value?.data).ok()
        };
        if options
            .loops()
            .into_iter()
            .any(|(name, turn)| position(name) != Some(LoopPosition { turn, done: false }))
        {
            return Err(Refusal::WrongState {
                id,
                state,
                advice: "the signal is for another turn of its loop",
            });
        }
        let may_run_again = job.has_steps() && (!state.is_final() || state == JobState::Dead);
        // A held node keeps no idempotency keys, so a repetition of its signal would look like a second one.
        let is_other_event = is_chosen_key(options.key.as_deref()) && !job.meta().run.has_early_signal(name);
        let is_new =
            self.signal(now, SignalTarget { known, records, name }, value, options.turn.is_some(), fx)?;
        // Store the receipt for a duplicate signal too. Otherwise a repeated request could deliver the signal
        // to the next turn of a loop.
        let is_second = !is_new && is_other_event;
        if let Some(receipt) = receipt.filter(|_| is_new || may_run_again) {
            let refused = is_second.then(|| Payload::json("\"refused\""));
            self.put_step(records, &receipt, StepRecord::new(StepState::Saved, refused, now.wall), fx);
        }
        Ok(if is_second { SECOND_SIGNAL } else { is_new.into() })
    }

    /// Stores a signal. Returns `false` if the job already has it.
    fn signal(
        &mut self,
        now: Now,
        SignalTarget { known, records, name }: SignalTarget<'_>,
        mut value: Payload,
        is_for_turn: bool,
        fx: &mut EffectsBuilder,
    ) -> Result<bool, Refusal> {
        let id = records.owner.job;
        let (job, state) = self.job_anywhere(&id, &known)?;
        let refuse = |why, advice| Err(Refusal::TooLate { id, state, why, advice });
        let wait = self.steps.find_step(records, name, StepKind::Wait);
        let is_cancelled =
            self.lease_of(&id).is_some_and(|lease| lease.cancel) || is_interrupted(job, name, wait.as_ref());
        match wait {
            Some(StepRecord { state: StepState::Signalled, .. }) => return Ok(false),
            _ if job.meta().run.has_early_signal(name) => return Ok(false),
            _ if state.is_final() && state != JobState::Dead => {
                let why = if state == JobState::Cancelled { TooLate::Cancelled } else { TooLate::Ended };
                return refuse(why, "a job that has ended takes no new signals");
            }
            Some(wait)
                if wait.state == StepState::TimedOut || wait.deadline.is_some_and(|at| at <= now.wall) =>
            {
                return refuse(TooLate::TimedOut, "its wait for this signal has timed out");
            }
            // The hook has cleaned up, and would not learn of the signal.
            _ if state == JobState::Dead && job.meta().run.hook().is_some() && !records.is_for_children => {
                return refuse(TooLate::Ended, "its failure hook has been enqueued; retry the job first");
            }
            _ if is_cancelled && !records.is_for_children => {
                return refuse(TooLate::Cancelled, "it was cancelled, and no longer waits for this signal");
            }
            _ => {}
        }
        let waits =
            if state != JobState::Dead && job.run_at > now.wall { open_waits(job) } else { Vec::new() };
        if waits.iter().any(|(wait, signals)| wait == name && !signals.is_empty()) {
            value = first_signal(name, &value);
        }
        let is_awaited = |signal: &String| signal == name || names::precedes(signal, name);
        let ended = waits.iter().find(|(wait, signals)| wait == name || signals.iter().any(is_awaited));
        if state == JobState::Running {
            self.mark_running(&id, fx);
        } else if ended.is_some() || !job.has_steps() {
            self.mark_waiting(now, id, known, ended.map(|(wait, _)| WakeCause::Wait(wait)), fx)?;
        }
        let at = self.steps.time_of_signal(id, now.wall);
        let signal = StepRecord::new(StepState::Signalled, Some(value), at);
        self.put_step(records, name, StepRecord { deadline: is_for_turn.then_some(at), ..signal }, fx);
        Ok(true)
    }

    /// Stores the next signal of a series. Returns 1, 0 if the series has a signal with this key, or
    /// [`SERIES_ADVANCED`].
    fn append_signal(
        &mut self,
        now: Now,
        SignalTarget { known, records, name: series }: SignalTarget<'_>,
        value: Payload,
        key: Option<String>,
        fx: &mut EffectsBuilder,
    ) -> Result<u64, Refusal> {
        let (counter, receipt) = (names::counter(series), key.map(|key| names::receipt(series, &key)));
        if receipt.as_ref().is_some_and(|receipt| self.steps.step_record(records, receipt).is_some()) {
            return Ok(0);
        }
        let (job, state) = self.job_anywhere(&records.owner.job, &known)?;
        if self.steps.step_record(records, &names::closed(series)).is_some() {
            let advice = "it has closed this series";
            return Err(Refusal::TooLate { id: job.id, state, why: TooLate::Ended, advice });
        }
        // Every run loads the signals that the job has not received yet.
        if self.steps.sizes.of(job) + value.data.len() as u64 > limits::JOB_STEP_BYTES_MAX as u64 {
            let advice = "its steps and unread signals would exceed 64 MiB; send again when it has caught up";
            return Err(Refusal::WrongState { id: job.id, state, advice });
        }
        let (_, name) = names::next_in(series, self.steps.step_record(records, &counter));
        let is_new = self.signal(now, SignalTarget { known, records, name: &name }, value, false, fx)?;
        self.count_in_series(now, records, &name, fx);
        if let Some(receipt) = receipt.filter(|_| is_new) {
            self.put_step(records, &receipt, StepRecord::new(StepState::Saved, None, now.wall), fx);
        }
        Ok(if is_new { 1 } else { SERIES_ADVANCED })
    }

    /// Advances the counter of a series past this signal, so that the series does not reuse the name. This
    /// matters for a signal that was sent by its name instead of being appended.
    pub(crate) fn count_in_series(
        &mut self,
        now: Now,
        records: &Records,
        name: &str,
        fx: &mut EffectsBuilder,
    ) {
        if let Some((counter, number)) = names::place_in_series(name)
            && names::count_in(self.steps.step_record(records, &counter)) < number
        {
            let number = Some(Payload::json(number.to_string()));
            self.put_step(records, &counter, StepRecord::new(StepState::Saved, number, now.wall), fx);
        }
    }

    pub(crate) fn replace_signal(
        &mut self,
        known: &Known,
        records: &Records,
        name: &str,
        value: Payload,
        fx: &mut EffectsBuilder,
    ) -> Result<Reply, Refusal> {
        let id = records.owner.job;
        let (_, state) = self.job_anywhere(&id, known)?;
        let refuse = |advice| Err(Refusal::WrongState { id, state, advice });
        if !state.can_be_corrected() {
            return refuse("only a signal of a waiting or dead job can be replaced");
        }
        let Some(old) =
            self.steps.find_step(records, name, StepKind::Wait).filter(|it| it.state == StepState::Signalled)
        else {
            return refuse("it has no signal with this name that could be replaced");
        };
        // The signal keeps its time, because that time decides which of several signals came first.
        self.put_step(records, name, StepRecord { value: Some(value), ..old }, fx);
        Ok(Reply::Done(1))
    }

    /// Deletes a step or a wait. A job that is suspended at this wait is woken, and so begins it again.
    pub(crate) fn reset_step(
        &mut self,
        now: Now,
        known: Known,
        records: &Records,
        name: &str,
        kind: StepKind,
        fx: &mut EffectsBuilder,
    ) -> Result<Reply, Refusal> {
        let id = records.owner.job;
        let (job, state) = self.job_anywhere(&id, &known)?;
        let refuse = |advice| Err(Refusal::WrongState { id, state, advice });
        if !state.can_be_corrected() {
            return refuse("only a step of a waiting or dead job can be reset");
        }
        if self.steps.find_step(records, name, kind).is_none() {
            return refuse(match kind {
                StepKind::Step => "it has no saved step with this name",
                StepKind::Wait => "it has no wait or signal with this name",
            });
        }
        if let Some((counter, number)) = names::place_in_series(name).filter(|_| kind == StepKind::Wait)
            && number <= names::count_in(self.steps.step_record(records, &counter))
        {
            return refuse("it would wait for ever at a gap in a series; correct that signal with --replace");
        }
        if kind == StepKind::Wait
            && state != JobState::Dead
            && open_waits(job).iter().any(|(wait, _)| wait == name)
        {
            self.mark_waiting(now, id, known, Some(WakeCause::Wait(name)), fx)?;
        }
        self.delete_step(records, name, kind, fx);
        Ok(Reply::Done(1))
    }

    /// Wakes a job whose handler has made a call after the suspension, and stores the name of that call.
    /// Returns `false` if the job is not suspended.
    pub(super) fn wake_for_late_call(
        &mut self,
        now: Now,
        id: JobId,
        known: Known,
        name: &str,
        fx: &mut EffectsBuilder,
    ) -> Result<bool, Refusal> {
        let (job, state) = self.job_anywhere(&id, &known)?;
        if state.is_final() || state == JobState::Running || job.run_at <= now.wall || job.awaited().is_none()
        {
            return Ok(false);
        }
        self.mark_waiting(now, id, known, Some(WakeCause::LateCall(name)), fx)?;
        Ok(true)
    }

    /// Gives a waiting or dead job the header which says that it has steps. With a `cause`, the job also
    /// becomes ready.
    pub(super) fn mark_waiting(
        &mut self,
        now: Now,
        id: JobId,
        known: Known,
        cause: Option<WakeCause<'_>>,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let Some(RemovedJob { place: Some(place), job: old }) = self.remove_job(&id, known) else {
            return Err(Refusal::NoJob(id));
        };
        let mut job = Job::clone(&old);
        let options = job.options.get_or_insert_default();
        options.meta.run.set_active();
        if let Some(cause) = cause {
            match cause {
                WakeCause::Wait(name) => options.meta.run.woken_by = Some(name.to_owned()),
                WakeCause::LateCall(name) => options.meta.run.add_late_call(name),
            }
            let is_for_budget = matches!(cause, WakeCause::Wait(name) if name.starts_with(WAIT_PREFIX));
            match options.meta.run.position.filter(|_| is_for_budget) {
                Some(seq) if !self.ready.groups().keeps_place(place, &old) => {
                    self.return_to_position(place, job, seq, fx);
                }
                _ => {
                    let taken = RemovedJob { place: Some(place), job: Arc::new(job) };
                    self.revive(now, taken, None, Attempts::Keep, fx);
                }
            }
        } else {
            self.put_back(now.wall, place, &old, job, false, fx);
        }
        Ok(())
    }
}

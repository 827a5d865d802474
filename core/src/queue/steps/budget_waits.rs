//! Begins and ends the waits for budgets.
//!
//! Such a wait is no progress, so the job keeps its attempts, its expiry and its position in the queue. Its
//! record lasts only until the next draw, so that a step can wait any number of times under one name.

use std::sync::Arc;

use super::signals::{SignalTarget, WakeCause, open_waits};
use super::step_records::{Records, Steps};
use crate::job::{Job, JobState, Payload};
use crate::queue::effect::Refusal;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::waiting::window::WaitingJob;
use crate::requests::{StepKind, StepState};
use crate::step::StepRecord;
use crate::store::keys::JobPosition;
use crate::time::Now;

/// The part of a running job that decides its place in a line.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Claimant {
    /// The job's group, or an empty text.
    pub group: String,
    /// The job's priority.
    pub priority: i8,
    /// The value of the signal that has ended the step's last wait.
    pub signal: Option<Payload>,
}

/// Whether a job still waits for a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The job waits or is about to run, and has the signal if there was one.
    Expected,
    /// The job has the signal, but its queue is paused.
    Paused,
    /// The job has ended, or is delayed for another reason.
    Gone,
}

impl Steps {
    pub(super) fn claimant(&self, job: &Job, records: &Records, wait: &str) -> Claimant {
        Claimant {
            group: job.group().unwrap_or_default().to_owned(),
            priority: job.priority,
            signal: self.find_step(records, wait, StepKind::Wait).and_then(|step| step.value),
        }
    }
}

impl Queue {
    pub(super) fn end_budget_wait(
        &mut self,
        now: Now,
        SignalTarget { known, records, name }: SignalTarget<'_>,
        value: Option<Payload>,
        fx: &mut EffectsBuilder,
    ) -> Result<Presence, Refusal> {
        let id = records.owner.job;
        let (job, state) = self.job_anywhere(&id, &known)?;
        let is_delayed = state != JobState::Running && job.run_at > now.wall;
        // A job that is delayed for another reason draws again when it runs.
        if state.is_final() || is_delayed && open_waits(job).iter().all(|(wait, _)| wait != name) {
            return Ok(Presence::Gone);
        }
        let Some(value) = value else { return Ok(Presence::Expected) };
        if state == JobState::Running {
            self.mark_running(&id, fx);
        } else if is_delayed || !job.has_steps() {
            self.mark_waiting(now, id, known, is_delayed.then_some(WakeCause::Wait(name)), fx)?;
        }
        let at = self.steps.time_of_signal(id, now.wall);
        self.put_step(records, name, StepRecord::new(StepState::Signalled, Some(value), at), fx);
        Ok(if self.record.paused_at.is_some() { Presence::Paused } else { Presence::Expected })
    }

    /// Makes a job that was removed from `from` ready under its earlier sequence number. Behind a backlog it
    /// could not claim its hold in time.
    pub(super) fn return_to_position(
        &mut self,
        from: JobPosition,
        mut job: Job,
        seq: u64,
        fx: &mut EffectsBuilder,
    ) {
        // Due timers are ordered by this time. The job was ahead of them when its last run began.
        let last_run = job.past.as_ref().and_then(|past| past.history.last());
        job.run_at = last_run.map_or(job.enqueued_at, |run| run.started_at);
        let place = self.ready.place_at(&job, seq);
        self.remove_record(from, fx);
        self.write_at(place, &job, fx);
        self.unflushed.recall(&job.id);
        self.requeue(WaitingJob { place, job: Arc::new(job), ticket: self.commits.current() }, fx);
    }
}

//! Decides what a schedule does next, by its policies for missed times and for overlap.
//!
//! The caller first asks [`Evaluation::run_to_check`], looks up whether that job or workflow has ended, and
//! passes the answer to [`Evaluation::decide`]. Overlap is thus detected without a lock, which a crashed job
//! could leave behind.
//!
//! - With the catch-up `all`, the overlap `skip` runs only the oldest missed time and `cancel` only the
//!   latest. With `queue`, times that become due meanwhile also wait in line, up to `catch_up_max`.
//! - A waiting firing follows within 5 s of the job's end, and survives a restart.
//! - A workflow has ended when it is no longer `running`, and after a cancellation when its jobs have
//!   stopped.
//! - For a unique key, `refuse` acts like `skip`. A firing that publishes a message never counts as skipped
//!   for its key, because each queue checks the key separately.

use super::{CatchUp, Due, Firing, FiringLog, Overlap, Plan, Run, ScheduleRecord};
use crate::id::JobId;
use crate::requests::{ApiError, ErrorCode, SkipReason};
use crate::time::Timestamp;

/// A schedule and the current time, from which its next action is decided.
#[derive(Debug, Clone, Copy)]
pub struct Evaluation<'a> {
    /// The schedule's record.
    pub record: &'a ScheduleRecord,
    /// The schedule's list of firings.
    pub log: &'a FiringLog,
    /// The schedule's times.
    pub plan: &'a Plan,
    /// The current time.
    pub now: Timestamp,
    /// When this server began to run the schedule.
    pub serving_since: Timestamp,
}

/// The state of a schedule after a change. Both parts are stored in one commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleState {
    /// The record.
    pub record: ScheduleRecord,
    /// The list of firings.
    pub log: FiringLog,
}

/// A firing to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fire {
    /// The firing.
    pub firing: Firing,
    /// The state to commit together with the job.
    pub fired: ScheduleState,
    /// The state without this firing, but with the times that were skipped before it.
    before: ScheduleState,
}

/// The result of [`Evaluation::decide`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Enqueue a job or start a workflow.
    Fire(Box<Fire>),
    /// Commit this state, in which times are skipped or begin to wait.
    Save(Box<ScheduleState>),
    /// The last job has still not ended. Ask again later.
    Wait,
    /// Nothing is due. The record in memory is advanced to this time, which needs no commit.
    Idle(Timestamp),
}

impl ScheduleState {
    /// The writes that store the state.
    pub fn writes(&self) -> Vec<crate::store::Write> {
        [self.record.writes(), self.log.writes(&self.record)].concat()
    }
}

impl Fire {
    fn new(before: ScheduleState, firing: Firing, now: Timestamp) -> Fire {
        let mut fired = ScheduleState { record: before.record.fired(&firing, 0), log: before.log.clone() };
        let spec = &before.record.spec;
        let run = if spec.options.workflow {
            fired.record.last_job = None;
            Run::Workflow(firing.workflow_name(&spec.name))
        } else {
            Run::Job { queue: spec.queue.clone(), id: firing.id }
        };
        fired.log.fired(&firing, run, now);
        Fire { firing, fired, before }
    }

    /// Creates a firing that a user has requested.
    pub fn manual(record: &ScheduleRecord, log: &FiringLog, firing: Firing, now: Timestamp) -> Fire {
        Fire::new(ScheduleState { record: record.clone(), log: log.clone() }, firing, now)
    }

    /// Returns the state to commit if the firing created no job, because `holder` had its unique key.
    pub fn blocked(&self, holder: JobId, now: Timestamp) -> ScheduleState {
        let ScheduleState { record, mut log } = self.before.clone();
        let cause = Run::Job { queue: record.spec.queue.clone(), id: holder };
        log.refused(&self.firing, SkipReason::Unique, Some(&cause), now);
        ScheduleState { record: self.fired.record.clone().blocked(&record, holder), log }
    }

    /// Returns the state to commit if a planned firing started nothing, because another workflow had its
    /// name.
    pub fn name_taken(&self, now: Timestamp) -> ScheduleState {
        let other = Run::Workflow(self.firing.workflow_name(&self.before.record.spec.name));
        self.skipped(SkipReason::Unique, Some(&other), now)
    }

    /// Returns the state to commit if the job of a planned firing can never be enqueued.
    pub fn too_large(&self, now: Timestamp) -> ScheduleState {
        self.skipped(SkipReason::TooLarge, None, now)
    }

    fn skipped(&self, why: SkipReason, cause: Option<&Run>, now: Timestamp) -> ScheduleState {
        let mut log = self.before.log.clone();
        log.refused(&self.firing, why, cause, now);
        ScheduleState { record: self.before.record.skipped(1, self.firing.nominal), log }
    }

    /// Returns the state to commit if a manual firing only repeated an earlier one.
    pub fn undone(&self) -> ScheduleState {
        self.before.clone()
    }
}

impl Evaluation<'_> {
    /// Returns the job or workflow whose state [`decide`](Evaluation::decide) needs to know, if there is one.
    pub fn run_to_check(&self) -> Option<Run> {
        let run = self.log.last_run(self.record).filter(|_| self.overlap() != Overlap::Allow)?;
        (self.is_held() || self.due().fire.is_some()).then_some(run)
    }

    /// Decides about the next time that is due. `is_running` says that the result of
    /// [`run_to_check`](Evaluation::run_to_check) has not ended.
    pub fn decide(&self, is_running: bool) -> Decision {
        let is_skipped = is_running && self.overlap() == Overlap::Skip;
        if is_running && !is_skipped && self.is_held() {
            return Decision::Wait;
        }
        let Due { fire, skipped, until } = self.due();
        let mut state = ScheduleState { record: self.record.clone(), log: self.log.clone() };
        state.log.hold(None);
        if skipped > 0 {
            let last = fire.map_or(until, |nominal| Timestamp(nominal.0.saturating_sub(1)));
            let why = if self.is_held() { SkipReason::Overlap } else { SkipReason::Missed };
            state.log.skipped(self.record, self.plan, last.min(self.now), why, self.now);
            state.record = self.record.skipped(skipped, last);
        }
        let Some(nominal) = fire else {
            return if state.log == *self.log {
                Decision::Idle(until)
            } else {
                Decision::Save(Box::new(state))
            };
        };
        let firing = Firing::planned(&self.record.spec.name, self.record.created_at, nominal);
        if !is_running {
            return Decision::Fire(Box::new(Fire::new(state, firing, self.now)));
        }
        if is_skipped {
            state.log.refused(
                &firing,
                SkipReason::Overlap,
                self.log.last_run(self.record).as_ref(),
                self.now,
            );
            state.record = state.record.skipped(1, nominal);
        } else {
            state.log.hold(Some(nominal));
        }
        Decision::Save(Box::new(state))
    }

    /// Returns the manual firing for a past time of the schedule. It has the id of the planned firing.
    ///
    /// # Errors
    /// `Invalid` if `nominal` is not a past time of the schedule, and `Conflict` if it is still due.
    pub fn backfill(&self, nominal: Timestamp) -> Result<Firing, ApiError> {
        let (name, time) = (&self.record.spec.name, nominal.to_rfc3339());
        let next = self.plan.next_after(Timestamp(nominal.0.saturating_sub(1)));
        if next != Some(nominal) {
            let hint =
                next.map(|next| format!("; the next one is {}", next.to_rfc3339())).unwrap_or_default();
            return Err(ApiError::new(
                ErrorCode::Invalid,
                format!("{time} is not a time of schedule {name}{hint}"),
            ));
        }
        if nominal > self.now {
            let text = format!("{time} is in the future; only a past time can be triggered");
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        if self.record.paused_at.is_none() && !self.record.has_dealt_with(nominal) {
            let text = format!("schedule {name} has not handled {time} yet; try again when it has");
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        Ok(Firing { manual: true, ..Firing::planned(name, self.record.created_at, nominal) })
    }

    fn overlap(&self) -> Overlap {
        self.record.spec.options.overlap
    }

    fn is_held(&self) -> bool {
        self.log.held(self.record, self.now).is_some()
    }

    fn due(&self) -> Due {
        let options = self.record.spec.options;
        let keeps_order = options.catch_up_max.is_some() && options.overlap != Overlap::Cancel;
        let is_rewound = self.record.dealt.reached(self.record.dealt_until, self.now).is_some();
        if self.is_held() && !keeps_order && !is_rewound {
            // These times were not missed, so the policy for missed times does not apply. As if the server
            // had only just started, all of them are merged into the latest.
            return self.plan.due(self.record.dealt_until, self.now, self.now.plus_ms(1), CatchUp::Latest);
        }
        self.record.due(self.plan, self.now, self.serving_since)
    }
}

#[cfg(test)]
#[path = "evaluation_test.rs"]
mod tests;

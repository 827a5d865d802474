//! Reads and changes the state that links a job to its workflow and to its steps.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{AttemptOutcome, Job, JobSpec, Json, RunState};
use crate::id::{JobId, WorkflowId};
use crate::names::named_enum;
use crate::time::Timestamp;

/// The maximum length of [`RunState::late_calls`]. Older names are dropped.
const LATE_CALLS_MAX: usize = 16;

/// How far the cancellation of a job with compensation has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnCancel {
    /// The job has not been cancelled.
    Wake,
    /// The job was cancelled while it ran, and is woken after its current step.
    Requested,
    /// The job's handler compensates. When it returns, the job ends as cancelled.
    Woken,
}

/// The place of a job in a workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
pub struct Membership {
    /// The workflow.
    pub workflow: WorkflowId,
    /// The position of the job's node in the workflow, starting at 0.
    pub node: u16,
    /// The position of the job in its batch, starting at 0. It is 0 if the node is a single job.
    pub member: u64,
}

/// The state of a job that has steps or signals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stepping {
    /// The job is not suspended.
    Active,
    /// The job's last run has ended at the wait with this name.
    Suspended(String),
}

impl Stepping {
    /// Returns the name of the wait at which the job's last run has ended.
    pub fn awaited(&self) -> Option<&str> {
        if let Stepping::Suspended(name) = self { Some(name) } else { None }
    }
}

named_enum! {
    /// The purpose of a wait, as its library has stated it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
    pub enum WaitType {
        /// The wait is for a signal, for children or for a budget.
        #[default]
        Signal = "signal",
        /// The wait is for its deadline.
        Sleep = "sleep",
        /// The wait is the backoff between two tries of a step.
        StepRetry = "step_retry",
    }
}

impl WaitType {
    pub(crate) fn is_signal(&self) -> bool {
        *self == WaitType::Signal
    }
}

/// The facts about a wait that a suspended job stores, so that showing the job needs no read of its steps.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitDetail {
    /// The purpose.
    #[serde(rename = "type", skip_serializing_if = "WaitType::is_signal")]
    pub purpose: WaitType,
    /// The step that a `step_retry` tries again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
}

impl RunState {
    /// Returns the waits at which the job's last run has ended, each with the signals whose first ends it.
    /// That list is empty for a wait for one signal.
    pub fn waits(&self) -> Vec<(String, Vec<String>)> {
        let Some(Stepping::Suspended(name)) = &self.steps else { return Vec::new() };
        let first = (name.clone(), self.awaits.as_deref().cloned().unwrap_or_default());
        [first].into_iter().chain(self.other_waits.as_deref().into_iter().flatten().cloned()).collect()
    }

    /// Returns the id of the job's latest failure hook. A hook has none.
    pub fn hook(&self) -> Option<JobId> {
        self.hook.filter(|_| self.ended.is_none())
    }

    /// Marks the job as one that has steps and is not suspended.
    pub fn set_active(&mut self) {
        self.steps = Some(Stepping::Active);
        (self.awaits, self.other_waits, self.wait_details) = (None, None, None);
    }

    /// Remembers a call that has come after a suspension and woken the job.
    pub fn add_late_call(&mut self, name: &str) {
        let mut names = self.late_calls.as_deref().cloned().unwrap_or_default();
        names.push(name.to_owned());
        self.late_calls = Some(Json::new(names.split_off(names.len().saturating_sub(LATE_CALLS_MAX))));
    }

    /// Whether the job's node has got this signal while it was held.
    pub fn has_early_signal(&self, name: &str) -> bool {
        self.early_signals.as_ref().is_some_and(|signals| signals.iter().any(|(known, _)| known == name))
    }

    /// Adds a signal to the job of a held node. Returns `false` if it already has one with this name.
    pub fn add_early_signal(&mut self, name: &str, value: &RawValue) -> bool {
        if self.has_early_signal(name) {
            return false;
        }
        let mut signals = self.early_signals.as_deref().cloned().unwrap_or_default();
        signals.push((name.to_owned(), value.to_owned()));
        self.early_signals = Some(Json::new(signals));
        true
    }
}

impl Job {
    /// Returns the job's place in its workflow, if it has one.
    #[inline]
    pub fn membership(&self) -> Option<Membership> {
        self.options.as_ref()?.meta.run.membership
    }

    /// Whether the job has steps or signals.
    #[inline]
    pub fn has_steps(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.meta.run.steps.is_some())
    }

    /// Whether the job has output.
    #[inline]
    pub fn has_output(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.meta.run.output.is_some())
    }

    /// Returns `None` if a cancellation simply ends the job.
    #[inline]
    pub fn on_cancel(&self) -> Option<OnCancel> {
        self.options.as_ref()?.meta.run.on_cancel
    }

    /// Returns the name that a waiting job is suspended on. A job that waits for a retry is not suspended.
    pub fn awaited(&self) -> Option<&str> {
        let last = self.past.as_ref()?.history.last()?;
        self.meta().run.steps.as_ref()?.awaited().filter(|_| last.outcome == AttemptOutcome::Snoozed)
    }

    /// Returns whether a delayed job is `retrying`. A job that is suspended in its last attempt is not.
    pub fn awaits_retry(&self) -> bool {
        self.attempts() > 0 && self.awaited().is_none()
    }
}

impl JobSpec {
    /// Removes the [`RunState`] from a job that a client has sent. It is not refused, because handlers copy
    /// the headers of their job to new jobs.
    #[inline]
    pub fn remove_membership(&mut self) {
        if let Some(options) = &mut self.options {
            options.meta.remove_run_state();
        }
    }
}

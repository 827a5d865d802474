//! Defines the headers that link a job to its workflow and to its steps. Only the server sets them.

use serde_json::Value;
use serde_json::value::RawValue;

use super::{AttemptOutcome, EARLIER_RETURNS, Job, JobOptions, JobSpec, THROTTLES};
use crate::id::WorkflowId;

/// The header of a job that belongs to a workflow. See [`Membership`].
pub const WORKFLOW: &str = "windlass-workflow";
/// The header of a job that has steps or signals. While the job is suspended, its value is the name that the
/// job waits for.
pub const STEPS: &str = "windlass-steps";

/// The header of a job whose handler has asked to be woken by a cancellation. See [`OnCancel`].
pub const ON_CANCEL: &str = "windlass-on-cancel";
/// The header with the time at which a job was woken to compensate, in milliseconds since the Unix epoch.
pub const CANCELLED_AT: &str = "windlass-cancelled-at";
/// The header of a job that is suspended until the first of several signals. It lists them as JSON.
pub(crate) const AWAITS: &str = "windlass-awaits";
/// The header of a job that is suspended at several waits. It lists all but the first as JSON, each as a pair
/// of its name and its signals.
pub(crate) const OTHER_WAITS: &str = "windlass-waits";
/// The header with the name of the last wait whose signal has woken the job.
pub const WOKEN_BY: &str = "windlass-woken-by";
/// The header of a job whose worker returns steps and waits in the order of their stored times. Later runs
/// must do the same.
pub const STEP_ORDER: &str = "windlass-step-order";
/// The header with a JSON list of the calls that have come after a suspension and woken the job.
pub const LATE_CALLS: &str = "windlass-late-calls";
/// The maximum length of that list. Older names are dropped.
const LATE_CALLS_MAX: usize = 16;
/// The header with the signals that a node has got while it was held, as a JSON list of pairs.
pub const EARLY_SIGNALS: &str = "windlass-signals";

/// The header of a job that has [output](crate::output).
pub const OUTPUT: &str = "windlass-output";
/// The header with the last progress of a job, as a JSON pair of its offset in the output and the report.
pub const PROGRESS: &str = "windlass-progress";

/// The header of the dead copy of a task that its consumer has acknowledged, and then reported as failed.
pub const FAILED_TASK: &str = "windlass-failed-task";

/// Whether only the server may write this header.
pub fn is_set_by_server(header: &str) -> bool {
    [
        WORKFLOW,
        STEPS,
        ON_CANCEL,
        CANCELLED_AT,
        AWAITS,
        OTHER_WAITS,
        WOKEN_BY,
        STEP_ORDER,
        LATE_CALLS,
        EARLY_SIGNALS,
        EARLIER_RETURNS,
        THROTTLES,
        OUTPUT,
        PROGRESS,
        FAILED_TASK,
    ]
    .contains(&header)
}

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

impl OnCancel {
    fn name(self) -> &'static str {
        match self {
            OnCancel::Wake => "wake",
            OnCancel::Requested => "requested",
            OnCancel::Woken => "woken",
        }
    }

    /// Reads the header [`ON_CANCEL`]. Returns `None` if a cancellation simply ends the job.
    #[must_use]
    pub fn of(headers: &[(String, String)]) -> Option<OnCancel> {
        let (_, value) = headers.iter().find(|(name, _)| name == ON_CANCEL)?;
        [OnCancel::Wake, OnCancel::Requested, OnCancel::Woken].into_iter().find(|it| it.name() == value)
    }
}

/// Returns the signals whose first ends the job's wait. The list is empty for a wait for one signal.
#[must_use]
pub fn signals_awaited_in(headers: &[(String, String)]) -> Vec<String> {
    json_header(headers, AWAITS)
}

/// Parses the JSON in a header. Returns the default value if the header is missing or malformed.
fn json_header<'a, T: serde::Deserialize<'a> + Default>(headers: &'a [(String, String)], header: &str) -> T {
    let found = headers.iter().find(|(name, _)| name == header);
    found.and_then(|(_, json)| serde_json::from_str(json).ok()).unwrap_or_default()
}

/// Returns the waits at which the job's last run has ended, each with the signals whose first ends it.
#[must_use]
pub fn waits_in(headers: &[(String, String)]) -> Vec<(String, Vec<String>)> {
    let Some(Stepping::Suspended(first)) = Stepping::of(headers) else { return Vec::new() };
    let others: Vec<_> = json_header(headers, OTHER_WAITS);
    [(first.to_owned(), signals_awaited_in(headers))].into_iter().chain(others).collect()
}

/// The place of a job in a workflow. The header [`WORKFLOW`] has the three fields, separated by `/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
pub struct Membership {
    /// The workflow.
    pub workflow: WorkflowId,
    /// The position of the job's node in the workflow, starting at 0.
    pub node: u16,
    /// The position of the job in its batch, starting at 0. It is 0 if the node is a single job.
    pub member: u64,
}

impl Membership {
    /// The maximum length of the header's value in bytes.
    pub(super) const BYTES_MAX: usize = 64;

    /// Reads the membership from a job's headers. Returns `None` if the job is not part of a workflow.
    #[must_use]
    pub fn of(headers: &[(String, String)]) -> Option<Membership> {
        let mut parts = headers.iter().find(|(name, _)| name == WORKFLOW)?.1.splitn(3, '/');
        let workflow = WorkflowId(parts.next()?.parse().ok()?);
        Some(Membership { workflow, node: parts.next()?.parse().ok()?, member: parts.next()?.parse().ok()? })
    }

    /// Returns the header's name and value.
    #[must_use]
    pub fn header(self) -> (String, String) {
        (WORKFLOW.to_owned(), format!("{}/{}/{}", self.workflow, self.node, self.member))
    }
}

/// Returns the value of the header [`STEPS`], or `None` if the job has no steps and no signals.
#[must_use]
pub fn steps_in(headers: &[(String, String)]) -> Option<&str> {
    headers.iter().find(|(name, _)| name == STEPS).map(|(_, value)| value.as_str())
}

/// The state of a job that has steps or signals. It is stored in the header [`STEPS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stepping<'a> {
    /// The job is not suspended.
    Active,
    /// The job's last run has ended at the wait with this name.
    Suspended(&'a str),
}

impl Stepping<'_> {
    /// Reads the state from the headers of a job.
    pub fn of(headers: &[(String, String)]) -> Option<Stepping<'_>> {
        steps_in(headers)
            .map(|name| if name.is_empty() { Stepping::Active } else { Stepping::Suspended(name) })
    }
}

impl Job {
    /// Returns the job's place in its workflow, if it has one.
    #[must_use]
    #[inline]
    pub fn membership(&self) -> Option<Membership> {
        Membership::of(&self.options.as_ref()?.headers)
    }

    /// Whether the job has steps or signals.
    #[must_use]
    #[inline]
    pub fn has_steps(&self) -> bool {
        self.options.as_ref().is_some_and(|options| steps_in(&options.headers).is_some())
    }

    /// Whether the job has stored output.
    #[inline]
    pub fn has_output(&self) -> bool {
        self.server_header(OUTPUT).is_some()
    }

    /// Returns the value of a header that the server has set.
    #[inline]
    pub fn server_header(&self, wanted: &str) -> Option<&str> {
        self.options
            .as_ref()?
            .headers
            .iter()
            .find(|(name, _)| name == wanted)
            .map(|(_, value)| value.as_str())
    }

    /// Returns what a cancellation does to the job, if it does not simply end it.
    #[inline]
    pub fn on_cancel(&self) -> Option<OnCancel> {
        OnCancel::of(&self.options.as_ref()?.headers)
    }

    /// Returns the name that a waiting job is suspended on. A job that waits for a retry is not suspended.
    pub fn awaited(&self) -> Option<&str> {
        let last = self.past.as_ref()?.history.last()?;
        let Stepping::Suspended(name) = Stepping::of(&self.options.as_ref()?.headers)? else { return None };
        (last.outcome == AttemptOutcome::Snoozed).then_some(name)
    }

    /// Returns whether a delayed job is `retrying`. A job that is suspended in its last attempt is not.
    pub fn awaits_retry(&self) -> bool {
        self.attempts() > 0 && self.awaited().is_none()
    }
}

impl JobOptions {
    /// Sets the state of the steps, and removes the names of earlier waits.
    pub fn set_steps(&mut self, state: Stepping<'_>) {
        let awaited = if let Stepping::Suspended(name) = state { name } else { "" };
        self.headers.retain(|(name, _)| name != STEPS && name != AWAITS && name != OTHER_WAITS);
        self.headers.push((STEPS.to_owned(), awaited.to_owned()));
    }

    /// Sets a header, and removes its earlier values.
    pub fn set_header(&mut self, name: &str, value: impl Into<String>) {
        self.headers.retain(|(other, _)| other != name);
        self.headers.push((name.to_owned(), value.into()));
    }

    /// Records the wait that has woken the job.
    pub fn set_woken_by(&mut self, wait: &str) {
        self.set_header(WOKEN_BY, wait);
    }

    /// Records a call that the handler has made after its job was suspended.
    pub fn add_late_call(&mut self, name: &str) {
        let mut names: Vec<String> = json_header(&self.headers, LATE_CALLS);
        names.push(name.to_owned());
        self.set_header(
            LATE_CALLS,
            Value::from(&names[names.len().saturating_sub(LATE_CALLS_MAX)..]).to_string(),
        );
    }

    /// Sets what a cancellation does to the job.
    pub fn set_on_cancel(&mut self, state: OnCancel) {
        self.set_header(ON_CANCEL, state.name());
    }

    /// Returns the signals that the job's node has got while it was held.
    pub fn early_signals(&self) -> Vec<(String, &RawValue)> {
        json_header(&self.headers, EARLY_SIGNALS)
    }

    /// Whether this signal has arrived before its wait.
    pub fn has_early_signal(&self, name: &str) -> bool {
        self.early_signals().iter().any(|(known, _)| known == name)
    }

    /// Adds a signal to the job of a held node. Returns `false` if it already has one with this name.
    pub fn add_early_signal(&mut self, name: &str, value: &RawValue) -> bool {
        if self.has_early_signal(name) {
            return false;
        }
        let signals = [self.early_signals(), vec![(name.to_owned(), value)]].concat();
        let json =
            serde_json::to_string(&signals).expect("a list of texts and JSON values can be serialised");
        self.set_header(EARLY_SIGNALS, json);
        true
    }
}

impl JobSpec {
    /// Removes the headers of this module from a job that a client has sent. They are not
    /// refused, because handlers copy the headers of their job to new jobs.
    #[inline]
    pub fn remove_membership(&mut self) {
        if let Some(options) = &mut self.options {
            options.headers.retain(|(name, _)| !is_set_by_server(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::JobId;

    #[test]
    fn longest_membership_fits_its_allowance_and_is_read_back() {
        let longest = Membership { workflow: WorkflowId(JobId([7; 16])), node: u16::MAX, member: u64::MAX };
        assert!(longest.header().1.len() <= Membership::BYTES_MAX);
        assert_eq!(Membership::of(&[longest.header()]), Some(longest));
        assert_eq!(Membership::of(&[(WORKFLOW.to_owned(), "order/1/2".to_owned())]), None);
    }
}

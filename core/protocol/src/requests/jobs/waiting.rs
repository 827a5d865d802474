//! Says what a suspended job waits for, as data and as the text of its reason.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::show::suspended_at;
use crate::id::WorkflowId;
use crate::requests::JobView;
use crate::time::Timestamp;

/// The maximum number of waits in a job's reason.
const EXPLAINED_WAITS_MAX: usize = 10;

/// One of the waits at which a job is suspended. The first that ends makes the job ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum WaitingFor {
    /// A signal.
    Signal {
        /// The name of the wait, and of its signal unless there are `signals`.
        name: String,
        /// The signals whose first ends the wait, or the next signal of a series.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        signals: Vec<String>,
        /// When the wait times out. Omitted if it has no timeout.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until: Option<Timestamp>,
    },
    /// The end of a sleep.
    Sleep {
        /// The name of the sleep.
        name: String,
        /// When it ends.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until: Option<Timestamp>,
    },
    /// The next try of a step that has failed.
    StepRetry {
        /// The name of the step.
        name: String,
        /// The signal that ends the backoff early.
        signal: String,
        /// The number of tries that have failed.
        failures: u32,
        /// The error of the last try.
        error: String,
        /// When the step is tried again.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until: Option<Timestamp>,
    },
    /// The jobs that this job has started.
    Children {
        /// The name of the wait.
        name: String,
        /// The workflow of the children.
        workflow: WorkflowId,
        /// The number of children that have not ended.
        pending: u64,
        /// The number of dead children.
        dead: u64,
        /// The state of the children, as a sentence with the last error.
        reason: String,
        /// When the remaining children are cancelled. Omitted if there is no timeout.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until: Option<Timestamp>,
    },
    /// Room in a budget.
    Budget {
        /// The name of the budget.
        name: String,
        /// The job's place in the line and the rate that holds it back, as a sentence.
        reason: String,
    },
}

impl WaitingFor {
    /// Returns the member `type` of the JSON, and the name.
    pub fn type_and_name(&self) -> (&'static str, &str) {
        match self {
            WaitingFor::Signal { name, .. } => ("signal", name),
            WaitingFor::Sleep { name, .. } => ("sleep", name),
            WaitingFor::StepRetry { name, .. } => ("step_retry", name),
            WaitingFor::Children { name, .. } => ("children", name),
            WaitingFor::Budget { name, .. } => ("budget", name),
        }
    }

    /// Returns the time at which the wait ends at the latest, if it has one.
    pub fn until(&self) -> Option<Timestamp> {
        match self {
            WaitingFor::Signal { until, .. }
            | WaitingFor::Sleep { until, .. }
            | WaitingFor::StepRetry { until, .. }
            | WaitingFor::Children { until, .. } => *until,
            WaitingFor::Budget { .. } => None,
        }
    }
}

impl JobView {
    /// Returns the waits at which the job is suspended. They are known only in the response to a request for
    /// this one job, and not in lists.
    pub fn waiting_for(&self) -> Vec<WaitingFor> {
        self.meta
            .run
            .waiting_for
            .as_ref()
            .and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default()
    }

    /// Sets the waits, and makes the job's reason from them.
    pub fn set_waiting_for(&mut self, waits: &[WaitingFor]) {
        let mut reasons = Vec::from_iter(waits.iter().take(EXPLAINED_WAITS_MAX).map(WaitingFor::to_string));
        if waits.len() > reasons.len() {
            reasons.push(format!("{} more waits", waits.len() - reasons.len()));
        }
        (self.reason, self.meta.run.waiting_for) = (reasons.join("; "), serde_json::to_string(waits).ok());
    }
}

impl fmt::Display for WaitingFor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitingFor::Signal { name, signals, .. } if !signals.is_empty() => {
                write!(f, "{} until one of these signals: {}", suspended_at(name), signals.join(", "))
            }
            WaitingFor::Signal { name, .. } | WaitingFor::Sleep { name, .. } => {
                f.write_str(&suspended_at(name))
            }
            WaitingFor::StepRetry { name, signal, failures, error, .. } => {
                write!(
                    f,
                    "step {name:?} has failed on try {failures}: {error}; the signal {signal} ends its backoff"
                )
            }
            WaitingFor::Children { workflow, reason, .. } => {
                write!(f, "waits for the workflow {workflow}: {reason}")
            }
            WaitingFor::Budget { reason, .. } => f.write_str(reason),
        }
    }
}

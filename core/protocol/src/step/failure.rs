//! Defines the value that the libraries save for a step that has failed.

use serde::{Deserialize, Serialize};

use crate::job::Payload;
use crate::requests::{StepState, StepView};

/// The failure of a step.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StepFailure {
    /// The number of failed tries. It is 0 if a handler has caught the error and then raised it after all, so
    /// that the step runs again.
    pub failures: u32,
    /// The text of the last error.
    pub error: String,
    /// The name of the wait before the next try, or `None` after the last one.
    pub wait: Option<String>,
    /// When the next try is due, in milliseconds since 1970 by the worker's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<u64>,
    /// Whether the function has succeeded, but its value could not be saved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsaved: bool,
}

impl StepFailure {
    /// Reads the value of a step. Returns `None` if the step has succeeded.
    pub fn of(value: &Payload) -> Option<StepFailure> {
        serde_json::from_slice(value.data.strip_prefix(br#"{"windlass_failed":"#)?.strip_suffix(b"}")?).ok()
    }

    /// Returns the value to save.
    pub fn to_value(&self) -> Payload {
        Payload::json(serde_json::json!({"windlass_failed": self}).to_string())
    }
}

impl StepView {
    /// Returns whether the step has failed for the last time, and the error of an attempt names it.
    pub fn is_cause_of(&self, error: &str) -> bool {
        // Each library quotes the name as its language does.
        let quoted = [format!("step {:?}", self.name), format!("step '{}'", self.name)];
        self.has_failed() && quoted.iter().any(|name| crate::attempt_log::without_log(error).contains(name))
    }

    /// Returns the failure that is saved in place of the step's value.
    pub fn failure(&self) -> Option<StepFailure> {
        self.value.as_ref().filter(|_| self.state == StepState::Saved).and_then(StepFailure::of)
    }

    /// Returns whether this is a step that has failed in all of its attempts.
    pub fn has_failed(&self) -> bool {
        self.failure()
            .is_some_and(|failure| failure.failures > 0 && failure.wait.is_none() && !failure.unsaved)
    }
}

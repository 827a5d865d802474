//! Defines the calls that workers make about their running jobs.

use serde::{Deserialize, Serialize};

use super::Arguments;
use crate::access::Target;
use crate::job::Payload;
use crate::requests::Forgotten;
use crate::step::SAVED_AFTER_CANCELLATION;
use crate::wire::LeaseRef;

/// Saves a step of a running job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SaveValue {
    /// The job's lease.
    pub lease: LeaseRef,
    /// The name of the step.
    pub name: String,
    /// The text of a JSON value of up to 4 MiB.
    pub value: String,
    /// The steps and waits to delete in the same commit, unless the value is unchanged.
    pub forget: Option<Forgotten>,
    /// Whether the job's attempts stay as they are. By default a new step resets them.
    #[serde(default)]
    pub keep_attempts: bool,
}

impl SaveValue {
    /// Creates the call for a step that does not reset the attempts.
    #[must_use]
    pub fn keeping_attempts(
        lease: LeaseRef,
        name: String,
        value: &Payload,
        forget: Option<Forgotten>,
    ) -> SaveValue {
        let value = String::from_utf8_lossy(&value.data).into_owned();
        SaveValue { lease, name, value, forget, keep_attempts: true }
    }
}

impl Arguments for SaveValue {
    fn target(&self) -> Target<'_> {
        Target::Queue(&self.lease.queue)
    }
}

/// Confirms that a value is saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StepSaved {
    /// Always 1.
    pub count: u64,
    /// Present if the job was cancelled and has asked to be woken. Let its running steps finish, and
    /// then release it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
}

impl StepSaved {
    /// Converts the count that answers [`Request::SaveStep`](crate::requests::Request::SaveStep).
    #[must_use]
    pub fn of_count(count: u64) -> StepSaved {
        StepSaved { count: 1, cancelled: count == SAVED_AFTER_CANCELLATION }
    }
}

/// Gives the reason for the snooze or throttle that the worker is about to report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ExplainDelay {
    /// The job's lease.
    pub lease: LeaseRef,
    /// The reason. The job's history shows its first 512 bytes.
    pub reason: String,
}

impl ExplainDelay {
    /// Creates the call.
    #[must_use]
    pub fn new(lease: LeaseRef, reason: String) -> ExplainDelay {
        ExplainDelay { lease, reason }
    }
}

impl Arguments for ExplainDelay {
    fn target(&self) -> Target<'_> {
        Target::Queue(&self.lease.queue)
    }
}

/// Announces that an HTTP worker is stopping. If it is then killed, its jobs have not crashed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AnnounceStop {
    /// The worker's id.
    pub worker: String,
}

impl Arguments for AnnounceStop {
    fn target(&self) -> Target<'_> {
        Target::Nothing
    }
}

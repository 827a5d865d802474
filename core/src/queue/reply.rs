//! Converts a [`Reply`] to the type that the caller expects.

use super::Reply;
use crate::job::Payload;
use crate::requests::{ApiError, Enqueued, ErrorCode, JobView, StepState, StepView};
use crate::time::Timestamp;
use crate::wire::ReportResult;

/// Returns the error for a reply that does not match its command, which would be a bug in the queue.
fn unexpected() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the queue sent a reply of an unexpected type")
}

impl TryFrom<Reply> for Vec<Enqueued> {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Enqueued(answers) = reply { Ok(answers) } else { Err(unexpected()) }
    }
}

impl TryFrom<Reply> for Vec<ReportResult> {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Reported(results) = reply { Ok(results) } else { Err(unexpected()) }
    }
}

/// Extracts the job after the command, or `None` if it was deleted.
impl TryFrom<Reply> for Option<Box<JobView>> {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        match reply {
            Reply::Job(job) => Ok(Some(job)),
            Reply::Done(_) => Ok(None),
            _ => Err(unexpected()),
        }
    }
}

impl TryFrom<Reply> for Box<StepView> {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Step(step) = reply { Ok(step) } else { Err(unexpected()) }
    }
}

impl Reply {
    /// Returns a step whose value lists the waits, because this released enum cannot gain a variant.
    pub(super) fn of_ended_waits(name: String, ended: &[StepView], at: Timestamp) -> Reply {
        let value = serde_json::to_string(ended).ok().map(Payload::json);
        Reply::Step(Box::new(StepView { name, state: StepState::Saved, value, at, deadline: None }))
    }
}

/// Extracts the ended waits from the reply to
/// [`StepCommand::wait_for_any`](crate::step::StepCommand::wait_for_any).
impl TryFrom<Reply> for Vec<StepView> {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        let list = Box::<StepView>::try_from(reply)?.value.ok_or_else(unexpected)?;
        serde_json::from_slice(&list.data).map_err(|_| unexpected())
    }
}

/// Extracts the number of affected items.
impl TryFrom<Reply> for u64 {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Done(count) = reply { Ok(count) } else { Err(unexpected()) }
    }
}

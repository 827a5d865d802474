//! Converts a [`Reply`] to the type that the caller expects.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Reply;
use crate::job::Payload;
use crate::requests::ops::{CheckedWaits, QueueDeclared, StepSaved};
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
    /// The public enum cannot gain variants, so the result of a call travels as the value of a step.
    pub(super) fn of_call(result: &impl Serialize) -> Reply {
        let (name, value) = (String::new(), serde_json::to_string(result).ok().map(Payload::json));
        Reply::Step(Box::new(StepView {
            name,
            state: StepState::Saved,
            value,
            at: Timestamp(0),
            deadline: None,
        }))
    }

    fn into_call<T: DeserializeOwned>(self) -> Result<T, ApiError> {
        let result = Box::<StepView>::try_from(self)?.value.ok_or_else(unexpected)?;
        serde_json::from_slice(&result.data).map_err(|_| unexpected())
    }
}

/// Extracts the ended waits from the reply to
/// [`StepCommand::wait_for_any`](crate::step::StepCommand::wait_for_any).
impl TryFrom<Reply> for Vec<StepView> {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        CheckedWaits::try_from(reply).map(|checked| checked.ended)
    }
}

/// Converts the reply to [`StepCommand::check_waits`](crate::step::StepCommand::check_waits).
impl TryFrom<Reply> for CheckedWaits {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        reply.into_call()
    }
}

/// Converts the reply to [`Command::Declare`](super::Command::Declare).
impl TryFrom<Reply> for QueueDeclared {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        reply.into_call()
    }
}

/// Converts the reply to a save.
impl TryFrom<Reply> for StepSaved {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Done(count) = reply { Ok(StepSaved::of_count(count)) } else { reply.into_call() }
    }
}

/// Extracts the number of affected items.
impl TryFrom<Reply> for u64 {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Done(count) = reply { Ok(count) } else { Err(unexpected()) }
    }
}

//! Converts a [`Reply`] to the type that the caller expects.

use super::Reply;
use super::{Claimant, Presence};
use crate::requests::ops::{EndedWaits, QueueDeclared, StepSaved};
use crate::requests::{ApiError, EnqueueOutcome, ErrorCode, JobView};
use crate::wire::ReportResult;

/// Returns the error for a reply that does not match its command, which would be a bug in the queue.
fn unexpected() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the queue sent a reply of an unexpected type")
}

impl TryFrom<Reply> for Vec<EnqueueOutcome> {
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

impl TryFrom<Reply> for StepSaved {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Saved(result) = reply { Ok(result) } else { Err(unexpected()) }
    }
}

impl TryFrom<Reply> for EndedWaits {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Waits(result) = reply { Ok(*result) } else { Err(unexpected()) }
    }
}

impl TryFrom<Reply> for QueueDeclared {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Declared(result) = reply { Ok(*result) } else { Err(unexpected()) }
    }
}

impl TryFrom<Reply> for Claimant {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Claimant(result) = reply { Ok(*result) } else { Err(unexpected()) }
    }
}

impl TryFrom<Reply> for Presence {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Presence(result) = reply { Ok(result) } else { Err(unexpected()) }
    }
}

/// Extracts the number of affected items.
impl TryFrom<Reply> for u64 {
    type Error = ApiError;

    fn try_from(reply: Reply) -> Result<Self, ApiError> {
        if let Reply::Done(count) = reply { Ok(count) } else { Err(unexpected()) }
    }
}

//! Defines how a job is delivered to a worker, and how the worker reports its outcome. The native protocol
//! and HTTP share these types.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::ErrorCode;
use crate::id::{JobId, QueueName};
use crate::job::Payload;
use crate::store::token::Token;
use crate::time::Timestamp;

/// Identifies a lease in the frames between a worker and the server.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct LeaseRef {
    /// Queue of the job.
    pub queue: QueueName,
    /// The job.
    pub id: JobId,
    /// The lease's token.
    pub token: Token,
}

/// A job that is delivered to a worker.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Delivery {
    /// The job's queue.
    pub queue: QueueName,
    /// The job's id.
    pub id: JobId,
    /// The lease's token, which reports must contain.
    pub token: Token,
    /// The number of this attempt, starting at 1.
    pub attempt: u32,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// The job's kind, which selects the handler.
    pub kind: String,
    /// The handler's argument.
    pub payload: Payload,
    /// When the job was enqueued.
    pub enqueued_at: Timestamp,
    /// The time limit for this attempt, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// The job's headers, including the trace context.
    pub headers: Vec<(String, String)>,
    /// Tags of the job.
    pub tags: Vec<String>,
}

/// Result of an attempt, as reported by the worker.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Verdict {
    /// The job succeeded, with an optional result.
    Done(Option<Payload>),
    /// The attempt failed. The job is retried after its backoff, or after `retry_in_ms` if that is set.
    Retry {
        /// A human-readable error message.
        error: String,
        /// Overrides the job's backoff.
        retry_in_ms: Option<u64>,
    },
    /// The job is postponed. This does not count as an attempt.
    Snooze {
        /// The delay in milliseconds.
        ms: u64,
    },
    /// The job failed permanently and is not retried.
    Dead {
        /// A human-readable error message.
        error: String,
    },
    /// The job was cancelled, either by its handler or on request.
    Cancelled {
        /// A human-readable reason.
        reason: String,
    },
    /// The worker is shutting down and returns the unfinished job. This does not count as an attempt, and the
    /// job is ready again immediately.
    Released,
    /// Postpones the job and starts no other job of its group for a while, for example because an external
    /// service has asked for a pause. This does not count as an attempt. A job without a group is only
    /// postponed.
    Throttle {
        /// The length of the pause in milliseconds.
        ms: u64,
    },
}

/// Whether a report was accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ReportResult {
    /// The outcome has been stored durably.
    Recorded,
    /// The outcome was refused and nothing has changed. [`ErrorCode::StaleLease`] means that the worker has
    /// lost the lease, so another worker may have the job.
    Refused(ErrorCode),
}

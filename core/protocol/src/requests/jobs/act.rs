//! Defines the operations on one job, which several requests share.

use bincode::{Decode, Encode};

use crate::id::{JobId, QueueName};
use crate::requests::{Request, ops};

/// Operations on one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum JobAct {
    /// Get the job.
    Get,
    /// Cancel the job.
    Cancel,
    /// Make the job ready immediately.
    Retry,
    /// Delete the job.
    Delete,
    /// Wait until the job ends.
    Wait {
        /// How long to wait, in milliseconds. At most [`crate::limits::WAIT_MS_MAX`].
        timeout_ms: u64,
    },
}

impl JobAct {
    /// Builds the request for this operation. Without `queue`, the server searches all queues for the id.
    #[must_use]
    pub fn on(self, id: JobId, queue: Option<QueueName>) -> Request {
        match self {
            JobAct::Get => ops::GetJob { id, queue }.into(),
            JobAct::Cancel => ops::CancelJob { id, queue }.into(),
            JobAct::Retry => ops::RetryJob { id, queue }.into(),
            JobAct::Delete => ops::DeleteJob { id, queue }.into(),
            JobAct::Wait { timeout_ms } => ops::WaitJob { id, queue, timeout_ms }.into(),
        }
    }
}

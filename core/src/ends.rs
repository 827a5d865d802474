//! Defines the end records, through which queues tell the coordinator of [workflows](crate::workflow) how
//! their jobs have ended.

mod held_hook;

use bincode::{Decode, Encode};
use bytes::Bytes;

use crate::id::{JobId, QueueName, WorkflowId};
use crate::job::{Membership, Payload, clip};
use crate::store::keys::{QueueNo, region};
use crate::store::versioned::{decode, encode};
use crate::store::{Epoch, ReadError, Write};
use crate::time::Timestamp;

pub use self::held_hook::HeldHook;

/// The prefix of the keys of end records.
pub(crate) const PREFIX: [u8; 2] = [region::WORKFLOWS, b'e'];
/// The size in bytes at which an end record is full. A round may have to rewrite the rest of a record.
const RECORD_BYTES: usize = 256 * 1024;
/// The maximum length in bytes of an error in a workflow's record. The job keeps the whole text.
const ERROR_BYTES_MAX: usize = 1_024;

/// The change of state of a job that belongs to a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Outcome {
    /// The job has succeeded, with this result.
    Succeeded(Option<Payload>),
    /// The job is dead, for this reason.
    Dead(String),
    /// The job was cancelled or deleted.
    Cancelled,
    /// The job was dead, and runs again.
    Retried,
}

impl Outcome {
    pub(crate) fn dead(reason: String) -> Outcome {
        Outcome::Dead(clip(reason, ERROR_BYTES_MAX))
    }
}

/// One entry of an end record.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum JobEnd {
    /// A job of a workflow has ended or is no longer dead.
    Member { of: Membership, job: JobId, was_dead: bool, outcome: Outcome },
    /// A job with steps will not run again. If it has left the store, its steps are deleted.
    Steps { job: JobId, enqueued_at: Timestamp, is_erased: bool },
    /// A job was cancelled at this time, and woken for its compensation.
    Woken { job: JobId, enqueued_at: Timestamp, at: Timestamp },
    /// A job with steps is cancelled without compensation.
    Terminated { job: JobId, enqueued_at: Timestamp },
    /// A job of this workflow that has asked for a compensation is about to be reported as dead.
    Compensates(WorkflowId),
}

impl JobEnd {
    /// Returns an upper bound of the encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        64 + match self {
            JobEnd::Member { outcome: Outcome::Succeeded(Some(result)), .. } => {
                result.data.len() + result.content_type.len()
            }
            JobEnd::Member { outcome: Outcome::Dead(reason), .. } => reason.len(),
            _ => 0,
        }
    }
}

/// Changes of jobs from one commit of a queue, in order.
#[derive(Debug, Clone, PartialEq, Eq, Decode)]
pub struct EndRecord {
    pub(crate) queue: QueueName,
    pub(crate) ends: Vec<JobEnd>,
}

impl EndRecord {
    /// Decodes an end record.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the bytes are not an end record.
    pub fn from_bytes(bytes: &[u8]) -> Result<EndRecord, ReadError> {
        decode("a list of ended jobs of workflows", bytes)
    }
}

pub(crate) fn to_bytes(queue: &QueueName, ends: &[JobEnd]) -> Bytes {
    encode(&(queue, ends))
}

/// Returns the prefix of the keys of a queue's end records.
pub(crate) fn queue_prefix(queue: QueueNo) -> Bytes {
    [&PREFIX[..], &queue.to_be_bytes()].concat().into()
}

pub(crate) fn key(queue: QueueNo, epoch: Epoch, ticket: u64, part: u32) -> Bytes {
    [&queue_prefix(queue)[..], &epoch.to_be_bytes(), &ticket.to_be_bytes(), &part.to_be_bytes()]
        .concat()
        .into()
}

/// Returns the writes that store the entries of one batch of a queue.
pub(crate) fn records(
    queue: &QueueName,
    no: QueueNo,
    epoch: Epoch,
    ticket: u64,
    ends: &[JobEnd],
) -> Vec<Write> {
    let mut bytes = 0;
    let parts = ends.split_inclusive(|end| {
        bytes = if bytes >= RECORD_BYTES { end.bytes() } else { bytes + end.bytes() };
        bytes >= RECORD_BYTES
    });
    let put = |(part, ends)| Write::Put { key: key(no, epoch, ticket, part), value: to_bytes(queue, ends) };
    (0..).zip(parts).map(put).collect()
}

//! Defines the names and digests by which a job finds the workflows that it has started.

mod digest;

pub use digest::{DIGEST_BYTES_MAX, digests_agree};
use sha2::{Digest, Sha256};

use crate::id::{JobId, QueueName, WorkflowId};
use crate::time::Timestamp;

/// The text before the id in an [`end_signal_name`].
pub const END_SIGNAL_PREFIX: &str = "end of ";

/// Returns the name of the signal which tells a woken job that these children have ended.
pub fn end_signal_name(children: WorkflowId) -> String {
    format!("{END_SIGNAL_PREFIX}{children}")
}

fn hex(hash: Sha256, bytes: usize) -> String {
    hex::encode(&hash.finalize()[..bytes])
}

/// Returns the start of the names of the workflows that a job has started. The hash separates jobs that have
/// the same id.
pub fn children_prefix(queue: &QueueName, job: JobId, enqueued_at: Timestamp) -> String {
    let hash = Sha256::new().chain_update(enqueued_at.0.to_be_bytes()).chain_update(queue.as_str());
    format!("{job}.{}.", hex(hash, 4))
}

/// Returns the name of the workflow that a job starts for its wait `step`.
pub fn child_name(queue: &QueueName, job: JobId, enqueued_at: Timestamp, step: &str) -> String {
    children_prefix(queue, job, enqueued_at) + &hex(Sha256::new().chain_update(step), 8)
}

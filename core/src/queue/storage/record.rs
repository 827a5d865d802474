//! Defines the small records that a queue stores besides its jobs: its own settings, leases, and the state of
//! groups.

use bincode::{Decode, Encode};
use bytes::Bytes;

use crate::id::{JobId, WorkerId};
use crate::job::BadRecord;
use crate::store::keys::QueueNo;
use crate::time::Timestamp;
use crate::wire::Token;

const LAYOUT: u8 = 1;

/// The stored record of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct QueueRecord {
    /// The number that identifies the queue in store keys.
    pub no: QueueNo,
    /// When the queue was paused, or `None` if it is not paused.
    pub paused_at: Option<Timestamp>,
    /// The maximum number of finished jobs to keep in memory.
    pub finished_max: u32,
    /// Sequence numbers below this value may be in use. After a restart, numbering continues here.
    pub seq_reserved: u64,
    /// When the queue was created.
    pub created_at: Timestamp,
}

/// The stored lease of a running job.
///
/// It is written with the next group commit, and by default the delivery does not wait for it. After a
/// process crash the record exists, so the worker can resume its lease. After a power cut it may be missing,
/// and the job runs again.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LeaseRecord {
    /// The worker.
    pub worker: WorkerId,
    /// The token of the lease.
    pub token: Token,
    /// Number of the attempt.
    pub attempt: u32,
    /// When the job was leased.
    pub started_at: Timestamp,
    /// Whether cancellation of the job was requested.
    pub cancel: bool,
}

/// The stored leases of jobs that were delivered together. The key contains the first token, and the other
/// tokens follow consecutively. It has the same guarantees as a [`LeaseRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LeaseBatch {
    /// The worker.
    pub worker: WorkerId,
    /// When the jobs were leased.
    pub started_at: Timestamp,
    /// The jobs with their attempt numbers, at most
    /// [`limits::LEASE_BATCH_JOBS_MAX`](crate::limits::LEASE_BATCH_JOBS_MAX).
    pub jobs: Vec<(JobId, u32)>,
}

/// The stored state that can keep a group from starting jobs: its rate limit, throttling, and a blocking dead
/// job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct GroupRecord {
    /// The name of the group.
    pub name: String,
    /// When the token bucket of the group's rate limit is full.
    pub full_at: Timestamp,
    /// The end of the throttling that a worker has requested.
    pub throttled_until: Timestamp,
    /// The duration of the requested throttling, in milliseconds.
    pub throttled_ms: u64,
    /// The dead job that blocks the group, and the sequence number that it had in the group.
    pub blocked_by: Option<(JobId, u64)>,
}

macro_rules! record_bytes {
    ($type:ty) => {
        impl $type {
            /// Encodes the record as one byte with the layout version, followed by bincode.
            pub fn to_bytes(&self) -> Bytes {
                let mut out = Vec::with_capacity(48);
                out.push(LAYOUT);
                crate::wire::encode_into(&mut out, self);
                out.into()
            }

            /// Decodes a record.
            ///
            /// # Errors
            /// Returns [`BadRecord`] if the bytes are malformed or have a newer layout version.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, BadRecord> {
                match bytes.split_first() {
                    Some((&LAYOUT, body)) => {
                        crate::wire::decode_exact(body).map_err(|e| BadRecord::Damaged(e.to_string()))
                    }
                    Some((&newer, _)) if newer > LAYOUT => Err(BadRecord::TooNew(newer)),
                    _ => Err(BadRecord::Damaged("no layout byte".to_owned())),
                }
            }
        }
    };
}

record_bytes!(QueueRecord);
record_bytes!(LeaseRecord);
record_bytes!(LeaseBatch);
record_bytes!(GroupRecord);

//! Keeps the public names of released versions: deprecated aliases for renamed items, and the paths of items
//! that are defined in a module above the one that exports them. The code of this crate does not use either.

#![expect(missing_docs, reason = "each item is documented under its current name")]

pub(crate) mod access {
    #[deprecated(note = "renamed to AccessDenied")]
    pub type Refused = crate::access::AccessDenied;
    pub use crate::access::AccessTokenId as TokenId;
    #[deprecated(note = "renamed to AccessTokenRecord")]
    pub type TokenRecord = crate::access::AccessTokenRecord;
    #[deprecated(note = "renamed to AccessTokenText")]
    pub type TokenText = crate::access::AccessTokenText;
}

#[deprecated(note = "renamed to requests")]
pub mod api {
    pub use crate::requests::AccessTokenSpec as TokenSpec;
    pub use crate::requests::AccessTokenView as TokenView;
    pub use crate::requests::CreatedAccessToken as NewToken;
    pub use crate::requests::HttpWorkerInfo as WorkerCard;
    pub use crate::requests::LeaseStatus as Standing;
    pub use crate::requests::*;
}

pub(crate) mod cluster {
    #[deprecated(note = "renamed to StatementResult")]
    pub type Answer = crate::cluster::StatementResult;
    #[deprecated(note = "renamed to LeaderRow")]
    pub type Seat = crate::cluster::LeaderRow;
    #[deprecated(note = "renamed to PeerSigns")]
    pub type Signs = crate::cluster::PeerSigns;
    #[deprecated(note = "renamed to FenceStep")]
    pub type Step = crate::cluster::FenceStep;
    #[deprecated(note = "renamed to FailoverTiming")]
    pub type Timing = crate::cluster::FailoverTiming;
}

pub(crate) mod horizon {
    /// Pauses a restored store before a server opens it.
    pub mod paused {
        pub use crate::backup::paused::{Pausable, pause_copy};
    }
}

pub(crate) mod job {
    #[deprecated(note = "renamed to DeletedBitmap")]
    pub type Holes = crate::job::DeletedBitmap;
    #[deprecated(note = "renamed to JobHistory")]
    pub type Past = crate::job::JobHistory;
}

pub(crate) mod job_dead_letter {
    pub use crate::queue::dead_letter::blocks_group;
}

pub(crate) mod namespace {
    pub use crate::catalog::stored::{
        decode_catalog, guard_write, mirror_writes, own_record_write, read_catalog, read_own_record,
        store_write,
    };
    pub use crate::catalog::{Catalog, CatalogWrite, choose, no_namespace};
}

pub(crate) mod queue {
    #[deprecated(note = "renamed to DispatchMode")]
    pub type Dispatch = crate::queue::DispatchMode;
    #[deprecated(note = "renamed to LeaseBatch")]
    pub type HandOut = crate::queue::LeaseBatch;
    #[deprecated(note = "renamed to LeaseRecord")]
    pub type LeaseMark = crate::queue::LeaseRecord;
    #[deprecated(note = "renamed to LeaseRecords")]
    pub type Marks = crate::queue::LeaseRecords;
    #[deprecated(note = "renamed to QueueOutput")]
    pub type Out = crate::queue::QueueOutput;
    #[deprecated(note = "renamed to IdTrace")]
    pub type Trace = crate::queue::IdTrace;
    #[deprecated(note = "renamed to QueueConfig")]
    pub type Tuning = crate::queue::QueueConfig;
}

pub(crate) mod queue_read {
    #[deprecated(note = "renamed to ScanResult")]
    pub type Found = crate::queue::read::ScanResult;
    pub use crate::queue::read::lease_records as marks;
}

pub(crate) mod schedule {
    #[deprecated(note = "renamed to ScheduleRecord")]
    pub type Record = crate::schedule::ScheduleRecord;
    pub use crate::schedule::decode_schedule as decode_record;
    pub use crate::schedule::encode_schedule as encode_record;
}

pub(crate) mod store {
    #[deprecated(note = "renamed to GroupStart")]
    pub type Begun = crate::store::GroupStart;
    #[deprecated(note = "renamed to RefusedQueues")]
    pub type Refused = crate::store::RefusedQueues;
}

pub(crate) mod store_keys {
    #[deprecated(note = "renamed to JobPosition")]
    pub type Place = crate::store::keys::JobPosition;
    #[deprecated(note = "renamed to ChunkPosition")]
    pub type Row = crate::store::keys::ChunkPosition;
    pub use crate::store::keys::lease_batch_key as hand_out_key;
    pub use crate::store::keys::lease_batch_of as hand_out_of;
}

#[deprecated(note = "renamed to suggest")]
pub mod near {
    pub use crate::suggest::*;
}

pub(crate) mod limits {
    #[deprecated(note = "renamed to LEADER_ROW_READ_MS")]
    pub const SEAT_READ_MS: u64 = crate::limits::LEADER_ROW_READ_MS;
    #[deprecated(note = "renamed to LEASE_BATCH_JOBS_MAX")]
    pub const HAND_OUT_JOBS_MAX: usize = crate::limits::LEASE_BATCH_JOBS_MAX;
    #[deprecated(note = "renamed to OWNER_HEARTBEAT_MS")]
    pub const BEAT_MS: u64 = crate::limits::OWNER_HEARTBEAT_MS;
}

pub(crate) mod store_keys_region {
    #[deprecated(note = "renamed to LEASE_BATCH")]
    pub const HAND_OUT: u8 = crate::store::keys::region::LEASE_BATCH;
}

impl crate::store::keys::ChunkKey {
    #[deprecated(note = "renamed to deleted_key")]
    #[must_use]
    pub fn holes_key(self, queue: crate::store::keys::QueueNo) -> bytes::Bytes {
        self.deleted_key(queue)
    }
}

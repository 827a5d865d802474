//! The rules of the continuous backup, which copies the journals of a server's stores to a *target*.
//!
//! - The *log* is a sequence of numbered objects with the changes of all stores.
//! - A *base* is the archive of one store. A restore imports a base, and applies the log after it.
//! - A *run* is the uploads of one process. Every object has its run in its name, so no two processes write
//!   the same name, and the target needs no conditional writes.
//! - A *generation* is a stretch of the log without a gap for one store. Each needs a base of its own.
//!
//! `objects` has the names and formats, `claim` decides who may continue a target, and `uploader` writes
//! it. `runs` and `contents` read it, `survey` finds its damage, and `restorable` computes the times that it
//! can restore. All I/O goes through the traits below, whose methods may block.

mod claim;
mod contents;
mod objects;
pub mod paused;
mod restorable;
pub mod rollback;
mod runs;
mod survey;
mod uploader;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::claim::Claim;
pub use self::contents::{Contents, Replay};
pub use self::objects::{Base, fuzz};
pub use self::restorable::{Omission, Period};
pub use self::survey::Survey;
pub use self::uploader::{Settings, Uploader};
use crate::store::Epoch;
use crate::time::Timestamp;

/// The id of a store's namespace, as a big-endian number. It is 0 for `default`.
pub type StoreId = u128;

/// The stores whose backup is behind, each with the time of the oldest change that cannot be restored.
pub type LagStarts = BTreeMap<StoreId, Timestamp>;

/// The folder with an empty object for each run, and for each question whether a run goes on.
pub const RUNS: &str = "runs";
/// The folder of the log.
pub const LOG: &str = "log";
/// The folder with an empty object for each complete base.
pub const BASES: &str = "bases";
/// The folder with the content of the bases.
pub const PARTS: &str = "parts";
/// The range of all names, which begin with a digit.
pub const ALL_NAMES: Range<&str> = "0"..":";

/// Why a target cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TargetError {
    /// The object with this path is missing or damaged.
    #[error("the object {0} is missing or damaged")]
    Damaged(String),
    /// This server must not write to the target until an operator acts.
    #[error("{0}")]
    Foreign(String),
    /// Any other failure. A write may still take effect later.
    #[error("{0}")]
    Failed(String),
}

/// A bucket or directory. It verifies each object by a checksum.
pub trait Target: Send + Sync {
    /// Creates the folders, if the target needs that. [`put`](Self::put) must not, because it would then
    /// write into the mount point of a missing disk.
    fn prepare(&self) -> Result<(), TargetError> {
        Ok(())
    }

    /// Writes an object durably and atomically.
    fn put(&self, folder: &str, name: &str, body: Bytes) -> Result<(), TargetError>;

    /// Reads objects, possibly at the same time, and returns one result for each.
    fn get(&self, folder: &str, names: &[String]) -> Vec<Result<Bytes, TargetError>>;

    /// Returns the names in a range, in ascending order.
    fn list(&self, folder: &str, names: Range<&str>) -> Result<Vec<String>, TargetError>;

    /// Deletes objects. A missing one is no error.
    fn delete(&self, folder: &str, names: &[String]) -> Result<(), TargetError>;
}

/// Identifies a durable record of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Mark {
    /// The random number that identifies the store.
    pub salt: u64,
    /// The number of the record.
    pub lsn: u64,
    /// The epoch of its writer. A store that was rolled back writes the same number with another epoch.
    pub epoch: Epoch,
    /// Its segment.
    pub segment: u64,
    /// Its offset in the segment.
    pub offset: u64,
}

/// Consecutive records of a journal.
#[derive(Debug, Default)]
pub struct Changes {
    /// The last of them.
    pub last: Mark,
    /// The number of their batches.
    pub batches: u32,
    /// The encoded batches.
    pub bytes: Vec<u8>,
}

/// Why a journal cannot be read from a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    /// The records were dropped, or cannot be read.
    Dropped,
    /// The journal has never had the marked record.
    Diverged,
}

/// The pieces of an archive.
pub type Archive = Box<dyn Iterator<Item = Result<Vec<u8>, String>>>;

/// A store that is backed up.
pub trait Source: Send + Sync {
    /// Returns the last durable record.
    fn end(&self) -> Mark;

    /// Reads the records after `after` up to the number `until`, or until they have `bytes` or more.
    fn read(&self, after: Mark, until: u64, bytes: usize) -> Result<Changes, Gap>;

    /// Allows the store to drop the records before `sent`.
    fn release(&self, sent: Mark);

    /// Takes a snapshot, and returns the number of its last record and its archive.
    fn snapshot(&self, now: Timestamp) -> Result<(u64, Archive), String>;
}

/// The server that makes the backup.
pub trait Host: Send + Sync {
    /// Returns the time.
    fn now(&self) -> Timestamp;

    /// Returns a random number.
    fn random(&self) -> u32;

    /// Returns the name of a namespace that exists, even if its store is not open.
    fn name_of(&self, store: StoreId) -> Option<String>;

    /// Reads the claim in the data directory. Without a valid one, returns the default.
    fn claim(&self) -> Claim;

    /// Replaces the claim durably.
    fn save_claim(&self, claim: &Claim) -> Result<(), TargetError>;

    /// Reads the starts of the lags from the data directory. Returns none if they are missing or invalid.
    fn lag_starts(&self) -> LagStarts;

    /// Replaces them. Only the lag after a restart depends on them, so the host just logs an error.
    fn save_lag_starts(&self, lag_starts: &LagStarts);
}

//! Defines the contract of a storage engine, and provides the in-memory engine. The sled and PostgreSQL
//! engines do I/O, so they are in the scheduler crate.
//!
//! A store is an ordered map from bytes to bytes. Changes are made in atomic, durable batches, and only by
//! the current owner (fencing). The same queue logic runs on every engine; each must pass [`conformance`].

pub mod at_rest;
#[cfg(any(test, feature = "testing"))]
pub mod conformance;
mod ended;
pub mod features;
pub mod keys;
pub mod memory;
pub(crate) mod reads;
#[cfg(any(test, feature = "testing"))]
pub mod scripted;
pub(crate) mod versioned;

use bytes::Bytes;

use self::at_rest::{ArchiveKey, Encryption, Rewrites};
pub use windlass_protocol::store::{Epoch, StoreStats};
pub(crate) use windlass_protocol::store::{disk, token};

/// See [`Batch::claim_reserve`].
const RESERVE_MARK: &[u8] = b"mreserve";

/// A change to one key of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Sets a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Deletes a key; a missing key is no error.
    Delete {
        /// The key.
        key: Bytes,
    },
}

impl Write {
    /// The key.
    pub fn key(&self) -> &Bytes {
        match self {
            Write::Put { key, .. } | Write::Delete { key } => key,
        }
    }

    /// Returns the total size of the key and the value in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Write::Put { key, value } => key.len() + value.len(),
            Write::Delete { key } => key.len(),
        }
    }
}

/// A list of writes that are applied atomically. A later write to the same key wins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Batch {
    /// The changes, in order.
    pub writes: Vec<Write>,
    /// Whether the batch only completes existing work (outcomes, steps, lease records). Such a batch is
    /// also written while space is low.
    pub settles: bool,
    /// The queue that produced the batch, since the batches of a queue must be written in order. `None` for a
    /// batch that is independent of all others.
    pub queue: Option<keys::QueueNo>,
}

/// Tracks the queues that have a rejected batch, so that none of their later batches is written. See the
/// contract of [`Store`].
#[derive(Debug, Default)]
pub struct RefusedQueues(Vec<(keys::QueueNo, CommitError)>);

impl RefusedQueues {
    /// Returns the error for this batch if an earlier batch of the same queue was rejected.
    pub fn behind(&self, batch: &Batch) -> Option<CommitError> {
        let queue = batch.queue?;
        self.0.iter().find(|(refused, _)| *refused == queue).map(|(_, error)| error.clone())
    }

    /// Records that a batch of `queue` was rejected; the first error is kept.
    pub fn note(&mut self, queue: Option<keys::QueueNo>, error: &CommitError) {
        if let Some(queue) = queue
            && self.0.iter().all(|(refused, _)| *refused != queue)
        {
            self.0.push((queue, error.clone()));
        }
    }

    /// Clears the queue's error. Call this when the queue retries the rejected batch.
    pub fn forget(&mut self, queue: keys::QueueNo) {
        self.0.retain(|(refused, _)| *refused != queue);
    }
}

/// Why a commit failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Another node owns the shard now. This node must stop, discard its in-memory state and redirect its
    /// clients.
    #[error("another owner with epoch {by} has opened this shard; this process must stop writing")]
    Fenced {
        /// The newer epoch.
        by: Epoch,
    },
    /// It is unknown whether the batch was written. The store must be reopened before it is used again.
    #[error("the outcome of the commit is unknown: {0}")]
    Unknown(String),
    /// The batch exceeds the engine's limit; nothing was written.
    #[error("the batch has {bytes} bytes, but the store accepts at most {bytes_max}")]
    TooBig {
        /// The size of the batch in bytes.
        bytes: usize,
        /// The limit in bytes.
        bytes_max: usize,
    },
    /// Nothing was written, because of a lack of space or a temporary failure. The store accepts commits
    /// again once the cause is gone.
    #[error("no new work is taken: {0}")]
    Full(String),
    /// The store has failed permanently in this process. Contains the first error.
    #[error("the store has stopped writing: {0}")]
    Failed(String),
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The data is damaged; the text names file and offset if the engine knows them.
    #[error("the store is damaged: {0}")]
    Damaged(String),
    /// The engine failed.
    #[error("the store cannot be read: {0}")]
    Failed(String),
}

/// A callback that is called once with the results of a commit group, one per batch. It must neither block
/// nor panic.
pub type GroupDone = Box<dyn FnOnce(Vec<Result<(), CommitError>>) + Send>;

/// Immediate result of [`Store::begin`].
#[derive(Debug, PartialEq, Eq)]
pub enum GroupStart {
    /// All results are known, one per batch. The callback is not called.
    Settled(Vec<Result<(), CommitError>>),
    /// The commit group is in flight. The list contains an error for each batch that was rejected
    /// immediately. The callback receives the results of the other batches when they are durable or the store
    /// has failed.
    OnItsWay(Vec<Result<(), CommitError>>),
}

/// Whether the store accepts new work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Space {
    /// The store accepts all batches.
    #[default]
    Ample,
    /// Space is low, so the store only accepts batches that complete existing work.
    Low,
}

/// How much more a namespace may store, from most to least. Unlike [`Space`], it includes the quota, and the
/// allowance for the progress of accepted work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[non_exhaustive]
pub enum Room {
    /// Everything is accepted.
    #[default]
    Ample,
    /// The quota is reached or the disk is low. New work stops, and accepted work goes on.
    Low,
    /// The allowance is used up too. Accepted work waits if it must store more.
    Exhausted,
    /// The store is unavailable or overloaded for now. Requests that add data must be repeated.
    Closed,
}

impl Room {
    /// Whether this is at least as much room as `needed`.
    pub fn admits(self, needed: Room) -> bool {
        self <= needed
    }
}

/// The content of a store between two commits. Later commits do not change it. The store cannot reuse the
/// space of deleted data while a snapshot exists, and a snapshot must be dropped before the store is
/// reopened.
pub trait Snapshot: Send + 'static {
    /// Calls `each` for every pair with `from <= key < to` in ascending order, until it returns `false`.
    ///
    /// # Errors
    /// [`ReadError`] when the engine fails or the data is damaged.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError>;

    /// Returns the approximate total size of the keys and values, in bytes.
    fn estimated_bytes(&self) -> u64;
}

/// An open store of one shard. There is only one writer.
///
/// # Contract
/// - [`commit`](Store::commit) is called by one thread at a time with a group of batches, each atomic. When
///   it returns, every batch with `Ok` is durable, even after a power cut. Batches become durable, and
///   visible to reads, in order.
/// - [`begin`](Store::begin) allows several commit groups to be in flight, each with its own results. A group
///   never becomes durable or visible before all earlier groups have.
/// - A batch whose result is an error has changed nothing, except after [`CommitError::Unknown`].
/// - Once a batch is rejected, all later batches of the same queue in the same commit group are rejected with
///   the same error. The caller enforces this rule across commit groups. Otherwise a crash before the retry
///   of the rejected batch could leave a later change in the store without the earlier change that it depends
///   on.
/// - After `Fenced`, `Unknown` or `Failed` every later commit fails too; the store never retries silently.
/// - `get` and `scan` see every commit that has returned or reported its results, and nothing that is not
///   durable. They may be called from any thread at any time.
/// - Deleting a missing key and overwriting a key are allowed.
/// - Dropping the store without [`close`](Store::close) is like a crash: nothing confirmed is lost.
pub trait Store: Send + Sync + 'static {
    /// The epoch of this owner, larger than that of every earlier owner.
    fn epoch(&self) -> Epoch;

    /// Commits a group of batches in order, and waits until it is durable. Returns one result per batch.
    fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>>;

    /// Starts to commit a group after the groups in flight, without waiting until it is durable. `done` is
    /// called when it is, in the order of the `begin` calls. Rejected batches are reported immediately, and
    /// the remaining batches will be written unless the store fails.
    fn begin(&self, group: Vec<Batch>, done: GroupDone) -> GroupStart {
        drop(done);
        GroupStart::Settled(self.commit(group))
    }

    /// The maximum number of commit groups in flight. If it is 1, [`begin`](Store::begin) has no advantage
    /// over waiting for the previous group.
    fn groups_in_flight_max(&self) -> usize {
        1
    }

    /// Whether a [`commit`](Store::commit) of a few kilobytes would currently be fast, taking only one write
    /// to a local disk. If so, a caller may commit on its own thread instead of using the writer thread.
    /// Defaults to `false`.
    fn commits_at_once(&self) -> bool {
        false
    }

    /// Reads a key.
    ///
    /// # Errors
    /// [`ReadError`] when the engine fails or the data is damaged.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Calls `each` for every pair with `from <= key < to` in ascending order, until it returns `false`.
    ///
    /// # Errors
    /// The same as for [`get`](Store::get).
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError>;

    /// Like [`scan`](Store::scan), but only for the keys. An engine that stores large values separately does
    /// not read them.
    ///
    /// # Errors
    /// The same as for [`get`](Store::get).
    fn scan_keys(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), ReadError> {
        self.scan(from, to, &mut |key, _| each(key))
    }

    /// Returns a snapshot that contains every commit that has returned or reported its results. Commits
    /// continue while the snapshot is read.
    ///
    /// # Errors
    /// [`ReadError`] if the engine has no snapshots, which is the default.
    fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        Err(ReadError::Failed("this storage engine does not support snapshots".to_owned()))
    }

    /// Whether the store accepts new work. This must be cheap, since it is called for every enqueue.
    fn space(&self) -> Space;

    /// Like [`space`](Store::space), and as cheap, but also says whether accepted work can go on.
    fn room(&self) -> Room {
        if self.space() == Space::Low { Room::Low } else { Room::Ample }
    }

    /// Returns the space of the store's disk, or `None` if the store has none on this machine.
    fn disk(&self) -> Option<disk::DiskSpace> {
        None
    }

    /// Returns a message for users that says why the store accepts no new work, either a temporary cause or
    /// the first error of a failed store. Returns `None` if it accepts work.
    fn trouble(&self) -> Option<String> {
        None
    }

    /// Returns a message for operators if an outside cause slows the store down, although it accepts work.
    fn slowdown(&self) -> Option<String> {
        None
    }

    /// The maximum size of a batch in bytes (keys and values). Queues rely on it being at least
    /// [`COMMIT_BYTES_MAX`](crate::limits::COMMIT_BYTES_MAX).
    fn batch_bytes_max(&self) -> usize;

    /// Returns the store's statistics.
    fn stats(&self) -> StoreStats;

    /// Whether another process may become the owner without this one noticing. A job is then delivered only
    /// after its lease is durable.
    fn is_shared(&self) -> bool {
        false
    }

    /// Begins to remove every copy of the values that have been deleted or overwritten so far, and to encrypt
    /// the others with the newest key. Commits continue meanwhile. Returns the number that
    /// [`Rewrites::completed`] reaches when that is done. A request does not survive the process.
    fn start_rewrite(&self) -> u64 {
        0
    }

    /// Returns the progress of the rewrites.
    fn rewrites(&self) -> Rewrites {
        Rewrites::default()
    }

    /// Returns the state of the encryption.
    fn encryption(&self) -> Encryption {
        Encryption::default()
    }

    /// Returns the key for archives, if the store is encrypted.
    fn archive_key(&self) -> Option<Box<dyn ArchiveKey>> {
        None
    }

    /// Notifies the store that the process is shutting down, so that it waits only briefly for an unreachable
    /// database or disk.
    fn end(&self) {}

    /// Closes the store so that the next start is fast. May be called twice.
    ///
    /// # Errors
    /// The reason why closing failed. No confirmed write is lost even then.
    fn close(&self) -> Result<(), CommitError>;
}

impl Batch {
    /// Returns the total size of all keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.writes.iter().map(Write::bytes).sum()
    }

    /// Whether the batch writes jobs, steps or messages, and not only deletions and bookkeeping. On a full
    /// disk, such a batch must leave the store's reserve alone.
    pub fn stores_data(&self) -> bool {
        use keys::region::{
            CHUNK, DEAD, GROUPED, GROUPED_CHUNK, KEPT, READY, STEPS, TIMER, TIMER_CHUNK, TRANSFER,
        };
        let is_data = |key: &[u8]| {
            let regions =
                [READY, CHUNK, TIMER, TIMER_CHUNK, GROUPED, GROUPED_CHUNK, DEAD, KEPT, STEPS, TRANSFER];
            key.first().is_some_and(|region| regions.contains(region))
                || key.starts_with(&keys::region::STREAM_CHUNKS)
                || matches!(keys::ArchiveKey::from_key(key), Some(keys::ArchiveKey::Record(_)))
        };
        self.writes.iter().any(|write| matches!(write, Write::Put { key, .. } if is_data(key)))
    }

    /// Lets the batch use the store's reserve although it stores data, because a command that frees space
    /// waits behind it. The mark is the deletion of a key that never exists.
    pub fn claim_reserve(&mut self) {
        if !self.claims_reserve() {
            self.writes.push(Write::Delete { key: Bytes::from_static(RESERVE_MARK) });
        }
    }

    /// Whether [`claim_reserve`](Batch::claim_reserve) has been called.
    pub fn claims_reserve(&self) -> bool {
        self.writes.last().is_some_and(|write| write.key() == RESERVE_MARK)
    }
}

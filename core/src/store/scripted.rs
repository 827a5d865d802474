//! An in-memory store whose behaviour a test can override, for example to simulate a full disk, a slow disk
//! or delayed commit results.

use bytes::Bytes;

use super::memory::MemoryStore;
use super::{
    Batch, CommitError, Epoch, GroupDone, GroupStart, ReadError, Snapshot, Space, Store, StoreStats,
};

/// The behaviour of a [`ScriptedStore`]. Methods that a test does not override behave like [`MemoryStore`].
pub trait Script: Send + Sync + 'static {
    /// See [`Store::epoch`].
    fn epoch(&self) -> Epoch {
        1
    }

    /// See [`Store::commit`].
    fn commit(&self, memory: &MemoryStore, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        memory.commit(group)
    }

    /// See [`Store::begin`].
    fn begin(&self, memory: &MemoryStore, group: Vec<Batch>, _done: GroupDone) -> GroupStart {
        GroupStart::Settled(self.commit(memory, group))
    }

    /// See [`Store::groups_in_flight_max`].
    fn groups_in_flight_max(&self) -> usize {
        1
    }

    /// See [`Store::commits_at_once`].
    fn commits_at_once(&self) -> bool {
        true
    }

    /// See [`Store::space`].
    fn space(&self) -> Space {
        Space::Ample
    }
}

/// An in-memory store whose behaviour is defined by a [`Script`].
#[derive(Debug, Default)]
pub struct ScriptedStore<S> {
    /// The committed data.
    pub memory: MemoryStore,
    /// The script.
    pub script: S,
}

impl<S: Script> Store for ScriptedStore<S> {
    fn epoch(&self) -> Epoch {
        self.script.epoch()
    }

    fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        self.script.commit(&self.memory, group)
    }

    fn begin(&self, group: Vec<Batch>, done: GroupDone) -> GroupStart {
        self.script.begin(&self.memory, group, done)
    }

    fn groups_in_flight_max(&self) -> usize {
        self.script.groups_in_flight_max()
    }

    fn commits_at_once(&self) -> bool {
        self.script.commits_at_once()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.memory.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        self.memory.scan(from, to, each)
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        self.memory.snapshot()
    }

    fn space(&self) -> Space {
        self.script.space()
    }

    fn batch_bytes_max(&self) -> usize {
        self.memory.batch_bytes_max()
    }

    fn stats(&self) -> StoreStats {
        self.memory.stats()
    }

    fn close(&self) -> Result<(), CommitError> {
        self.memory.close()
    }
}

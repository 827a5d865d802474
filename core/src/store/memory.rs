//! The memory engine: an ordered map, for tests and `--store memory`. Not durable.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;

use super::{Batch, CommitError, Epoch, ReadError, RefusedQueues, Snapshot, Space, Store, StoreStats, Write};

/// A store in memory.
#[derive(Debug, Default)]
pub struct MemoryStore {
    state: RwLock<MemoryState>,
}

#[derive(Debug, Clone, Default)]
struct MemoryState {
    map: BTreeMap<Bytes, Bytes>,
    bytes: u64,
    groups: u64,
}

impl MemoryStore {
    /// An empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }
}

impl MemoryState {
    fn apply(&mut self, write: Write) {
        let key_bytes = write.key().len();
        let old = match write {
            Write::Put { key, value } => {
                self.bytes += (key_bytes + value.len()) as u64;
                self.map.insert(key, value)
            }
            Write::Delete { key } => self.map.remove(&key),
        };
        self.bytes -= old.map_or(0, |old| key_bytes + old.len()) as u64;
    }
}

impl Store for MemoryStore {
    fn epoch(&self) -> Epoch {
        1
    }

    fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        // A poisoned lock is harmless: a panic in this function leaves the map valid.
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        state.groups += 1;
        let bytes_max = self.batch_bytes_max();
        let mut refused = RefusedQueues::default();
        let commit_one = |batch: Batch| {
            let bytes = batch.bytes();
            let too_big = (bytes > bytes_max).then_some(CommitError::TooBig { bytes, bytes_max });
            if let Some(error) = refused.behind(&batch).or(too_big) {
                refused.note(batch.queue, &error);
                return Err(error);
            }
            batch.writes.into_iter().for_each(|write| state.apply(write));
            Ok(())
        };
        group.into_iter().map(commit_one).collect()
    }

    fn commits_at_once(&self) -> bool {
        true
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(self.state.read().unwrap_or_else(PoisonError::into_inner).map.get(key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        /// The number of pairs copied while holding the lock. The lock is released before the callback runs,
        /// because the callback may use the store.
        const CHUNK_PAIRS: usize = 512;
        let mut from = Bound::Included(Bytes::copy_from_slice(from));
        loop {
            let (Bound::Included(start) | Bound::Excluded(start)) = &from else { return Ok(()) };
            if start[..] >= *to {
                return Ok(());
            }
            let range = (from.as_ref().map(|start| &start[..]), Bound::Excluded(to));
            let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
            let pairs: Vec<(Bytes, Bytes)> = state
                .map
                .range::<[u8], _>(range)
                .take(CHUNK_PAIRS)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            drop(state);
            let Some((last, _)) = pairs.last() else { return Ok(()) };
            let next = Bound::Excluded(last.clone());
            for (key, value) in pairs {
                if !each(&key, value) {
                    return Ok(());
                }
            }
            from = next;
        }
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner).clone();
        Ok(Box::new(MemorySnapshot(MemoryStore { state: RwLock::new(state) })))
    }

    fn space(&self) -> Space {
        Space::Ample
    }

    fn batch_bytes_max(&self) -> usize {
        crate::limits::COMMIT_BYTES_MAX
    }

    fn stats(&self) -> StoreStats {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        StoreStats {
            engine: "memory".to_owned(),
            memory_bytes: state.bytes,
            groups: state.groups,
            ..StoreStats::default()
        }
    }

    fn close(&self) -> Result<(), CommitError> {
        Ok(())
    }
}

/// A copy of the map, which shares the keys and values with the original.
struct MemorySnapshot(MemoryStore);

impl Snapshot for MemorySnapshot {
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        self.0.scan(from, to, each)
    }

    fn estimated_bytes(&self) -> u64 {
        self.0.stats().memory_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::conformance::{self, Subject};

    struct Memory(MemoryStore);

    impl Subject for Memory {
        fn store(&self) -> &dyn Store {
            &self.0
        }

        fn reopen(&mut self, _orderly: bool) -> bool {
            false
        }
    }

    #[test]
    fn memory_engine_passes_the_conformance_suite() {
        conformance::run(&mut || Box::new(Memory(MemoryStore::new())));
    }
}

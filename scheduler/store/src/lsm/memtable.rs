//! Implements the memtable, a sorted in-memory map of the keys changed since the last checkpoint. The journal
//! makes its contents durable.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Deref};

use bytes::Bytes;
use smallvec::SmallVec;
use windlass_core::store::Write;

use super::block_index::BlockIndex;

/// Approximate memory overhead of an entry, excluding its key and value. It covers a handle, an allocation
/// and a share of the B-tree nodes.
const ENTRY_BYTES: usize = 184;

/// A key that sorts in byte order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemtableKey {
    /// The first 16 bytes of the key as integers. Nearly all comparisons need only these and avoid calling
    /// `memcmp`.
    head: (u64, u64),
    /// The whole key. Nearly all keys are short enough to be stored inline, without an allocation.
    bytes: SmallVec<[u8; 32]>,
}

impl MemtableKey {
    fn new(key: &[u8]) -> MemtableKey {
        let mut head = [0; 16];
        let known = key.len().min(head.len());
        head[..known].copy_from_slice(&key[..known]);
        let head = u128::from_be_bytes(head);
        MemtableKey { head: ((head >> 64) as u64, head as u64), bytes: SmallVec::from_slice(key) }
    }
}

impl Deref for MemtableKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The latest change to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MemtableEntry {
    /// The key was set to a value.
    Put {
        /// The value.
        value: Bytes,
        /// `true` if neither the blocks nor the immutable memtable contain the key, so that deleting it needs
        /// no tombstone.
        fresh: bool,
    },
    /// A tombstone. The key was deleted, but older data may still contain it.
    Tombstone,
}

impl MemtableEntry {
    fn bytes(&self) -> usize {
        match self {
            MemtableEntry::Put { value, .. } => value.len(),
            MemtableEntry::Tombstone => 0,
        }
    }
}

/// A sorted map of recent changes, with its size accounting.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memtable {
    map: BTreeMap<MemtableKey, MemtableEntry>,
    bytes: usize,
    bytes_put: usize,
    gone: usize,
    may_free_segments: bool,
    deleted_bytes: u64,
}

impl Memtable {
    /// Applies a write and returns whether it added a tombstone. The callback `below` checks whether older
    /// data may contain the key. It is called only for keys that are not in this memtable yet.
    fn apply(&mut self, write: Write, below: impl FnOnce(&[u8]) -> bool) -> bool {
        match write {
            Write::Put { key, value } => {
                self.put(&key, value, below);
                false
            }
            Write::Delete { key } => self.delete(&key, below),
        }
    }

    /// Applies a write to this memtable. `immutable` and `index` are used to check whether older data may
    /// contain the key.
    pub(crate) fn apply_over(&mut self, immutable: Option<&Memtable>, index: &BlockIndex, write: Write) {
        // If the key is already in this memtable, its older value is not looked up, so conservatively assume
        // that the older value is a reference into the value log.
        let mut held = true;
        let mut older_bytes = 0;
        let below = |key: &[u8]| {
            if let Some(entry) = immutable.and_then(|immutable| immutable.get(key)) {
                older_bytes = entry.bytes() as u64;
                return true;
            }
            let block = index.covering(key);
            held = block.is_some_and(|block| !block.held.is_empty());
            older_bytes = block.map_or(0, |block| u64::from(block.bytes) / u64::from(block.pairs).max(1));
            block.is_some()
        };
        let gone = self.apply(write, below);
        // The deleted value may have been a reference into the value log.
        self.may_free_segments |= gone && held;
        self.deleted_bytes += u64::from(gone) * older_bytes;
    }

    fn put(&mut self, key: &[u8], value: Bytes, below: impl FnOnce(&[u8]) -> bool) {
        self.bytes_put += value.len();
        match self.map.entry(MemtableKey::new(key)) {
            Entry::Vacant(entry) => {
                self.bytes += ENTRY_BYTES + key.len() + value.len();
                self.bytes_put += key.len();
                let fresh = !below(key);
                entry.insert(MemtableEntry::Put { value, fresh });
            }
            Entry::Occupied(mut entry) => {
                let old = entry.get().bytes();
                let fresh = matches!(entry.get(), MemtableEntry::Put { fresh: true, .. });
                self.gone -= usize::from(matches!(entry.get(), MemtableEntry::Tombstone));
                self.bytes = self.bytes + value.len() - old;
                self.bytes_put -= old;
                entry.insert(MemtableEntry::Put { value, fresh });
            }
        }
    }

    fn delete(&mut self, key: &[u8], below: impl FnOnce(&[u8]) -> bool) -> bool {
        match self.map.entry(MemtableKey::new(key)) {
            Entry::Vacant(entry) => {
                let gone = below(key);
                if gone {
                    self.bytes += ENTRY_BYTES + key.len();
                    self.bytes_put += key.len();
                    self.gone += 1;
                    entry.insert(MemtableEntry::Tombstone);
                }
                gone
            }
            Entry::Occupied(mut entry) => {
                let old = entry.get().bytes();
                self.bytes -= old;
                self.bytes_put -= old;
                if matches!(entry.get(), MemtableEntry::Put { fresh: true, .. }) {
                    entry.remove();
                    self.bytes -= ENTRY_BYTES + key.len();
                    self.bytes_put -= key.len();
                    return false;
                }
                self.gone += usize::from(!matches!(entry.get(), MemtableEntry::Tombstone));
                entry.insert(MemtableEntry::Tombstone);
                true
            }
        }
    }

    /// Inserts a value that is being moved from the value log into a block. Does nothing if the key has
    /// changed in the meantime.
    pub(crate) fn insert_moved(&mut self, key: &[u8], value: Bytes) {
        if self.get(key).is_none() {
            self.put(key, value, |_| true);
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&MemtableEntry> {
        self.map.get(&MemtableKey::new(key))
    }

    /// Returns the entries between `from` and `to`, in ascending key order.
    pub(crate) fn range<'a>(
        &'a self,
        from: Bound<&'a [u8]>,
        to: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a MemtableKey, &'a MemtableEntry)> {
        self.map.range((from.map(MemtableKey::new), to.map(MemtableKey::new)))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&MemtableKey, &MemtableEntry)> {
        self.map.iter()
    }

    /// Returns the number of tombstones.
    pub(crate) fn gone(&self) -> usize {
        self.gone
    }

    /// Returns whether a checkpoint of this memtable might free segments of the value log.
    pub(crate) fn may_free_segments(&self) -> bool {
        self.may_free_segments
    }

    /// Estimates how many bytes a checkpoint of this memtable would remove from the blocks.
    pub(crate) fn deleted_bytes(&self) -> u64 {
        self.deleted_bytes
    }

    /// Returns the approximate memory use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the keys and values without overhead, which is the amount that a checkpoint must
    /// write.
    pub(crate) fn bytes_put(&self) -> usize {
        self.bytes_put
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.map.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> Write {
        Write::Put { key: Bytes::from_static(key.as_bytes()), value: Bytes::from_static(value.as_bytes()) }
    }

    fn delete(key: &'static str) -> Write {
        Write::Delete { key: Bytes::from_static(key.as_bytes()) }
    }

    #[test]
    fn memtable_keys_sort_in_byte_order() {
        let ends: [&[u8]; 5] = [b"", &[0], &[0, 0], &[0, 255], &[255]];
        let keys = [0, 7, 8, 15, 16, 40].map(|length| ends.map(|end| [&vec![1; length], end].concat()));
        for one in keys.as_flattened() {
            for other in keys.as_flattened() {
                assert_eq!(MemtableKey::new(one).cmp(&MemtableKey::new(other)), one.cmp(other));
            }
        }
    }

    #[test]
    fn deleting_a_key_that_is_only_in_the_memtable_leaves_no_tombstone() {
        let mut memtable = Memtable::default();
        memtable.apply(put("a", "1"), |_| false);
        memtable.apply(put("a", "22"), |_| false);
        memtable.apply(delete("a"), |_| false);
        memtable.apply(delete("b"), |_| false);
        assert!(memtable.is_empty());
        assert_eq!((memtable.bytes(), memtable.bytes_put()), (0, 0));
    }

    #[test]
    fn deleting_a_key_that_may_be_in_the_blocks_leaves_a_tombstone() {
        let mut memtable = Memtable::default();
        memtable.apply(put("a", "1"), |_| true);
        memtable.apply(delete("a"), |_| true);
        memtable.apply(delete("a"), |_| true);
        assert_eq!((memtable.get(b"a"), memtable.gone()), (Some(&MemtableEntry::Tombstone), 1));
        // If the key is written again after the tombstone, a second delete must still hide the older value.
        memtable.apply(put("a", "2"), |_| false);
        assert_eq!(memtable.gone(), 0);
        memtable.apply(delete("a"), |_| false);
        memtable.apply(delete("b"), |_| true);
        assert_eq!((memtable.get(b"a"), memtable.gone()), (Some(&MemtableEntry::Tombstone), 2));
    }

    #[test]
    fn only_a_memtable_with_tombstones_can_free_value_log_segments() {
        let (mut memtable, index) = (Memtable::default(), BlockIndex::default());
        memtable.apply_over(None, &index, put("a", "1"));
        memtable.apply_over(None, &index, delete("a"));
        assert!(!memtable.may_free_segments());
        // A key from older data is overwritten and then deleted before a checkpoint.
        memtable.apply(put("a", "1"), |_| true);
        memtable.apply_over(None, &index, delete("a"));
        assert!(memtable.may_free_segments());
    }
}

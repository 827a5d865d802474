//! The memtable: keys changed since the last checkpoint, in order and in memory. The journal makes it
//! durable.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Deref};

use bytes::Bytes;
use smallvec::SmallVec;
use windlass_core::store::Write;

use super::block_index::BlockIndex;

/// Approximate memory of an entry beside its key and value: a handle, an allocation, its share of the tree's nodes.
const ENTRY_BYTES: usize = 184;

/// A key, ordered as its bytes are.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct MemtableKey {
    /// Its first 16 bytes as numbers, which decide nearly all comparisons without a call.
    head: (u64, u64),
    /// Nearly all keys fit into the tree itself, which takes no allocation.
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

/// A changed key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store) enum MemtableEntry {
    /// It has this value.
    Put {
        /// The value.
        value: Bytes,
        /// Whether the blocks and the immutable memtable lack the key. Then deleting it needs no tombstone.
        fresh: bool,
    },
    /// A tombstone: the key is deleted, but older data may still contain it.
    Gone,
}

impl MemtableEntry {
    fn bytes(&self) -> usize {
        match self {
            MemtableEntry::Put { value, .. } => value.len(),
            MemtableEntry::Gone => 0,
        }
    }
}

/// The memtable.
#[derive(Debug, Default)]
pub(in crate::store) struct Memtable {
    map: BTreeMap<MemtableKey, MemtableEntry>,
    bytes: usize,
    bytes_put: usize,
    gone: usize,
    lets_go: bool,
}

impl Memtable {
    /// Applies a write. `below` tells whether older data may contain the key; it is called only for keys that
    /// are new here. Returns whether a tombstone was added.
    fn apply(&mut self, write: Write, below: impl FnOnce(&[u8]) -> bool) -> bool {
        match write {
            Write::Put { key, value } => {
                self.put(&key, value, below);
                false
            }
            Write::Delete { key } => self.delete(&key, below),
        }
    }

    /// Applies a write on top of the immutable memtable, if there is one, and the blocks.
    pub(in crate::store) fn apply_over(
        &mut self,
        immutable: Option<&Memtable>,
        index: &BlockIndex,
        write: Write,
    ) {
        // Keys that are already here need no lookup in older data.
        let mut held = true;
        let below = |key: &[u8]| {
            if immutable.is_some_and(|immutable| immutable.get(key).is_some()) {
                return true;
            }
            let block = index.covering(key);
            held = block.is_some_and(|block| !block.held.is_empty());
            block.is_some()
        };
        let gone = self.apply(write, below);
        // The deleted value may have been a reference into the value log.
        self.lets_go |= gone && held;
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
                self.gone -= usize::from(matches!(entry.get(), MemtableEntry::Gone));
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
                    entry.insert(MemtableEntry::Gone);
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
                self.gone += usize::from(!matches!(entry.get(), MemtableEntry::Gone));
                entry.insert(MemtableEntry::Gone);
                true
            }
        }
    }

    /// Writes the full value of a reference in the blocks, unless the key has changed since.
    pub(in crate::store) fn restate(&mut self, key: &[u8], value: Bytes) {
        if self.get(key).is_none() {
            self.put(key, value, |_| true);
        }
    }

    pub(in crate::store) fn get(&self, key: &[u8]) -> Option<&MemtableEntry> {
        self.map.get(&MemtableKey::new(key))
    }

    /// Entries with `from <= key < to`, ascending.
    pub(in crate::store) fn range<'a>(
        &'a self,
        from: Bound<&'a [u8]>,
        to: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a MemtableKey, &'a MemtableEntry)> {
        self.map.range((from.map(MemtableKey::new), to.map(MemtableKey::new)))
    }

    pub(in crate::store) fn iter(&self) -> impl Iterator<Item = (&MemtableKey, &MemtableEntry)> {
        self.map.iter()
    }

    /// Number of tombstones.
    pub(in crate::store) fn gone(&self) -> usize {
        self.gone
    }

    /// Whether a checkpoint of this memtable may free segments of the value log.
    pub(in crate::store) fn lets_go(&self) -> bool {
        self.lets_go
    }

    /// Approximate bytes in memory.
    pub(in crate::store) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of keys and values alone, which a checkpoint has to write.
    pub(in crate::store) fn bytes_put(&self) -> usize {
        self.bytes_put
    }

    #[cfg(test)]
    pub(in crate::store) fn is_empty(&self) -> bool {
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
    fn keys_are_ordered_as_their_bytes() {
        let ends: [&[u8]; 5] = [b"", &[0], &[0, 0], &[0, 255], &[255]];
        let keys = [0, 7, 8, 15, 16, 40].map(|length| ends.map(|end| [&vec![1; length], end].concat()));
        for one in keys.as_flattened() {
            for other in keys.as_flattened() {
                assert_eq!(MemtableKey::new(one).cmp(&MemtableKey::new(other)), one.cmp(other));
            }
        }
    }

    #[test]
    fn a_young_key_leaves_nothing_behind() {
        let mut memtable = Memtable::default();
        memtable.apply(put("a", "1"), |_| false);
        memtable.apply(put("a", "22"), |_| false);
        memtable.apply(delete("a"), |_| false);
        memtable.apply(delete("b"), |_| false);
        assert!(memtable.is_empty());
        assert_eq!((memtable.bytes(), memtable.bytes_put()), (0, 0));
    }

    #[test]
    fn deleting_a_key_of_older_data_leaves_a_tombstone() {
        let mut memtable = Memtable::default();
        memtable.apply(put("a", "1"), |_| true);
        memtable.apply(delete("a"), |_| true);
        memtable.apply(delete("a"), |_| true);
        assert_eq!((memtable.get(b"a"), memtable.gone()), (Some(&MemtableEntry::Gone), 1));
        // Written again after the tombstone: deleting it once more must still hide the older value.
        memtable.apply(put("a", "2"), |_| false);
        assert_eq!(memtable.gone(), 0);
        memtable.apply(delete("a"), |_| false);
        memtable.apply(delete("b"), |_| true);
        assert_eq!((memtable.get(b"a"), memtable.gone()), (Some(&MemtableEntry::Gone), 2));
    }

    #[test]
    fn only_what_may_rest_below_lets_something_go() {
        let (mut memtable, index) = (Memtable::default(), BlockIndex::default());
        memtable.apply_over(None, &index, put("a", "1"));
        memtable.apply_over(None, &index, delete("a"));
        assert!(!memtable.lets_go());
        // Overwritten and then deleted before a checkpoint.
        memtable.apply(put("a", "1"), |_| true);
        memtable.apply_over(None, &index, delete("a"));
        assert!(memtable.lets_go());
    }
}

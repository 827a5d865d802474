//! Implements reads and scans over all data of a store. The newest version of a key wins, so the memtable is
//! checked first, then the immutable memtable, then the blocks.

use std::ops::Bound;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use windlass_core::store::keys::{region, region_range};
use windlass_core::store::{ReadError, Write, features};

use super::block::{BlockStore, BlocksError, Pairs, copied};
use super::block_index::{BlockIndex, BlockRef};
use super::memtable::{Memtable, MemtableEntry, MemtableKey};
use super::readahead::Readahead;
use super::tree::LsmTree;
use crate::Damage;

/// Maximum number of memtable entries that a scan copies while it holds the lock.
const CHUNK_ENTRIES: usize = 128;
/// A scan also stops copying memtable entries when their values reach this size.
const CHUNK_BYTES: usize = 4 * 1024 * 1024;

/// The key that marks the target of a copy until all records are there. It is in the region `META`, because a
/// guarded region would make older versions refuse the finished copy too.
pub(crate) const INCOMPLETE_COPY: &[u8] = b"mincomplete-copy";
pub(crate) const INCOMPLETE_COPY_REFUSAL: &str = "the store is an incomplete copy; empty it, and copy again";

/// A snapshot of the blocks. They are not deleted while a reader holds the snapshot.
#[derive(Debug)]
pub(crate) struct BlockSnapshot<S> {
    pub(crate) index: BlockIndex,
    pub(crate) blocks: Arc<S>,
}

/// All data of a store, which consists of the memtables and the blocks.
#[derive(Debug)]
pub(crate) struct MergedView<S> {
    pub(crate) active: Memtable,
    /// The memtable that a checkpoint is currently writing to blocks, if any.
    pub(crate) immutable: Option<Arc<Memtable>>,
    pub(crate) blocks: Arc<BlockSnapshot<S>>,
}

impl<S: BlockStore> MergedView<S> {
    /// Creates a view of the given blocks with an empty memtable.
    pub(crate) fn new(index: BlockIndex, blocks: S) -> MergedView<S> {
        let blocks = Arc::new(BlockSnapshot { index, blocks: Arc::new(blocks) });
        MergedView { active: Memtable::default(), immutable: None, blocks }
    }

    pub(crate) fn apply(&mut self, write: Write) {
        self.active.apply_over(self.immutable.as_deref(), &self.blocks.index, write);
    }

    /// Returns the memory used by both memtables, in bytes.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.active.bytes() + self.immutable.as_ref().map_or(0, |immutable| immutable.bytes())
    }

    /// Returns the refusal for a store into which a copy has begun and not ended.
    pub(crate) fn incomplete_copy(&self) -> Result<Option<String>, ReadError> {
        let is_marked = match self.recent(INCOMPLETE_COPY) {
            Some(entry) => matches!(entry, MemtableEntry::Put { .. }),
            None => self.blocks.get(INCOMPLETE_COPY)?.is_some(),
        };
        Ok(is_marked.then(|| INCOMPLETE_COPY_REFUSAL.to_owned()))
    }

    /// Returns the refusal for a feature in the store that this version does not know.
    pub(crate) fn unknown_feature(&self) -> Result<Option<String>, ReadError> {
        let (mut from, to) = region_range(region::FEATURES);
        let mut refusal = None;
        while from < to && refusal.is_none() {
            let chunk = self.chunk(&from, &to);
            chunk.scan(&from, &mut |key, _| {
                refusal = features::ensure_known(key).err().map(|text| format!("the store {text}"));
                refusal.is_none()
            })?;
            from = chunk.until;
        }
        Ok(refusal)
    }

    /// Looks up a key in the memtables.
    fn recent(&self, key: &[u8]) -> Option<&MemtableEntry> {
        self.active.get(key).or_else(|| self.immutable.as_ref().and_then(|immutable| immutable.get(key)))
    }

    /// Prepares the next section of a scan by copying a limited number of memtable entries, starting at
    /// `from`.
    fn chunk(&self, from: &[u8], to: &[u8]) -> ScanPart<S> {
        let mut recent = Vec::new();
        let mut bytes = 0;
        let mut until = Bytes::copy_from_slice(to);
        for (key, slot) in self.active.range(Bound::Included(from), Bound::Excluded(to)) {
            if recent.len() >= CHUNK_ENTRIES || bytes >= CHUNK_BYTES {
                until = Bytes::copy_from_slice(key);
                break;
            }
            if let MemtableEntry::Put { value, .. } = slot {
                bytes += value.len();
            }
            recent.push((key.clone(), slot.clone()));
        }
        ScanPart { recent, immutable: self.immutable.clone(), snapshot: Arc::clone(&self.blocks), until }
    }
}

impl<S: BlockStore> LsmTree<S> {
    /// Reads a key. Holds the lock only briefly.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let view = self.view();
        match view.recent(key) {
            Some(MemtableEntry::Put { value, .. }) => Ok(Some(value.clone())),
            Some(MemtableEntry::Tombstone) => Ok(None),
            None => {
                let snapshot = Arc::clone(&view.blocks);
                drop(view);
                snapshot.get(key)
            }
        }
    }

    /// Scans a range, as [`Store::scan`](windlass_core::store::Store::scan) does.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        let mut from = Bytes::copy_from_slice(from);
        while from[..] < *to {
            // The lock is released before the callback runs, which may be slow or call the store.
            let chunk = self.view().chunk(&from, to);
            if !chunk.scan(&from, each)? {
                break;
            }
            from = chunk.until;
        }
        Ok(())
    }
}

/// A section of a scan's key range that can be read without holding the lock.
struct ScanPart<S> {
    recent: Vec<(MemtableKey, MemtableEntry)>,
    immutable: Option<Arc<Memtable>>,
    snapshot: Arc<BlockSnapshot<S>>,
    /// The exclusive end key of this section of the scan. All memtable entries below this key have been
    /// copied.
    until: Bytes,
}

impl<S: BlockStore> ScanPart<S> {
    /// Calls `each` for every key-value pair from the key `from` to the end of this section of the scan.
    /// Returns `false` if `each` stopped the scan.
    fn scan(&self, from: &[u8], each: &mut dyn FnMut(&[u8], Bytes) -> bool) -> Result<bool, ReadError> {
        let until = &self.until[..];
        let mut active = self.recent.iter().map(|(key, slot)| (&key[..], slot)).peekable();
        let range = (Bound::Included(from), Bound::Excluded(until));
        let immutable = self.immutable.iter().flat_map(|immutable| immutable.range(range.0, range.1));
        let mut immutable = immutable.map(|(key, slot)| (&key[..], slot)).peekable();
        // Merge both memtables in key order. If both contain a key, the active memtable wins.
        let recent = std::iter::from_fn(|| {
            let older = immutable.peek().map(|(key, _)| *key);
            let newest = active.next_if(|(key, _)| older.is_none_or(|older| *key <= older));
            let hidden = immutable.next_if(|(key, _)| newest.is_none_or(|(newest, _)| newest == *key));
            newest.or(hidden)
        });
        let mut recent = recent.peekable();
        thread::scope(|scope| {
            let mut ahead = Readahead::new(scope, &self.snapshot, until);
            let mut next = self.snapshot.index.from(from);
            while let Some((first, block)) = next.filter(|(first, _)| &***first < until) {
                let encoded = ahead.read(first, block)?;
                for pair in pairs(&*self.snapshot.blocks, block, &encoded)? {
                    let (key, value) = pair?;
                    if key < from {
                        continue;
                    }
                    if key >= until {
                        break;
                    }
                    while let Some((newer, slot)) = recent.next_if(|(newer, _)| *newer < key) {
                        if !emit(newer, slot, each) {
                            return Ok(false);
                        }
                    }
                    let wants_more = match recent.next_if(|(newer, _)| *newer == key) {
                        Some((_, slot)) => emit(key, slot, each),
                        None => each(key, copied(value)),
                    };
                    if !wants_more {
                        return Ok(false);
                    }
                }
                next = self.snapshot.index.after(first);
            }
            Ok(recent.all(|(key, slot)| emit(key, slot, each)))
        })
    }
}

/// Calls `each` for a memtable entry, unless the entry is a tombstone. Returns `false` if `each` stopped the
/// scan.
fn emit(key: &[u8], slot: &MemtableEntry, each: &mut dyn FnMut(&[u8], Bytes) -> bool) -> bool {
    match slot {
        MemtableEntry::Put { value, .. } => each(key, value.clone()),
        MemtableEntry::Tombstone => true,
    }
}

impl<S: BlockStore> BlockSnapshot<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let Some(block) = self.index.covering(key) else { return Ok(None) };
        let encoded = self.blocks.read(block).map_err(unreadable)?;
        for pair in pairs(&*self.blocks, block, &encoded)? {
            let (found, value) = pair?;
            if found == key {
                return Ok(Some(copied(value)));
            }
        }
        Ok(None)
    }
}

/// Converts a failure to read a block or a value in the value log into a [`ReadError`].
pub(crate) fn unreadable(error: BlocksError) -> ReadError {
    match error {
        BlocksError::Damaged(damage) => ReadError::Damaged(damage.to_string()),
        BlocksError::Full(text) | BlocksError::Failed(text) => ReadError::Failed(text),
        BlocksError::Stopped => ReadError::Failed(error.to_string()),
    }
}

type Pair<'a> = (&'a [u8], &'a [u8]);

/// Returns an iterator over the pairs of a block. It yields an error if the block has fewer pairs than the
/// index says.
fn pairs<'a, S: BlockStore>(
    blocks: &'a S,
    block: &BlockRef,
    encoded: &'a [u8],
) -> Result<impl Iterator<Item = Result<Pair<'a>, ReadError>> + use<'a, S>, ReadError> {
    let id = block.name.id;
    let damaged = move || {
        let damage = Damage::new(&blocks.place(), 0, format!("block {id} cannot be decoded"));
        ReadError::Damaged(damage.to_string())
    };
    let mut pairs = Pairs::new(encoded).ok_or_else(damaged)?;
    let count = block.pairs;
    Ok((0..count).map(move |_| pairs.next().ok_or_else(damaged)))
}

//! Implements compaction, which merges a memtable into the blocks and produces a new block index.
//!
//! Only blocks with changes are rewritten. Keys that are appended after a block go into new blocks if that
//! block is at least half full, so that a growing backlog is written only once.

use std::iter::Peekable;
use std::sync::atomic::{AtomicBool, Ordering};

use super::block::ENCRYPTION_BYTES;
use super::block::{BlockBuilder, BlockStore, BlocksError, Pairs};
use super::block_index::{BlockId, BlockIndex, BlockName, BlockRef};
use super::memtable::{Memtable, MemtableEntry};
use crate::Damage;

/// The state of one compaction. The old index remains valid if the compaction fails.
pub(crate) struct Compaction<'a, S> {
    blocks: &'a S,
    old: &'a BlockIndex,
    new: BlockIndex,
    builder: BlockBuilder,
    /// The next unused block id. The caller must continue from this id even if the compaction fails, because
    /// ids are never reused.
    pub(crate) next_id: BlockId,
    /// The blocks written so far, which must be removed if the new index is not used.
    pub(crate) written: Vec<BlockName>,
    /// The replaced blocks, which only the old index refers to.
    pub(crate) retired: Vec<BlockName>,
    stop: &'a AtomicBool,
}

type MergedPair<'a> = (&'a [u8], &'a MemtableEntry);

impl<'a, S: BlockStore> Compaction<'a, S> {
    pub(crate) fn new(
        blocks: &'a S,
        old: &'a BlockIndex,
        next_id: BlockId,
        stop: &'a AtomicBool,
    ) -> Compaction<'a, S> {
        Compaction {
            blocks,
            old,
            new: old.clone(),
            builder: BlockBuilder::default(),
            next_id,
            written: Vec::new(),
            retired: Vec::new(),
            stop,
        }
    }

    /// Merges `memtable` into the blocks and returns the new index. After an error, the caller must remove
    /// the blocks in `written`.
    pub(crate) fn run(&mut self, memtable: &Memtable) -> Result<BlockIndex, BlocksError> {
        let mut entries = memtable.iter().map(|(key, slot)| (&key[..], slot)).peekable();
        while let Some(&(key, _)) = entries.peek() {
            let base = self.old.floor(key);
            let mut next = base.map_or_else(|| self.old.from(key), |(first, _)| self.old.after(first));
            match base {
                Some((first, block)) if self.must_load(key, block) => {
                    self.merge_block(first, block, &mut entries, next.map(|(first, _)| &**first))?;
                }
                _ => self.append_run(&mut entries, next.map(|(first, _)| &**first))?,
            }
            // Merge small adjacent blocks, so that deleting most keys in a range does not leave many tiny
            // blocks.
            while let Some((first, block)) = next.filter(|(_, block)| self.joins(block)) {
                next = self.old.after(first);
                self.merge_block(first, block, &mut entries, next.map(|(first, _)| &**first))?;
            }
            self.finish_block()?;
        }
        self.blocks.sync()?;
        Ok(std::mem::take(&mut self.new))
    }

    /// Returns whether `key` must be merged into `block`, which starts at or before it. That is the case if
    /// the key is within the block's range, or if the block is less than half full.
    fn must_load(&self, key: &[u8], block: &BlockRef) -> bool {
        key <= &*block.last || (block.bytes as usize) < self.blocks.block_bytes() / 2
    }

    fn joins(&self, next: &BlockRef) -> bool {
        let block_bytes = self.blocks.block_bytes();
        !self.builder.is_empty()
            && self.builder.bytes() < block_bytes / 4
            && (next.bytes as usize) <= block_bytes / 2
    }

    /// Writes the entries with keys below `until` to new blocks. Used for key ranges in which no existing
    /// block has to change.
    fn append_run<'e>(
        &mut self,
        entries: &mut Peekable<impl Iterator<Item = MergedPair<'e>>>,
        until: Option<&[u8]>,
    ) -> Result<(), BlocksError> {
        while let Some((key, slot)) = entries.next_if(|(key, _)| until.is_none_or(|until| *key < until)) {
            self.add_slot(key, slot)?;
        }
        Ok(())
    }

    /// Merges the memtable entries with keys below `until` into `block` and writes the result. An unchanged
    /// block is not rewritten, unless pairs left over from the previous block must be merged into it.
    fn merge_block<'e>(
        &mut self,
        first: &[u8],
        block: &BlockRef,
        entries: &mut Peekable<impl Iterator<Item = MergedPair<'e>>>,
        until: Option<&[u8]>,
    ) -> Result<(), BlocksError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(BlocksError::Stopped);
        }
        let encoded = self.blocks.read(block)?;
        let unreadable =
            || BlocksError::from(Damage::new(&self.blocks.place(), 0, "a block cannot be decoded"));
        let pairs: Vec<_> = Pairs::new(&encoded).ok_or_else(unreadable)?.collect();
        if pairs.len() != block.pairs as usize {
            return Err(unreadable());
        }
        let changes: Vec<MergedPair<'e>> =
            std::iter::from_fn(|| entries.next_if(|(key, _)| until.is_none_or(|until| *key < until)))
                .collect();
        let has = |key: &[u8]| pairs.binary_search_by(|(snapshot, _)| (*snapshot).cmp(key)).is_ok();
        let changed = |(key, slot): &MergedPair<'_>| matches!(slot, MemtableEntry::Put { .. }) || has(key);
        if self.builder.is_empty() && !changes.iter().any(changed) {
            return Ok(());
        }
        self.new.remove(first);
        self.retired.push(block.name);
        let mut changes = changes.into_iter().peekable();
        for (key, value) in pairs {
            while let Some((new_key, slot)) = changes.next_if(|(new_key, _)| *new_key < key) {
                self.add_slot(new_key, slot)?;
            }
            match changes.next_if(|(new_key, _)| *new_key == key) {
                Some((_, slot)) => self.add_slot(key, slot)?,
                None => self.add(key, value)?,
            }
        }
        for (key, slot) in changes {
            self.add_slot(key, slot)?;
        }
        Ok(())
    }

    fn add_slot(&mut self, key: &[u8], slot: &MemtableEntry) -> Result<(), BlocksError> {
        match slot {
            MemtableEntry::Put { value, .. } => self.add(key, value),
            MemtableEntry::Tombstone => Ok(()),
        }
    }

    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), BlocksError> {
        if !self.builder.takes(BlockBuilder::pair_bytes(key, value), self.blocks.block_bytes()) {
            self.finish_block()?;
        }
        self.builder.push(key, value);
        if let Some(held) = self.blocks.held(value) {
            self.builder.hold(held);
        }
        Ok(())
    }

    fn finish_block(&mut self) -> Result<(), BlocksError> {
        if self.builder.is_empty() {
            return Ok(());
        }
        let id = self.begin_block(self.builder.bytes())?;
        let (first, block) = self.builder.finish(self.blocks, id)?;
        self.new.insert(first.into(), block);
        Ok(())
    }

    /// Returns the id for a block of this size. It is recorded first, because a partly written block must be
    /// removed too.
    fn begin_block(&mut self, bytes: usize) -> Result<BlockId, BlocksError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(BlocksError::Stopped);
        }
        self.written.push(BlockName::cut(self.next_id, bytes + ENCRYPTION_BYTES, self.blocks.block_bytes()));
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    /// Writes about `bytes` of the blocks of `index` with an id below `before` again, with the current key.
    pub(crate) fn rewrite(
        &mut self,
        mut index: BlockIndex,
        before: BlockId,
        mut bytes: u64,
    ) -> Result<BlockIndex, BlocksError> {
        let old = index.iter().filter(|(_, block)| block.name.id < before).take_while(|(_, block)| {
            let rest = bytes.saturating_sub(block.bytes.into());
            std::mem::replace(&mut bytes, rest) > 0
        });
        for (first, block) in Vec::from_iter(old.map(|(first, block)| (first.clone(), block.clone()))) {
            let encoded = self.blocks.read(&block)?;
            let id = self.begin_block(encoded.len())?;
            self.retired.push(block.name);
            index.remove(&first);
            index.insert(first, self.blocks.write(id, encoded.into(), block)?);
        }
        self.blocks.sync().map(|()| index)
    }
}

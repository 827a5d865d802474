//! Implements snapshots of a whole LSM tree, for backups.
//!
//! The blocks and the immutable memtable never change, so a snapshot shares them with the store. Only the
//! active memtable is copied. The checkpointer keeps replaced blocks and journal segments until the snapshot
//! is dropped, as it does for any other reader.

use std::sync::Arc;

use bytes::Bytes;
use windlass_core::store::{ReadError, Snapshot};

use super::block::BlockStore;
use super::memtable::MemtableEntry;
use super::merged_view::MergedView;
use super::tree::LsmTree;

impl<S: BlockStore> LsmTree<S> {
    /// Returns a tree with the current data that later commits do not change. Commits wait while the index of
    /// the active memtable is copied; its values are shared.
    pub(crate) fn frozen_copy(&self) -> LsmTree<S> {
        let view = self.view();
        let (active, immutable) = (view.active.clone(), view.immutable.clone());
        LsmTree::new(MergedView { active, immutable, blocks: Arc::clone(&view.blocks) }, 0)
    }
}

impl<S: BlockStore> Snapshot for LsmTree<S> {
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        LsmTree::scan(self, from, to, each)
    }

    /// A key that was changed or deleted since the last checkpoint is counted with its old value too.
    fn estimated_bytes(&self) -> u64 {
        let view = self.view();
        let (index, blocks) = (&view.blocks.index, &view.blocks.blocks);
        let entries = view.active.iter().chain(view.immutable.iter().flat_map(|memtable| memtable.iter()));
        let recent = entries.map(|(key, entry)| match entry {
            MemtableEntry::Put { value, .. } => {
                key.len() as u64 + blocks.held(value).map_or(value.len() as u64, |held| held.bytes)
            }
            MemtableEntry::Tombstone => 0,
        });
        index.bytes() + index.held().values().sum::<u64>() + recent.sum::<u64>()
    }
}

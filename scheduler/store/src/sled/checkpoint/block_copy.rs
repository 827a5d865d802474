//! Copies the live blocks into a new sled database, with the current key. sled never shrinks its files, and
//! keeps the bytes of removed blocks until it reuses their space.
//!
//! Checkpoints may run between the steps of a copy. Blocks are immutable, so each step only has to catch up.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::lsm::{BlockId, BlockIndex, BlockRef, BlockStore, BlocksError};
use crate::sled::block_store::{SledBlockStore, dir_name};
use crate::sled::engine::SledEngine;
use crate::sled::files;

/// A copy in progress.
pub(super) struct BlockCopy {
    to: SledBlockStore,
    /// The index entries of the copied blocks, which keep their ids.
    copied: BTreeMap<BlockId, BlockRef>,
    /// The highest id that the last step has seen.
    seen: BlockId,
    dir: PartialDir,
}

/// Deletes a partial copy, because it would keep the disk full and block the whole store.
struct PartialDir(Option<PathBuf>);

impl Drop for PartialDir {
    fn drop(&mut self) {
        // Otherwise the next copy or the next start deletes it.
        self.0.iter().for_each(|dir| _ = fs::remove_dir_all(dir));
    }
}

impl BlockCopy {
    pub(super) fn begin(engine: &SledEngine) -> Result<BlockCopy, BlocksError> {
        let (old, data_dir) = (engine.tree.blocks(), &engine.config.data_dir);
        let (number, cache_bytes) = (old.number + 1, engine.limits.sled_cache_bytes);
        let path = data_dir.join(dir_name(number));
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|error| files::io_error(&path, &error))?;
        }
        let dir = PartialDir(Some(path));
        let to = SledBlockStore::open(data_dir, number, old.block_bytes(), cache_bytes, false, old.cipher())?;
        Ok(BlockCopy { to, copied: BTreeMap::new(), seen: BlockId::MAX, dir })
    }

    /// Copies `bytes` more than checkpoints have written since the last step. Returns whether all blocks are
    /// copied.
    pub(super) fn advance(&mut self, engine: &SledEngine, bytes: u64) -> Result<bool, BlocksError> {
        let snapshot = engine.tree.snapshot();
        let all = snapshot.index.iter().map(|(_, block)| block);
        let mut left = Vec::from_iter(all.filter(|block| !self.copied.contains_key(&block.name.id)));
        // Writing the blocks in the order of their ids is fastest.
        left.sort_unstable_by_key(|block| block.name.id);
        let added = left.iter().filter(|block| block.name.id > self.seen).map(|block| u64::from(block.bytes));
        let mut bytes = bytes.saturating_add(added.sum());
        self.seen = left.last().map_or(self.seen, |block| block.name.id);
        for block in left {
            if engine.tree.stop.load(Ordering::Relaxed) {
                return Err(BlocksError::Stopped);
            }
            if bytes == 0 {
                return Ok(false);
            }
            bytes = bytes.saturating_sub(block.bytes.into());
            let (id, encoded) = (block.name.id, snapshot.blocks.read(block)?);
            self.copied.insert(id, self.to.write(id, encoded.into(), block.clone())?);
        }
        Ok(true)
    }

    /// Makes the copy durable, and returns it with its index. No checkpoint may have run since the last step.
    pub(super) fn finish(
        mut self,
        engine: &SledEngine,
    ) -> Result<(BlockIndex, Arc<SledBlockStore>), BlocksError> {
        let mut index = BlockIndex::default();
        for (first, block) in engine.tree.snapshot().index.iter() {
            index.insert(
                Arc::clone(first),
                self.copied.remove(&block.name.id).expect("all blocks are copied"),
            );
        }
        self.to.sync()?;
        self.to.remove(&Vec::from_iter(self.copied.values().map(|replaced| replaced.name)))?;
        self.to.sync()?;
        self.dir.0 = None;
        Ok((index, Arc::new(self.to)))
    }
}

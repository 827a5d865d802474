//! What the threads of a store share, whatever its engine: the data, the wake-up of the checkpointer, figures,
//! and the first failure.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;
use windlass_core::store::{CommitError, StoreStats};

use super::block::BlockStore;
use super::block_index::BlockIndex;
use super::memtable::Memtable;
use super::merged_view::{BlockSnapshot, MergedView};
use crate::mutex::lock;

/// How often the checkpointer looks for work when nothing wakes it.
const TICK: Duration = Duration::from_secs(1);

/// An open LSM tree.
#[derive(Debug)]
pub(in crate::store) struct LsmTree<S> {
    view: RwLock<MergedView<S>>,
    checkpoint_wanted: Mutex<bool>,
    checkpoint_wake: Condvar,
    failed: OnceLock<CommitError>,
    /// Whether the store is being closed.
    pub(in crate::store) stop: AtomicBool,
    /// Bytes that a start would replay.
    pub(in crate::store) journal_bytes: AtomicU64,
    /// Groups committed since the start.
    pub(in crate::store) groups: AtomicU64,
    /// Checkpoints completed since the start.
    pub(in crate::store) checkpoints: AtomicU64,
}

impl<S: BlockStore> LsmTree<S> {
    pub(in crate::store) fn new(view: MergedView<S>, journal_bytes: u64) -> LsmTree<S> {
        LsmTree {
            view: RwLock::new(view),
            checkpoint_wanted: Mutex::new(false),
            checkpoint_wake: Condvar::new(),
            failed: OnceLock::new(),
            stop: AtomicBool::new(false),
            journal_bytes: AtomicU64::new(journal_bytes),
            groups: AtomicU64::new(0),
            checkpoints: AtomicU64::new(0),
        }
    }

    /// The data, locked only for moments.
    pub(in crate::store) fn view(&self) -> RwLockReadGuard<'_, MergedView<S>> {
        self.view.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::store) fn view_mut(&self) -> RwLockWriteGuard<'_, MergedView<S>> {
        self.view.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current blocks. Nothing that they need is removed while the caller holds them.
    pub(in crate::store) fn snapshot(&self) -> Arc<BlockSnapshot<S>> {
        Arc::clone(&self.view().blocks)
    }

    /// The place of the current blocks.
    pub(in crate::store) fn blocks(&self) -> Arc<S> {
        Arc::clone(&self.view().blocks.blocks)
    }

    /// Makes the memtable immutable for a checkpoint, with the values to be `moved` into blocks. Returns the one
    /// that a failed checkpoint has left, if there is one. Also returns the blocks to merge it into.
    pub(in crate::store) fn freeze(
        &self,
        moved: Vec<(Bytes, Bytes)>,
    ) -> (Arc<Memtable>, Arc<BlockSnapshot<S>>) {
        let mut view = self.view_mut();
        let MergedView { active, immutable, blocks } = &mut *view;
        let frozen = immutable.get_or_insert_with(|| {
            moved.into_iter().for_each(|(key, value)| active.restate(&key, value));
            Arc::new(std::mem::take(active))
        });
        (Arc::clone(frozen), Arc::clone(blocks))
    }

    /// Shows readers a new block index, which contains the immutable memtable. Returns the replaced one.
    pub(in crate::store) fn publish(&self, index: BlockIndex, blocks: Arc<S>) -> Arc<BlockSnapshot<S>> {
        let mut view = self.view_mut();
        view.immutable = None;
        std::mem::replace(&mut view.blocks, Arc::new(BlockSnapshot { index, blocks }))
    }

    /// Records why the store stops writing. Returns `false` if it has failed before: the first error is kept.
    pub(in crate::store) fn fail(&self, error: CommitError) -> bool {
        self.failed.set(error).is_ok()
    }

    pub(in crate::store) fn failure(&self) -> Option<&CommitError> {
        self.failed.get()
    }

    /// Whether the store still writes; otherwise the error for a commit.
    pub(in crate::store) fn writes(&self) -> Result<(), CommitError> {
        match self.failure() {
            Some(error) => Err(error.clone()),
            None if self.stop.load(Ordering::Relaxed) => {
                Err(CommitError::Failed("the store is closed".to_owned()))
            }
            None => Ok(()),
        }
    }

    pub(in crate::store) fn wake_checkpoint(&self) {
        *lock(&self.checkpoint_wanted) = true;
        self.checkpoint_wake.notify_all();
    }

    /// Calls `round` whenever the checkpointer is woken, and at least once per [`TICK`], until the store stops.
    pub(in crate::store) fn run_checkpointer(&self, mut round: impl FnMut()) {
        while !self.stop.load(Ordering::Relaxed) {
            let wanted = lock(&self.checkpoint_wanted);
            let woken = self.checkpoint_wake.wait_timeout_while(wanted, TICK, |wanted| !*wanted);
            *woken.unwrap_or_else(PoisonError::into_inner).0 = false;
            if self.writes().is_err() {
                // A failed store is still readable; the thread ends with the store.
                std::thread::sleep(Duration::from_millis(10));
            } else {
                round();
            }
        }
    }

    /// Statistics without those of the engine: name and disk.
    pub(in crate::store) fn stats(&self) -> StoreStats {
        StoreStats {
            memory_bytes: self.view().recent_bytes() as u64,
            journal_bytes: self.journal_bytes.load(Ordering::Relaxed),
            groups: self.groups.load(Ordering::Relaxed),
            checkpoints: self.checkpoints.load(Ordering::Relaxed),
            ..StoreStats::default()
        }
    }
}

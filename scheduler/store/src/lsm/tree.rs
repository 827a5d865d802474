//! Holds the state that the threads of a store share in both engines: the data, the checkpointer's wake-up
//! signal, statistics and the first failure.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use windlass_core::store::at_rest::Rewrites;
use windlass_core::store::{CommitError, StoreStats};

use super::block::BlockStore;
use super::block_index::BlockIndex;
use super::memtable::Memtable;
use super::merged_view::{BlockSnapshot, MergedView};
use crate::support::mutex::lock;

/// Interval at which the checkpointer checks for work if nothing wakes it.
const TICK: Duration = Duration::from_secs(1);
/// The minimum interval between checkpoints that run only to free the space of deleted data.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum amount of deleted data for such a checkpoint, in bytes and as a fraction of all blocks.
const RECLAIM_BYTES_MIN: u64 = 4 * 1024 * 1024;
const RECLAIM_FRACTION: u64 = 16;

/// An open LSM tree.
#[derive(Debug)]
pub(crate) struct LsmTree<S> {
    view: RwLock<MergedView<S>>,
    checkpoint_wanted: Mutex<bool>,
    checkpoint_wake: Condvar,
    failed: OnceLock<CommitError>,
    rewrites: Mutex<Rewrites>,
    /// When the store was opened or the last checkpoint was completed.
    published_at: Mutex<Instant>,
    /// Whether the store is being closed.
    pub(crate) stop: AtomicBool,
    /// Number of journal bytes that a restart would replay.
    pub(crate) journal_bytes: AtomicU64,
    /// Number of group commits since the store was opened.
    pub(crate) groups: AtomicU64,
    /// Number of checkpoints completed since the store was opened.
    pub(crate) checkpoints: AtomicU64,
}

impl<S: BlockStore> LsmTree<S> {
    pub(crate) fn new(view: MergedView<S>, journal_bytes: u64) -> LsmTree<S> {
        LsmTree {
            view: RwLock::new(view),
            checkpoint_wanted: Mutex::new(false),
            checkpoint_wake: Condvar::new(),
            failed: OnceLock::new(),
            rewrites: Mutex::default(),
            published_at: Mutex::new(Instant::now()),
            stop: AtomicBool::new(false),
            journal_bytes: AtomicU64::new(journal_bytes),
            groups: AtomicU64::new(0),
            checkpoints: AtomicU64::new(0),
        }
    }

    /// Locks the data for reading. Hold the lock only briefly.
    pub(crate) fn view(&self) -> RwLockReadGuard<'_, MergedView<S>> {
        self.view.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn view_mut(&self) -> RwLockWriteGuard<'_, MergedView<S>> {
        self.view.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a snapshot of the current blocks. No data that the snapshot refers to is deleted while the
    /// caller holds it.
    pub(crate) fn snapshot(&self) -> Arc<BlockSnapshot<S>> {
        Arc::clone(&self.view().blocks)
    }

    /// Returns the block store that holds the current blocks.
    pub(crate) fn blocks(&self) -> Arc<S> {
        Arc::clone(&self.view().blocks.blocks)
    }

    /// Makes the memtable immutable for a checkpoint, and returns it together with the blocks into which it
    /// will be merged. `moved` holds values that must move from the value log into blocks. They are added to
    /// the memtable first. If a failed checkpoint has left an immutable memtable, returns that memtable
    /// instead.
    pub(crate) fn freeze(&self, moved: Vec<(Bytes, Bytes)>) -> (Arc<Memtable>, Arc<BlockSnapshot<S>>) {
        let mut view = self.view_mut();
        let MergedView { active, immutable, blocks } = &mut *view;
        let frozen = immutable.get_or_insert_with(|| {
            moved.into_iter().for_each(|(key, value)| active.insert_moved(&key, value));
            Arc::new(std::mem::take(active))
        });
        (Arc::clone(frozen), Arc::clone(blocks))
    }

    /// Switches readers to a new block index that includes the contents of the immutable memtable. Returns
    /// the previous snapshot.
    pub(crate) fn publish(&self, index: BlockIndex, blocks: Arc<S>) -> Arc<BlockSnapshot<S>> {
        *lock(&self.published_at) = Instant::now();
        let mut view = self.view_mut();
        view.immutable = None;
        std::mem::replace(&mut view.blocks, Arc::new(BlockSnapshot { index, blocks }))
    }

    /// Returns whether a checkpoint should run because much of the data in the blocks has been deleted.
    /// Deletions hardly fill the memtable or the journal, so an idle store would otherwise keep that data.
    pub(crate) fn can_reclaim_space(&self) -> bool {
        let is_time = lock(&self.published_at).elapsed() >= RECLAIM_INTERVAL;
        let view = self.view();
        let enough = RECLAIM_BYTES_MIN.max(view.blocks.index.bytes() / RECLAIM_FRACTION);
        is_time && view.active.deleted_bytes() >= enough
    }

    /// Records the error that stops the store from writing. Only the first error is kept, so this returns
    /// `false` if the store had already failed.
    pub(crate) fn fail(&self, error: CommitError) -> bool {
        self.failed.set(error).is_ok()
    }

    pub(crate) fn failure(&self) -> Option<&CommitError> {
        self.failed.get()
    }

    /// Returns `Ok` if the store accepts writes, or else the error with which a commit must fail.
    pub(crate) fn writes(&self) -> Result<(), CommitError> {
        match self.failure() {
            Some(error) => Err(error.clone()),
            None if self.stop.load(Ordering::Relaxed) => {
                Err(CommitError::Failed("the store is closed".to_owned()))
            }
            None => Ok(()),
        }
    }

    /// Asks the checkpointer for a rewrite, and returns the number of the request.
    pub(crate) fn start_rewrite(&self) -> u64 {
        let mut rewrites = lock(&self.rewrites);
        rewrites.requested += 1;
        self.wake_checkpoint();
        rewrites.requested
    }

    pub(crate) fn rewrites(&self) -> Rewrites {
        lock(&self.rewrites).clone()
    }

    /// Records why the rewrite cannot go on, or that it goes on again.
    pub(crate) fn set_rewrite_obstacle(&self, obstacle: Option<String>) {
        let mut rewrites = lock(&self.rewrites);
        if let (Some(obstacle), None) = (&obstacle, &rewrites.obstacle) {
            tracing::warn!(obstacle, "the store cannot be rewritten; will retry");
        }
        rewrites.obstacle = obstacle;
    }

    /// Records that the requests up to this number are fulfilled.
    pub(crate) fn complete_rewrite(&self, request: u64) {
        tracing::info!("the store has been rewritten");
        let mut rewrites = lock(&self.rewrites);
        (rewrites.completed, rewrites.obstacle) = (request, None);
    }

    pub(crate) fn wake_checkpoint(&self) {
        *lock(&self.checkpoint_wanted) = true;
        self.checkpoint_wake.notify_all();
    }

    /// Calls `round` whenever the checkpointer is woken, and at least once per [`TICK`], until the store
    /// stops.
    pub(crate) fn run_checkpointer(&self, mut round: impl FnMut()) {
        while !self.stop.load(Ordering::Relaxed) {
            let wanted = lock(&self.checkpoint_wanted);
            let woken = self.checkpoint_wake.wait_timeout_while(wanted, TICK, |wanted| !*wanted);
            *woken.unwrap_or_else(PoisonError::into_inner).0 = false;
            if self.writes().is_err() {
                // A failed store remains readable, so this thread idles until the store is closed.
                std::thread::sleep(Duration::from_millis(10));
            } else {
                round();
            }
        }
    }

    /// Returns the statistics that are common to both engines. The engine adds its name and disk usage.
    pub(crate) fn stats(&self) -> StoreStats {
        StoreStats {
            memory_bytes: self.view().recent_bytes() as u64,
            journal_bytes: self.journal_bytes.load(Ordering::Relaxed),
            groups: self.groups.load(Ordering::Relaxed),
            checkpoints: self.checkpoints.load(Ordering::Relaxed),
            ..StoreStats::default()
        }
    }
}

//! Implements the checkpointer, a thread that compacts the memtable into blocks in sled and releases journal
//! segments.
//!
//! 1. Make the memtable immutable. Commits continue in a new memtable.
//! 2. Merge the immutable memtable into new blocks, and `fdatasync` them.
//! 3. Write the new block index, then the manifest that names it. This completes the checkpoint.
//! 4. Switch readers to the new index, release journal segments, and remove unused blocks.
//!
//! The thread also garbage-collects the [`value_log`](super::value_log). In step 1, it adds the live values
//! of nearly empty journal segments to the memtable, so that they move into sled.
//!
//! A crash before step 3 leaves the old state and a longer journal. A later crash leaves unused files, which
//! the next start removes.
//!
//! Between checkpoints, the thread follows the key file and takes the steps of a [`rewrite`].

mod block_copy;
mod rewrite;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ::bytes::Bytes;
use windlass_core::store::Space;

use self::block_copy::BlockCopy;
use self::rewrite::Rewrite;
use super::block_store::{self, SledBlockStore};
use super::engine::SledEngine;
use super::files;
use super::journal::Lsn;
use super::low_space::{Collector, live_references};
use super::manifest::{Manifest, WriteError};
use super::value_log::ValuePointer;
use crate::lsm::{
    BlockId, BlockIndex, BlockName, BlockSnapshot, BlockStore, BlocksError, Compaction, SegmentNo, file_crc,
};
use crate::support::fault::{self, Point};
use crate::support::mutex::lock;

/// Delay after a failed checkpoint.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// After this time, one full journal segment is enough for a checkpoint. Under a light load, the journal and
/// the time of a restart would otherwise grow for hours.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(600);
/// Minimum interval between checkpoints that run only to release value log segments. If checkpoints are slow,
/// the interval is `RELEASE_INTERVAL_CHECKPOINTS` times the duration of the last one instead.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);
const RELEASE_INTERVAL_CHECKPOINTS: u32 = 20;
/// Extra space that the value log may use, in segments. Garbage collection starts when the value log exceeds
/// twice the size of its live values plus this allowance.
const KEPT_SEGMENTS_SPARE: u64 = 4;
/// Number of consecutive failures after which the store stops writing. Failures due to a full disk do not
/// count.
const FAILURES_MAX: u32 = 5;

/// State kept between checkpoints.
pub(super) struct Checkpointer<'a> {
    engine: &'a SledEngine,
    /// The log sequence number of the last commit in the immutable memtable. `None` if there is no immutable
    /// memtable.
    frozen_lsn: Option<Lsn>,
    /// The next unused block id. After a failed checkpoint, it is higher than the one in the manifest.
    next_block: BlockId,
    /// Blocks and segments to remove, oldest first.
    retired: Vec<Retired>,
    /// Replaced sled databases, which are deleted when their last reader has finished.
    abandoned: Vec<Arc<SledBlockStore>>,
    collector: Collector,
    rewrite: Option<Rewrite>,
    /// When a rewrite may begin again after a failure.
    rewrite_not_before: Instant,
    failures: u32,
    not_before: Instant,
    /// When the last checkpoint was completed, and its duration.
    completed: Instant,
    took: Duration,
}

/// Blocks and segments that the store no longer needs. They are removed once no reader holds the old snapshot
/// that refers to them.
#[derive(Default)]
struct Retired {
    state: Weak<BlockSnapshot<SledBlockStore>>,
    blocks: Vec<BlockName>,
    segments: Vec<PathBuf>,
}

/// The reason why a checkpoint failed.
#[derive(Debug, thiserror::Error)]
enum CheckpointError {
    #[error(transparent)]
    Blocks(#[from] BlocksError),
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Manifest(#[from] WriteError),
}

impl CheckpointError {
    /// Returns whether the cause is temporary, namely a lack of disk space or file descriptors.
    fn is_transient(&self) -> bool {
        match self {
            CheckpointError::Blocks(BlocksError::Full(_)) => true,
            CheckpointError::Io(error) | CheckpointError::Manifest(WriteError::Untouched(error)) => {
                files::is_full(error) || files::is_out_of_descriptors(error)
            }
            CheckpointError::Blocks(_) | CheckpointError::Manifest(WriteError::Unknown(_)) => false,
        }
    }
}

impl<'a> Checkpointer<'a> {
    pub(super) fn new(engine: &'a SledEngine) -> Checkpointer<'a> {
        Checkpointer {
            engine,
            frozen_lsn: None,
            next_block: lock(&engine.manifest).next_block,
            retired: Vec::new(),
            abandoned: Vec::new(),
            collector: Collector::default(),
            rewrite: None,
            rewrite_not_before: Instant::now(),
            failures: 0,
            not_before: Instant::now(),
            completed: Instant::now(),
            took: Duration::ZERO,
        }
    }

    /// Runs until the store stops.
    pub(super) fn run(mut self) {
        self.engine.tree.run_checkpointer(|| self.round());
    }

    fn round(&mut self) {
        if let Err(error) = self.open_again() {
            self.note(Err(error));
        }
        self.remove_retired();
        if !self.engine.tree.blocks().is_open() {
            return;
        }
        let due = self.frozen_lsn.is_some()
            || self.engine.checkpoint_due()
            || self.has_old_segments()
            || self.rewrite.as_ref().is_some_and(|rewrite| rewrite.waits_for_checkpoint(self.engine))
            || self.engine.tree.can_reclaim_space()
            || self.can_free_space()
            || self.can_release_segments();
        if Instant::now() < self.not_before {
            return;
        }
        let outcome = if !due {
            self.collect().and_then(|()| self.rewrite_if_drained())
        } else if self.has_space() {
            self.checkpoint().and_then(|()| self.collect()).and_then(|()| self.rewrite_if_drained())
        } else {
            // A checkpoint that needs less than a segment is worth giving one up for.
            let is_worth_it = self.engine.checkpoint_bytes() < self.engine.shape.segment_bytes;
            self.engine.reserve.set_wanted(is_worth_it);
            Ok(())
        };
        let completed = due && outcome.is_ok();
        self.note(outcome);
        if completed {
            // Free the released segments immediately, in case the disk is full.
            self.remove_retired();
        }
        self.advance_rewrite();
    }

    fn has_old_segments(&self) -> bool {
        self.engine.journal_segments.load(Ordering::Relaxed) > 1
            && self.completed.elapsed() > CHECKPOINT_INTERVAL
    }

    fn note(&mut self, outcome: Result<(), CheckpointError>) {
        let is_blocked = outcome.as_ref().is_err_and(CheckpointError::is_transient);
        self.engine.is_checkpoint_blocked.store(is_blocked, Ordering::Relaxed);
        let Err(error) = outcome else {
            self.failures = 0;
            return;
        };
        let engine = self.engine;
        if matches!(error, CheckpointError::Blocks(BlocksError::Stopped)) {
            return;
        }
        self.not_before = Instant::now() + RETRY_AFTER;
        if matches!(error, CheckpointError::Manifest(WriteError::Unknown(_))) {
            engine.fail(format!("failed to complete a checkpoint: {error}"));
            return;
        }
        if let CheckpointError::Blocks(BlocksError::Damaged(damage)) = &error {
            engine.fail(format!("failed to move data into sled: {damage}"));
            return;
        }
        if is_blocked {
            engine.set_low(true, None);
        } else {
            self.failures += 1;
        }
        tracing::warn!(%error, "a checkpoint has failed and will be tried again");
        // After an error, sled keeps returning that error until it is reopened. Errors from files outside
        // sled need no reopening.
        let of_sled = matches!(error, CheckpointError::Blocks(_));
        if of_sled && let Err(error) = self.reopen() {
            match error {
                BlocksError::Damaged(damage) => {
                    engine.fail(format!("failed to reopen sled: {damage}"));
                }
                _ => tracing::warn!(%error, "failed to reopen sled"),
            }
        }
        if self.failures >= FAILURES_MAX {
            engine.fail(format!("failed to move data into sled: {error}"));
        }
    }

    /// Reopens sled if an earlier attempt failed, usually for lack of space. Neither checkpoints nor block
    /// reads work while it is closed.
    fn open_again(&self) -> Result<(), CheckpointError> {
        let blocks = self.engine.tree.blocks();
        if blocks.is_open() || Instant::now() < self.not_before {
            return Ok(());
        }
        Ok(self.reopen()?)
    }

    fn reopen(&self) -> Result<(), BlocksError> {
        let engine = self.engine;
        engine.reserve.with_emergency_space(engine, || engine.tree.blocks().reopen())
    }

    /// Returns whether the disk has space for a whole checkpoint.
    fn has_space(&self) -> bool {
        let engine = self.engine;
        let view = engine.tree.view();
        let overlay = view.immutable.as_deref().unwrap_or(&view.active);
        let needed = block_store::disk_bytes_for(overlay.bytes_put() as u64, engine.limits.block_bytes);
        drop(view);
        files::file_system(&engine.config.data_dir).is_ok_and(|figures| figures.free >= needed)
    }

    /// Returns whether a checkpoint should run because space is low, and keys were deleted or a segment is
    /// full. Little is written while space is low, so a regular checkpoint might never become due.
    fn can_free_space(&self) -> bool {
        let engine = self.engine;
        engine.space() == Space::Low
            && (lock(&engine.journal).log.segments() > 1 || engine.tree.view().active.gone() > 0)
    }

    /// Frees one journal segment if space is low, and asks for another round if it did.
    fn collect(&mut self) -> Result<(), CheckpointError> {
        if self.engine.space() == Space::Low && self.has_space() && self.collector.collect(self.engine)? {
            self.checkpoint()?;
            self.remove_retired();
            self.engine.tree.wake_checkpoint();
        }
        Ok(())
    }

    /// Returns whether a checkpoint should run to release value log segments whose values were deleted or can
    /// be moved.
    fn can_release_segments(&self) -> bool {
        let engine = self.engine;
        if lock(&engine.journal).log.kept().is_empty() {
            return false;
        }
        let may_free_segments = engine.tree.view().active.may_free_segments();
        let wait = RELEASE_INTERVAL.max(self.took * RELEASE_INTERVAL_CHECKPOINTS);
        let in_time = engine.space() == Space::Low || self.completed.elapsed() >= wait;
        may_free_segments && in_time || !self.sparse_segments().is_empty()
    }

    /// Selects the value log segments to garbage-collect. Takes the emptiest segments first, until their live
    /// values no longer fit into one checkpoint. All segments are candidates if the value log is too large
    /// for its live data. While disk space is low, the [`Collector`] frees segments instead, and only those
    /// for which it may lack the room are candidates.
    fn sparse_segments(&self) -> BTreeSet<SegmentNo> {
        let snapshot = self.engine.tree.snapshot();
        let held = snapshot.index.held();
        let journal = lock(&self.engine.journal);
        let kept = journal.log.kept();
        let mut needs = kept.keys().map(|no| (held.get(no).copied().unwrap_or(0), *no)).collect::<Vec<_>>();
        let (kept_bytes, has_reserve) = (kept.values().sum::<u64>(), journal.log.prepared() > 0);
        let journal_room = journal.log.room() as u64;
        drop(journal);
        let needed = needs.iter().map(|(bytes, _)| bytes).sum::<u64>();
        let segment_bytes = self.engine.shape.segment_bytes;
        if self.engine.space() == Space::Low {
            needs.retain(|(bytes, _)| !has_reserve && (journal_room / 2..=segment_bytes / 2).contains(bytes));
        } else if kept_bytes <= 2 * needed + KEPT_SEGMENTS_SPARE * segment_bytes {
            needs.clear();
        }
        needs.sort_unstable();
        let mut moved = 0;
        let room = self.room_to_move();
        let few = needs.into_iter().take_while(|(bytes, _)| {
            moved += bytes;
            moved <= room
        });
        few.map(|(_, no)| no).collect()
    }

    /// Returns the maximum number of value bytes that a checkpoint may move into sled. The limit is needed
    /// because the values are held in memory and take extra disk space. Unless disk space is short, the
    /// emptiest segment always fits, because less than half of it is live.
    fn room_to_move(&self) -> u64 {
        let engine = self.engine;
        let own = engine.tree.view().active.bytes_put() as u64;
        let needed = block_store::disk_bytes_for(own, engine.limits.block_bytes);
        let free = files::file_system(&engine.config.data_dir).map_or(0, |figures| figures.free);
        (engine.shape.segment_bytes / 2).min(free.saturating_sub(needed) / block_store::SLED_SPACE_FACTOR)
    }

    /// Reads the values that must move into sled so that their segments can be released.
    fn sparse_values(&self) -> Result<Vec<(Bytes, Bytes)>, BlocksError> {
        let sparse = self.sparse_segments();
        let mut values = Vec::new();
        for (key, reference) in live_references(self.engine, |no| sparse.contains(&no))? {
            values.push((key, self.engine.values.read(reference)?));
        }
        // A value whose bytes happen to look like a value log reference must stay in the journal. In a block
        // it would be misread as a reference.
        values.retain(|(_, value)| ValuePointer::decode(value).is_none());
        Ok(values)
    }

    fn checkpoint(&mut self) -> Result<(), CheckpointError> {
        let engine = self.engine;
        let started = Instant::now();
        let moved = if self.frozen_lsn.is_none() { self.sparse_values()? } else { Vec::new() };
        let journal = lock(&engine.journal);
        let lsn = *self.frozen_lsn.get_or_insert(journal.log.last_lsn());
        let (immutable, snapshot) = engine.tree.freeze(moved);
        drop(journal);
        fault::pass_or_fail(Point::CheckpointBegin)?;
        let mut manifest = lock(&engine.manifest).clone();
        let mut merge =
            Compaction::new(&*snapshot.blocks, &snapshot.index, self.next_block, &engine.tree.stop);
        let merged = merge.run(&immutable);
        let Compaction { next_id, written, retired, .. } = merge;
        self.next_block = next_id;
        manifest.next_block = next_id;
        manifest.checkpoint_lsn = lsn;
        let published = merged.map_err(CheckpointError::from).and_then(|index| {
            fault::pass_or_fail(Point::CheckpointAfterFlush)?;
            let mut names: Vec<BlockName> =
                self.retired.iter().flat_map(|retired| &retired.blocks).copied().collect();
            names.extend_from_slice(&retired);
            self.publish(manifest, index, &names, Arc::clone(&snapshot.blocks))
        });
        if published.is_err() {
            snapshot.blocks.discard_buffered();
        }
        drop(snapshot);
        match published {
            Ok(old) => self.retired.push(Retired { blocks: retired, ..old }),
            Err(error) => {
                self.retired.push(Retired { blocks: written, ..Retired::default() });
                return Err(error);
            }
        }
        (self.completed, self.took) = (Instant::now(), started.elapsed());
        engine.tree.checkpoints.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(lsn, ms = started.elapsed().as_millis() as u64, "checkpoint");
        Ok(())
    }

    /// Activates a block index, first on disk and then for readers. Returns the previous snapshot, and the
    /// journal segments that are needed only by that snapshot.
    fn publish(
        &mut self,
        mut manifest: Manifest,
        index: BlockIndex,
        retired: &[BlockName],
        blocks: Arc<SledBlockStore>,
    ) -> Result<Retired, CheckpointError> {
        let engine = self.engine;
        let dir = &engine.config.data_dir;
        let encoded = index.encode(retired, blocks.cipher());
        let old_file = dir.join(directory_name(manifest.directory));
        manifest.directory += 1;
        manifest.directory_bytes = encoded.len() as u64;
        manifest.directory_crc = file_crc(&encoded);
        manifest.blocks = index.blocks() as u64;
        manifest.pairs = index.pairs();
        manifest.rest = blocks.number;
        manifest.epoch = engine.epoch;
        let journal = lock(&engine.journal);
        manifest.end_lsn = journal.log.last_lsn();
        manifest.start = journal.log.start_after(manifest.checkpoint_lsn);
        drop(journal);
        fault::pass_or_fail(Point::DirectoryWrite)?;
        files::replace(&dir.join(directory_name(manifest.directory)), &encoded)?;
        fault::pass_or_fail(Point::CheckpointBeforeManifest)?;
        let start = manifest.start;
        let mut current = lock(&engine.manifest);
        // Keep the current guarded regions (key prefixes of newer features), because a commit may have added
        // some since the manifest was cloned.
        manifest.guarded = current.guarded;
        manifest.write(dir)?;
        *current = manifest;
        drop(current);
        fault::pass(Point::CheckpointAfterManifest);
        let old = engine.tree.publish(index, blocks);
        self.frozen_lsn = None;
        let snapshot = engine.tree.snapshot();
        let mut journal = lock(&engine.journal);
        let segments = journal.log.release(start, |no| snapshot.index.held().contains_key(&no));
        engine.update_journal_size(&journal);
        drop(journal);
        engine.allocator_wake.notify_all();
        engine.progress.notify_all();
        files::remove_unneeded(&old_file);
        Ok(Retired { state: Arc::downgrade(&old), blocks: Vec::new(), segments })
    }

    /// Removes the blocks that no reader needs any more, and returns released segments to the journal for
    /// reuse.
    fn remove_retired(&mut self) {
        let engine = self.engine;
        let blocks = self.engine.tree.blocks();
        reclaim(engine, Vec::new());
        // Remove oldest first, because readers of an older snapshot may still need blocks that were replaced
        // later.
        while let Some(retired) = self.retired.first_mut().filter(|it| it.state.strong_count() == 0) {
            reclaim(engine, std::mem::take(&mut retired.segments));
            if !retired.blocks.is_empty() && !blocks.is_open() {
                return;
            }
            if !retired.blocks.is_empty()
                && let Err(error) = blocks.remove(&retired.blocks).and_then(|()| blocks.sync())
            {
                self.note(Err(error.into()));
                return;
            }
            self.retired.remove(0);
        }
        self.abandoned.retain(|blocks| {
            let unread = Arc::strong_count(blocks) == 1;
            if unread && let Err(error) = fs::remove_dir_all(&blocks.dir) {
                let path = blocks.dir.display();
                tracing::warn!(%path, %error, "failed to remove a sled directory that was replaced");
            }
            !unread
        });
    }

    /// Copies all blocks into a new sled database if that frees most of the disk space in use. This is needed
    /// because sled never shrinks its files.
    fn rewrite_if_drained(&mut self) -> Result<(), CheckpointError> {
        let engine = self.engine;
        debug_assert!(
            self.frozen_lsn.is_none(),
            "publishing would discard the immutable memtable of a failed checkpoint"
        );
        let snapshot = engine.tree.snapshot();
        let (old, index) = (&snapshot.blocks, &snapshot.index);
        let disk = files::disk_bytes(&old.dir);
        let needed = block_store::disk_bytes_for(index.bytes(), engine.limits.block_bytes);
        let free = files::file_system(&engine.config.data_dir)?.free;
        let bytes_min = match engine.space() {
            Space::Ample => engine.limits.rewrite_bytes_min,
            Space::Low => engine.limits.rewrite_bytes_min.min(engine.shape.segment_bytes),
        };
        if disk < bytes_min || disk / 4 < index.bytes() || free < needed || self.rewrite.is_some() {
            return Ok(());
        }
        let mut copy = BlockCopy::begin(engine)?;
        copy.advance(engine, u64::MAX)?;
        self.switch_to(copy)?;
        tracing::info!(
            bytes = disk,
            "rewrote the store to reclaim disk space; its old files will be removed"
        );
        Ok(())
    }

    /// Replaces sled's database with a complete copy.
    fn switch_to(&mut self, copy: BlockCopy) -> Result<(), CheckpointError> {
        let (old, manifest) = (self.engine.tree.blocks(), lock(&self.engine.manifest).clone());
        let (index, new) = copy.finish(self.engine)?;
        let replaced = self.publish(manifest, index, &[], new)?;
        // Blocks that were waiting for removal are not in the new database.
        self.retired.iter_mut().for_each(|retired| retired.blocks.clear());
        self.retired.push(replaced);
        self.abandoned.push(old);
        Ok(())
    }
}

/// Returns segments to the journal for reuse, as soon as the backup does not need them.
fn reclaim(engine: &SledEngine, mut segments: Vec<PathBuf>) {
    if let Some(unsent) = &engine.unsent {
        unsent.keep(&mut segments);
        segments = unsent.take_unneeded(engine);
    }
    if !segments.is_empty() {
        let surplus = lock(&engine.journal).log.reclaim(segments);
        engine.allocator_wake.notify_all();
        surplus.iter().for_each(|path| files::remove_unneeded(path));
    }
}

/// Returns the file name of the block index with the given number.
pub(super) fn directory_name(number: u64) -> String {
    format!("directory-{number:010}")
}

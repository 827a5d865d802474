//! Implements the embedded engine, an [LSM tree](super::lsm) with its own journal and value log. A group
//! commit costs one `fdatasync`. The sorted blocks are stored as values in a sled database.
//!
//! The data directory contains these files:
//!
//! | name | content |
//! |---|---|
//! | `MANIFEST` | records which of the other files are current |
//! | `journal/N.journal` | segments of the journal |
//! | `directory-N` | the block index, which maps keys to blocks |
//! | `rest-N/` | the sled database that holds the blocks |
//! | `DISCARDED` | the first MiB of the last invalid record that a start has discarded |
//! | `LOCK` | locked by the process that has the store open |
//!
//! - [`journal`] is the write-ahead log, with its records, segments and replay.
//! - [`block_store`] stores blocks as values in sled.
//! - [`value_log`] keeps large values in the journal instead of copying them into blocks.
//! - [`checkpoint`] is the thread that runs compactions and rewrites.
//! - [`low_space`] frees partly used segments while the disk is nearly full.
//! - [`segment_allocator`] preallocates journal segments and monitors free disk space.
//! - [`opening`] verifies the store at startup, and [`doctor`] verifies it for `windlass doctor`.
//! - [`undo`] puts sled's files back after a refused start, and [`salvage`] reads a damaged store.
//! - [`snapshot`], [`tail`] and [`relocate`](mod@relocate) support backups.
//! - [`catch_panic`] converts sled's panics into errors.
//! - [`fuzzing`] has the entry points for fuzzing the decoders.

#[cfg(test)]
mod at_rest_test;
mod block_store;
mod catch_panic;
mod checkpoint;
pub(super) mod doctor;
mod engine;
pub(super) mod files;
pub(super) mod fuzzing;
mod journal;
mod lock;
mod low_space;
mod manifest;
mod opening;
mod relocate;
mod reserve;
pub(super) mod salvage;
mod segment_allocator;
mod snapshot;
mod tail;
#[cfg(test)]
mod tests;
mod undo;
mod value_log;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ::bytes::Bytes;
use windlass_core::limits::COMMIT_BYTES_MAX;
use windlass_core::requests::DiskSpace;
use windlass_core::store::at_rest::{ArchiveKey, Encryption, Rewrites};
use windlass_core::store::{Batch, CommitError, Epoch, ReadError, Room, Snapshot, Space, Store, StoreStats};

pub use self::lock::could_open;
pub(super) use self::relocate::relocate;
pub(super) use self::tail::Tail;

use self::checkpoint::Checkpointer;
use self::engine::SledEngine;
use self::journal::SegmentLayout;
pub(super) use self::opening::is_unmade;
use crate::lsm::BlockStore;
use crate::support::mutex::lock;
use crate::threads::Threads;
use crate::{OpenError, StoreConfig};

/// Names of files that identify a directory as a store, even if the store has lost its manifest.
pub(super) const SIGNS: [&str; 2] = [manifest::FILE, opening::JOURNAL_DIR];

/// A mebibyte.
const MIB: u64 = 1024 * 1024;

/// The effective limits, derived from the configuration and the size of the file system.
#[derive(Debug, Clone)]
struct SledLimits {
    /// Size of new journal segments.
    segment_bytes: u64,
    /// Size of the memtable at which a checkpoint starts. At twice this size, commits wait for the
    /// checkpoint.
    overlay_bytes: usize,
    /// Number of journal segments at which a checkpoint starts. At twice this number, commits wait for the
    /// checkpoint.
    journal_segments: usize,
    /// Target size of a block.
    block_bytes: usize,
    /// Size of sled's page cache.
    sled_cache_bytes: u64,
    /// The free disk space below which new work is refused. If the next checkpoint needs more space, that
    /// amount applies instead.
    low_water_bytes: u64,
    /// Minimum size of sled's files before they are rewritten to reclaim disk space.
    rewrite_bytes_min: u64,
}

impl SledLimits {
    /// Returns the layout of the journal segments in `data_dir`.
    fn layout(&self, data_dir: &Path, salt: u64) -> SegmentLayout {
        SegmentLayout { dir: data_dir.join(opening::JOURNAL_DIR), salt, segment_bytes: self.segment_bytes }
    }

    /// Computes the limits. They are lower on a small file system, so that preallocated space does not fill
    /// it.
    fn derive(config: &StoreConfig, total_bytes: u64) -> SledLimits {
        let segment_bytes = (total_bytes / 16).clamp(4 * MIB, 32 * MIB) / MIB * MIB;
        let segment_bytes = config.segment_bytes.unwrap_or(segment_bytes);
        // Smaller blocks use less memory, because sled may keep a page of sixteen blocks in each of its 256
        // cache shards regardless of the cache size. In a test with ten million stored jobs, blocks smaller
        // than these saved no further memory.
        let block_bytes = if total_bytes < 1024 * MIB { 8 * 1024 } else { 16 * 1024 };
        let journal_segments = usize::try_from(total_bytes / 8 / segment_bytes).unwrap_or(usize::MAX);
        // Compaction needs a few segments to work in, which is more than a tenth of a very small disk.
        let low_water_bytes = (3 * segment_bytes).clamp(total_bytes / 10, total_bytes / 5);
        SledLimits {
            segment_bytes,
            overlay_bytes: config.overlay_bytes.min(usize::try_from(total_bytes / 16).unwrap_or(usize::MAX)),
            journal_segments: journal_segments.clamp(2, 8),
            block_bytes: config.block_bytes.unwrap_or(block_bytes),
            sled_cache_bytes: config.sled_cache_bytes,
            low_water_bytes: config.low_water_bytes.unwrap_or(low_water_bytes.min(256 * MIB)),
            rewrite_bytes_min: config.rewrite_bytes_min.min(total_bytes / 16),
        }
    }
}

/// The embedded store, which keeps its data in a local directory.
#[derive(Debug)]
pub(crate) struct SledStore {
    engine: Arc<SledEngine>,
    threads: Threads,
}

impl SledStore {
    /// Opens the store in the configured data directory, or creates one if there is none.
    ///
    /// # Errors
    /// Returns [`OpenError`] if the store is in use, damaged or inaccessible. A damaged store is never
    /// opened, and never mistaken for an empty directory.
    pub(crate) fn open(config: &StoreConfig) -> Result<SledStore, OpenError> {
        SledStore::start(Arc::new(opening::open(config, None)?))
    }

    /// Like [`open`](Self::open), but the journal is kept until its reader has released it.
    pub(crate) fn open_with_tail(config: &StoreConfig) -> Result<(SledStore, Tail), OpenError> {
        let unsent = Arc::default();
        let engine = Arc::new(opening::open(config, Some(Arc::clone(&unsent)))?);
        let tail = Tail::new(&engine, unsent);
        Ok((SledStore::start(engine)?, tail))
    }

    fn start(engine: Arc<SledEngine>) -> Result<SledStore, OpenError> {
        let store = SledStore { engine: Arc::clone(&engine), threads: Threads::default() };
        let theirs = Arc::clone(&engine);
        store.spawn("store-keeper", move || segment_allocator::run(&theirs))?;
        store.spawn("store-checkpoint", move || Checkpointer::new(&engine).run())?;
        Ok(store)
    }

    fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), OpenError> {
        let engine = Arc::clone(&self.engine);
        self.threads.spawn(name, move |what| engine.fail(what), run).map_err(OpenError::Failed)
    }

    /// Stops the background threads. A running checkpoint is abandoned, which is safe because its data is
    /// still in the journal.
    fn stop(&self) {
        let engine = &self.engine;
        engine.tree.stop.store(true, Ordering::Relaxed);
        // Take the lock once before notifying, or a thread that is about to wait would miss the wake-up.
        drop(lock(&engine.journal));
        engine.allocator_wake.notify_all();
        engine.progress.notify_all();
        engine.tree.wake_checkpoint();
        self.threads.join();
        engine.note_end_for_backup();
    }
}

impl Store for SledStore {
    fn epoch(&self) -> Epoch {
        self.engine.epoch
    }

    fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        self.engine.commit(group)
    }

    fn commits_at_once(&self) -> bool {
        self.engine.commits_at_once()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let _snapshot = self.engine.tree.snapshot();
        self.engine.tree.get(key)?.map(|value| self.engine.values.resolve(value)).transpose()
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        snapshot::scan(&self.engine.tree, &self.engine.values, from, to, each)
    }

    fn scan_keys(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), ReadError> {
        self.engine.tree.scan(from, to, &mut |key, _| each(key))
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        Ok(Box::new(snapshot::SledSnapshot::of(&self.engine)))
    }

    fn space(&self) -> Space {
        self.engine.space()
    }

    fn room(&self) -> Room {
        self.engine.room()
    }

    fn disk(&self) -> Option<DiskSpace> {
        let figures = files::file_system(&self.engine.config.data_dir).ok()?;
        let reserved = self.engine.low_water().max(2 * self.engine.shape.segment_bytes);
        Some(DiskSpace::new(figures.total, figures.free, reserved))
    }

    fn trouble(&self) -> Option<String> {
        if let Some(error) = self.engine.tree.failure() {
            return Some(format!("{error}; fix the cause and restart the server"));
        }
        (self.space() == Space::Low).then(|| format!("no new jobs are taken: {}", self.engine.shortage()))
    }

    fn start_rewrite(&self) -> u64 {
        self.engine.tree.start_rewrite()
    }

    fn rewrites(&self) -> Rewrites {
        self.engine.tree.rewrites()
    }

    fn encryption(&self) -> Encryption {
        self.engine.tree.blocks().cipher().status()
    }

    fn archive_key(&self) -> Option<Box<dyn ArchiveKey>> {
        self.engine.tree.blocks().cipher().archive_key()
    }

    fn batch_bytes_max(&self) -> usize {
        COMMIT_BYTES_MAX
    }

    fn stats(&self) -> StoreStats {
        StoreStats {
            engine: "sled".to_owned(),
            disk_bytes: files::store_bytes(&self.engine.config.data_dir),
            space_low: self.space() == Space::Low,
            ..self.engine.tree.stats()
        }
    }

    fn close(&self) -> Result<(), CommitError> {
        let first = !self.engine.tree.stop.load(Ordering::Relaxed);
        self.stop();
        if !first {
            return Ok(());
        }
        self.engine.record_clean_shutdown()?;
        let shared = files::share_owner(&self.engine.config.data_dir);
        shared.map_err(|error| {
            CommitError::Failed(format!("failed to change the owner of the store's files: {error}"))
        })
    }
}

impl Drop for SledStore {
    fn drop(&mut self) {
        self.stop();
    }
}

//! Gives up allocated disk space for a checkpoint when another program has filled the disk. No checkpoint
//! could free the space of deleted jobs otherwise.
//!
//! The spare journal segments go first, or the ballast file once something has been deleted. A prepared
//! segment goes last.

use std::fs::File;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use windlass_core::store::{Batch, Space, Write};

use super::engine::SledEngine;
use super::files;
use super::journal::PREPARED_SEGMENTS;
use crate::support::mutex::lock;

/// The store holds `1 / BALLAST_PART` of a segment as ballast.
const BALLAST_PART: u64 = 2;

/// The store holds `1 / EMERGENCY_PART` of a segment for [`Reserve::with_emergency_space`].
const EMERGENCY_PART: u64 = 16;

/// The results of commits and checkpoints since space became low.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// Whether a checkpoint that would free space lacks the space to run.
    is_wanted: AtomicBool,
    /// Whether a batch that frees space has been committed.
    has_freed: AtomicBool,
    /// Whether the last prepared segment is the only space that a checkpoint could get.
    is_starved: AtomicBool,
    emergency_space: Mutex<Option<File>>,
}

impl Reserve {
    pub(super) fn set_wanted(&self, is_wanted: bool) {
        self.is_wanted.store(is_wanted, Ordering::Relaxed);
    }

    /// Notes a batch that is committed while space is low.
    pub(super) fn note_commit(&self, batch: &Batch) {
        let deletes = batch.writes.iter().any(|write| matches!(write, Write::Delete { .. }));
        if batch.claims_reserve() || deletes && !batch.stores_data() {
            self.has_freed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the number of prepared segments that batches with data must leave unused.
    pub(super) fn segments_for_checkpoint(&self) -> usize {
        self.is_starved.load(Ordering::Relaxed).into()
    }

    /// Frees a little space for a small write without which nothing could be deleted, such as that of
    /// reopening sled. What is left is allocated again at once, before another program takes it.
    pub(super) fn with_emergency_space<T>(&self, engine: &SledEngine, write: impl FnOnce() -> T) -> T {
        let mut space = lock(&self.emergency_space);
        if space.take().is_none() {
            return write();
        }
        let outcome = write();
        let mut sizes = (0..4).map(|halved| (engine.shape.segment_bytes / EMERGENCY_PART) >> halved);
        *space = sizes.find_map(|bytes| files::hold_space(&engine.config.data_dir, bytes));
        outcome
    }

    /// Gives up space while it is low, and allocates the ballast again afterwards.
    pub(super) fn adjust(&self, engine: &SledEngine, ballast: &mut Option<File>) {
        if engine.space() == Space::Low {
            return self.give_up(engine, ballast);
        }
        self.has_freed.store(false, Ordering::Relaxed);
        self.is_starved.store(false, Ordering::Relaxed);
        if ballast.is_none() {
            *ballast = files::hold_space(&engine.config.data_dir, engine.shape.segment_bytes / BALLAST_PART);
            *lock(&self.emergency_space) =
                files::hold_space(&engine.config.data_dir, engine.shape.segment_bytes / EMERGENCY_PART);
        }
    }

    fn give_up(&self, engine: &SledEngine, ballast: &mut Option<File>) {
        let lacks_space = self.is_wanted.swap(false, Ordering::Relaxed);
        // Outcomes that add data must not use up the last space before anyone can delete something.
        let has_freed = self.has_freed.load(Ordering::Relaxed);
        let free = files::file_system(&engine.config.data_dir).map_or(0, |figures| figures.free);
        self.is_starved.store(ballast.is_none() && free < engine.checkpoint_bytes(), Ordering::Relaxed);
        if lacks_space && has_freed && ballast.take().is_some() {
            engine.tree.wake_checkpoint();
            return;
        }
        let mut journal = lock(&engine.journal);
        let log = &mut journal.log;
        let mut spare =
            if lacks_space || log.prepared() >= PREPARED_SEGMENTS { log.take_free() } else { Vec::new() };
        let has_other_room = log.prepared() > 1 || log.room() as u64 > engine.shape.segment_bytes / 8;
        if lacks_space && spare.is_empty() && has_other_room && (has_freed || ballast.is_some()) {
            spare.extend(log.give_up_prepared());
        }
        engine.update_journal_size(&journal);
        drop(journal);
        spare.iter().for_each(|path| files::remove_unneeded(path));
        if !spare.is_empty() {
            engine.tree.wake_checkpoint();
        }
    }
}

//! Gives the continuous backup access to the journal, and keeps the segments that it has yet to send.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use windlass_core::backup::{Changes, Gap, Mark};
use windlass_core::store::{Snapshot, Space};

use super::engine::SledEngine;
use super::journal::{self, SegmentLayout};
use super::snapshot::SledSnapshot;
use super::{MIB, files};
use crate::cipher::Cipher;
use crate::support::mutex::lock;

/// The maximum size of the segments that are kept only for the backup, in bytes.
const UNSENT_BYTES_MAX: u64 = 1024 * MIB;
/// They are dropped this many segments before the disk is too full for new jobs.
const MARGIN_SEGMENTS: u64 = 4;

/// The segments that the store no longer needs, but the backup may.
#[derive(Debug, Default)]
pub(super) struct UnsentSegments {
    /// The number of the first segment that the backup needs.
    from: AtomicU64,
    /// Their sizes. The paths sort by the segments' numbers.
    segments: Mutex<BTreeMap<PathBuf, u64>>,
    /// The end of the journal when it was last looked at, or when the store was closed.
    end: Mutex<Mark>,
}

impl UnsentSegments {
    pub(super) fn keep(&self, paths: &mut Vec<PathBuf>) {
        let sized = |path: PathBuf| (path.clone(), files::disk_bytes(&path));
        lock(&self.segments).extend(paths.drain(..).map(sized));
    }

    /// Returns the segments that have been sent, and the oldest of those for which there is no room.
    pub(super) fn take_unneeded(&self, engine: &SledEngine) -> Vec<PathBuf> {
        let (mut segments, mut unneeded) = (lock(&self.segments), Vec::new());
        let mut bytes: u64 = segments.values().sum();
        let free = files::file_system(&engine.config.data_dir).map_or(0, |figures| figures.free);
        let reserved = engine.low_water().saturating_add(MARGIN_SEGMENTS * engine.shape.segment_bytes);
        let room = match engine.space() {
            Space::Ample => free.saturating_add(bytes).saturating_sub(reserved).min(UNSENT_BYTES_MAX),
            Space::Low => 0,
        };
        let first = engine.shape.path(self.from.load(Ordering::Relaxed));
        while let Some(oldest) = segments.first_entry().filter(|oldest| *oldest.key() < first || bytes > room)
        {
            bytes -= oldest.get();
            unneeded.push(oldest.remove_entry().0);
        }
        unneeded
    }
}

/// A reader of a store's journal. It does not keep the store open, and can still read after it was closed.
#[derive(Clone)]
pub(crate) struct Tail {
    engine: Weak<SledEngine>,
    layout: SegmentLayout,
    cipher: Cipher,
    unsent: Arc<UnsentSegments>,
}

impl Tail {
    pub(super) fn new(engine: &Arc<SledEngine>, unsent: Arc<UnsentSegments>) -> Tail {
        let (layout, cipher) = (engine.shape.clone(), engine.values.cipher.clone());
        Tail { engine: Arc::downgrade(engine), layout, cipher, unsent }
    }

    fn open_engine(&self) -> Option<Arc<SledEngine>> {
        self.engine.upgrade().filter(|engine| !engine.tree.stop.load(Ordering::Relaxed))
    }

    pub(crate) fn end(&self) -> Mark {
        self.open_engine().iter().for_each(|engine| engine.note_end_for_backup());
        *lock(&self.unsent.end)
    }

    pub(crate) fn read(&self, after: Mark, until: u64, bytes: usize) -> Result<Changes, Gap> {
        if after.lsn > lock(&self.unsent.end).lsn {
            return Err(Gap::Diverged);
        }
        journal::read_after(&self.layout, after, until, bytes, &self.cipher)
    }

    pub(crate) fn release(&self, sent: Mark) {
        self.unsent.from.store(sent.segment, Ordering::Relaxed);
    }

    /// Returns the space of the store, or `None` if it is closed.
    pub(crate) fn space(&self) -> Option<Space> {
        self.open_engine().map(|engine| engine.space())
    }

    /// Returns a snapshot with its last record, or `None` if the store is closed.
    pub(crate) fn snapshot(&self) -> Option<(Mark, Box<dyn Snapshot>)> {
        let engine = self.open_engine()?;
        let journal = lock(&engine.journal);
        Some((journal.log.end(), Box::new(SledSnapshot::of(&engine))))
    }
}

impl SledEngine {
    pub(super) fn note_end_for_backup(&self) {
        if let Some(unsent) = &self.unsent {
            let journal = lock(&self.journal);
            *lock(&unsent.end) = journal.log.end();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use windlass_core::store::Store;
    use windlass_core::store::conformance::{batch, put};

    use super::*;
    use crate::{SledStore, StoreConfig};

    fn until(holds: impl Fn() -> bool) {
        assert!((0..6_000).inspect(|_| std::thread::sleep(Duration::from_millis(10))).any(|_| holds()));
    }

    /// Fills 40 segments, and returns the record before them.
    fn with_unsent_segments(dir: &std::path::Path) -> (StoreConfig, Mark) {
        let config =
            StoreConfig { segment_bytes: Some(64 << 10), low_water_bytes: Some(0), ..StoreConfig::sled(dir) };
        let (store, tail) = SledStore::open_with_tail(&config).unwrap();
        let first = tail.end();
        (0..40).for_each(|n| assert_eq!(store.commit(vec![batch(vec![put("k", [n; 40_000])])]), [Ok(())]));
        until(|| !lock(&tail.unsent.segments).is_empty());
        (config, first)
    }

    #[test]
    fn segments_outlast_checkpoints_and_restarts_until_they_are_sent() {
        let dir = tempfile::tempdir().unwrap();
        let (config, first) = with_unsent_segments(dir.path());
        let (_store, tail) = SledStore::open_with_tail(&config).unwrap();
        let (end, read) = (tail.end(), |bytes| tail.read(first, tail.end().lsn, bytes));
        assert_eq!([1, usize::MAX].map(|bytes| read(bytes).unwrap().batches), [1, 40]);
        assert_eq!(tail.read(Mark { epoch: first.epoch, ..end }, end.lsn, 0).err(), Some(Gap::Diverged));
        tail.release(end);
        until(|| read(usize::MAX).is_err());
        assert!(tail.read(end, end.lsn, 0).is_ok());
    }

    #[test]
    fn segments_are_dropped_while_the_disk_still_takes_jobs() {
        let dir = tempfile::tempdir().unwrap();
        let (config, _) = with_unsent_segments(dir.path());
        let unsent = Arc::new(UnsentSegments::default());
        let mut engine = super::super::opening::open(&config, Some(Arc::clone(&unsent))).unwrap();
        assert!(unsent.take_unneeded(&engine).is_empty());
        // With such segments, only the margin is missing.
        engine.shape.segment_bytes = files::file_system(dir.path()).unwrap().total;
        assert!(!unsent.take_unneeded(&engine).is_empty() && engine.space() == Space::Ample);
    }
}

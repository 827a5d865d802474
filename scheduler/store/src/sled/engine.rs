//! Implements commits, and holds the state shared by the committing thread, the readers, the segment
//! allocator and the checkpointer.
//!
//! The journal lock is always taken before the view lock. The journal lock is held for a whole commit, and
//! the view lock only briefly.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use windlass_core::limits::COMMIT_BYTES_MAX;
use windlass_core::store::{Batch, CommitError, Epoch, RefusedQueues, Room, Space, Write};

use super::block_store::{self, SledBlockStore};
use super::files;
use super::journal::{Journal, JournalGroup, Lsn, SegmentLayout};
use super::lock::Lock;
use super::manifest::{Manifest, WriteError};
use super::reserve::Reserve;
use super::tail::UnsentSegments;
use super::value_log::{ValueLog, ValuePointer};
use super::{SledLimits, journal};
use crate::StoreConfig;
use crate::cipher::Fingerprints;
use crate::lsm::{BlockStore, BlocksError, GuardedRegions, LsmTree, MergedView, batch_bytes};
use crate::support::fault::{self, Point};
use crate::support::mutex::lock;

/// Interval at which a blocked commit checks whether it can continue or must fail.
const WAIT_STEP: Duration = Duration::from_millis(100);
/// The free space in the active journal segment, in bytes, above which a small commit is certain to fit.
const ROOM_FOR_SMALL: usize = 256 * 1024;
/// A batch that [claims the reserve](Batch::claim_reserve) leaves `1 / RESERVE_AFTER_CLAIM_PART` of a segment
/// for deletions.
const RESERVE_AFTER_CLAIM_PART: u64 = 8;
/// Copied values leave `1 / RESERVE_AFTER_COPY_PART` of a segment for deletions.
const RESERVE_AFTER_COPY_PART: u64 = 64;

/// The shared state of an open store.
#[derive(Debug)]
pub(super) struct SledEngine {
    pub(super) config: StoreConfig,
    pub(super) limits: SledLimits,
    pub(super) shape: SegmentLayout,
    pub(super) values: ValueLog,
    pub(super) epoch: Epoch,
    pub(super) journal: Mutex<OpenJournal>,
    pub(super) tree: LsmTree<SledBlockStore>,
    pub(super) manifest: Mutex<Manifest>,
    /// Wakes the segment allocator when a prepared segment was used or the store stops. Used with the journal
    /// lock.
    pub(super) allocator_wake: Condvar,
    /// Wakes blocked commits when a segment was prepared, a checkpoint has finished or the free space has
    /// changed. Used with the journal lock.
    pub(super) progress: Condvar,
    /// Whether disk space is low. New work is then refused, and only batches that complete existing jobs are
    /// written. Changed through [`set_low`](SledEngine::set_low).
    low: AtomicBool,
    /// The reason why new work is refused. `None` if the reason is a full disk.
    shortage: Mutex<Option<String>>,
    /// A copy of the journal's segment count that can be read without waiting for a commit to release the
    /// lock.
    pub(super) journal_segments: AtomicUsize,
    /// Whether a segment is prepared. A copy like `journal_segments`.
    has_reserve: AtomicBool,
    /// Whether the last checkpoint has failed for lack of a resource. A file size limit or a disk quota does
    /// not show in the free space.
    pub(super) is_checkpoint_blocked: AtomicBool,
    pub(super) reserve: Reserve,
    /// `None` without a continuous backup.
    pub(super) unsent: Option<Arc<UnsentSegments>>,
    pub(super) _lock: Lock,
}

/// The journal and the buffer for the group that is being committed.
#[derive(Debug)]
pub(super) struct OpenJournal {
    pub(super) log: Journal,
    group: JournalGroup,
    /// The guarded regions (key prefixes of newer features) that are already recorded in the manifest.
    guarded: GuardedRegions,
}

impl SledEngine {
    pub(super) fn new(
        config: &StoreConfig,
        limits: SledLimits,
        epoch: Epoch,
        journal: Journal,
        view: MergedView<SledBlockStore>,
        manifest: Manifest,
        held: Lock,
    ) -> SledEngine {
        let shape = limits.layout(&config.data_dir, manifest.salt);
        let engine = SledEngine {
            values: ValueLog::new(&shape.dir, limits.block_bytes, view.blocks.blocks.cipher()),
            config: config.clone(),
            limits,
            shape,
            epoch,
            journal: Mutex::new(OpenJournal {
                log: journal,
                group: JournalGroup::default(),
                guarded: manifest.guarded,
            }),
            tree: LsmTree::new(view, 0),
            manifest: Mutex::new(manifest),
            allocator_wake: Condvar::new(),
            progress: Condvar::new(),
            low: AtomicBool::new(false),
            shortage: Mutex::new(None),
            journal_segments: AtomicUsize::new(0),
            has_reserve: AtomicBool::new(false),
            is_checkpoint_blocked: AtomicBool::new(false),
            reserve: Reserve::default(),
            unsent: None,
            _lock: held,
        };
        engine.update_journal_size(&lock(&engine.journal));
        engine
    }

    /// Updates the lock-free copies of the journal's size and segment count.
    pub(super) fn update_journal_size(&self, log: &OpenJournal) {
        self.tree.journal_bytes.store(log.log.bytes(), Ordering::Relaxed);
        self.journal_segments.store(log.log.segments(), Ordering::Relaxed);
        self.has_reserve.store(log.log.prepared() > 0, Ordering::Relaxed);
    }

    pub(super) fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        self.commit_locked(lock(&self.journal), group, false)
    }

    /// Returns whether the journal can take `bytes` of copied values, of which the largest has `largest`.
    pub(super) fn has_room_to_copy(&self, bytes: u64, largest: u64) -> bool {
        let (log, segment) = (&lock(&self.journal).log, self.shape.segment_bytes);
        // A batch that does not fit leaves a gap at the end of a segment.
        let prepared = log.prepared() as u64 * segment.saturating_sub(largest.max(self.copy_batch_bytes()));
        log.room() as u64 + prepared >= bytes + segment / RESERVE_AFTER_COPY_PART
    }

    fn copy_batch_bytes(&self) -> u64 {
        self.shape.segment_bytes / RESERVE_AFTER_COPY_PART
    }

    /// Writes values from old segments again, unless their keys have changed since the last checkpoint.
    /// Returns whether all were written. Only the checkpointer may call this, so the blocks do not change
    /// meanwhile.
    pub(super) fn copy_values(&self, references: Vec<(Bytes, ValuePointer)>) -> Result<bool, BlocksError> {
        let mut references = references.into_iter().peekable();
        while references.peek().is_some() {
            let (mut writes, mut bytes) = (Vec::new(), 0);
            while let Some((key, reference)) = references
                .next_if(|(_, next)| bytes == 0 || bytes + next.held().bytes <= self.copy_batch_bytes())
            {
                bytes += reference.held().bytes;
                writes.push(Write::Put { key, value: self.values.read(reference)? });
            }
            let (log, view) = (lock(&self.journal), self.tree.view());
            writes.retain(|write| view.active.get(write.key()).is_none());
            drop(view);
            if self.commit_locked(log, vec![Batch { writes, settles: true, queue: None }], true) != [Ok(())] {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn commit_locked(
        &self,
        log: MutexGuard<'_, OpenJournal>,
        group: Vec<Batch>,
        is_copy: bool,
    ) -> Vec<Result<(), CommitError>> {
        let mut commit = StagedCommit {
            engine: self,
            is_copy,
            log: Some(log),
            staged: Vec::with_capacity(group.len()),
            results: Vec::with_capacity(group.len()),
        };
        commit.take(group);
        let StagedCommit { results, log, .. } = commit;
        if let Some(log) = log {
            self.update_journal_size(&log);
        }
        if self.checkpoint_due() || self.room() == Room::Exhausted {
            self.tree.wake_checkpoint();
        }
        results
    }

    /// Returns whether a small commit could start immediately, without waiting for the journal lock, a new
    /// segment or a checkpoint.
    pub(super) fn commits_at_once(&self) -> bool {
        // Do not wait for the lock, because its holder may be syncing the journal.
        let Ok(log) = self.journal.try_lock() else { return false };
        let has_room = log.log.room() >= ROOM_FOR_SMALL || log.log.prepared() >= journal::PREPARED_SEGMENTS;
        has_room && !self.overloaded(&log)
    }

    pub(super) fn space(&self) -> Space {
        let is_low = self.low.load(Ordering::Relaxed) || self.is_checkpoint_blocked.load(Ordering::Relaxed);
        if is_low { Space::Low } else { Space::Ample }
    }

    pub(super) fn room(&self) -> Room {
        match self.space() {
            Space::Ample => Room::Ample,
            Space::Low if self.has_reserve.load(Ordering::Relaxed) => Room::Low,
            Space::Low => Room::Exhausted,
        }
    }

    /// Stops all writing permanently. Only the first reason is kept.
    pub(super) fn fail(&self, reason: String) {
        if self.tree.fail(CommitError::Failed(reason.clone())) {
            tracing::error!(reason, "the store has stopped writing");
        }
        self.progress.notify_all();
    }

    /// Sets whether new work is refused. `shortage` is the reason, if it is something other than a full disk.
    pub(super) fn set_low(&self, low: bool, shortage: Option<String>) {
        *lock(&self.shortage) = shortage;
        self.low.store(low, Ordering::Relaxed);
    }

    /// Returns the message that explains why new work is refused and what to do about it.
    pub(super) fn shortage(&self) -> String {
        let dir = self.config.data_dir.display();
        match &*lock(&self.shortage) {
            Some(shortage) => format!("{shortage}; the server resumes automatically when the cause is fixed"),
            None if files::lacks_inodes(&self.config.data_dir) => {
                format!(
                    "the disk of {dir} has no free inodes; delete some files, and the server resumes automatically"
                )
            }
            None => {
                format!("the disk is full; free some space for {dir}, and the server resumes automatically")
            }
        }
    }

    /// Marks the confirmed records as complete by appending an empty record (a seal) and writing the last LSN
    /// to the manifest. Called when the store is idle. Without this, corruption of the last record would look
    /// like a torn write, and the record would be discarded silently.
    pub(super) fn seal_journal_end(&self) {
        if self.tree.writes().is_err() {
            return;
        }
        let last_lsn = match self.seal() {
            Ok(last_lsn) => last_lsn,
            Err(error) => return self.fail(format!("failed to seal the journal: {error}")),
        };
        if let Err(error) = self.record_journal_end(last_lsn) {
            tracing::warn!(%error, "failed to record the journal's end in the manifest");
        }
    }

    /// Appends an empty record to the journal if needed, and returns the last LSN.
    fn seal(&self) -> std::io::Result<Lsn> {
        let mut journal = lock(&self.journal);
        let wrote = journal.log.seal()?;
        self.tree.groups.fetch_add(u64::from(wrote), Ordering::Relaxed);
        Ok(journal.log.last_lsn())
    }

    /// Records in the manifest that the journal extends at least to `last_lsn`.
    fn record_journal_end(&self, last_lsn: Lsn) -> Result<(), WriteError> {
        let mut manifest = lock(&self.manifest);
        if manifest.end_lsn >= last_lsn {
            return Ok(());
        }
        let noted = Manifest { end_lsn: last_lsn, epoch: self.epoch, ..manifest.clone() };
        noted.write(&self.config.data_dir)?;
        *manifest = noted;
        Ok(())
    }

    /// Records key prefixes of newer features (guarded regions) in the manifest. This must happen before the
    /// first key with such a prefix is written. From then on, versions that do not know these prefixes refuse
    /// to open the store.
    fn record_guarded_regions(&self, guarded: GuardedRegions) -> Result<(), CommitError> {
        let mut manifest = lock(&self.manifest);
        let noted = Manifest { guarded, ..manifest.clone() };
        match self.reserve.with_emergency_space(self, || noted.write(&self.config.data_dir)) {
            Ok(()) => {
                *manifest = noted;
                Ok(())
            }
            Err(WriteError::Untouched(error)) if files::is_full(&error) => {
                Err(CommitError::Full(self.shortage()))
            }
            Err(error) => {
                self.fail(format!("failed to record a new feature in the manifest: {error}"));
                Err(CommitError::Failed(error.to_string()))
            }
        }
    }

    /// Records in the manifest which keys the files may need.
    pub(super) fn record_keys(&self, keys: &Fingerprints) -> Result<(), WriteError> {
        let mut manifest = lock(&self.manifest);
        let noted = Manifest { keys: keys.clone(), ..manifest.clone() };
        self.reserve.with_emergency_space(self, || noted.write(&self.config.data_dir))?;
        *manifest = noted;
        Ok(())
    }

    /// Switches to the first key of the key file.
    pub(super) fn follow_key_file(&self) -> Result<(), WriteError> {
        self.values.cipher.follow_file(|keys| self.record_keys(keys))
    }

    /// Records the end of the journal as the last step of a clean shutdown. The background threads must
    /// already have stopped.
    pub(super) fn record_clean_shutdown(&self) -> Result<(), CommitError> {
        fault::pass(Point::CloseBegin);
        if let Some(error) = self.tree.failure() {
            return Err(error.clone());
        }
        let failed = |what: &str, error: String| CommitError::Failed(format!("failed to {what}: {error}"));
        let last_lsn = self.seal().map_err(|error| failed("seal the journal", error.to_string()))?;
        self.record_journal_end(last_lsn).map_err(|error| failed("write the manifest", error.to_string()))?;
        self.tree.blocks().sync().map_err(|error| failed("sync sled", error.to_string()))
    }

    /// Returns the free disk space, in bytes, below which new work is refused. Batches that complete existing
    /// jobs are still written.
    pub(super) fn low_water(&self) -> u64 {
        self.limits.low_water_bytes.max(self.checkpoint_bytes())
    }

    /// Returns the disk space that checkpoints need for the data in the memtables, in bytes.
    pub(super) fn checkpoint_bytes(&self) -> u64 {
        let view = self.tree.view();
        let frozen = view.immutable.as_ref().map_or(0, |frozen| frozen.bytes_put());
        let recent = (view.active.bytes_put() + frozen) as u64;
        block_store::disk_bytes_for(recent, self.limits.block_bytes)
    }

    /// Returns whether the memtable or the journal is large enough for a checkpoint.
    pub(super) fn checkpoint_due(&self) -> bool {
        let segments = self.journal_segments.load(Ordering::Relaxed);
        segments > self.limits.journal_segments || self.tree.view().active.bytes() > self.limits.overlay_bytes
    }

    /// Returns whether commits must wait for the checkpoint. This bounds the size of the memtable and the
    /// journal.
    fn overloaded(&self, log: &OpenJournal) -> bool {
        self.tree.view().active.bytes() > 2 * self.limits.overlay_bytes
            || log.log.segments() > 2 * self.limits.journal_segments
    }
}

/// The state of one `commit` call in progress.
struct StagedCommit<'a> {
    engine: &'a SledEngine,
    /// Whether the batches are [copies](SledEngine::copy_values). They may use the whole reserve, and must
    /// not wait, because a newer write of one of their keys could overtake them.
    is_copy: bool,
    /// The journal lock. `None` only inside `wait`.
    log: Option<MutexGuard<'a, OpenJournal>>,
    /// The writes of the batches in the current journal record. Their results have not been added to
    /// `results` yet.
    staged: Vec<Vec<Write>>,
    results: Vec<Result<(), CommitError>>,
}

impl<'a> StagedCommit<'a> {
    fn log(&mut self) -> &mut OpenJournal {
        self.log.as_mut().expect("the journal's lock is released only while waiting")
    }

    /// Releases the journal lock and waits briefly for a new segment or a checkpoint. Must not be called
    /// while batches are staged, because another thread could write to the journal and use up their space.
    fn wait(&mut self) {
        debug_assert!(self.staged.is_empty(), "the journal lock must be held while batches are staged");
        let guard = self.log.take().expect("the journal's lock is released only while waiting");
        let (guard, _) =
            self.engine.progress.wait_timeout(guard, WAIT_STEP).unwrap_or_else(PoisonError::into_inner);
        self.log = Some(guard);
    }

    /// Waits for a checkpoint while the memtable or journal is too large. Does not wait while space is low,
    /// because the checkpoint might never run and accepted jobs must still be able to finish.
    fn wait_for_checkpoint(&mut self) {
        let engine = self.engine;
        while engine.overloaded(self.log()) && engine.space() == Space::Ample && engine.tree.writes().is_ok()
        {
            engine.tree.wake_checkpoint();
            self.wait();
        }
    }

    /// Switches to the next journal segment and makes sure that it has room for `bytes`. The last prepared
    /// segment is a reserve, which only batches that complete existing jobs (`settles`) may use.
    fn rotate(&mut self, bytes: usize, settles: bool) -> Result<(), CommitError> {
        let needed = if settles { 1 } else { journal::PREPARED_SEGMENTS };
        loop {
            self.engine.tree.writes()?;
            if self.log().log.prepared() >= needed {
                // An error leaves the journal unchanged, so the batch can be retried.
                self.log().log.enlarge_next(bytes).map_err(|error| {
                    CommitError::Full(format!("cannot prepare a journal segment for {bytes} bytes: {error}"))
                })?;
                let rotated = self.log().log.rotate();
                debug_assert!(rotated, "a segment is prepared and the lock is held");
                self.engine.allocator_wake.notify_all();
                return Ok(());
            }
            if self.is_copy || self.engine.space() == Space::Low {
                return Err(CommitError::Full(self.engine.shortage()));
            }
            self.engine.allocator_wake.notify_all();
            self.wait();
        }
    }

    /// Writes the batches in as few journal records as possible and collects their results in order. After a
    /// batch is refused, later batches of the same queue are refused too.
    fn take(&mut self, group: Vec<Batch>) {
        let mut refused = RefusedQueues::default();
        for batch in group {
            let queue = batch.queue;
            let staged = refused.behind(&batch).map_or_else(|| self.stage(batch), Err);
            if let Err(error) = staged {
                refused.note(queue, &error);
                self.flush();
                self.results.push(Err(error));
            }
        }
        self.flush();
    }

    /// Adds a batch to the current journal record, or refuses it.
    fn stage(&mut self, mut batch: Batch) -> Result<(), CommitError> {
        self.engine.tree.writes()?;
        let bytes = batch_bytes(&batch);
        if bytes > COMMIT_BYTES_MAX {
            return Err(CommitError::TooBig { bytes, bytes_max: COMMIT_BYTES_MAX });
        }
        let (values, key) = (&self.engine.values, self.engine.values.cipher.key());
        let bytes = bytes + key.as_ref().map_or(0, |_| journal::encryption_bytes(&batch, values));
        if self.staged.is_empty() && !self.is_copy {
            self.wait_for_checkpoint();
        }
        if !batch.settles && self.engine.space() == Space::Low {
            return Err(CommitError::Full(self.engine.shortage()));
        }
        let guarded = GuardedRegions::of(&batch.writes);
        if !self.log().guarded.has(guarded) {
            let guarded = self.log().guarded.with(guarded);
            self.engine.record_guarded_regions(guarded)?;
            self.log().guarded = guarded;
        }
        let log = self.log();
        if log.group.bytes() + bytes > log.log.room() {
            self.flush();
            self.engine.tree.writes()?;
            if bytes > self.log().log.room() {
                self.rotate(bytes, batch.settles)?;
            }
        }
        self.check_reserve(&batch, bytes)?;
        if self.engine.space() == Space::Low {
            self.engine.reserve.note_commit(&batch);
        }
        let OpenJournal { log, group, .. } = self.log();
        // Large values are written only to the journal. The memtable gets a reference to them.
        match key {
            Some(key) => group.push_encrypted(&mut batch, key, values, log.write_end(0)),
            None => group.push(&mut batch, |write, end| {
                values.replace_with_reference(write, Some(log.write_end(end)));
            }),
        }
        self.staged.push(batch.writes);
        Ok(())
    }

    /// Refuses a batch that stores data in the last segment of a full disk. Deletions and copies need that
    /// segment to free space.
    fn check_reserve(&mut self, batch: &Batch, bytes: usize) -> Result<(), CommitError> {
        let (engine, is_copy) = (self.engine, self.is_copy);
        let OpenJournal { log, group, .. } = self.log();
        let spare = engine.reserve.segments_for_checkpoint();
        if log.prepared() > spare || engine.space() == Space::Ample || is_copy || !batch.stores_data() {
            return Ok(());
        }
        let left = log.room().saturating_sub(group.bytes() + bytes) as u64;
        if batch.claims_reserve()
            && (log.prepared() > 0 || left >= engine.shape.segment_bytes / RESERVE_AFTER_CLAIM_PART)
        {
            return Ok(());
        }
        Err(CommitError::Full(engine.shortage()))
    }

    /// Makes the staged batches durable, then makes them visible to readers, and appends their results.
    fn flush(&mut self) {
        if self.staged.is_empty() {
            return;
        }
        let engine = self.engine;
        let staged = std::mem::take(&mut self.staged);
        let count = staged.len();
        let log = self.log();
        match log.log.write(&mut log.group) {
            Ok(_) => {
                let mut view = engine.tree.view_mut();
                staged.into_iter().flatten().for_each(|write| view.apply(write));
                drop(view);
                engine.tree.groups.fetch_add(1, Ordering::Relaxed);
                self.results.extend((0..count).map(|_| Ok(())));
            }
            Err(error) => {
                // Stop writing for good. After a failed `fdatasync`, the state of the pages is unknown, and a
                // retry could falsely report success.
                engine.fail(format!("failed to write the journal: {error}"));
                let unknown = CommitError::Unknown(error.to_string());
                self.results.extend((0..count).map(|_| Err(unknown.clone())));
            }
        }
    }
}

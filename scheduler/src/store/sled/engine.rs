//! The engine: what the committing thread, the readers, the keeper and the checkpointer share, and the commit itself.
//!
//! Locks are taken in this order: journal, then view. The journal's is held through a commit; the view's only for moments.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use windlass_core::limits::COMMIT_BYTES_MAX;
use windlass_core::store::{Batch, CommitError, Epoch, RefusedQueues, Space, Write};

use super::block_store::{self, SledBlockStore};
use super::files;
use super::journal::{Journal, JournalGroup, Lsn, SegmentLayout};
use super::lock::Lock;
use super::manifest::{Manifest, WriteError};
use super::value_log::ValueLog;
use super::{SledLimits, journal};
use crate::fault::{self, Point};
use crate::mutex::lock;
use crate::store::StoreConfig;
use crate::store::lsm::{BlockStore, GuardedRegions, LsmTree, MergedView, batch_bytes};

/// How long a commit waits before it looks again whether what it waits for will come.
const WAIT_STEP: Duration = Duration::from_millis(100);
/// Room in the journal's segment for a small group: it needs no other segment.
const ROOM_FOR_SMALL: usize = 256 * 1024;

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
    /// Belongs to the journal's lock: a segment was taken, or the store stops.
    pub(super) keeper_wake: Condvar,
    /// Belongs to the journal's lock: a segment was prepared, a checkpoint is done, the space has changed.
    pub(super) progress: Condvar,
    /// Whether only work already taken on is finished; changed through [`set_low`](SledEngine::set_low).
    low: AtomicBool,
    /// Why, as far as it is not the plain lack of space.
    shortage: Mutex<Option<String>>,
    /// A copy of the journal's figure, for those who must not wait for a commit.
    journal_segments: AtomicUsize,
    pub(super) _lock: Lock,
}

/// The journal and the buffer of the group under way.
#[derive(Debug)]
pub(super) struct OpenJournal {
    pub(super) log: Journal,
    group: JournalGroup,
    /// Those in the manifest.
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
            values: ValueLog::new(&shape.dir, limits.block_bytes),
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
            keeper_wake: Condvar::new(),
            progress: Condvar::new(),
            low: AtomicBool::new(false),
            shortage: Mutex::new(None),
            journal_segments: AtomicUsize::new(0),
            _lock: held,
        };
        engine.note_journal(&lock(&engine.journal));
        engine
    }

    /// Brings the copies of the journal's figures up to date.
    pub(super) fn note_journal(&self, log: &OpenJournal) {
        self.tree.journal_bytes.store(log.log.bytes(), Ordering::Relaxed);
        self.journal_segments.store(log.log.segments(), Ordering::Relaxed);
    }

    pub(super) fn commit(&self, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        let mut commit = StagedCommit {
            engine: self,
            log: Some(lock(&self.journal)),
            staged: Vec::with_capacity(group.len()),
            results: Vec::with_capacity(group.len()),
        };
        commit.take(group);
        let StagedCommit { results, log, .. } = commit;
        if let Some(log) = log {
            self.note_journal(&log);
        }
        if self.checkpoint_due() {
            self.tree.wake_checkpoint();
        }
        results
    }

    /// Whether a small group would wait for nothing but its own write now.
    pub(super) fn commits_at_once(&self) -> bool {
        // Whoever has the journal may be syncing it.
        let Ok(log) = self.journal.try_lock() else { return false };
        let has_room = log.log.room() >= ROOM_FOR_SMALL || log.log.prepared() >= journal::PREPARED_SEGMENTS;
        has_room && !self.overloaded(&log)
    }

    pub(super) fn space(&self) -> Space {
        if self.low.load(Ordering::Relaxed) { Space::Low } else { Space::Ample }
    }

    /// Stops all writing for good. The first reason stays.
    pub(super) fn fail(&self, reason: String) {
        if self.tree.fail(CommitError::Failed(reason.clone())) {
            tracing::error!(reason, "the store has stopped writing");
        }
        self.progress.notify_all();
    }

    /// Whether new work is taken, and what is missing beside plain space.
    pub(super) fn set_low(&self, low: bool, shortage: Option<String>) {
        *lock(&self.shortage) = shortage;
        self.low.store(low, Ordering::Relaxed);
    }

    /// Why only work already taken on is finished, and what to do.
    pub(super) fn shortage(&self) -> String {
        let dir = self.config.data_dir.display();
        match &*lock(&self.shortage) {
            Some(shortage) => format!("{shortage}; the server goes on by itself when that works again"),
            None => format!("the disk is full; free some space for {dir}, and the server goes on by itself"),
        }
    }

    /// Called when the store idles: proves what is confirmed by a seal behind it and by a note in the manifest, so that damage
    /// of the last records is not taken for a torn tail.
    pub(super) fn seal_journal_end(&self) {
        if self.tree.writes().is_err() {
            return;
        }
        let last_lsn = match self.seal() {
            Ok(last_lsn) => last_lsn,
            Err(error) => return self.fail(format!("failed to seal the journal: {error}")),
        };
        if let Err(error) = self.note_tail(last_lsn) {
            tracing::warn!(%error, "failed to note the journal's end in the manifest");
        }
    }

    /// Seals the journal. Returns its last record.
    fn seal(&self) -> std::io::Result<Lsn> {
        let mut journal = lock(&self.journal);
        let wrote = journal.log.seal()?;
        self.tree.groups.fetch_add(u64::from(wrote), Ordering::Relaxed);
        Ok(journal.log.last_lsn())
    }

    /// Notes in the manifest that the journal goes at least as far as `last_lsn`.
    fn note_tail(&self, last_lsn: Lsn) -> Result<(), WriteError> {
        let mut manifest = lock(&self.manifest);
        if manifest.end_lsn >= last_lsn {
            return Ok(());
        }
        let noted = Manifest { end_lsn: last_lsn, epoch: self.epoch, ..manifest.clone() };
        noted.write(&self.config.data_dir)?;
        *manifest = noted;
        Ok(())
    }

    /// Notes guarded regions in the manifest, before their first key is written: from now on programs that do
    /// not know them refuse the store.
    fn note_guarded(&self, guarded: GuardedRegions) -> Result<(), CommitError> {
        let mut manifest = lock(&self.manifest);
        let noted = Manifest { guarded, ..manifest.clone() };
        match noted.write(&self.config.data_dir) {
            Ok(()) => {
                *manifest = noted;
                Ok(())
            }
            Err(WriteError::Untouched(error)) if files::is_full(&error) => {
                Err(CommitError::Full(self.shortage()))
            }
            Err(error) => {
                self.fail(format!("failed to note a new feature in the manifest: {error}"));
                Err(CommitError::Failed(error.to_string()))
            }
        }
    }

    /// The last act of a stop in order: notes how far the journal goes. The threads are gone already.
    pub(super) fn note_end(&self) -> Result<(), CommitError> {
        fault::pass(Point::CloseBegin);
        if let Some(error) = self.tree.failure() {
            return Err(error.clone());
        }
        let failed = |what: &str, error: String| CommitError::Failed(format!("failed to {what}: {error}"));
        let last_lsn = self.seal().map_err(|error| failed("seal the journal", error.to_string()))?;
        self.note_tail(last_lsn).map_err(|error| failed("write the manifest", error.to_string()))?;
        self.tree.blocks().sync().map_err(|error| failed("sync sled", error.to_string()))
    }

    /// Free bytes below which only settling batches are taken.
    pub(super) fn low_water(&self) -> u64 {
        let view = self.tree.view();
        let frozen = view.immutable.as_ref().map_or(0, |frozen| frozen.bytes_put());
        let recent = (view.active.bytes_put() + frozen) as u64;
        self.limits.low_water_bytes.max(block_store::disk_bytes_for(recent, self.limits.block_bytes))
    }

    /// Whether enough has gathered for a checkpoint.
    pub(super) fn checkpoint_due(&self) -> bool {
        let segments = self.journal_segments.load(Ordering::Relaxed);
        segments > self.limits.journal_segments || self.tree.view().active.bytes() > self.limits.overlay_bytes
    }

    /// Whether so much has gathered that commits have to wait for the checkpoint: memory and journal have their bounds.
    fn overloaded(&self, log: &OpenJournal) -> bool {
        self.tree.view().active.bytes() > 2 * self.limits.overlay_bytes
            || log.log.segments() > 2 * self.limits.journal_segments
    }
}

/// One call of commit on its way.
struct StagedCommit<'a> {
    engine: &'a SledEngine,
    /// Always there but while waiting.
    log: Option<MutexGuard<'a, OpenJournal>>,
    /// The batches of the group that is being filled; their results are not in the row yet.
    staged: Vec<Vec<Write>>,
    results: Vec<Result<(), CommitError>>,
}

impl<'a> StagedCommit<'a> {
    fn log(&mut self) -> &mut OpenJournal {
        self.log.as_mut().expect("only a wait takes the guard, and puts it back")
    }

    /// Lets others have the journal for a moment. Only with an empty group: they may write, and its room would be gone.
    fn wait(&mut self) {
        debug_assert!(self.staged.is_empty(), "a group that is being filled owns the journal");
        let guard = self.log.take().expect("only a wait takes the guard, and puts it back");
        let (guard, _) =
            self.engine.progress.wait_timeout(guard, WAIT_STEP).unwrap_or_else(PoisonError::into_inner);
        self.log = Some(guard);
    }

    /// Waits while too much has gathered. When space is low no checkpoint may come, and what settles must go on.
    fn wait_for_checkpoint(&mut self) {
        let engine = self.engine;
        while engine.overloaded(self.log()) && engine.space() == Space::Ample && engine.tree.writes().is_ok()
        {
            engine.tree.wake_checkpoint();
            self.wait();
        }
    }

    /// Takes the next segment, with room for `bytes`. The last prepared one is kept for batches that settle earlier work.
    fn rotate(&mut self, bytes: usize, settles: bool) -> Result<(), CommitError> {
        let needed = if settles { 1 } else { journal::PREPARED_SEGMENTS };
        loop {
            self.engine.tree.writes()?;
            if self.log().log.prepared() >= needed {
                // The journal is unchanged after an error, so the batch can be offered again.
                self.log().log.enlarge_next(bytes).map_err(|error| {
                    CommitError::Full(format!(
                        "no journal segment for {bytes} bytes can be prepared: {error}"
                    ))
                })?;
                let rotated = self.log().log.rotate();
                debug_assert!(rotated, "one is prepared, and the lock is held");
                self.engine.keeper_wake.notify_all();
                return Ok(());
            }
            if self.engine.space() == Space::Low {
                return Err(CommitError::Full(self.engine.shortage()));
            }
            self.engine.keeper_wake.notify_all();
            self.wait();
        }
    }

    /// Adds the batches to groups until each has its result. Results are in order, and behind a refused batch nothing of the same
    /// queue is written.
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

    /// Adds a batch to the group, or refuses it.
    fn stage(&mut self, mut batch: Batch) -> Result<(), CommitError> {
        self.engine.tree.writes()?;
        let bytes = batch_bytes(&batch);
        if bytes > COMMIT_BYTES_MAX {
            return Err(CommitError::TooBig { bytes, bytes_max: COMMIT_BYTES_MAX });
        }
        if self.staged.is_empty() {
            self.wait_for_checkpoint();
        }
        if !batch.settles && self.engine.space() == Space::Low {
            return Err(CommitError::Full(self.engine.shortage()));
        }
        let guarded = GuardedRegions::of(&batch.writes);
        if !self.log().guarded.has(guarded) {
            let guarded = self.log().guarded.with(guarded);
            self.engine.note_guarded(guarded)?;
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
        let values = &self.engine.values;
        let OpenJournal { log, group, .. } = self.log();
        // Of large values references are left.
        group.push(&mut batch, |write, end| values.leave(write, log.write_end(end)));
        self.staged.push(batch.writes);
        Ok(())
    }

    /// Makes the group durable, then visible, and adds its results.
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
                // What a failed fdatasync has done to the pages nobody knows: a second one would say yes to anything.
                engine.fail(format!("failed to write the journal: {error}"));
                let unknown = CommitError::Unknown(error.to_string());
                self.results.extend((0..count).map(|_| Err(unknown.clone())));
            }
        }
    }
}

//! State shared by the store's threads and tasks: writer, commit task, readers and checkpointer.
//!
//! Lock order: state, then view. Neither is held during I/O.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;
use windlass_core::cluster::ShardNo;
use windlass_core::store::{Batch, CommitError, GroupDone, GroupStart, RefusedQueues, Space, Write};

use super::availability::Availability;
use super::block_store::PgBlockStore;
use super::database::Database;
use super::journal::JournalRowBuilder;
use super::leader_row::Claimed;
use super::opening::Replayed;
use crate::mutex::lock;
use crate::store::lsm::{GuardedRegions, LsmTree, MergedView, batch_bytes, newest_format};

/// Largest batch. PostgreSQL itself would take values of up to a gigabyte.
pub(super) const BATCH_BYTES_MAX: usize = windlass_core::limits::COMMIT_BYTES_MAX;
/// A group is closed at this size even if more batches wait.
const GROUP_BYTES: usize = 16 * 1024 * 1024;
/// Journal size at which a checkpoint starts. It bounds a take-over, which reads the whole journal.
const JOURNAL_BYTES: u64 = 48 * 1024 * 1024;

/// The shared state of an owned shard.
#[derive(Debug)]
pub(super) struct PgEngine {
    pub(super) database: Database,
    pub(super) shard: ShardNo,
    /// What this node found when it took the shard.
    pub(super) claimed: Claimed,
    overlay_bytes: usize,
    pub(super) availability: Availability,
    pub(super) state: Mutex<PgEngineState>,
    pub(super) tree: LsmTree<PgBlockStore>,
    /// Wakes the commit task: a row waits, a checkpoint is done, or the store stops.
    pub(super) work: Notify,
    /// Whether to release the shard when the store stops.
    pub(super) gives_up: AtomicBool,
    /// The newest format among the journal's rows, with the guarded regions of the store. No later row is
    /// written in an older one, so that the last row alone shows which version a reader needs.
    journal_format: AtomicU32,
}

/// State that commits and checkpoints change together.
#[derive(Debug)]
pub(super) struct PgEngineState {
    /// The last row that readers see.
    pub(super) seq: u64,
    /// Rows not sent yet, oldest first. Bounded, since the writer keeps at most
    /// [`windlass_core::limits::COMMITS_IN_FLIGHT_MAX`] groups in flight.
    waiting: VecDeque<JournalRow>,
}

/// A journal row waiting for its commit.
pub(super) struct JournalRow {
    pub(super) data: Bytes,
    batches: usize,
    writes: Vec<Write>,
    /// Set on the last row of a group: reports the group's results.
    group: Option<GroupResults>,
}

struct GroupResults {
    results: Vec<Result<(), CommitError>>,
    done: GroupDone,
}

impl std::fmt::Debug for JournalRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Row").field("bytes", &self.data.len()).finish_non_exhaustive()
    }
}

impl PgEngine {
    pub(super) fn new(
        database: Database,
        shard: ShardNo,
        claimed: Claimed,
        overlay_bytes: usize,
        view: MergedView<PgBlockStore>,
        journal: &Replayed,
    ) -> PgEngine {
        PgEngine {
            database,
            shard,
            overlay_bytes,
            availability: Availability::default(),
            state: Mutex::new(PgEngineState { seq: claimed.seq, waiting: VecDeque::new() }),
            claimed,
            tree: LsmTree::new(view, journal.bytes),
            work: Notify::new(),
            gives_up: AtomicBool::new(false),
            journal_format: AtomicU32::new(journal.format),
        }
    }

    /// Queues a group for the commit task.
    pub(super) fn begin(&self, group: Vec<Batch>, done: GroupDone) -> GroupStart {
        let mut staged = Staged::default();
        let mut results = staged.take(self, group);
        let mut rows = staged.rows;
        let Some(last) = rows.last_mut() else { return GroupStart::Settled(results) };
        last.group = Some(GroupResults { results: results.clone(), done });
        let mut state = lock(&self.state);
        // Checked under the lock, because a failing store answers the waiting rows for the last time under
        // it.
        if let Err(error) = self.tree.writes() {
            results.iter_mut().filter(|result| result.is_ok()).for_each(|ok| *ok = Err(error.clone()));
            return GroupStart::Settled(results);
        }
        state.waiting.extend(rows);
        drop(state);
        self.work.notify_one();
        GroupStart::OnItsWay(results)
    }

    /// The next row, if it may be sent now.
    pub(super) fn next_row(&self) -> Option<JournalRow> {
        let mut state = lock(&self.state);
        if state.waiting.is_empty() || self.tree.writes().is_err() {
            return None;
        }
        // When too much has gathered, rows wait for the checkpoint. Not while space is low: then no
        // checkpoint may come, and jobs must still be able to end.
        if self.overloaded() && self.availability.space() == Space::Ample {
            self.tree.wake_checkpoint();
            return None;
        }
        state.waiting.pop_front()
    }

    /// Called when the oldest row is in the journal. `written` counts the batches of its group that are
    /// written.
    pub(super) fn applied(&self, row: JournalRow, written: &mut usize) {
        let mut state = lock(&self.state);
        let mut view = self.tree.view_mut();
        row.writes.into_iter().for_each(|write| view.apply(write));
        drop(view);
        state.seq += 1;
        self.tree.journal_bytes.fetch_add(row.data.len() as u64, Ordering::Relaxed);
        drop(state);
        self.tree.groups.fetch_add(1, Ordering::Relaxed);
        if self.checkpoint_due() {
            self.tree.wake_checkpoint();
        }
        *written += row.batches;
        if let Some(group) = row.group {
            *written = 0;
            (group.done)(group.results);
        }
    }

    /// Rejects all pending rows, those in `begun` first, since nothing more is written.
    pub(super) fn refuse(&self, begun: VecDeque<JournalRow>, mut written: usize, error: &CommitError) {
        let waiting = std::mem::take(&mut lock(&self.state).waiting);
        for mut group in begun.into_iter().chain(waiting).filter_map(|row| row.group) {
            let staged = group.results.iter_mut().filter(|result| result.is_ok());
            staged.skip(std::mem::take(&mut written)).for_each(|ok| *ok = Err(error.clone()));
            (group.done)(group.results);
        }
    }

    /// Stops all writing for good. Keeps the first error.
    pub(super) fn fail(&self, error: CommitError) {
        let reason = error.to_string();
        if self.tree.fail(error) {
            tracing::error!(shard = self.shard, reason, "the store has stopped writing");
        }
        self.work.notify_one();
    }

    /// The guarded regions of the store.
    pub(super) fn guarded(&self) -> GuardedRegions {
        GuardedRegions::in_number(self.journal_format.load(Ordering::Relaxed))
    }

    /// Whether a checkpoint should start.
    pub(super) fn checkpoint_due(&self) -> bool {
        self.tree.view().active.bytes() > self.overlay_bytes
            || self.tree.journal_bytes.load(Ordering::Relaxed) > JOURNAL_BYTES
    }

    /// Whether commits have to wait for the checkpoint. This bounds memory and journal, apart from the
    /// commits in flight.
    fn overloaded(&self) -> bool {
        self.tree.view().active.bytes() > 2 * self.overlay_bytes
            || self.tree.journal_bytes.load(Ordering::Relaxed) > 4 * JOURNAL_BYTES
    }
}

/// A group while it is encoded into rows.
#[derive(Default)]
struct Staged {
    rows: Vec<JournalRow>,
    group: JournalRowBuilder,
    writes: Vec<Write>,
}

impl Staged {
    /// Encodes all batches, in order. Returns for each whether it is in a row, or its error.
    fn take(&mut self, engine: &PgEngine, group: Vec<Batch>) -> Vec<Result<(), CommitError>> {
        let mut refused = RefusedQueues::default();
        let each = group.into_iter().map(|batch| {
            let queue = batch.queue;
            let staged = refused.behind(&batch).map_or_else(|| self.stage(engine, batch), Err);
            staged.inspect_err(|error| refused.note(queue, error))
        });
        let results = each.collect();
        self.close(engine);
        results
    }

    fn stage(&mut self, engine: &PgEngine, batch: Batch) -> Result<(), CommitError> {
        engine.tree.writes()?;
        let bytes = batch_bytes(&batch);
        if bytes > BATCH_BYTES_MAX {
            return Err(CommitError::TooBig { bytes, bytes_max: BATCH_BYTES_MAX });
        }
        if !batch.settles && engine.availability.space() == Space::Low {
            return Err(CommitError::Full(engine.availability.text().unwrap_or_default()));
        }
        if self.group.bytes.len() + bytes > GROUP_BYTES {
            self.close(engine);
        }
        self.group.push(&batch);
        self.writes.extend(batch.writes);
        Ok(())
    }

    /// Closes the current row.
    fn close(&mut self, engine: &PgEngine) {
        if self.group.batches == 0 {
            return;
        }
        let group = std::mem::take(&mut self.group);
        let (format, batches) = (group.format, group.batches as usize);
        let raise = |before| Some(newest_format(before, format));
        let (Ok(before) | Err(before)) =
            engine.journal_format.fetch_update(Ordering::Relaxed, Ordering::Relaxed, raise);
        let format = newest_format(before, format);
        self.rows.push(JournalRow {
            data: group.finish(format),
            batches,
            writes: std::mem::take(&mut self.writes),
            group: None,
        });
    }
}

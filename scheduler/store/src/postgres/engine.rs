//! Holds the state that the writer, the commit task, the readers and the checkpointer share.
//!
//! The `state` lock is always taken before the tree's view lock. Neither is held during I/O.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;
use windlass_core::cluster::ShardNo;
use windlass_core::store::{Batch, CommitError, GroupDone, GroupStart, RefusedQueues, Space, Write};

use super::availability::Availability;
use super::block_store::PgBlockStore;
use super::database::Database;
use super::database::DbError;
use super::journal::JournalRowBuilder;
use super::keys_in_use;
use super::leader_row::Claimed;
use super::opening::Replayed;
use crate::cipher::{Cipher, Fingerprints};
use crate::lsm::BlockStore;
use crate::lsm::{GuardedRegions, LsmTree, MergedView, batch_bytes, newest_format};
use crate::support::mutex::lock;

/// Maximum size of a batch. PostgreSQL itself would accept values of up to a gigabyte.
pub(super) const BATCH_BYTES_MAX: usize = windlass_core::limits::COMMIT_BYTES_MAX;
/// Size limit of a journal row, in bytes. Once it is reached, further batches of the commit group go into the
/// next row.
const GROUP_BYTES: usize = 16 * 1024 * 1024;
/// Journal size at which a checkpoint starts. This bounds the duration of a fail-over, which replays the
/// whole journal.
const JOURNAL_BYTES: u64 = 48 * 1024 * 1024;

/// The shared state of the PostgreSQL engine while this node is the owner.
#[derive(Debug)]
pub(super) struct PgEngine {
    pub(super) database: Database,
    pub(super) shard: ShardNo,
    /// The contents of the leader row at the time this node claimed ownership.
    pub(super) claimed: Claimed,
    overlay_bytes: usize,
    pub(super) cipher: Cipher,
    pub(super) availability: Availability,
    pub(super) state: Mutex<PgEngineState>,
    pub(super) tree: LsmTree<PgBlockStore>,
    /// Wakes the commit task when a row is queued, a checkpoint has finished or the store stops.
    pub(super) work: Notify,
    /// Whether to release ownership when the store stops.
    pub(super) releases_ownership: AtomicBool,
    /// How many commits the latest connection can have in flight.
    pub(super) in_flight_max: AtomicUsize,
    /// The newest format version of any journal row, combined with one bit for each key prefix of a newer
    /// feature (guarded region) in use. New rows never use an older format, so the last row alone shows which
    /// Windlass versions can read the store.
    journal_format: AtomicU32,
    /// The number of rows that this owner has encoded. Those that are not durable yet may have an old key.
    encoded_rows: AtomicU64,
}

/// State that commits and checkpoints change together.
#[derive(Debug)]
pub(super) struct PgEngineState {
    /// Sequence number of the last journal row that is visible to readers.
    pub(super) seq: u64,
    /// Journal rows that have not been sent yet, oldest first. Their number is bounded, because the writer
    /// keeps at most [`windlass_core::limits::COMMITS_IN_FLIGHT_MAX`] commit groups in flight.
    waiting: VecDeque<JournalRow>,
}

/// A journal row waiting for its commit.
pub(super) struct JournalRow {
    pub(super) data: Bytes,
    batches: usize,
    writes: Vec<Write>,
    /// The commit group's results and the callback that reports them. Set only on the last row of a group.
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
            cipher: view.blocks.blocks.cipher().clone(),
            availability: Availability::default(),
            state: Mutex::new(PgEngineState { seq: claimed.seq, waiting: VecDeque::new() }),
            claimed,
            tree: LsmTree::new(view, journal.bytes),
            work: Notify::new(),
            in_flight_max: AtomicUsize::new(windlass_core::limits::COMMITS_IN_FLIGHT_MAX),
            releases_ownership: AtomicBool::new(false),
            journal_format: AtomicU32::new(journal.format),
            encoded_rows: AtomicU64::new(0),
        }
    }

    /// Queues a commit group for the commit task.
    pub(super) fn begin(&self, group: Vec<Batch>, done: GroupDone) -> GroupStart {
        let mut staged = Staged::default();
        let mut results = staged.take(self, group);
        let mut rows = staged.rows;
        let Some(last) = rows.last_mut() else { return GroupStart::Settled(results) };
        last.group = Some(GroupResults { results: results.clone(), done });
        let mut state = lock(&self.state);
        // Check under the lock. A failing store drains `waiting` a final time under the same lock, so rows
        // added after that would never get a result.
        if let Err(error) = self.tree.writes() {
            results.iter_mut().filter(|result| result.is_ok()).for_each(|ok| *ok = Err(error.clone()));
            return GroupStart::Settled(results);
        }
        state.waiting.extend(rows);
        drop(state);
        self.work.notify_one();
        GroupStart::OnItsWay(results)
    }

    /// Takes the next journal row to send. Returns `None` if there is none or if it must wait.
    pub(super) fn next_row(&self) -> Option<JournalRow> {
        let mut state = lock(&self.state);
        if state.waiting.is_empty() || self.tree.writes().is_err() {
            return None;
        }
        // Apply back-pressure until the checkpoint catches up. Skip this while space is low, because the
        // checkpoint might never succeed and running jobs must still be able to finish.
        if self.overloaded() && self.availability.space() == Space::Ample {
            self.tree.wake_checkpoint();
            return None;
        }
        state.waiting.pop_front()
    }

    /// Applies a journal row that has become durable. If it is the last row of its commit group, reports the
    /// group's results. `written` counts the batches of the group that are durable so far.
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

    /// Fails all pending journal rows with `error` after the store has stopped writing, starting with the
    /// rows already sent (`begun`). The first `written` batches are already durable and keep their result.
    pub(super) fn refuse(&self, begun: VecDeque<JournalRow>, mut written: usize, error: &CommitError) {
        let waiting = std::mem::take(&mut lock(&self.state).waiting);
        for mut group in begun.into_iter().chain(waiting).filter_map(|row| row.group) {
            let staged = group.results.iter_mut().filter(|result| result.is_ok());
            staged.skip(std::mem::take(&mut written)).for_each(|ok| *ok = Err(error.clone()));
            (group.done)(group.results);
        }
    }

    /// Stops all writing permanently. Only the first error is kept.
    pub(super) fn fail(&self, error: CommitError) {
        let reason = error.to_string();
        if self.tree.fail(error) {
            tracing::error!(shard = self.shard, reason, "the store has stopped writing");
        }
        self.work.notify_one();
    }

    /// Returns the key prefixes of newer features (guarded regions) that the store uses.
    pub(super) fn guarded(&self) -> GuardedRegions {
        GuardedRegions::in_number(self.journal_format.load(Ordering::Relaxed))
    }

    /// Records which keys the rows may need.
    pub(super) fn record_keys(&self, keys: &Fingerprints) -> Result<(), DbError> {
        keys_in_use::write(&self.database, self.shard, self.claimed.nonce, keys)
    }

    /// Switches to the first key of the key file.
    pub(super) fn follow_key_file(&self) -> Result<(), DbError> {
        self.cipher.follow_file(|keys| self.record_keys(keys))
    }

    /// Returns the sequence number of the last row whose encoding has begun.
    pub(super) fn last_encoded_row(&self) -> u64 {
        self.encoded_rows.load(Ordering::SeqCst) + self.claimed.seq
    }

    /// Returns whether a checkpoint should start.
    pub(super) fn checkpoint_due(&self) -> bool {
        self.tree.view().active.bytes() > self.overlay_bytes
            || self.tree.journal_bytes.load(Ordering::Relaxed) > JOURNAL_BYTES
    }

    /// Returns whether commits must wait for the checkpoint. This bounds the size of the memtable and the
    /// journal, apart from the commits in flight.
    fn overloaded(&self) -> bool {
        self.tree.view().active.bytes() > 2 * self.overlay_bytes
            || self.tree.journal_bytes.load(Ordering::Relaxed) > 4 * JOURNAL_BYTES
    }
}

/// Encodes a group of batches into journal rows.
#[derive(Default)]
struct Staged {
    rows: Vec<JournalRow>,
    group: JournalRowBuilder,
    writes: Vec<Write>,
}

impl Staged {
    /// Encodes all batches in order. Returns `Ok` for each batch that was added to a row, and an error for
    /// each that was refused.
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

    /// Finishes the current journal row.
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
        engine.encoded_rows.fetch_add(1, Ordering::SeqCst);
        self.rows.push(JournalRow {
            data: group.finish(format, &engine.cipher),
            batches,
            writes: std::mem::take(&mut self.writes),
            group: None,
        });
    }
}

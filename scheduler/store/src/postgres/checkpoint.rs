//! Implements the checkpointer, a thread that compacts the memtable into blocks and deletes the journal rows
//! that those blocks replace.
//!
//! 1. Make the memtable immutable. Commits continue in a new memtable.
//! 2. Merge the immutable memtable into new blocks.
//! 3. Write the new block index next to the old one. Then activate it in the leader row, provided that this
//!    node is still the owner.
//! 4. Switch readers to the new index. Delete the journal rows, the old index and the unused blocks.
//!
//! An owner that dies before step 3 leaves the old state and some unused blocks, which the next owner
//! removes.
//!
//! A checkpoint leaves no deleted data in the live rows. A rewrite therefore only waits for one, unless
//! blocks have an old key. Each of its checkpoints then writes some of those again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio_postgres::types::Type;
use windlass_core::store::CommitError;

use super::block_store::PgBlockStore;
use super::database::{DbError, Param};
use super::engine::PgEngine;
use super::leader_row::{column, proof, shard_column};
use crate::lsm::{BlockId, BlockIndex, BlockName, BlockSnapshot, BlocksError, Compaction};
use crate::support::mutex::lock;

/// Delay after a failed checkpoint.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Delay before retrying the activation of a block index when the outcome of the previous attempt is unknown.
const PUBLISH_AGAIN: Duration = Duration::from_millis(200);
/// Number of low bits in a block id that form a per-epoch counter. The high bits hold the epoch, so that a
/// former owner cannot overwrite its successor's blocks.
const BLOCKS_PER_EPOCH_BITS: u32 = 24;

/// The least size of the blocks that a checkpoint writes again for a new key, in bytes.
const REWRITE_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// A large store is rewritten in this many checkpoints, because each of them writes the whole index.
const REWRITE_CHECKPOINTS_MAX: u64 = 256;

/// A rewrite in progress.
#[derive(Clone, Copy)]
struct Rewrite {
    /// The last request that it fulfils.
    request: u64,
    /// The last journal row from before it began.
    last_row: u64,
    /// The blocks below this id may have an old key.
    first_new_block: BlockId,
}

/// State kept between checkpoints.
pub(super) struct Checkpointer<'a> {
    engine: &'a PgEngine,
    /// The sequence number of the immutable memtable's last journal row, and the number of journal bytes that
    /// the checkpoint will free. `None` if there is no immutable memtable.
    frozen: Option<(u64, u64)>,
    next_block: BlockId,
    /// Number of the active block index.
    directory: u64,
    /// Old snapshots, each with the blocks to delete when its last reader has finished.
    retired: Vec<(Arc<BlockSnapshot<PgBlockStore>>, Vec<BlockId>)>,
    not_before: Instant,
    rewrite: Option<Rewrite>,
    /// The last journal row that a checkpoint of this owner has deleted.
    deleted_row: Option<u64>,
}

/// The reason why a checkpoint failed.
#[derive(Debug, thiserror::Error)]
enum CheckpointError {
    #[error(transparent)]
    Blocks(#[from] BlocksError),
    #[error(transparent)]
    Db(#[from] DbError),
    #[error("another node has become the owner")]
    Fenced,
}

impl<'a> Checkpointer<'a> {
    pub(super) fn new(engine: &'a PgEngine) -> Checkpointer<'a> {
        let claimed = &engine.claimed;
        Checkpointer {
            engine,
            frozen: None,
            next_block: claimed.next_block.max(claimed.epoch << BLOCKS_PER_EPOCH_BITS),
            directory: claimed.directory,
            retired: Vec::new(),
            not_before: Instant::now(),
            rewrite: None,
            deleted_row: None,
        }
    }

    /// Runs until the store stops.
    pub(super) fn run(mut self) {
        // Remove leftover blocks before the first checkpoint. After a checkpoint, the blocks that it replaced
        // would be mistaken for leftovers while readers still use them. Blocks that cannot be deleted now are
        // left to the next owner.
        let tidied = self.remove_leftovers();
        self.note(tidied);
        self.engine.tree.run_checkpointer(|| {
            if Instant::now() < self.not_before {
                return;
            }
            let due = self.is_rewriting()
                || self.frozen.is_some()
                || self.engine.checkpoint_due()
                || self.engine.tree.can_reclaim_space();
            let outcome = if due { self.checkpoint() } else { Ok(()) };
            let outcome = outcome.and_then(|()| self.remove_retired()).and_then(|()| self.advance_rewrite());
            if self.engine.tree.rewrites().is_pending() {
                self.engine.tree.set_rewrite_obstacle(outcome.as_ref().err().map(ToString::to_string));
            }
            self.note(outcome);
        });
    }

    /// Whether a rewrite needs another checkpoint.
    fn is_rewriting(&self) -> bool {
        self.rewrite.is_some_and(|Rewrite { last_row, first_new_block, .. }| {
            self.deleted_row < Some(last_row)
                || self.engine.tree.snapshot().index.iter().any(|(_, block)| block.name.id < first_new_block)
        })
    }

    /// Begins or ends a rewrite. Without one, follows the key file.
    fn advance_rewrite(&mut self) -> Result<(), CheckpointError> {
        let (engine, rewrites) = (self.engine, self.engine.tree.rewrites());
        match self.rewrite {
            None if rewrites.is_pending() => {
                engine.cipher.read_file_again();
                engine.follow_key_file()?;
                let first_new_block = if engine.cipher.has_older_data() { self.next_block } else { 0 };
                let (request, last_row) = (rewrites.requested, engine.last_encoded_row());
                // The index has a key too, so a store without changes also needs a checkpoint.
                (self.rewrite, self.deleted_row) =
                    (Some(Rewrite { request, last_row, first_new_block }), None);
                engine.tree.wake_checkpoint();
            }
            None => engine.follow_key_file()?,
            Some(_) if self.is_rewriting() => engine.tree.wake_checkpoint(),
            Some(Rewrite { request, .. }) if self.retired.is_empty() => {
                self.remove_leftovers()?;
                engine.cipher.retire_others(|keys| engine.record_keys(keys))?;
                engine.tree.complete_rewrite(request);
                self.rewrite = None;
            }
            Some(_) => {}
        }
        Ok(())
    }

    fn note(&mut self, outcome: Result<(), CheckpointError>) {
        let Err(error) = outcome else { return };
        self.not_before = Instant::now() + RETRY_AFTER;
        match error {
            CheckpointError::Blocks(BlocksError::Stopped) => {}
            // The next commit or heartbeat detects the new owner and stops the store.
            CheckpointError::Fenced => {
                tracing::warn!("a checkpoint was refused because another node has become the owner");
            }
            CheckpointError::Blocks(BlocksError::Damaged(damage)) => {
                self.engine.fail(CommitError::Failed(format!("failed to move data into blocks: {damage}")));
            }
            error => {
                tracing::warn!(%error, "a checkpoint has failed and will be tried again");
            }
        }
    }

    fn checkpoint(&mut self) -> Result<(), CheckpointError> {
        let engine = self.engine;
        let started = Instant::now();
        if self.next_block >> BLOCKS_PER_EPOCH_BITS != engine.claimed.epoch {
            let text = "all block ids of this epoch are used up; ownership will be claimed again to start \
                 a new epoch";
            engine.fail(CommitError::Failed(text.to_owned()));
            return Ok(());
        }
        let state = lock(&engine.state);
        let bytes = engine.tree.journal_bytes.load(Ordering::Relaxed);
        let (seq, _) = *self.frozen.get_or_insert((state.seq, bytes));
        let (frozen, snapshot) = engine.tree.freeze(Vec::new());
        drop(state);
        let (blocks, stop) = (&snapshot.blocks, &engine.tree.stop);
        let mut merge = Compaction::new(&**blocks, &snapshot.index, self.next_block, stop);
        let merged = merge.run(&frozen).and_then(|index| match self.rewrite {
            Some(Rewrite { first_new_block, .. }) => {
                let bytes = REWRITE_BYTES_MIN.max(index.bytes() / REWRITE_CHECKPOINTS_MAX);
                merge.rewrite(index, first_new_block, bytes)
            }
            None => Ok(index),
        });
        let Compaction { next_id, written, retired, .. } = merge;
        self.next_block = next_id;
        // Deleting the new blocks is safe, because no reader can see them yet. If the deletion fails too, the
        // next owner removes them.
        let remove_written = || blocks.remove(written.iter().map(|name: &BlockName| name.id).collect());
        let mut index = merged.inspect_err(|_| {
            blocks.discard_buffered();
            let _ = remove_written();
        })?;
        index.guarded = engine.guarded();
        let number = self.next_block;
        self.next_block += 1;
        self.publish(seq, number, &index).inspect_err(|error| {
            // Delete the blocks only after a definite rejection. If the response was lost, the new index may
            // already be active.
            if matches!(error, CheckpointError::Db(DbError::Full(_) | DbError::Refused(_))) {
                let _ = remove_written();
            }
        })?;
        let old = engine.tree.publish(index, Arc::clone(blocks));
        drop(snapshot);
        let before = std::mem::replace(&mut self.directory, number);
        let freed = self.frozen.take().map_or(0, |(_, bytes)| bytes);
        engine.tree.journal_bytes.fetch_sub(freed, Ordering::Relaxed);
        self.retired.push((old, retired.iter().map(|name| name.id).collect()));
        engine.tree.checkpoints.fetch_add(1, Ordering::Relaxed);
        engine.work.notify_one();
        self.delete_replaced(seq, before)?;
        self.deleted_row = Some(seq);
        tracing::debug!(seq, ms = started.elapsed().as_millis() as u64, "checkpoint");
        Ok(())
    }

    /// Writes a block index and activates it in the leader row, provided that this node is still the owner.
    /// If the response is lost, repeats the same statement. That is safe even if the first attempt is delayed
    /// and runs later, because the statement has an effect only while the row names the previous index or
    /// this one.
    fn publish(&self, seq: u64, number: u64, index: &BlockIndex) -> Result<(), CheckpointError> {
        let data = bytes::Bytes::from(index.encode(&[], &self.engine.cipher));
        loop {
            match self.try_publish(seq, number, data.clone()) {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(CheckpointError::Fenced),
                Err(DbError::Lost(_) | DbError::Away(_))
                    if !self.engine.tree.stop.load(Ordering::Relaxed) =>
                {
                    std::thread::sleep(PUBLISH_AGAIN);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn try_publish(&self, seq: u64, number: u64, data: bytes::Bytes) -> Result<bool, DbError> {
        const WRITE: &str = "INSERT INTO windlass.directory (shard, number, data) SELECT $1, $2, $3 \
            WHERE EXISTS (SELECT 1 FROM windlass.shard WHERE id = $1) ON CONFLICT DO NOTHING";
        const NAME: &str = "UPDATE windlass.shard SET rested = $3, next_block = $4, directory = $5 \
            WHERE id = $1 AND substr(nonce, 1, 17) = $2 AND directory IN ($5, $6) RETURNING rested";
        let engine = self.engine;
        let shard = shard_column(engine.shard);
        let (seq, next) = (column(seq), column(self.next_block));
        let (number, before) = (column(number), column(self.directory));
        let proof = proof(engine.claimed.nonce);
        let session = Arc::clone(&self.engine.tree.blocks().writer);
        engine.database.wait(async move {
            let mut session = session.lock().await;
            let written: &[Param<'_>] =
                &[(&shard, Type::INT2), (&number, Type::INT8), (&&data[..], Type::BYTEA)];
            session.query(WRITE, written).await?;
            let named: &[Param<'_>] = &[
                (&shard, Type::INT2),
                (&proof.as_slice(), Type::BYTEA),
                (&seq, Type::INT8),
                (&next, Type::INT8),
                (&number, Type::INT8),
                (&before, Type::INT8),
            ];
            Ok(!session.query(NAME, named).await?.is_empty())
        })
    }

    /// Deletes the journal rows up to `seq` and the old block indexes up to `directory`, which the active
    /// index has replaced.
    fn delete_replaced(&self, seq: u64, directory: u64) -> Result<(), CheckpointError> {
        const ROWS: &str = "DELETE FROM windlass.journal WHERE shard = $1 AND seq <= $2";
        const OLD: &str = "DELETE FROM windlass.directory WHERE shard = $1 AND number <= $2";
        let (shard, seq, directory) = (shard_column(self.engine.shard), column(seq), column(directory));
        let session = Arc::clone(&self.engine.tree.blocks().writer);
        Ok(self.engine.database.wait(async move {
            let mut session = session.lock().await;
            session.query(ROWS, &[(&shard, Type::INT2), (&seq, Type::INT8)]).await?;
            session.query(OLD, &[(&shard, Type::INT2), (&directory, Type::INT8)]).await.map(drop)
        })?)
    }

    /// Deletes the replaced blocks that no reader uses any more.
    fn remove_retired(&mut self) -> Result<(), CheckpointError> {
        // Delete oldest first, because readers of an older snapshot may still need blocks that were replaced
        // later.
        while let Some((old, ids)) = self.retired.first()
            && Arc::strong_count(old) == 1
        {
            self.engine.tree.blocks().remove(ids.clone())?;
            self.retired.remove(0);
        }
        Ok(())
    }

    /// Deletes unused blocks. They were either written by a checkpoint that never completed, or replaced by a
    /// checkpoint but not yet deleted. No reader may have an older snapshot.
    fn remove_leftovers(&self) -> Result<(), CheckpointError> {
        let block_store = self.engine.tree.blocks();
        let snapshot = self.engine.tree.snapshot();
        let needed: BTreeSet<_> = snapshot.index.iter().map(|(_, block)| block.name.id).collect();
        let left: Vec<_> = block_store
            .ids()?
            .into_iter()
            .filter(|id| *id < self.next_block && !needed.contains(id))
            .collect();
        if !left.is_empty() {
            tracing::info!(blocks = left.len(), "removing unused blocks");
            block_store.remove(left)?;
        }
        Ok(())
    }
}

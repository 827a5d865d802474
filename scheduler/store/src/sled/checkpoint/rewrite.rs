//! Replaces every file of the store that may contain deleted data or need an old key.
//!
//! 1. Stop the reuse of journal segments, and move on to a segment in a new file.
//! 2. Copy the live values of all earlier segments to the end of the journal.
//! 3. Copy the blocks into a new sled database.
//! 4. Wait until the old files have been deleted, and then forget the old keys.
//!
//! Each step is short, so that checkpoints run in between and commits do not wait. After a crash the store is
//! as valid as after any checkpoint, and a rewrite must begin again.

use std::time::{Duration, Instant};

use windlass_core::quantity::size_text;
use windlass_core::store::Space;

use super::block_copy::BlockCopy;
use super::{CheckpointError, Checkpointer};
use crate::lsm::{BlocksError, SegmentNo};
use crate::sled::engine::SledEngine;
use crate::sled::journal::{JournalGroup, PREPARED_SEGMENTS};
use crate::sled::low_space::live_references;
use crate::sled::manifest::WriteError;
use crate::sled::opening::DISCARDED;
use crate::sled::salvage::numbered_files;
use crate::sled::{block_store, files};
use crate::support::fault::{self, Point};
use crate::support::mutex::lock;

/// The delay after a failure, because a rewrite is a lot of work to repeat.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The time after which the wait for old files is reported as an obstacle.
const DELETION_TIME: Duration = Duration::from_secs(60);
/// The segments that are written before the first old one is deleted.
const EXTRA_SEGMENTS: u64 = 5;

/// A rewrite in progress.
pub(super) struct Rewrite {
    /// The last request that it fulfils.
    request: u64,
    first_new_segment: SegmentNo,
    stage: Stage,
}

enum Stage {
    Rotating,
    /// The values of the segments before `next` have been copied.
    Values {
        next: SegmentNo,
    },
    /// Waits for a checkpoint after this many.
    Checkpoint {
        after: u64,
    },
    Blocks(Box<BlockCopy>),
    Deleting {
        since: Instant,
    },
}

fn checkpoints(engine: &SledEngine) -> u64 {
    engine.tree.stats().checkpoints
}

impl Rewrite {
    pub(super) fn waits_for_checkpoint(&self, engine: &SledEngine) -> bool {
        matches!(self.stage, Stage::Checkpoint { after } if after == checkpoints(engine))
    }
}

impl Checkpointer<'_> {
    /// Takes the next step of a rewrite if one is wanted, and otherwise follows the key file.
    pub(super) fn advance_rewrite(&mut self) {
        // A checkpoint has failed, and must be repeated first.
        if self.frozen_lsn.is_some() {
            return;
        }
        let advanced = match self.rewrite.take() {
            Some(rewrite) => self.step(rewrite),
            None => self.begin_rewrite(),
        };
        match advanced {
            Ok(rewrite) => self.rewrite = rewrite,
            Err(CheckpointError::Blocks(BlocksError::Stopped)) => {}
            Err(error @ CheckpointError::Manifest(WriteError::Unknown(_))) => self.note(Err(error)),
            Err(error) => {
                self.engine.tree.set_rewrite_obstacle(Some(error.to_string()));
                self.rewrite_not_before = Instant::now() + RETRY_AFTER;
            }
        }
        if self.rewrite.is_none() {
            lock(&self.engine.journal).log.resume_reuse();
        }
    }

    fn begin_rewrite(&self) -> Result<Option<Rewrite>, CheckpointError> {
        let (engine, rewrites) = (self.engine, self.engine.tree.rewrites());
        if Instant::now() < self.rewrite_not_before {
            return Ok(None);
        }
        if !rewrites.is_pending() {
            return Ok(engine.follow_key_file().map(|()| None)?);
        }
        engine.values.cipher.read_file_again();
        engine.follow_key_file()?;
        let shortage = shortage(engine)?;
        engine.tree.set_rewrite_obstacle(shortage.clone());
        if shortage.is_some() {
            return Ok(None);
        }
        tracing::info!("rewriting the store");
        engine.tree.wake_checkpoint();
        let first_new_segment = lock(&engine.journal).log.stop_reuse();
        Ok(Some(Rewrite { request: rewrites.requested, first_new_segment, stage: Stage::Rotating }))
    }

    /// Returns `None` when the rewrite has ended.
    fn step(&mut self, rewrite: Rewrite) -> Result<Option<Rewrite>, CheckpointError> {
        let (engine, Rewrite { request, first_new_segment, stage }) = (self.engine, rewrite);
        if engine.space() == Space::Low && !matches!(stage, Stage::Deleting { .. }) {
            return Err(BlocksError::Full(engine.shortage()).into());
        }
        fault::pass_or_fail(Point::RewriteStep)?;
        let free = lock(&engine.journal).log.take_free();
        free.iter().for_each(|path| files::remove_unneeded(path));
        let old_segment_from = |next| {
            engine
                .tree
                .snapshot()
                .index
                .held()
                .range(next..first_new_segment)
                .next()
                .map(|(number, _)| *number)
        };
        let stage = match stage {
            Stage::Rotating if rotate(engine)? < first_new_segment => Stage::Rotating,
            Stage::Rotating => Stage::Checkpoint { after: checkpoints(engine) },
            Stage::Checkpoint { after } if after == checkpoints(engine) => stage,
            Stage::Checkpoint { .. } if old_segment_from(0).is_some() => Stage::Values { next: 0 },
            Stage::Checkpoint { .. } => Stage::Blocks(Box::new(BlockCopy::begin(engine)?)),
            Stage::Values { next } => match old_segment_from(next) {
                Some(number) if copy_values(engine, number)? => Stage::Values { next: number + 1 },
                Some(_) => stage,
                None => Stage::Checkpoint { after: checkpoints(engine) },
            },
            Stage::Blocks(mut copy) => match copy.advance(engine, engine.limits.overlay_bytes as u64)? {
                true => self.switch_to(*copy).map(|()| Stage::Deleting { since: Instant::now() })?,
                false => Stage::Blocks(copy),
            },
            Stage::Deleting { since } if has_old_files(engine, first_new_segment)? => {
                let text = "its old files are still in use, probably by a backup that is slow or failing";
                engine.tree.set_rewrite_obstacle((since.elapsed() > DELETION_TIME).then(|| text.to_owned()));
                return Ok(Some(Rewrite { request, first_new_segment, stage }));
            }
            Stage::Deleting { .. } => return complete(engine, request).map(|()| None),
        };
        if !matches!(stage, Stage::Checkpoint { .. }) || self.has_space() {
            engine.tree.wake_checkpoint();
        }
        Ok(Some(Rewrite { request, first_new_segment, stage }))
    }
}

/// Describes the lack of room for a second copy of the blocks.
fn shortage(engine: &SledEngine) -> std::io::Result<Option<String>> {
    let blocks = engine.tree.snapshot().index.bytes();
    let segments = EXTRA_SEGMENTS + engine.limits.journal_segments as u64;
    let needed = block_store::disk_bytes_for(blocks, engine.limits.block_bytes)
        .saturating_add(engine.low_water())
        .saturating_add(segments * engine.shape.segment_bytes);
    let (dir, free) = (engine.config.data_dir.display(), files::file_system(&engine.config.data_dir)?.free);
    // In whole mebibytes.
    let [needs, has] = [needed.div_ceil(1 << 20), free >> 20].map(|it| size_text(it.saturating_mul(1 << 20)));
    Ok((free < needed).then(|| format!("it needs {needs} of free space in {dir}, which has {has}")))
}

/// Waits briefly for the allocator. Returns whether the journal can use a segment and keep its reserve.
fn has_spare_segment(engine: &SledEngine) -> bool {
    let is_short =
        |journal: &mut crate::sled::engine::OpenJournal| journal.log.prepared() < PREPARED_SEGMENTS;
    let waited =
        engine.progress.wait_timeout_while(lock(&engine.journal), Duration::from_millis(100), is_short);
    waited.is_ok_and(|(_, timeout)| !timeout.timed_out())
}

/// Moves the journal on to its next segment if there is a spare one. Returns the active segment.
fn rotate(engine: &SledEngine) -> Result<SegmentNo, BlocksError> {
    let (has_spare, mut journal) = (has_spare_segment(engine), lock(&engine.journal));
    if has_spare && journal.log.prepared() >= PREPARED_SEGMENTS && engine.tree.writes().is_ok() {
        let log = &mut journal.log;
        // A replay ends at a segment without a record, so both get one.
        let closed = if log.seal_room() { log.write(&mut JournalGroup::default()) } else { Ok(0) };
        let written = closed.and_then(|_| {
            log.rotate();
            log.write(&mut JournalGroup::default())
        });
        if let Err(error) = written {
            engine.fail(format!("failed to write the journal: {error}"));
            return Err(BlocksError::Stopped);
        }
        engine.update_journal_size(&journal);
        engine.allocator_wake.notify_all();
    }
    Ok(journal.log.write_end(0).segment)
}

/// Returns whether all live values of the segment have been copied.
fn copy_values(engine: &SledEngine, segment: SegmentNo) -> Result<bool, BlocksError> {
    Ok(has_spare_segment(engine)
        && engine.copy_values(live_references(engine, |number| number == segment)?)?)
}

fn has_old_files(engine: &SledEngine, first_new_segment: SegmentNo) -> Result<bool, BlocksError> {
    let first = |dir, prefix, suffix| {
        let files = numbered_files(dir, prefix, suffix).map_err(|it| BlocksError::Failed(it.to_string()))?;
        Ok::<_, BlocksError>(files.into_keys().next())
    };
    let (dir, index) = (&engine.config.data_dir, lock(&engine.manifest).directory);
    Ok(first(&engine.shape.dir, "", ".journal")? < Some(first_new_segment)
        || first(dir, "rest-", "")? < Some(engine.tree.blocks().number)
        || first(dir, "directory-", "")? < Some(index))
}

fn complete(engine: &SledEngine, request: u64) -> Result<(), CheckpointError> {
    let discarded = engine.config.data_dir.join(DISCARDED);
    if discarded.exists() {
        std::fs::remove_file(discarded)?;
    }
    files::sync_dir(&engine.shape.dir)?;
    files::sync_dir(&engine.config.data_dir)?;
    engine.values.cipher.retire_others(|keys| engine.record_keys(keys))?;
    engine.tree.complete_rewrite(request);
    Ok(())
}

//! Implements the thread that prepares journal segments in advance, monitors free disk space, and marks the
//! end of the journal as complete when the store is idle.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use windlass_core::store::Space;

use super::engine::SledEngine;
use super::files;
use super::journal::PREPARED_SEGMENTS;
use crate::support::mutex::lock;

/// Interval at which free disk space is checked. This is also the longest time that a full store takes to
/// notice freed space and accept work again.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the store stops.
pub(super) fn run(engine: &SledEngine) {
    let mut probed = Instant::now();
    let mut groups_before = u64::MAX;
    let mut ballast = None;
    while !engine.tree.stop.load(Ordering::Relaxed) {
        engine.reserve.adjust(engine, &mut ballast);
        let prepared = prepare(engine);
        // Check after every segment, because fast producers could use up the reserve within one interval.
        probe(engine, prepared.clone().err());
        if probed.elapsed() >= PROBE_INTERVAL {
            probed = Instant::now();
            // If there was no commit since the last check, record the journal's end, so that corruption of
            // confirmed records is not mistaken for a torn write.
            let groups = engine.tree.groups.load(Ordering::Relaxed);
            if groups == groups_before {
                engine.seal_journal_end();
            }
            groups_before = groups;
        }
        let journal = lock(&engine.journal);
        let enough = journal.log.prepared() >= PREPARED_SEGMENTS;
        if (enough || prepared.is_err()) && !engine.tree.stop.load(Ordering::Relaxed) {
            // This thread is woken when a commit uses a prepared segment or the store stops.
            drop(engine.allocator_wake.wait_timeout(journal, PROBE_INTERVAL));
        }
    }
}

/// Prepares the missing segments before the first commit. Otherwise the first commits would compete for the
/// disk with the zeroing of segments.
pub(super) fn prepare_all(engine: &SledEngine) {
    let unprepared = (0..PREPARED_SEGMENTS).find_map(|_| prepare(engine).err());
    probe(engine, unprepared);
}

/// The reason why a segment could not be prepared.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Unprepared {
    /// There is not enough disk space.
    Full,
    /// Any other failure, such as a lack of file descriptors.
    Failed(String),
}

/// Prepares one segment if the journal needs one.
fn prepare(engine: &SledEngine) -> Result<(), Unprepared> {
    let mut journal = lock(&engine.journal);
    let (skip_zeroing, segment_bytes) = (journal.log.fills_fast(), engine.shape.segment_bytes);
    let Some((number, free)) = journal.log.next_to_prepare() else { return Ok(()) };
    drop(journal);
    let space = files::file_system(&engine.config.data_dir).map_or(0, |figures| figures.free);
    // Leave the space that the store needs to recover. While space is low, checkpoints are frequent, and
    // sled's files grow by about a segment before sled reuses their space.
    let left = match engine.space() {
        Space::Ample => engine.checkpoint_bytes().max(segment_bytes),
        Space::Low => engine.checkpoint_bytes() + segment_bytes,
    };
    if free.is_none() && space < segment_bytes + left {
        return Err(Unprepared::Full);
    }
    match engine.shape.prepare(number, free.clone(), skip_zeroing) {
        Ok(segment) => {
            let mut journal = lock(&engine.journal);
            journal.log.adopt(segment);
            engine.update_journal_size(&journal);
            drop(journal);
            engine.progress.notify_all();
            Ok(())
        }
        Err(error) => {
            let is_transient = files::is_full(&error) || files::is_out_of_descriptors(&error);
            if let Some(free) = free.filter(|path| path.exists()) {
                if !is_transient {
                    // Drop the unusable file from the free list. Retrying it for ever would block new work,
                    // although the next file may be fine.
                    let path = free.display();
                    tracing::warn!(%path, %error, "a free journal segment cannot be reused and is skipped");
                    return Ok(());
                }
                lock(&engine.journal).log.give_back(free);
            }
            if files::is_full(&error) {
                return Err(Unprepared::Full);
            }
            Err(Unprepared::Failed(format!("cannot prepare a journal segment ({error})")))
        }
    }
}

/// Decides whether new work is accepted. Accepting work requires a prepared reserve segment and enough disk
/// space for the next checkpoint.
fn probe(engine: &SledEngine, unprepared: Option<Unprepared>) {
    let reserve = lock(&engine.journal).log.prepared();
    let dir = &engine.config.data_dir;
    // Report an inaccessible data directory as such, not as a full disk.
    let (free, gone) = match files::file_system(dir) {
        Ok(figures) => (figures.free, None),
        Err(error) => (0, Some(format!("{} cannot be reached ({error})", dir.display()))),
    };
    let was_low = engine.space() == Space::Low;
    // Use hysteresis so that the state does not flap. Once new work is refused, free space must exceed the
    // threshold by one segment before work is accepted again.
    let needed = engine.low_water().saturating_add(if was_low { engine.shape.segment_bytes } else { 0 });
    let low = unprepared.is_some() && reserve < PREPARED_SEGMENTS
        || free < needed
        || engine.is_checkpoint_blocked.load(Ordering::Relaxed);
    let shortage = gone.or(match unprepared {
        Some(Unprepared::Failed(shortage)) if free >= needed => Some(shortage),
        _ => None,
    });
    engine.set_low(low, shortage.clone());
    if low != was_low {
        match (low, shortage) {
            (true, Some(reason)) => {
                tracing::warn!(reason, reserve, "new work is refused; existing jobs are still processed");
            }
            (true, None) => {
                tracing::warn!(
                    free,
                    needed,
                    reserve,
                    "disk space is low; new work is refused, existing jobs are still processed"
                );
            }
            (false, _) => tracing::info!(free, "new work is accepted again"),
        }
        engine.progress.notify_all();
        engine.tree.wake_checkpoint();
    }
}

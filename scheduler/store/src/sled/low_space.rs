//! Frees journal segments while disk space is low, by copying their live values to the end of the journal.
//!
//! Moving the values into sled would need three times their size in free space. The journal's reserve is
//! already allocated, and each segment that is freed restores it, so this works on a disk that is full.
//!
//! The reserve is one and a half segments, which only deletions, changes of settings and compaction may use.
//! Every segment of which at least a sixteenth is unused is freed. The purge of a queue waits if its
//! unrecorded outcomes are larger than the spare segment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::engine::SledEngine;
use super::value_log::{ENCRYPTED_VALUE_BYTES, ValuePointer};
use crate::lsm::{BlockRef, BlockStore, BlocksError, Pairs, SegmentNo};
use crate::support::mutex::lock;

/// A segment is copied only if at least `1 / GAIN_MIN_PART` of it is garbage.
const GAIN_MIN_PART: u64 = 16;
/// A segment that is still mostly live is copied only after its values have not changed for this long. Its
/// jobs may be about to finish, which frees it without a copy.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Chooses the segments to copy.
#[derive(Debug, Default)]
pub(super) struct Collector {
    seen: BTreeMap<SegmentNo, SpaceObservation>,
}

#[derive(Debug, Clone, Copy)]
struct SpaceObservation {
    live_bytes: u64,
    since: Instant,
    /// Whether a copy could leave as large a gap at the end of a segment as it would remove.
    is_futile: bool,
}

impl Collector {
    /// Copies the live values of the emptiest segment. Returns whether it did, in which case the next
    /// checkpoint frees the segment. There must be no immutable memtable.
    pub(super) fn collect(&mut self, engine: &SledEngine) -> Result<bool, BlocksError> {
        for (gain, segment) in self.candidates(engine) {
            let references = live_references(engine, |no| no == segment)?;
            let largest = references.iter().map(|(_, reference)| reference.held().bytes).max().unwrap_or(0);
            if gain < largest + engine.shape.segment_bytes / GAIN_MIN_PART / 2 {
                self.seen.entry(segment).and_modify(|seen| seen.is_futile = true);
                continue;
            }
            let is_encrypted = engine.values.cipher.key().is_some();
            let bytes =
                references.iter().map(|(key, it)| copy_bytes(key, it.held().bytes, is_encrypted)).sum();
            if engine.has_room_to_copy(bytes, largest) {
                return engine.copy_values(references);
            }
        }
        Ok(false)
    }

    /// Returns the segments that are worth copying with the bytes that each would free, emptiest first.
    fn candidates(&mut self, engine: &SledEngine) -> Vec<(u64, SegmentNo)> {
        let (snapshot, kept) = (engine.tree.snapshot(), lock(&engine.journal).log.kept().clone());
        self.seen.retain(|no, _| kept.contains_key(no));
        let (held, mut found) = (snapshot.index.held(), Vec::new());
        for (no, size) in kept {
            let live_bytes = held.get(&no).copied().unwrap_or(0);
            let fresh = SpaceObservation { live_bytes, since: Instant::now(), is_futile: false };
            let seen = self.seen.entry(no).or_insert(fresh);
            if seen.live_bytes != live_bytes {
                *seen = fresh;
            }
            let gain = size.saturating_sub(live_bytes);
            let is_time = gain >= size / 2 || seen.since.elapsed() >= SETTLE_TIME;
            if gain >= size / GAIN_MIN_PART && is_time && !seen.is_futile {
                found.push((live_bytes, gain, no));
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(_, gain, no)| (gain, no)).collect()
    }
}

/// Returns an upper bound of the journal space that the copy of a value takes, in bytes.
fn copy_bytes(key: &[u8], value_bytes: u64, is_encrypted: bool) -> u64 {
    const FRAMING_BYTES: u64 = 16;
    let encryption = if is_encrypted { 2 * ENCRYPTED_VALUE_BYTES as u64 } else { 0 };
    key.len() as u64 + value_bytes + FRAMING_BYTES + encryption
}

/// Returns the keys in the blocks whose values are in one of the chosen journal segments.
pub(super) fn live_references(
    engine: &SledEngine,
    is_chosen: impl Fn(SegmentNo) -> bool,
) -> Result<Vec<(Bytes, ValuePointer)>, BlocksError> {
    let (snapshot, mut found) = (engine.tree.snapshot(), Vec::new());
    let is_concerned = |block: &BlockRef| block.held.iter().any(|held| is_chosen(held.segment));
    for (_, block) in snapshot.index.iter().filter(|(_, block)| is_concerned(block)) {
        let encoded = snapshot.blocks.read(block)?;
        for (key, value) in Pairs::new(&encoded).into_iter().flatten() {
            if let Some(reference) = ValuePointer::decode(value).filter(|it| is_chosen(it.segment)) {
                found.push((Bytes::copy_from_slice(key), reference));
            }
        }
    }
    Ok(found)
}

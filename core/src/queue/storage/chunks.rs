//! Tracks the chunks of a queue and which of their jobs remain. A chunk is one record that stores many ready
//! or scheduled jobs.
//!
//! This table is authoritative, because a scan of the store may be stale. When a job is removed from its
//! chunk, a bit is set in the chunk's deletion bitmap. The bitmap is written once per command, however many
//! jobs were removed, and the chunk is deleted with its last job. The chunk's list of ids may stay longer:
//! succeeded jobs have no index entries, so that list is needed to detect duplicates of them.

use std::collections::BTreeMap;

use crate::id::JobId;
use crate::job::DeletedBitmap;
use crate::limits;
use crate::queue::admission::id_filter::{ChunkIdFilter, hashes};
use crate::store::Write;
use crate::store::keys::{ChunkKey, ChunkPosition, JobPosition, QueueNo};
use crate::time::Timestamp;

/// Settings that decide how many jobs share one record, called a chunk. Tests use very small values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkShape {
    /// The minimum number of jobs in a chunk. Fewer jobs get one record each. Defaults to
    /// [`limits::CHUNK_JOBS_MIN`].
    pub jobs_min: usize,
    /// The maximum number of jobs in a chunk. More jobs are divided among several chunks. Defaults to
    /// [`limits::CHUNK_JOBS_MAX`], and must not exceed it.
    pub jobs_max: usize,
    /// The maximum extra delay, in milliseconds, that lets a scheduled job share a chunk with other jobs of
    /// its request. The extra delay is also limited to the job's own delay divided by
    /// [`limits::CHUNK_WAIT_PART`]. With 0, no due time is changed. Defaults to
    /// [`limits::CHUNK_WAIT_MS_MAX`].
    pub wait_ms: u64,
    /// The minimum number of jobs in a request that must benefit from a rounded-up due time before any due
    /// time is changed. Defaults to [`limits::CHUNK_CROWD_MIN`].
    pub crowd_min: usize,
}

impl Default for ChunkShape {
    fn default() -> ChunkShape {
        ChunkShape {
            jobs_min: limits::CHUNK_JOBS_MIN,
            jobs_max: limits::CHUNK_JOBS_MAX,
            wait_ms: limits::CHUNK_WAIT_MS_MAX,
            crowd_min: limits::CHUNK_CROWD_MIN,
        }
    }
}

/// The smallest possible chunk key.
const FIRST_KEY: ChunkKey = ChunkKey { row: ChunkPosition::Ready { priority: i8::MIN }, first: 0 };

/// A chunk gets its own Bloom filter if the timestamps of its ids span at most this many milliseconds. A
/// lookup therefore only checks the filters within that distance of the id's timestamp.
const FILTER_SPAN_MS_MAX: u64 = 8;
/// The maximum number of per-chunk Bloom filters that may cover about the same timestamp, which bounds the
/// cost of a lookup. Further chunks add their ids to the queue's main filter instead.
const NEARBY_FILTERS_MAX: usize = 128;

#[derive(Debug)]
struct ChunkState {
    jobs: u64,
    left: u64,
    deleted: DeletedBitmap,
    /// The largest time-based id in the chunk, which is its key in `Chunks::by_id`. `None` if it has no such
    /// id.
    last: Option<JobId>,
    /// Whether the store has a separate record with the chunk's ids.
    has_ids: bool,
    dirty: bool,
}

/// The Bloom filter and the smallest job id of a chunk. Only chunks whose ids were generated at about the
/// same time have such a filter.
#[derive(Debug)]
struct FilteredChunk {
    first: JobId,
    id_filter: ChunkIdFilter,
}

/// Describes the chunk from which a job was removed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemovedFromChunk {
    /// Whether the job's id stays in the chunk's list of ids. Chunks written by older versions have no such
    /// list.
    pub(crate) has_ids: bool,
}

impl ChunkState {
    /// Returns the index, in the chunk at `key`, of the job at position `wanted`. Returns `None` if that
    /// position is outside the chunk.
    fn index(&self, key: ChunkKey, wanted: ChunkKey) -> Option<usize> {
        // The preceding chunk may belong to another priority, group or due time.
        let index = (key.row == wanted.row).then(|| wanted.first - key.first)?;
        (index < self.jobs).then_some(index as usize)
    }
}

/// Returns the chunks whose largest id is at least `from` and has a timestamp before `until`.
fn within<T>(
    chunks: &BTreeMap<(JobId, ChunkKey), T>,
    from: JobId,
    until: Timestamp,
) -> impl Iterator<Item = (&(JobId, ChunkKey), &T)> {
    let end = JobId::v7(until, 0);
    chunks.range((from, FIRST_KEY)..).take_while(move |((last, _), _)| *last < end)
}

/// The chunks of a queue.
#[derive(Debug)]
pub(crate) struct Chunks {
    seed: u64,
    by_key: BTreeMap<ChunkKey, ChunkState>,
    /// Deleted chunks whose job ids are still stored for duplicate detection, each with its largest id.
    emptied: BTreeMap<ChunkKey, JobId>,
    /// The chunks added to `emptied` since the last call of `take_emptied`, each with its number of ids.
    newly_emptied: Vec<(ChunkKey, usize)>,
    /// The range of time-based ids in each chunk. The key has the largest id, and the value is the smallest.
    by_id: BTreeMap<(JobId, ChunkKey), JobId>,
    /// The chunks that have their own Bloom filter, keyed like `by_id`.
    filters: BTreeMap<(JobId, ChunkKey), FilteredChunk>,
    /// An upper bound on the job ids in all per-chunk Bloom filters.
    newest: JobId,
    /// Chunks whose bitmap of deleted jobs has changed since it was last written.
    dirty: Vec<ChunkKey>,
}

/// Looks up ids in the Bloom filters of the chunks. It caches the filters near the last timestamp, because
/// the ids of one request usually have nearly the same timestamp.
#[derive(Debug)]
pub(crate) struct ChunkIdLookup<'a> {
    chunks: &'a Chunks,
    /// The start of the timestamp range `from..until`. The cached filters in `around` are valid for this
    /// range.
    from: Timestamp,
    until: Timestamp,
    around: Vec<(&'a (JobId, ChunkKey), &'a FilteredChunk)>,
}

impl ChunkIdLookup<'_> {
    /// Whether any chunk's Bloom filter matches this id. False positives are possible, false negatives are
    /// not.
    pub(crate) fn may_hold(&mut self, id: &JobId) -> bool {
        self.candidate_chunks(id).next().is_some()
    }

    /// Returns the chunks whose filters match this id.
    pub(crate) fn candidate_chunks(&mut self, id: &JobId) -> impl Iterator<Item = ChunkKey> + use<'_> {
        let (id, seed) = (*id, self.chunks.seed);
        // Fast path: most ids are newer than every id in a filter.
        let time = id.time().filter(|_| id <= self.chunks.newest);
        if let Some(time) = time.filter(|time| !(self.from..self.until).contains(time)) {
            self.look_around(time);
        }
        let around = if time.is_some() { &self.around[..] } else { &[] };
        let mut around =
            around.iter().filter(move |((last, _), one)| one.first <= id && id <= *last).peekable();
        let hashed = around.peek().map(|_| hashes(seed, &id));
        let may_hold =
            move |id_filter: &ChunkIdFilter| hashed.is_some_and(|hashed| id_filter.may_hold(hashed));
        around.filter(move |(_, one)| may_hold(&one.id_filter)).map(|((_, key), _)| *key)
    }

    fn look_around(&mut self, time: Timestamp) {
        (self.from, self.until) = (time, time.plus_ms(FILTER_SPAN_MS_MAX));
        // Use the smallest id with this timestamp. `JobId::v7` sets version and variant bits, which ids from
        // other generators may lack.
        let mut first = JobId::v7(self.from, 0);
        first.0[6..].fill(0);
        self.around.clear();
        self.around.extend(within(&self.chunks.filters, first, self.until.plus_ms(FILTER_SPAN_MS_MAX + 1)));
    }
}

impl Chunks {
    /// Creates an empty table. `seed` is the hash seed.
    pub(crate) fn new(seed: u64) -> Chunks {
        let (by_id, filters) = (BTreeMap::new(), BTreeMap::new());
        let newest = JobId::v7(Timestamp(0), 0);
        let (emptied, newly_emptied) = (BTreeMap::new(), Vec::new());
        let (by_key, dirty) = (BTreeMap::new(), Vec::new());
        Chunks { seed, by_key, emptied, newly_emptied, by_id, filters, newest, dirty }
    }

    /// Registers a new or recovered chunk. `deleted` is its deletion bitmap, and `timed` lists its time-based
    /// job ids. Returns whether the chunk got its own Bloom filter for these ids.
    pub(crate) fn insert(
        &mut self,
        key: ChunkKey,
        jobs: usize,
        deleted: DeletedBitmap,
        timed: &[JobId],
    ) -> bool {
        let last = timed.iter().max().copied();
        let has_filter = last.is_some_and(|last| self.insert_ids(key, timed, last));
        let left = (jobs - deleted.count().min(jobs)) as u64;
        let state = ChunkState { jobs: jobs as u64, left, deleted, last, has_ids: false, dirty: false };
        self.by_key.insert(key, state);
        has_filter
    }

    /// Indexes the time-based ids of a chunk, of which `last` is the largest. Returns whether the chunk got
    /// its own Bloom filter.
    fn insert_ids(&mut self, key: ChunkKey, timed: &[JobId], last: JobId) -> bool {
        let first = timed.iter().min().copied().unwrap_or(last);
        let has_filter = self.has_room_for_filter(&first, &last);
        if has_filter {
            let id_filter = ChunkIdFilter::new(timed.iter().map(|id| hashes(self.seed, id)));
            self.filters.insert((last, key), FilteredChunk { first, id_filter });
            self.newest = self.newest.max(last);
        }
        self.by_id.insert((last, key), first);
        has_filter
    }

    /// Records that the chunk's list of ids is in the store.
    pub(crate) fn keep_ids(&mut self, key: ChunkKey) {
        if let Some(state) = self.by_key.get_mut(&key) {
            state.has_ids = true;
        }
    }

    /// Registers a chunk's list of ids during recovery. Returns `false` if the caller must add the ids to the
    /// queue's main filter.
    pub(crate) fn recover_ids(&mut self, key: ChunkKey, ids: &[JobId]) -> bool {
        if self.by_key.contains_key(&key) {
            self.keep_ids(key);
            return true;
        }
        let Some(last) = ids.iter().max().copied() else { return true };
        self.emptied.insert(key, last);
        self.newly_emptied.push((key, ids.len()));
        self.insert_ids(key, ids, last)
    }

    /// Returns the chunks that were deleted since the last call and whose job ids are still needed for
    /// duplicate detection. They are in order of arrival, each with its number of ids.
    pub(crate) fn take_emptied(&mut self) -> Vec<(ChunkKey, usize)> {
        let mut chunks = std::mem::take(&mut self.newly_emptied);
        chunks.sort_unstable_by_key(|(key, _)| key.first);
        chunks
    }

    /// Stops tracking the ids of a deleted chunk.
    pub(crate) fn remove_ids(&mut self, key: ChunkKey) {
        if let Some(last) = self.emptied.remove(&key) {
            self.by_id.remove(&(last, key));
            self.filters.remove(&(last, key));
        }
    }

    /// Returns the chunks that have time-based ids but no filter of their own. Their ids are only in the
    /// queue's main filter.
    pub(crate) fn without_filter(&self) -> Vec<ChunkKey> {
        self.by_id.keys().filter(|at| !self.filters.contains_key(at)).map(|(_, key)| *key).collect()
    }

    /// Whether this chunk still has jobs.
    pub(crate) fn contains(&self, key: ChunkKey) -> bool {
        self.by_key.contains_key(&key)
    }

    /// Whether the job at this position is stored in a chunk, rather than in a record of its own.
    pub(crate) fn has(&self, place: JobPosition) -> bool {
        self.chunk_with(place).is_some()
    }

    /// Whether a job that a read found in a chunk has since been deleted from that chunk.
    pub(crate) fn is_deleted(&self, place: JobPosition, in_chunk: bool) -> bool {
        in_chunk && !self.has(place)
    }

    /// Whether the job at this position is in a chunk that has its own Bloom filter for time-based ids.
    pub(crate) fn has_own_filter(&self, place: JobPosition) -> bool {
        let chunk = self.chunk_with(place).and_then(|(key, state)| Some((state.last?, key)));
        chunk.is_some_and(|at| self.filters.contains_key(&at))
    }

    fn chunk_with(&self, place: JobPosition) -> Option<(ChunkKey, &ChunkState)> {
        let wanted = ChunkKey::beginning_at(place)?;
        let (key, state) = self.by_key.range(..=wanted).next_back()?;
        let index = state.index(*key, wanted)?;
        (!state.deleted.has(index)).then_some((*key, state))
    }

    /// Marks the job at this position as deleted from its chunk. Returns `None` if the job is not in a chunk.
    pub(crate) fn take(&mut self, place: JobPosition) -> Option<RemovedFromChunk> {
        let wanted = ChunkKey::beginning_at(place)?;
        let (key, state) = self.by_key.range_mut(..=wanted).next_back()?;
        let index = state.index(*key, wanted)?;
        if !state.deleted.add(index) {
            return None;
        }
        state.left -= 1;
        if !std::mem::replace(&mut state.dirty, true) {
            self.dirty.push(*key);
        }
        Some(RemovedFromChunk { has_ids: state.has_ids })
    }

    /// Writes the bitmaps that have changed since the last call, and deletes the chunks that are now empty.
    pub(crate) fn write(&mut self, queue: QueueNo, writes: &mut Vec<Write>) {
        for key in self.dirty.drain(..) {
            let Some(state) = self.by_key.get_mut(&key) else { continue };
            state.dirty = false;
            if state.left > 0 {
                writes.push(Write::Put { key: key.deleted_key(queue), value: state.deleted.encode() });
                continue;
            }
            writes.push(Write::Delete { key: key.key(queue) });
            writes.push(Write::Delete { key: key.deleted_key(queue) });
            if let Some(last) = state.last {
                if state.has_ids {
                    self.emptied.insert(key, last);
                    self.newly_emptied.push((key, state.jobs as usize));
                } else {
                    self.by_id.remove(&(last, key));
                    self.filters.remove(&(last, key));
                }
            }
            self.by_key.remove(&key);
        }
    }

    /// Whether a chunk with the ids `first` to `last` may get its own Bloom filter. The ids must span a short
    /// time, and only a limited number of filters may already cover that time.
    fn has_room_for_filter(&self, first: &JobId, last: &JobId) -> bool {
        let Some((from, until)) = first.time().zip(last.time()) else { return false };
        if until.since_ms(from) > FILTER_SPAN_MS_MAX {
            return false;
        }
        let from = JobId::v7(Timestamp(from.0.saturating_sub(FILTER_SPAN_MS_MAX + 1)), 0);
        let near = within(&self.filters, from, until.plus_ms(FILTER_SPAN_MS_MAX + 1));
        near.take(NEARBY_FILTERS_MAX).count() < NEARBY_FILTERS_MAX
    }

    /// Returns the chunks that may contain this id. Only ids that embed their job's enqueue time are found
    /// this way. All other ids have an index entry.
    pub(crate) fn candidates(&self, id: &JobId) -> Vec<ChunkKey> {
        let Some(time) = id.time() else { return Vec::new() };
        let hashed = hashes(self.seed, id);
        // The timestamps in one chunk differ by at most twice the allowed clock skew.
        let around = within(&self.by_id, *id, time.plus_ms(2 * limits::ID_SKEW_MS_MAX + 1));
        let around = around.filter(|(_, first)| **first <= *id);
        let is_filtered_out = |at| self.filters.get(at).is_some_and(|one| !one.id_filter.may_hold(hashed));
        around.filter(|(at, _)| !is_filtered_out(*at)).map(|((_, key), _)| *key).collect()
    }

    /// Returns a cursor for looking up ids in the chunks' Bloom filters.
    pub(crate) fn id_lookup(&self) -> ChunkIdLookup<'_> {
        ChunkIdLookup { chunks: self, from: Timestamp(u64::MAX), until: Timestamp(0), around: Vec::new() }
    }

    /// Whether there are no chunks, and no id lists of deleted chunks.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.emptied.is_empty()
    }

    /// Checks that the tables are consistent with each other.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        for state in self.by_key.values() {
            if state.left == 0 || state.left + state.deleted.count() as u64 != state.jobs || state.dirty {
                return Err("the job count of a chunk is wrong");
            }
        }
        let spans = self.by_key.values().filter(|state| state.last.is_some()).count();
        if spans + self.emptied.len() != self.by_id.len() || !self.dirty.is_empty() {
            return Err("the id ranges do not match the chunks");
        }
        if self.filters.iter().any(|(at, one)| self.by_id.get(at) != Some(&one.first)) {
            return Err("a Bloom filter exists for an unknown chunk");
        }
        if self.filters.last_key_value().is_some_and(|((last, _), _)| *last > self.newest) {
            return Err("a chunk's Bloom filter has an id above the recorded maximum");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other UUID generators may put any value into the bits after the timestamp.
    #[test]
    fn chunk_lookup_finds_time_based_ids_that_lack_the_uuid_variant_bits() {
        let key = ChunkKey { row: ChunkPosition::Ready { priority: 0 }, first: 1 };
        let id = |n: u8| {
            let mut id = JobId::v7(Timestamp(5_000), 0);
            (id.0[8], id.0[15]) = (0, n);
            id
        };
        let ids = (0..16).map(id).collect::<Vec<_>>();
        let mut chunks = Chunks::new(7);
        assert!(chunks.insert(key, ids.len(), DeletedBitmap::default(), &ids));
        let mut near = chunks.id_lookup();
        assert!(ids.iter().all(|id| near.may_hold(id)));
        let later = JobId::v7(Timestamp(5_003), 0);
        assert!(
            !near.may_hold(&later) && near.may_hold(&ids[3]),
            "a lookup may go back to an earlier timestamp"
        );
    }
}

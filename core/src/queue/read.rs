//! Reads a queue's jobs from a store: by id, by range, or all of them during recovery. Every storage engine
//! and the simulations use this code.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

pub use self::recovery::{ListedQueue, RecoverError, lease_records, queues, recover, recover_held};
use super::command::{IdTrace, Known, Lookup, Stored};
use super::effect::{LaneStart, LoadFrom};
pub use super::ended::archive::read::newest_archived;
pub use super::ended::history::read::newest_in_history;
use super::ended::{archive, history};
use super::storage::read_ids;
use crate::id::JobId;
use crate::job::{BadRecord, Chunk, DeletedBitmap, decode_job};
use crate::limits;
use crate::store::ReadError;
use crate::store::keys::{self, ChunkKey, End, JobPosition, QueueNo, region};
pub use crate::store::reads::Reads;
pub(super) use crate::store::reads::each_pair;
use crate::time::Timestamp;

/// The result of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanResult {
    /// Jobs, in key order.
    pub stored: Vec<Stored>,
    /// Whether the end of the range was reached.
    pub exhausted: bool,
}

pub(super) fn damaged(what: impl std::fmt::Display) -> ReadError {
    ReadError::Damaged(what.to_string())
}

pub(super) fn bad_record(what: &str) -> impl Fn(BadRecord) -> ReadError {
    move |error| damaged(format!("{what}: {error}"))
}

/// Reads the job with this id. For an ended job without a record, returns a placeholder with its outcome.
///
/// # Errors
/// [`ReadError`] when the store fails or is damaged.
pub fn by_id(store: &(impl Reads + ?Sized), queue: QueueNo, lookup: &Lookup) -> Result<Known, ReadError> {
    let found = trace(store, queue, lookup)?;
    if found.as_ref().is_none_or(|(_, body)| matches!(body, RecordBody::Ended(how) if *how != End::Deleted))
        && let Some(stored) = archive::read::by_id(store, queue, &lookup.pages, &lookup.id)?
    {
        return Ok(Some(Box::new(stored)));
    }
    let Some(found) = found else { return Ok(None) };
    let job = match &found.1 {
        RecordBody::Record(record) => decode_job(record),
        RecordBody::InChunk(chunk, index) => chunk.job(*index),
        RecordBody::Ended(End::Deleted) => return Ok(None),
        RecordBody::Ended(how) => Ok(super::ended::ended_kinds::read_into(
            store,
            queue,
            found.0.place,
            read_ids::of(lookup.id, Some(*how)),
        )?),
    };
    let job = job.map_err(bad_record(&format!("the record of job {}", lookup.id)))?;
    Ok(Some(Box::new(Stored { place: found.0.place, in_chunk: found.0.in_chunk, job })))
}

/// Returns the ids among `lookups` that are in the store, sorted. An id has a position in the archive only if
/// it no longer counts as a duplicate.
///
/// # Errors
/// [`ReadError`] when the store fails or is damaged.
pub fn known(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    lookups: &[Lookup],
) -> Result<Vec<IdTrace>, ReadError> {
    let mut known = Vec::new();
    for lookup in lookups {
        let id = lookup.id;
        known.extend(match trace(store, queue, lookup)? {
            Some((trace, _)) => Some(trace),
            None => archive::read::by_id(store, queue, &lookup.pages, &id)?
                .map(|Stored { place, in_chunk, .. }| IdTrace { id, place, in_chunk }),
        });
    }
    known.sort_unstable_by_key(|trace| trace.id);
    Ok(known)
}

/// Reads the jobs among `ids` that are dead. Adjacent records are read in one scan if `ids` is sorted by time
/// of death.
pub(super) fn dead(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    ids: &[JobId],
) -> Result<Vec<Stored>, ReadError> {
    let end = keys::queue_range(region::DEAD, queue).1;
    let (mut wanted, mut found) = (ids.iter().collect::<BTreeSet<_>>(), Vec::new());
    for id in ids {
        if wanted.contains(id)
            && let Some(place @ JobPosition::Dead { .. }) = indexed(store, queue, id)?
        {
            let near = scan(store, &place.key(queue), &end, wanted.len())?.stored;
            found.extend(near.into_iter().filter(|stored| wanted.remove(&stored.job.id)));
        }
    }
    Ok(found)
}

/// Reads a job's position from the id index.
fn indexed(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    id: &JobId,
) -> Result<Option<JobPosition>, ReadError> {
    let no_place = || damaged(format!("the index entry of job {id} has no valid position"));
    let entry = store.get(&keys::index_key(queue, id))?;
    entry.map(|value| JobPosition::from_value(&value).ok_or_else(no_place)).transpose()
}

enum RecordBody {
    Record(Bytes),
    InChunk(Chunk, usize),
    /// The job has ended and its record was deleted.
    Ended(End),
}

fn trace(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    lookup: &Lookup,
) -> Result<Option<(IdTrace, RecordBody)>, ReadError> {
    let id = lookup.id;
    let place = indexed(store, queue, &id)?;
    let ended = place.and_then(JobPosition::as_ended);
    if let (Some(place), None) = (place, ended) {
        if let Some(record) = store.get(&place.key(queue))? {
            let in_chunk = false;
            return Ok(Some((IdTrace { id, place, in_chunk }, RecordBody::Record(record))));
        }
        let found = chunk_at(store, queue, place)?;
        let found = found.and_then(|(key, chunk)| in_chunk(key, chunk, &id));
        if let Some(found) = found.filter(|found| found.trace.place == place) {
            return unless_deleted(store, queue, found);
        }
        // The job may have moved between the two reads. Returning `None` is safe, because only the queue that
        // requested this read can have moved the job, and that queue knows the new position.
        return Ok(None);
    }
    for key in &lookup.chunks {
        let Some(record) = store.get(&key.key(queue))? else { continue };
        let chunk = Chunk::decode(record).map_err(bad_record("a chunk"))?;
        // An id that was deleted from one chunk may have been enqueued again in another chunk.
        if let Some(found) = in_chunk(*key, chunk, &id)
            && let Some(found) = unless_deleted(store, queue, found)?
        {
            return Ok(Some(found));
        }
    }
    let ended = match ended.filter(|ended| !lookup.horizon.is_past(ended)) {
        Some(ended) => Some(ended),
        None => read_ids::in_bulk(store, queue, lookup, ended)?,
    };
    Ok(ended.map(|ended| {
        let trace = IdTrace { id, place: JobPosition::ended(ended), in_chunk: false };
        (trace, RecordBody::Ended(ended.how))
    }))
}

/// A job that was found in a chunk.
struct InChunk {
    trace: IdTrace,
    key: ChunkKey,
    chunk: Chunk,
    /// The index of the job in the chunk.
    index: usize,
}

fn in_chunk(key: ChunkKey, chunk: Chunk, id: &JobId) -> Option<InChunk> {
    let index = chunk.find(id)?;
    let trace = IdTrace { id: *id, place: key.place(index), in_chunk: true };
    Some(InChunk { trace, key, chunk, index })
}

/// Returns a job that was found in a chunk, unless the chunk's bitmap marks it as deleted.
fn unless_deleted(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    InChunk { trace, key, chunk, index }: InChunk,
) -> Result<Option<(IdTrace, RecordBody)>, ReadError> {
    let holes = store
        .get(&key.deleted_key(queue))?
        .map_or(Ok(DeletedBitmap::default()), |bytes| DeletedBitmap::decode(&bytes));
    let holes = holes.map_err(bad_record("the deletion bitmap of a chunk"))?;
    Ok((!holes.has(index)).then_some((trace, RecordBody::InChunk(chunk, index))))
}

/// Reads the chunk that covers a position.
pub(super) fn chunk_at(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    place: JobPosition,
) -> Result<Option<(ChunkKey, Chunk)>, ReadError> {
    let key = place.key(queue);
    let (Some((from, _)), Some(wanted)) = (keys::chunk_range(&key, &key), ChunkKey::beginning_at(place))
    else {
        return Ok(None);
    };
    let to = ChunkKey { first: wanted.first.saturating_add(1), ..wanted }.key(queue);
    let mut last = None;
    store.scan(&from, &to, &mut |key, value| {
        last = Some((ChunkKey::from_key(key), value));
        true
    })?;
    let Some((Some((_, key)), record)) = last else { return Ok(None) };
    let chunk = Chunk::decode(record).map_err(bad_record("a chunk"))?;
    Ok((wanted.first - key.first < chunk.jobs() as u64).then_some((key, chunk)))
}

/// Reads the records that a queue has requested.
///
/// # Errors
/// [`ReadError`] when the store fails or is damaged.
pub fn load(store: &(impl Reads + ?Sized), queue: QueueNo, from: LoadFrom) -> Result<ScanResult, ReadError> {
    let (first, end, limit) = match from {
        LoadFrom::Ready { priority, seq, limit } => {
            let (first, end) = keys::level_range(queue, priority, seq);
            (first, end, limit)
        }
        LoadFrom::Groups { lanes, until } => return groups(store, queue, &lanes, until),
        LoadFrom::Timers { run_at, seq, limit } => {
            let end = keys::queue_range(region::TIMER, queue).1;
            (JobPosition::Timer { run_at, seq }.key(queue), end, limit)
        }
        LoadFrom::Kept { until, limit } => {
            let first = keys::queue_range(region::KEPT, queue).0;
            (
                first,
                JobPosition::Kept { until: Timestamp(until.0.saturating_add(1)), seq: 0 }.key(queue),
                limit,
            )
        }
        LoadFrom::History { from, bytes } => return history::read::oldest(store, queue, &from, bytes),
        LoadFrom::Index { after, limit } => return read_ids::index(store, queue, after, limit),
        LoadFrom::Ids { chunk } => return read_ids::ids(store, queue, chunk),
    };
    scan(store, &first, &end, limit)
}

/// Reads the requested number of jobs from each lane, and stops after [`limits::LOAD_BYTES_MAX`] bytes.
fn groups(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    lanes: &[LaneStart],
    until: u64,
) -> Result<ScanResult, ReadError> {
    let mut all = ScanResult { stored: Vec::new(), exhausted: true };
    let mut bytes = 0;
    for &LaneStart { priority, cohort, group, mut seq, limit } in lanes {
        let key = |seq| JobPosition::Grouped { priority, cohort, group, seq }.key(queue);
        let mut left = limit;
        while left > 0 {
            if bytes >= limits::LOAD_BYTES_MAX {
                all.exhausted = false;
                return Ok(all);
            }
            let found = scan(store, &key(seq), &key(until), left)?;
            let last = found.stored.last().and_then(|last| ChunkKey::beginning_at(last.place));
            left -= found.stored.len().min(left);
            bytes += found.stored.iter().map(|stored| stored.job.weight()).sum::<usize>();
            all.stored.extend(found.stored);
            match last.filter(|_| !found.exhausted) {
                Some(last) => seq = last.first.saturating_add(1),
                None => break,
            }
        }
    }
    Ok(all)
}

/// Reads up to `limit` jobs and up to [`limits::LOAD_BYTES_MAX`] bytes from a key range of one region. The
/// first job is returned whatever its size. A range of ready or scheduled jobs includes the jobs in chunks.
///
/// # Errors
/// [`ReadError`] when the store fails or is damaged.
pub fn scan(
    store: &(impl Reads + ?Sized),
    first: &[u8],
    end: &[u8],
    limit: usize,
) -> Result<ScanResult, ReadError> {
    let mut from = Bytes::copy_from_slice(first);
    loop {
        if from[..] >= *end {
            return Ok(ScanResult { stored: Vec::new(), exhausted: true });
        }
        let singles = Singles::read(store, &from, end, limit)?;
        let Some((chunks_from, chunks_to)) = keys::chunk_range(&from, end) else {
            let exhausted = singles.next.is_none();
            let stored = singles.records.into_iter().map(|(place, record)| single(place, &record));
            return Ok(ScanResult { stored: stored.collect::<Result<_, _>>()?, exhausted });
        };
        let chunked = Chunked::read(store, chunks_from, &chunks_to, &from, end, limit)?;
        let unknown =
            [singles.next, chunked.next].into_iter().flatten().min_by_key(|(place, _)| rank(*place));
        let found = merge(singles, chunked, unknown.map(|(place, _)| rank(place)), limit)?;
        match unknown {
            // All jobs read so far were deleted from their chunks. Continue, because after an empty result
            // the caller would repeat the same scan.
            Some((place, queue)) if found.stored.is_empty() => from = place.key(queue),
            _ => return Ok(found),
        }
    }
}

pub(super) fn single(place: JobPosition, record: &[u8]) -> Result<Stored, ReadError> {
    let job = decode_job(record).map_err(bad_record("a job record"))?;
    Ok(Stored { place, in_chunk: false, job })
}

/// A sort key that puts the jobs of one key range in the same order as their keys in the store.
type KeyOrder = (std::cmp::Reverse<i8>, u32, u64, u64);

fn rank(place: JobPosition) -> KeyOrder {
    use std::cmp::Reverse;
    match place {
        JobPosition::Ready { priority, seq } => (Reverse(priority), 0, 0, seq),
        JobPosition::Grouped { priority, cohort, group, seq } => (Reverse(priority), cohort, group, seq),
        JobPosition::Timer { run_at, seq } => (Reverse(0), 0, run_at.0, seq),
        JobPosition::Dead { .. } | JobPosition::Kept { .. } => {
            unreachable!("dead and retained jobs are never stored in chunks")
        }
    }
}

/// The first jobs of a range that have records of their own.
#[derive(Default)]
struct Singles {
    records: Vec<(JobPosition, Bytes)>,
    /// The position and queue of the first record that was not read.
    next: Option<(JobPosition, QueueNo)>,
}

impl Singles {
    fn read(
        store: &(impl Reads + ?Sized),
        first: &[u8],
        end: &[u8],
        limit: usize,
    ) -> Result<Singles, ReadError> {
        let mut singles = Singles::default();
        let mut bytes = 0;
        each_pair(store, (first, end), |key, value| {
            let named = JobPosition::from_key(key);
            let (queue, place) = named.ok_or_else(|| damaged("the key of a job record is malformed"))?;
            if singles.records.len() >= limit || bytes >= limits::LOAD_BYTES_MAX {
                singles.next = Some((place, queue));
                return Ok(false);
            }
            bytes += value.len();
            singles.records.push((place, value));
            Ok::<_, ReadError>(true)
        })?;
        Ok(singles)
    }
}

/// The first jobs of a range that are stored in chunks.
#[derive(Default)]
struct Chunked {
    /// The chunks, each with the indexes of its jobs that are in the range.
    chunks: Vec<(ChunkKey, Chunk, Range<usize>)>,
    jobs: Vec<(JobPosition, usize, usize)>,
    /// The position and queue of the first job that was not read.
    next: Option<(JobPosition, QueueNo)>,
}

impl Chunked {
    /// Reads the chunks with keys in `from..to`, and selects their jobs with keys in `first..end`.
    fn read(
        store: &(impl Reads + ?Sized),
        from: Bytes,
        to: &[u8],
        first: &[u8],
        end: &[u8],
        limit: usize,
    ) -> Result<Chunked, ReadError> {
        let from = chunk_beginning(store, first)?.unwrap_or(from);
        let mut found = Chunked::default();
        let mut queue = None;
        let mut bytes = 0;
        // The deletion bitmaps have not been read yet, so deleted jobs count towards the limit. The page may
        // therefore be short, and the next page continues from there.
        let mut jobs = 0;
        each_pair(store, (&from, to), |key, value| {
            let named = ChunkKey::from_key(key);
            let (no, key) = named.ok_or_else(|| damaged("the key of a chunk is malformed"))?;
            // Read whole chunks only, so that the next load starts at a chunk boundary.
            if jobs >= limit || bytes > 0 && bytes + value.len() > limits::LOAD_BYTES_MAX {
                found.next = Some((key.place(0), no));
                return Ok(false);
            }
            let chunk = Chunk::decode(value).map_err(bad_record("a chunk"))?;
            queue = Some(no);
            let part = part_within(key, chunk.jobs(), no, first, end);
            jobs += part.len();
            bytes += part.clone().map(|index| chunk.job_bytes(index)).sum::<usize>();
            // Skip a chunk that lies entirely before the range.
            if !part.is_empty() {
                found.chunks.push((key, chunk, part));
            }
            Ok::<_, ReadError>(true)
        })?;
        if let Some(queue) = queue {
            found.take_jobs(store, queue)?;
        }
        Ok(found)
    }

    /// Reads the deletion bitmaps, and collects the jobs in the range that are not deleted.
    fn take_jobs(&mut self, store: &(impl Reads + ?Sized), queue: QueueNo) -> Result<(), ReadError> {
        let (Some((lowest, ..)), Some((highest, ..))) = (self.chunks.first(), self.chunks.last()) else {
            return Ok(());
        };
        let mut holes = BTreeMap::new();
        let mut behind = highest.deleted_key(queue).to_vec();
        behind.push(0);
        each_pair(store, (&lowest.deleted_key(queue), &behind), |key, value| {
            let named = ChunkKey::from_key(key);
            let (_, key) =
                named.ok_or_else(|| damaged("the key of a chunk's deletion bitmap is malformed"))?;
            holes.insert(
                key,
                DeletedBitmap::decode(&value).map_err(bad_record("the deletion bitmap of a chunk"))?,
            );
            Ok::<_, ReadError>(true)
        })?;
        for (number, (key, _, part)) in self.chunks.iter().enumerate() {
            let gone = holes.get(key);
            let there = part.clone().filter(|index| !gone.is_some_and(|gone| gone.has(*index)));
            self.jobs.extend(there.map(|index| (key.place(index), number, index)));
        }
        Ok(())
    }
}

/// Returns the key of the chunk that begins with this ready job, if there is one. The scan can then skip the
/// earlier chunks, which may be as large as a whole load.
fn chunk_beginning(store: &(impl Reads + ?Sized), job_key: &[u8]) -> Result<Option<Bytes>, ReadError> {
    let Some((queue, place @ JobPosition::Ready { .. })) = JobPosition::from_key(job_key) else {
        return Ok(None);
    };
    let Some(key) = ChunkKey::beginning_at(place).map(|key| key.key(queue)) else { return Ok(None) };
    Ok(store.get(&key)?.map(|_| key))
}

/// Returns the indexes of a chunk's jobs whose keys are in `first..end`, by binary search.
fn part_within(key: ChunkKey, jobs: usize, queue: QueueNo, first: &[u8], end: &[u8]) -> Range<usize> {
    let below = |bound: &[u8]| {
        let (mut low, mut high) = (0, jobs);
        while low < high {
            let middle = usize::midpoint(low, high);
            if key.place(middle).key(queue)[..] < *bound {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    };
    below(first)..below(end)
}

/// Merges single records and chunked jobs in key order, up to the first position that either scan has not
/// read.
fn merge(
    singles: Singles,
    chunked: Chunked,
    unknown: Option<KeyOrder>,
    limit: usize,
) -> Result<ScanResult, ReadError> {
    let known = |place: JobPosition| unknown.is_none_or(|unknown| rank(place) < unknown);
    let mut alone = singles.records.into_iter().filter(|(place, _)| known(*place)).peekable();
    let mut together = chunked.jobs.into_iter().filter(|(place, ..)| known(*place)).peekable();
    let mut found = ScanResult { stored: Vec::new(), exhausted: unknown.is_none() };
    let mut bytes = 0;
    loop {
        let alone_first = match (alone.peek(), together.peek()) {
            (Some((a, _)), Some((b, ..))) => rank(*a) <= rank(*b),
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (None, None) => return Ok(found),
        };
        if found.stored.len() >= limit || bytes >= limits::LOAD_BYTES_MAX {
            found.exhausted = false;
            return Ok(found);
        }
        if alone_first {
            let Some((place, record)) = alone.next() else { continue };
            bytes += record.len();
            found.stored.push(single(place, &record)?);
        } else if let Some((place, number, index)) = together.next() {
            let chunk = &chunked.chunks[number].1;
            bytes += chunk.job_bytes(index);
            let job = chunk.job(index).map_err(bad_record("a job in a chunk"))?;
            found.stored.push(Stored { place, in_chunk: true, job });
        }
    }
}

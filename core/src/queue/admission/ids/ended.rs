//! Decides how long the ids of ended jobs are stored for duplicate detection, and limits their number.
//!
//! The ids themselves are only in the store, either as an index entry with the job's outcome
//! ([`JobPosition::ended`](crate::store::keys::JobPosition::ended)) or in a chunk's list of ids. This module
//! counts how many ids expire at which time, so that the oldest can be dropped early when there are too many.

use std::collections::{BTreeMap, VecDeque};

use crate::id::JobId;
use crate::limits;
use crate::store::keys::{ChunkKey, Ended};
use crate::time::Timestamp;

/// Settings for how long the ids of ended jobs are stored, so that repeated requests can be detected. A
/// duration of 0 disables the detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// How long a client-chosen id still counts as a duplicate after its job ends, in milliseconds. Defaults
    /// to [`limits::ID_MEMORY_MS_DEFAULT`].
    pub chosen_ms: u64,
    /// How long a generated, time-based id still counts as a duplicate after its job ends, in milliseconds.
    /// Defaults to [`limits::MADE_ID_MEMORY_MS_DEFAULT`].
    pub made_ms: u64,
    /// The limits on how many ids of ended jobs are stored.
    pub most: Most,
    /// The number of ids to read at a time when the Bloom filter is rebuilt. A rebuild starts only if it
    /// would remove more ids than this. Defaults to [`limits::ID_PAGE`].
    pub page: usize,
}

/// The number of ended jobs' ids that are stored for duplicate detection, by category. The type is also used
/// for the limits on these numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Most {
    /// Ids that the client chose. Defaults to [`limits::CHOSEN_IDS_MAX`].
    pub chosen: usize,
    /// Generated ids of jobs that had a record of their own. Defaults to [`limits::MADE_IDS_MAX`].
    pub made: usize,
    /// Generated ids of jobs that were stored in chunks. Defaults to [`limits::BULK_IDS_MAX`].
    pub bulk: usize,
}

impl Default for Most {
    fn default() -> Most {
        Most { chosen: limits::CHOSEN_IDS_MAX, made: limits::MADE_IDS_MAX, bulk: limits::BULK_IDS_MAX }
    }
}

impl Default for Memory {
    fn default() -> Memory {
        Memory {
            chosen_ms: limits::ID_MEMORY_MS_DEFAULT,
            made_ms: limits::MADE_ID_MEMORY_MS_DEFAULT,
            most: Most::default(),
            page: limits::ID_PAGE,
        }
    }
}

/// The cut-off times for duplicate detection. An id that expired by then is ignored, even if the store still
/// has its entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Horizon {
    chosen: Timestamp,
    made: Timestamp,
}

impl Horizon {
    /// Whether the id of this ended job has expired.
    pub(crate) fn is_past(&self, ended: &Ended) -> bool {
        ended.until <= if ended.made { self.made } else { self.chosen }
    }
}

/// The number of buckets in the histogram of expiry times. Each bucket covers `1 / BUCKETS` of the retention
/// time or of the maximum number of ids. The number is small, because a server may have twenty thousand
/// queues.
const BUCKETS: usize = 64;
/// The maximum number of buckets. More than [`BUCKETS`] are needed after the retention time was shortened,
/// because older ids then expire beyond the new range.
const BUCKETS_MAX: usize = 4 * BUCKETS;

/// A histogram of the times at which the ids of ended jobs expire.
#[derive(Debug)]
struct ExpiryHistogram {
    bucket_ms: u64,
    /// The number of ids in each bucket, keyed by the bucket's earliest expiry time.
    buckets: BTreeMap<Timestamp, usize>,
    ids: usize,
    /// Ids that expire before this time were dropped early to stay within the limit.
    dropped_before: Timestamp,
}

impl ExpiryHistogram {
    fn new(ms: u64) -> ExpiryHistogram {
        let bucket_ms = (ms / BUCKETS as u64).max(1);
        ExpiryHistogram { bucket_ms, buckets: BTreeMap::new(), ids: 0, dropped_before: Timestamp(0) }
    }

    /// Counts an id that expires at `until`. `most` is the limit on the total number of ids.
    fn add(&mut self, until: Timestamp, most: usize) {
        self.ids += 1;
        let begin = Timestamp(until.0 - until.0 % self.bucket_ms);
        let has_room = self.buckets.len() < BUCKETS_MAX;
        match self.buckets.range_mut(..=until).next_back() {
            // Split a bucket that has too many ids, so that a burst is not dropped all at once.
            Some((bucket, ids)) if *bucket >= begin && (*ids <= most / BUCKETS || *bucket == until) => {
                *ids += 1;
            }
            Some((bucket, _)) if has_room => {
                let bucket = if *bucket >= begin { until } else { begin };
                self.buckets.insert(bucket, 1);
            }
            Some((_, ids)) => *ids += 1,
            None if has_room => drop(self.buckets.insert(begin, 1)),
            None => {
                let mut first = self.buckets.first_entry().expect("a full histogram has a first bucket");
                *first.get_mut() += 1;
            }
        }
    }

    /// Returns the start, the end and the number of ids of the oldest bucket.
    fn oldest(&self) -> Option<(Timestamp, Timestamp, usize)> {
        let mut buckets = self.buckets.iter();
        let (&begin, &ids) = buckets.next()?;
        let end = Timestamp((begin.0 - begin.0 % self.bucket_ms).saturating_add(self.bucket_ms));
        Some((begin, buckets.next().map_or(end, |(&next, _)| end.min(next)), ids))
    }

    /// Drops the expired buckets, and the oldest buckets while there are more than `most` ids. The newest
    /// bucket is never dropped early. Returns the number of ids dropped.
    fn expire(&mut self, now: Timestamp, most: usize) -> usize {
        // This runs after every command, and usually the first bucket has not even begun to expire.
        if self.ids <= most && self.buckets.first_key_value().is_none_or(|(begin, _)| *begin > now) {
            return 0;
        }
        let before = self.ids;
        while let Some((begin, end, ids)) = self.oldest() {
            if end > now {
                if self.ids <= most || self.buckets.len() == 1 {
                    break;
                }
                self.dropped_before = end;
            }
            self.buckets.remove(&begin);
            self.ids -= ids;
        }
        before - self.ids
    }

    fn horizon(&self, now: Timestamp) -> Timestamp {
        now.max(Timestamp(self.dropped_before.0.saturating_sub(1)))
    }
}

/// A chunk that has no jobs left, but whose list of ids is still stored for duplicate detection.
#[derive(Debug)]
struct EmptiedChunk {
    until: Timestamp,
    key: ChunkKey,
    ids: usize,
}

/// The counts and expiry times of the ids of ended jobs that one queue stores for duplicate detection.
#[derive(Debug)]
pub(super) struct EndedIds {
    pub(super) memory: Memory,
    now: Timestamp,
    /// The latest time at which ids were dropped. It is ahead of `now` after the clock has been set back.
    expired_at: Timestamp,
    /// The latest expiry time of a chunk whose ids were dropped.
    chunks_dropped_until: Timestamp,
    chosen: ExpiryHistogram,
    made: ExpiryHistogram,
    chunks: VecDeque<EmptiedChunk>,
    chunk_ids: usize,
}

impl EndedIds {
    pub(super) fn new(memory: Memory) -> EndedIds {
        EndedIds {
            memory,
            now: Timestamp(0),
            expired_at: Timestamp(0),
            chunks_dropped_until: Timestamp(0),
            chosen: ExpiryHistogram::new(memory.chosen_ms),
            made: ExpiryHistogram::new(memory.made_ms),
            chunks: VecDeque::new(),
            chunk_ids: 0,
        }
    }

    /// Sets the current time for the following calls.
    pub(super) fn set_now(&mut self, now: Timestamp) {
        self.now = now;
    }

    /// Returns the time until which the id of an ended job counts as a duplicate, or `None` if the id need
    /// not be stored. `ended_at` defaults to now.
    pub(super) fn until(&self, made: bool, ended_at: Option<Timestamp>) -> Option<Timestamp> {
        let ms = if made { self.memory.made_ms } else { self.memory.chosen_ms };
        let until = ended_at.unwrap_or(self.now).plus_ms(ms);
        (ms > 0 && until > self.now).then_some(until)
    }

    /// Whether generated, time-based ids are checked for duplicates after their jobs have ended.
    pub(super) fn remembers_generated(&self) -> bool {
        self.memory.made_ms > 0
    }

    /// Counts the id of an ended job.
    pub(super) fn add(&mut self, ended: &Ended) {
        let most = self.memory.most;
        let (histogram, most) =
            if ended.made { (&mut self.made, most.made) } else { (&mut self.chosen, most.chosen) };
        histogram.add(ended.until, most);
    }

    /// Counts the ids of a chunk whose last job has been removed.
    pub(super) fn add_chunk(&mut self, key: ChunkKey, ids: usize) {
        let until = self.now.plus_ms(self.memory.made_ms);
        self.chunk_ids += ids;
        self.chunks.push_back(EmptiedChunk { until, key, ids });
    }

    /// Drops the ids that have expired or exceed the limits. Returns the chunks whose id lists must be
    /// deleted, and the number of index entries that have become stale.
    pub(super) fn expire(&mut self) -> (Vec<ChunkKey>, usize) {
        self.expired_at = self.expired_at.max(self.now);
        let chosen = self.chosen.expire(self.now, self.memory.most.chosen);
        let made = self.made.expire(self.now, self.memory.most.made);
        let mut expired = Vec::new();
        while let Some(oldest) = self.chunks.front() {
            let too_many = self.chunk_ids > self.memory.most.bulk && self.chunks.len() > 1;
            if oldest.until > self.now && !too_many {
                break;
            }
            self.chunk_ids -= oldest.ids;
            self.chunks_dropped_until = self.chunks_dropped_until.max(oldest.until);
            expired.push(oldest.key);
            self.chunks.pop_front();
        }
        (expired, chosen + made)
    }

    /// Returns the time at which the next ids expire. Even an idle queue must expire its ids on time, because
    /// all queues of a server share one limit on their number. The expired index entries are deleted by the
    /// next scan.
    pub(super) fn next(&self) -> Option<Timestamp> {
        let bulk = self.chunks.front().map(|oldest| oldest.until);
        let buckets = [&self.chosen, &self.made].map(|histogram| histogram.oldest().map(|(_, end, _)| end));
        buckets.into_iter().chain([bulk]).flatten().min()
    }

    pub(super) fn horizon(&self) -> Horizon {
        Horizon { chosen: self.chosen.horizon(self.now), made: self.made.horizon(self.now) }
    }

    #[inline]
    pub(super) fn forgotten_until(&self, id: &JobId, recovered_until: Timestamp) -> Option<Timestamp> {
        let latest = self.expired_at.max(self.now);
        let Some(made_at) = id.time() else {
            return Some(Timestamp(self.chosen.horizon(latest).0.saturating_sub(self.memory.chosen_ms)));
        };
        // An old id may have counted as either chosen or generated.
        if !id.is_timed(self.now) {
            return Some(Timestamp::MAX);
        }
        let expired = self.made.horizon(latest).max(self.chunks_dropped_until);
        let until = Timestamp(expired.0.saturating_sub(self.memory.made_ms)).max(recovered_until);
        (made_at <= until.plus_ms(limits::ID_SKEW_MS_MAX)).then_some(until)
    }

    #[inline]
    pub(super) fn chosen_expired_by(&self) -> Option<Timestamp> {
        self.now.0.checked_sub(self.memory.chosen_ms).filter(|_| self.memory.chosen_ms > 0).map(Timestamp)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chosen.ids + self.made.ids + self.chunk_ids == 0
    }

    /// Returns the number of stored ids of ended jobs in each category.
    pub(super) fn count(&self) -> Most {
        Most { chosen: self.chosen.ids, made: self.made.ids, bulk: self.chunk_ids }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::keys::{ChunkPosition, End};

    const MEMORY: Memory =
        Memory { chosen_ms: 6_400, made_ms: 640, most: Most { chosen: 3, made: 3, bulk: 100 }, page: 1 };

    fn ended(made: bool, until: u64) -> Ended {
        Ended { how: End::Succeeded, made, until: Timestamp(until) }
    }

    #[test]
    fn id_of_an_ended_job_expires_exactly_after_its_retention_time() {
        let mut remembered = EndedIds::new(MEMORY);
        remembered.set_now(Timestamp(1_000));
        assert_eq!(remembered.until(false, Some(Timestamp(900))), Some(Timestamp(7_300)));
        assert_eq!(remembered.until(true, Some(Timestamp(900))), Some(Timestamp(1_540)));
        assert_eq!(remembered.until(true, Some(Timestamp(360))), None, "the job ended too long ago");
        assert!(!remembered.horizon().is_past(&ended(true, 1_001)));
        assert!(remembered.horizon().is_past(&ended(true, 1_000)));
        let off = Memory { chosen_ms: 0, made_ms: 0, ..MEMORY };
        assert_eq!(EndedIds::new(off).until(false, Some(Timestamp(900))), None);
    }

    #[test]
    fn oldest_ids_of_ended_jobs_are_dropped_when_the_limit_is_exceeded() {
        let mut remembered = EndedIds::new(MEMORY);
        for until in [6_500, 6_700, 6_900, 7_100, 7_300] {
            remembered.add(&ended(false, until));
            remembered.expire();
        }
        let expired = [6_500, 6_700, 6_900, 7_100, 7_300].map(|until| {
            assert!(!remembered.horizon().is_past(&ended(true, until)), "generated ids are not affected");
            remembered.horizon().is_past(&ended(false, until))
        });
        assert_eq!(expired, [true, true, false, false, false]);
        assert_eq!(remembered.count().chosen, 3);
        // Ids with the same expiry time stay together, even beyond the limit.
        (0..9).for_each(|_| remembered.add(&ended(false, 9_000)));
        remembered.expire();
        assert!(!remembered.horizon().is_past(&ended(false, 9_000)));
    }

    /// Exceeding the limit by one id must not drop all the ids from a busy period at once.
    #[test]
    fn id_limit_drops_the_ids_of_a_burst_of_jobs_gradually() {
        let most = Most { chosen: 6_400, ..MEMORY.most };
        let mut remembered = EndedIds::new(Memory { chosen_ms: 6_400_000, most, ..MEMORY });
        for until in 100_000..110_000 {
            remembered.add(&ended(false, until));
            remembered.expire();
            let count = remembered.count().chosen;
            assert!(count + 200 > (until as usize - 99_999).min(6_400), "{count} are left at {until}");
        }
        assert!(!remembered.horizon().is_past(&ended(false, 104_000)));
        assert!(remembered.horizon().is_past(&ended(false, 103_000)));
    }

    #[test]
    fn ids_of_ended_jobs_expire_while_the_queue_is_idle() {
        let mut remembered = EndedIds::new(MEMORY);
        (0..3).for_each(|n| remembered.add(&ended(false, 6_500 + n)));
        remembered.add(&ended(true, 700));
        while let Some(next) = remembered.next() {
            remembered.set_now(next);
            remembered.expire();
        }
        assert!(remembered.is_empty() && remembered.now < Timestamp(6_700), "{remembered:?}");
    }

    /// After a restart with a shorter retention time, the stored ids expire far beyond the histogram's range.
    #[test]
    fn expiry_histogram_has_a_bounded_number_of_buckets() {
        let off = Memory { chosen_ms: 0, ..MEMORY };
        let mut remembered = EndedIds::new(off);
        let mut untils: Vec<u64> = (0..50_000).map(|n| n * 7_919 % 86_400_000).collect();
        untils.extend((0..5_000).rev());
        untils.iter().for_each(|until| remembered.add(&ended(false, *until)));
        assert!(remembered.chosen.buckets.len() <= BUCKETS_MAX + 1, "{}", remembered.chosen.buckets.len());
        remembered.set_now(Timestamp(86_400_001));
        remembered.expire();
        assert!(remembered.is_empty());
    }

    #[test]
    fn id_lists_of_empty_chunks_are_dropped_when_they_expire_or_exceed_the_limit() {
        let mut remembered = EndedIds::new(MEMORY);
        let key = |first| ChunkKey { row: ChunkPosition::Ready { priority: 0 }, first };
        for (now, first) in [(0, 1), (100, 2), (200, 3)] {
            remembered.set_now(Timestamp(now));
            remembered.add_chunk(key(first), 40);
        }
        assert_eq!(remembered.expire().0, [key(1)], "120 ids exceed the limit of 100");
        remembered.set_now(Timestamp(739));
        assert_eq!(remembered.expire().0, []);
        remembered.set_now(Timestamp(740));
        assert_eq!(remembered.expire().0, [key(2)]);
        assert_eq!(remembered.count().bulk, 40);
    }
}

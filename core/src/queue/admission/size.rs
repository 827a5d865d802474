//! Measures the bytes that a queue stores.
//!
//! A job counts with the size of its record, which includes its payload, headers, attempts and result, and
//! with [`KEY_BYTES`]. A step or signal counts with its key and value. Each part of the queue keeps the sum
//! for its own jobs, so that a job's size never has to be remembered.

use std::hash::BuildHasher;
use std::ops::{AddAssign, SubAssign};

use crate::id::JobId;
use crate::job::{Chunk, DeletedBitmap, Job, record_bytes};
use crate::queue::id_map::{IdHash, KeyMap};
use crate::queue::machine::Queue;
use crate::queue::read::{Reads, each_pair};
use crate::step::{StepOwner, names};
use crate::store::keys::{self, ChunkKey, QueueNo, region};
use crate::time::Timestamp;

/// The approximate size of a job's key and index entry, in bytes.
pub(crate) const KEY_BYTES: u64 = 60;

/// The size of some jobs, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct JobBytes {
    /// The payloads, which length limits count.
    pub(crate) payload: u64,
    /// Everything that is stored, apart from steps.
    pub(crate) stored: u64,
}

impl JobBytes {
    #[inline]
    pub(crate) fn of(job: &Job) -> JobBytes {
        JobBytes::of_record(job.payload.data.len(), record_bytes(job))
    }

    #[inline]
    pub(crate) fn of_record(payload_bytes: usize, record_bytes: usize) -> JobBytes {
        JobBytes { payload: payload_bytes as u64, stored: record_bytes as u64 + KEY_BYTES }
    }
}

impl AddAssign for JobBytes {
    fn add_assign(&mut self, other: JobBytes) {
        self.payload += other.payload;
        self.stored += other.stored;
    }
}

impl SubAssign for JobBytes {
    fn sub_assign(&mut self, other: JobBytes) {
        self.payload = self.payload.saturating_sub(other.payload);
        self.stored = self.stored.saturating_sub(other.stored);
    }
}

/// The steps and signals of one job.
#[derive(Debug, Clone, Copy, Default)]
struct JobSteps {
    bytes: u64,
    /// A Bloom filter of the names. A step with a new name can then be saved without a read from the store.
    names: u64,
}

/// The signals in a job's series that no wait has taken. A turn deletes a signal together with its wait, so
/// they are the difference between the two kinds of records.
#[derive(Debug, Clone, Copy, Default)]
struct Unread {
    count: i64,
    /// Without this, the job only has single signals with such names.
    has_series: bool,
}

/// The size of the steps and signals of each job.
#[derive(Debug)]
pub(crate) struct StepSizes {
    /// The key is a hash of the job's id and enqueue time, because a queue can have millions of suspended
    /// jobs.
    by_job: KeyMap<u64, JobSteps>,
    unread: KeyMap<u64, Unread>,
    bytes: u64,
}

impl StepSizes {
    pub(crate) fn new(seed: u64) -> StepSizes {
        StepSizes {
            by_job: KeyMap::with_hasher(IdHash::new(seed)),
            unread: KeyMap::with_hasher(IdHash::new(seed)),
            bytes: 0,
        }
    }

    fn key(&self, id: JobId, enqueued_at: Timestamp) -> u64 {
        crate::retry::mix(self.by_job.hasher().hash_one(id) ^ crate::retry::mix(enqueued_at.0))
    }

    fn name_bits(name: &[u8]) -> u64 {
        let hash = name.iter().fold(0, |hash, byte| crate::retry::mix(hash ^ u64::from(*byte)));
        1 << (hash & 63) | 1 << (hash >> 6 & 63)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of a job's steps.
    pub(crate) fn of(&self, job: &Job) -> u64 {
        if self.by_job.is_empty() {
            return 0;
        }
        self.by_job.get(&self.key(job.id, job.enqueued_at)).map_or(0, |steps| steps.bytes)
    }

    /// Whether the job may have a step with this name.
    pub(crate) fn may_have(&self, job: &Job, name: &str) -> bool {
        let bits = StepSizes::name_bits(name.as_bytes());
        self.by_job.get(&self.key(job.id, job.enqueued_at)).is_some_and(|steps| steps.names & bits == bits)
    }

    /// Counts a step of `new` bytes that replaces one of `old` bytes.
    pub(crate) fn put(&mut self, owner: StepOwner, name: &[u8], old: u64, new: u64) {
        let steps = self.by_job.entry(self.key(owner.job, owner.enqueued_at)).or_default();
        let old = old.min(steps.bytes);
        steps.bytes = steps.bytes - old + new;
        steps.names |= StepSizes::name_bits(name);
        self.bytes = self.bytes - old + new;
    }

    /// Notes a changed record. `signals` returns 1 if it has become signalled, and -1 if it no longer is.
    pub(crate) fn count_unread(&mut self, owner: StepOwner, name: &str, signals: impl FnOnce() -> i64) {
        let (change, is_counter) = (names::unread_change(name), names::is_counter(name));
        if change != 0 || is_counter {
            let unread = self.unread.entry(self.key(owner.job, owner.enqueued_at)).or_default();
            unread.count += change * signals();
            unread.has_series |= is_counter;
        }
    }

    /// Returns the number of signals in the job's series that it has not received, if there are any.
    #[inline]
    pub(crate) fn unread_of(&self, job: &Job) -> Option<i64> {
        if self.unread.is_empty() {
            return None;
        }
        let unread = self.unread.get(&self.key(job.id, job.enqueued_at))?;
        (unread.has_series && unread.count > 0).then_some(unread.count)
    }

    /// Stops counting the steps of a job that leaves the store. The workflow coordinator deletes them.
    #[inline]
    pub(crate) fn remove(&mut self, job: &Job) {
        if !self.by_job.is_empty() {
            let key = self.key(job.id, job.enqueued_at);
            self.take(key);
            self.unread.remove(&key);
            if self.by_job.len() < self.by_job.capacity() / 8 {
                self.by_job.shrink_to(2 * self.by_job.len());
            }
        }
    }

    fn take(&mut self, key: u64) -> Option<JobSteps> {
        self.by_job.remove(&key).inspect(|steps| self.bytes -= steps.bytes)
    }

    /// Takes over the steps of a recovered job. The steps that remain in `found` belong to deleted jobs.
    pub(crate) fn adopt(&mut self, found: &mut StepSizes, job: &Job) {
        let key = self.key(job.id, job.enqueued_at);
        if let Some(steps) = found.take(key) {
            self.bytes += steps.bytes;
            self.by_job.insert(key, steps);
            self.unread.extend(found.unread.remove_entry(&key));
        }
    }
}

impl Queue {
    /// Returns the size of everything that the queue stores for its jobs, in bytes, apart from the
    /// [evictable jobs](crate::queue::Archive::evictable_bytes).
    pub fn stored_bytes(&self) -> u64 {
        let waiting = self.ready.size().stored + self.timers.size().stored;
        waiting + self.leases.stored_bytes() + self.ended.stored_bytes() + self.steps.sizes.bytes()
    }
}

/// Counts what [`Queue::stored_bytes`] reports from the store itself. The two are equal once all batches are
/// durable and the workflow coordinator has deleted the steps of deleted jobs.
///
/// # Errors
/// Fails if the store cannot be read or a record is damaged.
pub fn recount(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
) -> Result<u64, crate::queue::read::RecoverError> {
    use region::{CHUNK, DEAD, GROUPED, GROUPED_CHUNK, KEPT, READY, STEPS, TIMER, TIMER_CHUNK};
    let mut bytes = crate::queue::ended::archive::read::retained_bytes(store, queue)?;
    for region in [READY, GROUPED, TIMER, DEAD, KEPT, CHUNK, GROUPED_CHUNK, TIMER_CHUNK, STEPS] {
        let (from, to) = keys::queue_range(region, queue);
        each_pair(store, (&from, &to), |key, value| {
            bytes += match (region, ChunkKey::from_key(key)) {
                (STEPS, _) => (key.len() + value.len()) as u64,
                (CHUNK | GROUPED_CHUNK | TIMER_CHUNK, Some((_, key))) => {
                    let deleted =
                        store.get(&key.deleted_key(queue))?.map(|bitmap| DeletedBitmap::decode(&bitmap));
                    let (deleted, chunk) = (deleted.transpose()?.unwrap_or_default(), Chunk::decode(value)?);
                    let live = (0..chunk.jobs()).filter(|index| !deleted.has(*index));
                    live.map(|index| 1 + chunk.job_bytes(index) as u64 + KEY_BYTES).sum()
                }
                _ => value.len() as u64 + KEY_BYTES,
            };
            Ok::<_, crate::queue::read::RecoverError>(true)
        })?;
    }
    Ok(bytes)
}

//! Tracks the job ids that are in the store, so that a queue can detect duplicates with few reads.
//!
//! A Bloom filter ([`stored`]) shows whether an id may be in the store. The ids of ended jobs stay in the
//! store for a time, and the module [`ended`] decides when they expire. [`Ids`] keeps the two modules
//! consistent.

mod ended;
mod stored;

use self::ended::EndedIds;
pub use self::ended::{Horizon, Memory, Most};
use self::stored::StoredIds;
use crate::id::JobId;
use crate::queue::effect::{LoadFrom, Ticket};
use crate::store::keys::{ChunkKey, Ended};
use crate::time::Timestamp;

/// The Bloom filter and the expiry counts for a queue's job ids in the store. Ids that are in a chunk's own
/// Bloom filter are not included.
#[derive(Debug)]
pub(crate) struct Ids {
    stored: StoredIds,
    ended: EndedIds,
}

impl Ids {
    pub(crate) fn new(seed: u64, memory: Memory) -> Ids {
        Ids { stored: StoredIds::new(seed), ended: EndedIds::new(memory) }
    }

    /// Sets the current time, which the following calls use to decide whether ids have expired.
    pub(crate) fn set_now(&mut self, now: Timestamp) {
        self.ended.set_now(now);
    }

    /// Records that the queue was recovered after a restart. Until the first scan has rebuilt the Bloom
    /// filter, every id must be looked up in the store.
    pub(crate) fn recovered(&mut self) {
        self.stored.recovered();
    }

    /// Whether the store may contain the id. False positives are possible, false negatives are not.
    pub(crate) fn may_be_stored(&self, id: &JobId) -> bool {
        self.stored.may_hold(id)
    }

    /// Whether [`Ids::may_be_stored`] is false for every id.
    pub(crate) fn has_none_stored(&self) -> bool {
        self.stored.is_empty()
    }

    /// Adds the id of a job that is only in the store.
    pub(crate) fn add_stored(&mut self, id: &JobId) {
        self.stored.insert(id);
    }

    /// Adds the ids of many jobs that are only in the store.
    pub(crate) fn add_all_stored(&mut self, ids: &[JobId]) {
        self.stored.insert_all(ids);
    }

    /// Records that the index entry of one id was deleted.
    pub(crate) fn count_deleted(&mut self) {
        self.stored.count_stale(1);
    }

    /// Empties the Bloom filter, unless the store still has ids of ended jobs. Call this only when all of the
    /// queue's jobs are in memory.
    pub(crate) fn clear_if_unused(&mut self) {
        if self.ended.is_empty() {
            self.stored.clear();
        }
    }

    /// Returns the time until which the id of an ended job counts as a duplicate, or `None` if the id need
    /// not be stored. `ended_at` defaults to now, and `generated` is true for a time-based id.
    pub(crate) fn expiry(&self, generated: bool, ended_at: Option<Timestamp>) -> Option<Timestamp> {
        self.ended.until(generated, ended_at)
    }

    /// Whether generated, time-based ids are checked for duplicates after their jobs have ended.
    pub(crate) fn remembers_generated(&self) -> bool {
        self.ended.remembers_generated()
    }

    /// Adds the id of an ended job whose outcome is written to the index.
    pub(crate) fn add_ended(&mut self, id: &JobId, ended: &Ended) {
        self.stored.insert(id);
        self.ended.add(ended);
    }

    /// Records that the last job of a chunk was removed, and that its list of `ids` job ids stays in the
    /// store for duplicate detection.
    pub(crate) fn add_emptied_chunk(&mut self, key: ChunkKey, ids: usize) {
        self.ended.add_chunk(key, ids);
    }

    /// Drops the ids that have expired or exceed the limits. Returns the chunks whose id lists must be
    /// deleted.
    pub(crate) fn expire(&mut self) -> Vec<ChunkKey> {
        let (chunks, stale) = self.ended.expire();
        self.stored.count_stale(stale);
        chunks
    }

    /// Returns the time at which the next ids of ended jobs expire.
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.ended.next()
    }

    /// Returns the cut-off times up to which ids have expired.
    pub(crate) fn horizon(&self) -> Horizon {
        self.ended.horizon()
    }

    /// Returns the time until which a job with this id must have ended for the id to be accepted again.
    /// Returns `None` for an id that was generated after all such jobs had ended. `recovered_until` is the
    /// time by which the jobs from before the last start had ended.
    #[inline]
    pub(crate) fn forgotten_until(&self, id: &JobId, recovered_until: Timestamp) -> Option<Timestamp> {
        self.ended.forgotten_until(id, recovered_until)
    }

    /// Returns the time by which a job must have ended for its chosen id to have expired, or `None` if such
    /// ids are not stored.
    #[inline]
    pub(crate) fn chosen_expired_by(&self) -> Option<Timestamp> {
        self.ended.chosen_expired_by()
    }

    /// Returns how many ids of ended jobs are stored for duplicate detection, and the limits on those
    /// numbers.
    pub(crate) fn usage(&self) -> (Most, Most) {
        (self.ended.count(), self.ended.memory.most)
    }

    /// Sets how many ids of ended jobs may be stored for duplicate detection.
    pub(crate) fn set_limits(&mut self, most: Most) {
        self.ended.memory.most = most;
    }

    /// Returns the next load for the scan that rebuilds the Bloom filter, if one is needed. `jobs` returns
    /// the number of jobs in the queue, and `written` is the ticket of the last batch.
    pub(crate) fn wants_load(
        &mut self,
        jobs: impl FnOnce() -> usize,
        durable: Ticket,
        written: Ticket,
    ) -> Option<LoadFrom> {
        let live = || {
            let remembered = self.ended.count();
            jobs() + remembered.chosen + remembered.made
        };
        self.stored.wants_load(self.ended.memory.page, live, durable, written)
    }

    /// Counts an ended job that the scan has found, if this is the first scan after a restart. Later scans
    /// find only ids that are already counted.
    pub(crate) fn scanned_ended(&mut self, ended: &Ended) {
        if self.stored.is_first_scan() {
            self.ended.add(ended);
        }
    }

    /// Adds a page of scanned ids to the new filter. `last` is the last id that was read, and `chunks`
    /// returns the chunks whose ids must be read after the index.
    pub(crate) fn scanned_page(
        &mut self,
        ids: &[JobId],
        last: Option<JobId>,
        exhausted: bool,
        chunks: impl FnOnce() -> Vec<ChunkKey>,
    ) {
        self.stored.loaded(ids, last, exhausted, chunks);
    }

    /// Returns the number of insertions into the filter, including repeated ids.
    #[cfg(test)]
    pub(crate) fn filter_len(&self) -> usize {
        self.stored.len()
    }
}

//! Maintains the Bloom filter over the ids in the store, and rebuilds it with a scan when necessary.
//!
//! Ids are never removed from the filter, and some are inserted several times, so it would grow without
//! bound. It is rebuilt when it has far more entries than there are jobs, or when a third of its entries are
//! stale. The rebuild reads all ids from the store, page by page, so its cost is proportional to the number
//! of jobs that have ended. The same scan finds the expired index entries of ended jobs.
//!
//! After a restart, the filter lacks the ids of jobs that ended earlier. Every id is therefore looked up in
//! the store until the first scan is complete.

use crate::id::JobId;
use crate::queue::admission::id_filter::IdFilter;
use crate::queue::effect::{LoadFrom, Ticket};
use crate::store::keys::ChunkKey;

/// The Bloom filter over the ids in the store, and the state of its rebuild.
#[derive(Debug)]
pub(super) struct StoredIds {
    seed: u64,
    filter: IdFilter,
    /// The number of ids in the filter when it was built.
    initial_len: usize,
    /// `initial_len` plus the number of insertions since then, including repeated ids.
    insertions: usize,
    /// The number of inserted ids that are known to have left the store.
    stale: usize,
    /// Whether the queue was recovered and its first scan is not complete yet.
    incomplete: bool,
    scan: Option<Scan>,
}

/// A scan that is building a new filter.
#[derive(Debug)]
struct Scan {
    filter: IdFilter,
    ids: usize,
    /// The batch that must be durable before the scan starts, so that the scan sees every id that was added
    /// earlier.
    starts_after: Ticket,
    next: Next,
    is_reading: bool,
}

/// The range that a scan reads next.
#[derive(Debug)]
enum Next {
    /// The index entries after this id.
    Index(Option<JobId>),
    /// The ids of these chunks, which have neither index entries nor a filter of their own.
    Chunks(Vec<ChunkKey>),
}

impl StoredIds {
    pub(super) fn new(seed: u64) -> StoredIds {
        StoredIds {
            seed,
            filter: IdFilter::new(seed),
            initial_len: 0,
            insertions: 0,
            stale: 0,
            incomplete: false,
            scan: None,
        }
    }

    /// Marks the filter as incomplete, because the queue was recovered from the store.
    pub(super) fn recovered(&mut self) {
        self.incomplete = true;
    }

    pub(super) fn insert(&mut self, id: &JobId) {
        self.insertions += 1;
        self.filter.insert(id);
        if let Some(scan) = &mut self.scan {
            scan.ids += 1;
            scan.filter.insert(id);
        }
    }

    pub(super) fn insert_all(&mut self, ids: &[JobId]) {
        self.insertions += ids.len();
        self.filter.insert_all(ids);
        if let Some(scan) = &mut self.scan {
            scan.ids += ids.len();
            scan.filter.insert_all(ids);
        }
    }

    /// Records that `ids` inserted ids have left the store or have expired.
    pub(super) fn count_stale(&mut self, ids: usize) {
        self.stale += ids;
    }

    /// Whether the store may contain the id. False positives are possible, false negatives are not.
    pub(super) fn may_hold(&self, id: &JobId) -> bool {
        self.incomplete || self.filter.may_hold(id)
    }

    /// Whether the filter is complete and contains no ids.
    pub(super) fn is_empty(&self) -> bool {
        !self.incomplete && self.filter.is_empty()
    }

    /// Empties the filter. Call this only when the store has neither jobs nor ids of ended jobs.
    pub(super) fn clear(&mut self) {
        self.filter.clear();
        (self.initial_len, self.insertions, self.stale) = (0, 0, 0);
    }

    /// Returns the next page of ids to read for a rebuild of the filter. Starts a rebuild after a restart, or
    /// if it would remove more than `page` entries. `live` returns the number of ids that are still needed,
    /// and `written` is the ticket of the last batch.
    pub(super) fn wants_load(
        &mut self,
        page: usize,
        live: impl FnOnce() -> usize,
        durable: Ticket,
        written: Ticket,
    ) -> Option<LoadFrom> {
        let is_stale = self.stale > page && 3 * self.stale > self.insertions;
        let is_bloated =
            || self.insertions > 2 * self.initial_len + page && self.insertions > 2 * live() + page;
        if self.scan.is_none() && (self.incomplete || is_stale || is_bloated()) {
            let (filter, next) = (IdFilter::new(self.seed), Next::Index(None));
            self.scan = Some(Scan { filter, ids: 0, starts_after: written, next, is_reading: false });
        }
        let scan = self.scan.as_mut()?;
        if scan.is_reading || durable < scan.starts_after {
            return None;
        }
        scan.is_reading = true;
        match &mut scan.next {
            Next::Index(after) => return Some(LoadFrom::Index { after: *after, limit: page }),
            Next::Chunks(chunks) => {
                if let Some(chunk) = chunks.pop() {
                    return Some(LoadFrom::Ids { chunk });
                }
            }
        }
        if let Some(Scan { filter, ids, .. }) = self.scan.take() {
            (self.filter, self.initial_len, self.insertions, self.stale, self.incomplete) =
                (filter, ids, ids, 0, false);
        }
        None
    }

    /// Adds a page of scanned ids to the new filter. `unindexed_chunks` returns the chunks whose ids have
    /// neither index entries nor their own Bloom filter. These chunks are read after the index.
    pub(super) fn loaded(
        &mut self,
        ids: &[JobId],
        last: Option<JobId>,
        exhausted: bool,
        unindexed_chunks: impl FnOnce() -> Vec<ChunkKey>,
    ) {
        let Some(scan) = &mut self.scan else { return };
        scan.is_reading = false;
        scan.ids += ids.len();
        scan.filter.insert_all(ids);
        if let Next::Index(after) = &mut scan.next {
            *after = last.or(*after);
            if exhausted {
                scan.next = Next::Chunks(unindexed_chunks());
            }
        }
    }

    /// Returns the number of insertions into the filter, including repeated ids.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.insertions
    }

    /// Whether the first scan after a restart is still incomplete.
    pub(super) fn is_first_scan(&self) -> bool {
        self.incomplete
    }
}

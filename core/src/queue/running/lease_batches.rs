//! Stores the leases of jobs that were delivered together. Such a lease batch has one record, and a bitmap of
//! the leases that have ended.
//!
//! The bitmap ensures that a new job which reuses the id of an ended job is not mistaken for the leased job
//! after a restart.

use std::collections::BTreeMap;

use super::fetch::LeasedJob;
use crate::id::{JobId, WorkerId};
use crate::job::{BadRecord, DeletedBitmap};
use crate::queue::id_map::{IdHash, IdMap};
use crate::queue::storage::record::{LeaseBatch, LeaseRecord};
use crate::store::Write;
use crate::store::keys::{self, QueueNo, region};
use crate::time::Timestamp;
use crate::wire::Token;

#[derive(Debug, Default)]
struct BatchState {
    jobs: usize,
    left: usize,
    ended: DeletedBitmap,
    /// Whether the store may have a bitmap of ended leases for this batch.
    has_bitmap: bool,
    dirty: bool,
}

/// The lease batches that still have active leases, by their first token.
#[derive(Debug, Default)]
pub(crate) struct LeaseBatches {
    by_first: BTreeMap<Token, BatchState>,
    dirty: Vec<Token>,
}

impl LeaseBatches {
    /// Registers a batch of `jobs` leases with consecutive tokens, starting at `first`.
    fn insert(&mut self, first: Token, jobs: usize) {
        self.by_first.insert(first, BatchState { jobs, left: jobs, ..BatchState::default() });
    }

    /// Writes one record for the leases of these jobs, and registers them as a batch.
    pub(super) fn record(
        &mut self,
        started_at: Timestamp,
        worker: WorkerId,
        jobs: &[LeasedJob],
        queue: QueueNo,
        writes: &mut Vec<Write>,
    ) {
        let Some((_, first, _)) = jobs.first() else { return };
        let marked = jobs.iter().map(|(job, _, attempt)| (job.id, *attempt)).collect();
        let record = LeaseBatch { worker, started_at, jobs: marked };
        writes.push(Write::Put { key: keys::lease_batch_key(queue, *first), value: record.to_bytes() });
        self.insert(*first, jobs.len());
    }

    /// Registers a batch that was found during recovery. `is_active` returns whether the lease at an index is
    /// still active.
    fn recover(&mut self, first: Token, jobs: usize, is_active: impl Fn(usize) -> bool) {
        let mut state = BatchState { jobs, left: jobs, has_bitmap: true, ..BatchState::default() };
        for index in (0..jobs).filter(|index| !is_active(*index)) {
            state.left -= usize::from(state.ended.add(index));
        }
        state.dirty = state.left == 0;
        self.dirty.extend(state.dirty.then_some(first));
        self.by_first.insert(first, state);
    }

    /// Marks the lease with `token` as ended in the batch that starts at `first`.
    pub(crate) fn end(&mut self, first: Token, token: Token) {
        let Some(state) = self.by_first.get_mut(&first) else { return };
        let index = token.delivery.checked_sub(first.delivery).and_then(|index| usize::try_from(index).ok());
        let Some(index) = index.filter(|index| *index < state.jobs) else { return };
        state.left -= usize::from(state.ended.add(index));
        if !std::mem::replace(&mut state.dirty, true) {
            self.dirty.push(first);
        }
    }

    /// Writes the bitmaps that have changed since the last call, and deletes the batches without active
    /// leases.
    pub(crate) fn write(&mut self, queue: QueueNo, writes: &mut Vec<Write>) {
        for first in self.dirty.drain(..) {
            let Some(state) = self.by_first.get_mut(&first) else { continue };
            if state.left > 0 {
                (state.dirty, state.has_bitmap) = (false, true);
                writes.push(Write::Put { key: keys::ended_key(queue, first), value: state.ended.encode() });
                continue;
            }
            writes.push(Write::Delete { key: keys::lease_batch_key(queue, first) });
            if state.has_bitmap {
                writes.push(Write::Delete { key: keys::ended_key(queue, first) });
            }
            self.by_first.remove(&first);
        }
    }

    /// Returns the number of active leases.
    pub(crate) fn leases(&self) -> usize {
        self.by_first.values().map(|state| state.left).sum()
    }
}

/// The lease records of a queue, as read from the store.
#[derive(Debug)]
pub struct LeaseRecords {
    by_job: IdMap<FoundLease>,
    lease_batches: BTreeMap<Token, Vec<JobId>>,
}

#[derive(Debug)]
struct FoundLease {
    lease_record: LeaseRecord,
    /// The first token of the lease batch that contains this lease, if any.
    lease_batch: Option<Token>,
    /// Whether the lease has a record of its own in the store.
    has_own_record: bool,
}

impl LeaseRecords {
    /// Creates an empty set. `seed` is the hash seed.
    pub(crate) fn new(seed: u64) -> LeaseRecords {
        LeaseRecords { by_job: IdMap::with_hasher(IdHash::new(seed)), lease_batches: BTreeMap::new() }
    }

    /// Adds one stored record. The records of single leases must come first, and then each lease batch
    /// followed by its bitmap of ended leases.
    ///
    /// # Errors
    /// Returns [`BadRecord`] if the key or value is malformed.
    pub(crate) fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let damaged = |text: &str| BadRecord::Damaged(text.to_owned());
        if key.first() == Some(&region::LEASE) {
            let id = keys::id_of(key).ok_or_else(|| damaged("a lease key has no job id"))?;
            let lease_record = LeaseRecord::from_bytes(value)?;
            self.by_job.insert(id, FoundLease { lease_record, lease_batch: None, has_own_record: true });
            return Ok(());
        }
        let (first, ended) =
            keys::lease_batch_of(key).ok_or_else(|| damaged("the key of a lease batch is malformed"))?;
        if ended {
            let ended = DeletedBitmap::decode(value)?;
            for (index, id) in self.lease_batches.get(&first).into_iter().flatten().enumerate() {
                let has_token = |found: &FoundLease| found.lease_record.token == first.behind(index);
                if ended.has(index) && self.by_job.get(id).is_some_and(has_token) {
                    self.by_job.remove(id);
                }
            }
            return Ok(());
        }
        let LeaseBatch { worker, started_at, jobs } = LeaseBatch::from_bytes(value)?;
        for (index, (id, attempt)) in jobs.iter().enumerate() {
            let token = first.behind(index);
            let lease_record = LeaseRecord { worker, token, attempt: *attempt, started_at, cancel: false };
            match self.by_job.get_mut(id) {
                // Keep the lease's own record, which also has the cancellation flag.
                Some(found) if found.lease_record.token == token => found.lease_batch = Some(first),
                Some(found) if found.lease_record.token > token => {}
                _ => {
                    self.by_job.insert(
                        *id,
                        FoundLease { lease_record, lease_batch: Some(first), has_own_record: false },
                    );
                }
            }
        }
        self.lease_batches.insert(first, jobs.into_iter().map(|(id, _)| id).collect());
        Ok(())
    }

    /// Whether this job has a lease record.
    pub(crate) fn has(&self, id: &JobId) -> bool {
        self.by_job.contains_key(id)
    }

    /// Removes and returns a job's lease record, the first token of its batch, and whether the lease has a
    /// record of its own.
    pub(crate) fn take(&mut self, id: &JobId) -> Option<(LeaseRecord, Option<Token>, bool)> {
        self.by_job.remove(id).map(|found| (found.lease_record, found.lease_batch, found.has_own_record))
    }

    /// Ends recovery and returns the lease batches, keeping only the leases for which `claimed` returns true.
    /// Also returns the sorted ids of jobs that no longer exist but still have an individual lease record.
    pub(crate) fn finish(self, claimed: impl Fn(&JobId, Token) -> bool) -> (LeaseBatches, Vec<JobId>) {
        let mut outs = LeaseBatches::default();
        for (first, ids) in &self.lease_batches {
            outs.recover(*first, ids.len(), |index| claimed(&ids[index], first.behind(index)));
        }
        let mut orphans: Vec<_> =
            self.by_job.into_iter().filter(|(_, found)| found.has_own_record).map(|(id, _)| id).collect();
        orphans.sort_unstable();
        (outs, orphans)
    }

    /// Returns all lease records by job id.
    pub fn all(&self) -> BTreeMap<JobId, LeaseRecord> {
        self.by_job.iter().map(|(id, found)| (*id, found.lease_record.clone())).collect()
    }
}

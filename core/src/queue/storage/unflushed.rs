//! Tracks jobs that were just evicted to the store or deleted from it, until their batch is durable.
//!
//! A read from the store sees only durable writes, so it returns stale data for these jobs. The queue looks
//! up their current state here instead.

use std::collections::VecDeque;
use std::sync::Arc;

use super::chunks::ChunkIdLookup;
use crate::id::JobId;
use crate::job::Job;
use crate::queue::Ticket;
use crate::queue::id_map::{IdHash, IdMap};
use crate::store::keys::{ChunkKey, End, JobPosition};

/// The current state of an id that is not in memory, which the store may not show yet.
#[derive(Debug, Clone, Copy)]
pub(crate) enum UnflushedState<'a> {
    /// The job's record is at this position.
    At(JobPosition, &'a Arc<Job>),
    /// The job was deleted on request. Lookups do not find it, but its id still counts as a duplicate.
    Deleted,
    /// The job and its id have been removed from the store.
    Gone,
}

/// The evicted, ended and deleted jobs whose latest change is not durable yet.
#[derive(Debug)]
pub(crate) struct Unflushed {
    map: IdMap<UnflushedEntry>,
    order: VecDeque<(Ticket, JobId)>,
    /// The chunks of new jobs that went directly to the store, in order of arrival. If a job also has an
    /// entry in `map`, that entry takes precedence.
    together: VecDeque<UnflushedChunk>,
}

/// The state that one id will have in the store once the batch `ticket` is durable.
#[derive(Debug)]
struct UnflushedEntry {
    ticket: Ticket,
    /// The job and its position, or `None` if it was removed. If the job has ended and only its id is still
    /// stored, the position is a placeholder that points to no record.
    at: Option<(JobPosition, Arc<Job>)>,
}

/// The trailing jobs of a new chunk, which did not fit into the window.
#[derive(Debug)]
struct UnflushedChunk {
    ticket: Ticket,
    key: ChunkKey,
    /// The index of the first of these jobs within the chunk.
    from: usize,
    /// A copy of the ids, so that a search does not have to dereference each job.
    ids: Vec<JobId>,
    jobs: Vec<Arc<Job>>,
}

impl Unflushed {
    pub(crate) fn new(seed: u64) -> Unflushed {
        let map = IdMap::with_hasher(IdHash::new(seed));
        Unflushed { map, order: VecDeque::new(), together: VecDeque::new() }
    }

    /// Records that the batch `ticket` stores the job at `place`.
    pub(crate) fn put(&mut self, ticket: Ticket, place: JobPosition, job: Arc<Job>) {
        self.insert(ticket, job.id, Some((place, job)));
    }

    /// Records that the batch `ticket` stores a request id at `place`, as an alias of the job `holder`.
    pub(crate) fn put_alias(&mut self, ticket: Ticket, request: JobId, place: JobPosition, holder: JobId) {
        self.insert(ticket, request, Some((place, Arc::new(super::read_ids::of(holder, None)))));
    }

    /// Returns the job for which this id is an [alias](Unflushed::put_alias).
    pub(crate) fn alias_of(&self, id: &JobId) -> Option<JobId> {
        let (_, job) = self.map.get(id)?.at.as_ref()?;
        (job.id != *id).then_some(job.id)
    }

    /// Records that the batch `ticket` removes the job from the store.
    pub(crate) fn put_gone(&mut self, ticket: Ticket, id: JobId) {
        self.insert(ticket, id, None);
    }

    /// Records the jobs of a chunk that the batch `ticket` writes, starting at index `from`.
    ///
    /// A lookup finds such a job only if it is in the chunk's Bloom filter and has no
    /// [individual entry](Unflushed::own_entry). The caller must add the other jobs with [`Unflushed::put`].
    pub(crate) fn put_chunk(&mut self, ticket: Ticket, key: ChunkKey, from: usize, jobs: &[Arc<Job>]) {
        let ids = jobs.iter().map(|job| job.id).collect();
        self.together.push_back(UnflushedChunk { ticket, key, from, ids, jobs: jobs.to_vec() });
    }

    fn insert(&mut self, ticket: Ticket, id: JobId, at: Option<(JobPosition, Arc<Job>)>) {
        self.map.insert(id, UnflushedEntry { ticket, at });
        self.order.push_back((ticket, id));
    }

    /// Drops the stored position of a job that has returned to memory. An entry for an earlier, removed job
    /// with this id is kept, because a read may still return that job's record.
    pub(crate) fn recall(&mut self, id: &JobId) {
        let is_stored = |(place, _): &(JobPosition, Arc<Job>)| place.as_ended().is_none();
        if self.map.get(id).is_some_and(|entry| entry.at.as_ref().is_some_and(is_stored)) {
            self.map.remove(id);
        }
    }

    /// Returns the entry for this particular id. Jobs that were
    /// [added as a whole chunk](Unflushed::put_chunk) and have not moved since have no such entry.
    pub(crate) fn own_entry(&self, id: &JobId) -> Option<UnflushedState<'_>> {
        Some(match &self.map.get(id)?.at {
            Some((place, _)) if place.as_ended().is_some_and(|ended| ended.how == End::Deleted) => {
                UnflushedState::Deleted
            }
            Some((place, job)) => UnflushedState::At(*place, job),
            None => UnflushedState::Gone,
        })
    }

    /// Returns the current state of an id. For a job that is in memory again, this may be its previous
    /// position.
    pub(crate) fn get(&self, id: &JobId, near: &mut ChunkIdLookup<'_>) -> Option<UnflushedState<'_>> {
        let own_entry = self.own_entry(id);
        if own_entry.is_some() || self.together.is_empty() {
            return own_entry;
        }
        near.candidate_chunks(id).find_map(|key| self.find(key, id))
    }

    fn find(&self, key: ChunkKey, id: &JobId) -> Option<UnflushedState<'_>> {
        let together = self.chunk_with(key).filter(|together| together.key == key)?;
        let index = together.ids.iter().position(|one| one == id)?;
        Some(UnflushedState::At(key.place(together.from + index), &together.jobs[index]))
    }

    /// Whether the job at this position was added by [`Unflushed::put_chunk`].
    pub(crate) fn is_in_unflushed_chunk(&self, place: JobPosition) -> bool {
        let Some(wanted) = ChunkKey::beginning_at(place) else { return false };
        self.chunk_with(wanted).is_some_and(|together| {
            let first = together.key.first + together.from as u64;
            let end = first + together.jobs.len() as u64;
            together.key.row == wanted.row && (first..end).contains(&wanted.first)
        })
    }

    /// Returns the last chunk that begins at or before `key`. The chunks are sorted, because sequence numbers
    /// only grow.
    fn chunk_with(&self, key: ChunkKey) -> Option<&UnflushedChunk> {
        let behind = self.together.partition_point(|together| together.key.first <= key.first);
        self.together.get(behind.checked_sub(1)?)
    }

    /// Drops the entries whose batches are durable, since the store now shows them.
    pub(crate) fn drop_durable(&mut self, durable: Ticket) {
        while self.together.front().is_some_and(|together| together.ticket <= durable) {
            self.together.pop_front();
        }
        while let Some(&(ticket, id)) = self.order.front() {
            if ticket > durable {
                break;
            }
            self.order.pop_front();
            if self.map.get(&id).is_some_and(|latest| latest.ticket <= durable) {
                self.map.remove(&id);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.map.is_empty() && self.together.is_empty()
    }

    /// Returns the size in bytes of the `count` jobs that were tracked last.
    pub(crate) fn newest_bytes(&self, count: usize) -> usize {
        let jobs = self.order.iter().rev().take(count).filter_map(|(_, id)| self.map.get(id)?.at.as_ref());
        jobs.map(|(_, job)| job.weight()).sum()
    }
}

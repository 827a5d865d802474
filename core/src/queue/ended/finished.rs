//! Keeps the most recently finished jobs in memory for the API and the dashboard, and tracks the requests
//! that wait for a job to end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::history::end_time;
use crate::id::{JobId, RequestId};
use crate::job::{Job, JobState, Payload};
use crate::limits;
use crate::queue::effect::{Refusal, Ticket};
use crate::queue::id_map::{IdHash, IdMap};
use crate::queue::storage::read_ids;
use crate::store::keys::{ArchivePosition, End};
use crate::time::Timestamp;

/// The maximum size of the results that a queue keeps for late waits, in bytes. It suffices for about 40,000
/// small ones.
const RESULTS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum number of jobs without a result that a queue keeps for late waits.
const WITHOUT_RESULT_MAX: usize = 40_000;
/// The memory that is counted for each of those jobs, in bytes.
const WITHOUT_RESULT_BYTES: usize = 64;

/// The finished jobs in memory. Those that are also in the [archive](super::archive) are counted and listed
/// there.
#[derive(Debug)]
pub(crate) struct FinishedJobs {
    /// The newest jobs, which can be listed, read and retried.
    listed: Ring,
    /// Older jobs that have a result, without their payloads. They are kept because a burst of
    /// jobs can end before their producer has asked for the first result.
    results: Ring,
    /// The ids and kinds of the older jobs that have succeeded without a result. Clients would otherwise
    /// report the result as lost. There is no index, because every job would pay for it, and only late waits
    /// search the list.
    without_result: VecDeque<(JobId, Arc<str>)>,
    jobs_max: u32,
}

impl FinishedJobs {
    pub(crate) fn new(seed: u64, jobs_max: u32) -> FinishedJobs {
        let (listed, results) = (Ring::new(seed), Ring::new(seed));
        FinishedJobs { listed, results, without_result: VecDeque::new(), jobs_max }
    }

    pub(crate) fn push(&mut self, job: Arc<Job>) {
        if self.jobs_max > 0 {
            self.listed.push(Slot::new(job));
            self.trim();
        }
    }

    /// Adds a job that the batch `ticket` archives. It stays in memory until that batch is durable, whatever
    /// the limits, because no read finds it before.
    #[inline]
    pub(crate) fn push_archived(&mut self, job: Arc<Job>, at: ArchivePosition, ticket: Ticket) {
        self.listed.push(Slot { job, archived: Some(at), ticket });
        self.trim();
    }

    #[inline]
    pub(crate) fn set_durable(&mut self, durable: Ticket) {
        self.listed.durable = durable;
        self.trim();
    }

    /// Counts the jobs that have left the archive as being only in memory.
    pub(crate) fn unarchive(&mut self, has_left: impl Fn(ArchivePosition) -> bool) {
        for slot in self.listed.slots.iter_mut().flatten().filter(|slot| slot.archived.is_some_and(&has_left))
        {
            slot.archived = None;
            *self.listed.counts.entry(state_of(&slot.job)).or_default() += 1;
        }
    }

    /// Drops the oldest jobs that are only in memory, for as long as their retention has ended.
    pub(crate) fn drop_expired(&mut self, has_expired: impl Fn(&Job) -> bool) {
        let is_due = |slot: &Slot| slot.archived.is_none() && has_expired(&slot.job);
        for ring in [&mut self.listed, &mut self.results] {
            while ring.may_pop() && ring.slots.front().is_some_and(|slot| slot.as_ref().is_none_or(is_due)) {
                ring.pop();
            }
        }
    }

    pub(crate) fn set_max(&mut self, jobs_max: u32) {
        self.jobs_max = jobs_max;
        if !self.keeps_unlisted() {
            self.clear_unlisted();
        }
        self.trim();
    }

    pub(crate) fn get(&self, id: &JobId) -> Option<&Arc<Job>> {
        self.listed.get(id)
    }

    /// Removes a job, and returns it with its position in the archive.
    pub(crate) fn remove(&mut self, id: &JobId) -> Option<(Arc<Job>, Option<ArchivePosition>)> {
        self.listed.remove(id).map(|slot| (slot.job, slot.archived))
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = JobId> {
        self.listed.slots.iter().rev().flatten().map(|slot| slot.job.id)
    }

    /// Returns the listed jobs that are only in memory, newest first.
    pub(crate) fn unarchived(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.listed.slots.iter().rev().flatten().filter(|slot| slot.archived.is_none()).map(|slot| &slot.job)
    }

    pub(crate) fn counts(&self) -> &BTreeMap<JobState, u64> {
        &self.listed.counts
    }

    /// Returns what is left of a job that has succeeded and is no longer listed.
    pub(crate) fn unlisted(&self, id: &JobId) -> Option<Job> {
        let job = self.results.get(id).map(|job| Job::clone(job)).or_else(|| {
            let (_, kind) = self.without_result.iter().rfind(|(known, _)| known == id)?;
            Some(Job { kind: kind.to_string(), ..read_ids::of(*id, Some(End::Succeeded)) })
        })?;
        Some(Job { payload: Payload::note("the payload is no longer kept"), ..job })
    }

    pub(crate) fn unlisted_result(&self, id: &JobId) -> Option<Payload> {
        self.results.get(id)?.past.as_ref()?.result.clone()
    }

    /// Drops the result of a deleted job, or of an earlier job with the id of a job that ends now.
    pub(crate) fn forget_result(&mut self, id: &JobId) {
        if self.results.bytes > 0 {
            self.results.remove(id);
        }
    }

    pub(crate) fn clear_unlisted(&mut self) {
        self.trim_to(self.listed.bytes);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.listed.bytes + self.results.bytes + self.without_result.len() * WITHOUT_RESULT_BYTES
    }

    /// Drops the oldest jobs until at most `bytes` are left, beginning with those that have no result.
    pub(crate) fn trim_to(&mut self, bytes: usize) {
        let excess = self.bytes().saturating_sub(bytes).div_ceil(WITHOUT_RESULT_BYTES);
        self.without_result.drain(..excess.min(self.without_result.len()));
        self.without_result.shrink_to(bytes / WITHOUT_RESULT_BYTES * 2);
        self.results.trim(bytes.saturating_sub(self.listed.bytes));
        self.listed.trim(bytes);
    }

    /// A user who has lowered the limit wants less memory to be used.
    fn keeps_unlisted(&self) -> bool {
        self.jobs_max >= limits::FINISHED_JOBS_DEFAULT
    }

    fn trim(&mut self) {
        while (self.listed.slots.len() > self.jobs_max as usize
            || self.listed.bytes > limits::FINISHED_BYTES_MAX && self.listed.slots.len() > 1)
            && self.listed.may_pop()
        {
            if let Some(job) = self.listed.pop()
                && self.keeps_unlisted()
                && state_of(&job) == JobState::Succeeded
            {
                self.keep_unlisted(job);
            }
        }
    }

    /// Whether any listed job may have ended by this time.
    #[inline]
    pub(super) fn may_have_ended_by(&self, at: Timestamp) -> bool {
        self.listed
            .slots
            .front()
            .is_some_and(|slot| slot.as_ref().is_none_or(|it| end_time(&it.job, at) <= at))
    }

    /// Whether a listed job has ended by this time, and its end is durable.
    pub(super) fn has_ended_by(&self, id: &JobId, at: Timestamp) -> bool {
        self.listed
            .slot(id)
            .is_some_and(|slot| slot.ticket <= self.listed.durable && end_time(&slot.job, at) <= at)
    }

    fn keep_unlisted(&mut self, mut job: Arc<Job>) {
        if job.past.as_ref().is_some_and(|past| past.result.is_some()) {
            Arc::make_mut(&mut job).payload = Payload::default();
            self.results.push(Slot::new(job));
            return self.results.trim(RESULTS_BYTES_MAX);
        }
        if self.without_result.len() == WITHOUT_RESULT_MAX {
            self.without_result.pop_front();
        }
        let kind = match self.without_result.back() {
            Some((_, kind)) if **kind == job.kind => Arc::clone(kind),
            _ => job.kind.as_str().into(),
        };
        self.without_result.push_back((job.id, kind));
    }
}

#[derive(Debug)]
struct Slot {
    job: Arc<Job>,
    archived: Option<ArchivePosition>,
    /// The batch that must be durable before the job is dropped.
    ticket: Ticket,
}

impl Slot {
    fn new(job: Arc<Job>) -> Slot {
        Slot { job, archived: None, ticket: 0 }
    }
}

/// Jobs in the order in which they have ended, with an index by id.
#[derive(Debug)]
struct Ring {
    /// The slot of a removed job is empty.
    slots: VecDeque<Option<Slot>>,
    /// The number of slots that were ever dropped from the front. Subtract it from a value in `index` to get
    /// a position in `slots`.
    first: u64,
    index: IdMap<u64>,
    bytes: usize,
    /// The numbers of the jobs that are not archived.
    counts: BTreeMap<JobState, u64>,
    durable: Ticket,
}

impl Ring {
    fn new(seed: u64) -> Ring {
        let index = IdMap::with_hasher(IdHash::new(seed));
        Ring { slots: VecDeque::new(), first: 0, index, bytes: 0, counts: BTreeMap::new(), durable: 0 }
    }

    fn push(&mut self, slot: Slot) {
        if slot.archived.is_none() {
            *self.counts.entry(state_of(&slot.job)).or_default() += 1;
        }
        self.bytes += slot.job.weight();
        self.index.insert(slot.job.id, self.first + self.slots.len() as u64);
        self.slots.push_back(Some(slot));
    }

    fn get(&self, id: &JobId) -> Option<&Arc<Job>> {
        self.slot(id).map(|slot| &slot.job)
    }

    #[inline]
    fn slot(&self, id: &JobId) -> Option<&Slot> {
        let slot = self.index.get(id)?.checked_sub(self.first)?;
        self.slots.get(usize::try_from(slot).ok()?)?.as_ref()
    }

    fn remove(&mut self, id: &JobId) -> Option<Slot> {
        let slot = self.index.remove(id)?.checked_sub(self.first)?;
        let slot = self.slots.get_mut(usize::try_from(slot).ok()?)?.take()?;
        self.uncount(&slot);
        Some(slot)
    }

    fn may_pop(&self) -> bool {
        self.slots.front().is_some_and(|slot| slot.as_ref().is_none_or(|slot| slot.ticket <= self.durable))
    }

    /// Drops the oldest slot, and returns its job if it has one.
    fn pop(&mut self) -> Option<Arc<Job>> {
        let slot = self.slots.pop_front()?;
        let number = self.first;
        self.first += 1;
        let slot = slot?;
        self.uncount(&slot);
        let job = slot.job;
        // A newer job with the same id may have finished since. Keep its index entry.
        if let Some(newer) = self.index.remove(&job.id).filter(|indexed| *indexed != number) {
            self.index.insert(job.id, newer);
        }
        Some(job)
    }

    /// Drops the oldest jobs until at most `bytes` are left, and the empty slots before the others.
    fn trim(&mut self, bytes: usize) {
        while self.may_pop() && self.slots.front().is_some_and(|slot| slot.is_none() || self.bytes > bytes) {
            self.pop();
        }
    }

    fn uncount(&mut self, slot: &Slot) {
        self.bytes = self.bytes.saturating_sub(slot.job.weight());
        if slot.archived.is_none()
            && let Some(count) = self.counts.get_mut(&state_of(&slot.job))
        {
            *count = count.saturating_sub(1);
        }
    }
}

/// Returns the final state of a finished job.
pub(crate) fn state_of(job: &Job) -> JobState {
    job.past.as_ref().and_then(|past| past.ended).map_or(JobState::Succeeded, |(state, _)| state)
}

/// The requests that wait for a job to end.
#[derive(Debug, Default)]
pub(crate) struct ResultWaiters {
    by_job: BTreeMap<JobId, Vec<RequestId>>,
    count: usize,
}

impl ResultWaiters {
    /// Registers a waiting request, unless the limit for the job or for the queue is reached.
    pub(crate) fn add(&mut self, id: JobId, request: RequestId) -> Result<(), Refusal> {
        if self.count >= limits::WATCHERS_PER_QUEUE_MAX {
            return Err(Refusal::TooManyWatchers(limits::WATCHERS_PER_QUEUE_MAX));
        }
        let requests = self.by_job.entry(id).or_default();
        if requests.len() >= limits::WATCHERS_PER_JOB_MAX {
            return Err(Refusal::TooManyWatchersOfJob(id, limits::WATCHERS_PER_JOB_MAX));
        }
        requests.push(request);
        self.count += 1;
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: &JobId, request: RequestId) {
        if let Some(requests) = self.by_job.get_mut(id) {
            let before = requests.len();
            requests.retain(|r| *r != request);
            self.count -= before - requests.len();
            if requests.is_empty() {
                self.by_job.remove(id);
            }
        }
    }

    pub(crate) fn take(&mut self, id: &JobId) -> Vec<RequestId> {
        if self.count == 0 {
            return Vec::new();
        }
        let requests = self.by_job.remove(id).unwrap_or_default();
        self.count -= requests.len();
        requests
    }
}

//! Keeps the most recently finished jobs in memory for the API and the dashboard, and tracks the requests
//! that wait for a job to end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::id_map::{IdHash, IdMap};
use super::machine::Queue;
use super::read_ids;
use crate::id::{JobId, RequestId};
use crate::job::{Job, JobState, Payload};
use crate::limits;
use crate::requests::JobView;
use crate::store::keys::End;

/// The maximum size of the results that a queue keeps for late waits, in bytes. It suffices for about 40,000
/// small ones.
const RESULTS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The finished jobs that are only in memory.
#[derive(Debug)]
pub(super) struct FinishedJobs {
    /// The newest jobs, which can be listed, read and retried.
    listed: Ring,
    /// Older jobs that have succeeded, without their payloads. They only answer waits, because a burst of
    /// jobs can end before their producer has asked for the first result.
    results: Ring,
    jobs_max: u32,
    /// Whether a client has waited for a job of the queue. Until then, jobs without a result only fill
    /// `results` once, because replacing its jobs would slow down the busiest queues for nothing.
    pub(super) is_awaited: bool,
    has_dropped_results: bool,
}

impl Queue {
    /// Returns the size of the finished jobs in memory, in bytes.
    #[must_use]
    pub fn finished_bytes(&self) -> usize {
        self.ended.finished.listed.bytes + self.ended.finished.results.bytes
    }

    /// Returns the state of a job of which only the result is kept. The store may not show its end yet.
    #[must_use]
    pub fn view_of_unlisted(&self, id: &JobId) -> Option<JobView> {
        let placeholder = || self.show(&read_ids::of(*id, Some(End::Succeeded)), JobState::Succeeded);
        self.ended.finished.has_result(id).then(placeholder)
    }

    /// Drops the oldest finished jobs from memory until at most `bytes` are left. Their ids are still checked
    /// for duplicates.
    pub fn trim_finished(&mut self, bytes: usize) {
        let FinishedJobs { listed, results, has_dropped_results, .. } = &mut self.ended.finished;
        *has_dropped_results |= listed.bytes + results.bytes > bytes;
        results.trim(bytes.saturating_sub(listed.bytes));
        listed.trim(bytes);
    }
}

impl FinishedJobs {
    pub(super) fn new(seed: u64, jobs_max: u32) -> FinishedJobs {
        FinishedJobs {
            listed: Ring::new(seed),
            results: Ring::new(seed),
            jobs_max,
            is_awaited: false,
            has_dropped_results: false,
        }
    }

    pub(super) fn push(&mut self, job: Arc<Job>) {
        if self.jobs_max > 0 {
            self.listed.push(job);
            self.trim();
        }
    }

    pub(super) fn set_max(&mut self, jobs_max: u32) {
        self.jobs_max = jobs_max;
        if !self.keeps_results() {
            self.clear_results();
        }
        self.trim();
    }

    pub(super) fn get(&self, id: &JobId) -> Option<&Arc<Job>> {
        self.listed.get(id)
    }

    pub(super) fn remove(&mut self, id: &JobId) -> Option<Arc<Job>> {
        self.listed.remove(id)
    }

    /// Returns the finished jobs, newest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.listed.slots.iter().rev().flatten()
    }

    pub(super) fn counts(&self) -> &BTreeMap<JobState, u64> {
        &self.listed.counts
    }

    pub(super) fn has_result(&self, id: &JobId) -> bool {
        self.results.get(id).is_some()
    }

    /// Returns a job that has succeeded and is no longer listed, with a note in place of its payload. The
    /// note is not stored, because most results are never read.
    pub(super) fn result(&self, id: &JobId) -> Option<Arc<Job>> {
        let job = Job::clone(self.results.get(id)?);
        Some(Arc::new(Job { payload: Payload::note("the payload is no longer kept"), ..job }))
    }

    /// Drops the result of an earlier job with the id of a job that ends now.
    pub(super) fn forget_result(&mut self, id: &JobId) {
        if self.results.bytes > 0 {
            self.results.remove(id);
        }
    }

    pub(super) fn clear_results(&mut self) {
        self.results.trim(0);
    }

    /// A user who has lowered the limit wants less memory to be used.
    fn keeps_results(&self) -> bool {
        self.jobs_max >= limits::FINISHED_JOBS_DEFAULT
    }

    fn trim(&mut self) {
        while self.listed.slots.len() > self.jobs_max as usize
            || self.listed.bytes > limits::FINISHED_BYTES_MAX && self.listed.slots.len() > 1
        {
            let Some(mut job) = self.listed.pop() else { continue };
            let is_wanted = self.is_awaited
                || !self.has_dropped_results
                || job.past.as_ref().is_some_and(|past| past.result.is_some());
            if is_wanted && self.keeps_results() && state_of(&job) == JobState::Succeeded {
                Arc::make_mut(&mut job).payload = Payload::default();
                self.results.push(job);
                self.has_dropped_results |= self.results.bytes > RESULTS_BYTES_MAX;
                self.results.trim(RESULTS_BYTES_MAX);
            }
        }
    }
}

/// Jobs in the order in which they have ended, with an index by id.
#[derive(Debug)]
struct Ring {
    /// The slot of a removed job is empty.
    slots: VecDeque<Option<Arc<Job>>>,
    /// The number of slots that were ever dropped from the front. Subtract it from a value in `index` to get
    /// a position in `slots`.
    first: u64,
    index: IdMap<u64>,
    bytes: usize,
    counts: BTreeMap<JobState, u64>,
}

impl Ring {
    fn new(seed: u64) -> Ring {
        let index = IdMap::with_hasher(IdHash::new(seed));
        Ring { slots: VecDeque::new(), first: 0, index, bytes: 0, counts: BTreeMap::new() }
    }

    fn push(&mut self, job: Arc<Job>) {
        *self.counts.entry(state_of(&job)).or_default() += 1;
        self.bytes += job.weight();
        self.index.insert(job.id, self.first + self.slots.len() as u64);
        self.slots.push_back(Some(job));
    }

    fn get(&self, id: &JobId) -> Option<&Arc<Job>> {
        let slot = self.index.get(id)?.checked_sub(self.first)?;
        self.slots.get(usize::try_from(slot).ok()?)?.as_ref()
    }

    fn remove(&mut self, id: &JobId) -> Option<Arc<Job>> {
        let slot = self.index.remove(id)?.checked_sub(self.first)?;
        let job = self.slots.get_mut(usize::try_from(slot).ok()?)?.take()?;
        self.uncount(&job);
        Some(job)
    }

    /// Drops the oldest slot, and returns its job if it has one.
    fn pop(&mut self) -> Option<Arc<Job>> {
        let slot = self.slots.pop_front()?;
        let number = self.first;
        self.first += 1;
        let job = slot?;
        // A newer job with the same id may have finished since. Keep its index entry.
        if self.index.get(&job.id) == Some(&number) {
            self.index.remove(&job.id);
        }
        self.uncount(&job);
        Some(job)
    }

    /// Drops the oldest jobs until at most `bytes` are left, and the empty slots before the others.
    fn trim(&mut self, bytes: usize) {
        while self.slots.front().is_some_and(|slot| slot.is_none() || self.bytes > bytes) {
            self.pop();
        }
    }

    fn uncount(&mut self, job: &Job) {
        self.bytes = self.bytes.saturating_sub(job.weight());
        if let Some(count) = self.counts.get_mut(&state_of(job)) {
            *count = count.saturating_sub(1);
        }
    }
}

/// Returns the final state of a finished job.
pub(super) fn state_of(job: &Job) -> JobState {
    job.past.as_ref().and_then(|past| past.ended).map_or(JobState::Succeeded, |(state, _)| state)
}

/// The requests that wait for a job to end.
#[derive(Debug, Default)]
pub(super) struct ResultWaiters {
    by_job: BTreeMap<JobId, Vec<RequestId>>,
    count: usize,
}

impl ResultWaiters {
    /// Registers a waiting request. Returns `false` if the limit for the job or for the queue is reached.
    pub(super) fn add(&mut self, id: JobId, request: RequestId) -> bool {
        if self.count >= limits::WATCHERS_PER_QUEUE_MAX {
            return false;
        }
        let requests = self.by_job.entry(id).or_default();
        if requests.len() >= limits::WATCHERS_PER_JOB_MAX {
            return false;
        }
        requests.push(request);
        self.count += 1;
        true
    }

    pub(super) fn remove(&mut self, id: &JobId, request: RequestId) {
        if let Some(requests) = self.by_job.get_mut(id) {
            let before = requests.len();
            requests.retain(|r| *r != request);
            self.count -= before - requests.len();
            if requests.is_empty() {
                self.by_job.remove(id);
            }
        }
    }

    pub(super) fn take(&mut self, id: &JobId) -> Vec<RequestId> {
        if self.count == 0 {
            return Vec::new();
        }
        let requests = self.by_job.remove(id).unwrap_or_default();
        self.count -= requests.len();
        requests
    }
}

//! Keeps the most recently finished jobs in memory for the API and the dashboard, and tracks the requests
//! that wait for a job to end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::id_map::{IdHash, IdMap};
use super::machine::Queue;
use crate::id::{JobId, RequestId};
use crate::job::{Job, JobState};
use crate::limits;

/// With this many waits for its jobs, a queue keeps more results. Clients then share requests between waits,
/// and a job that ends between two such requests has no registered wait.
const MANY_WAITS: usize = 128;
/// The maximum number of further jobs that are kept for that reason. The limits in bytes still apply.
const EXTRA_JOBS_MAX: usize = 50_000;

/// A ring buffer of finished jobs, bounded in number and in bytes.
#[derive(Debug)]
pub(super) struct FinishedJobs {
    ring: VecDeque<Option<Arc<Job>>>,
    /// The number of slots that were ever dropped from the front of `ring`. Subtract it from a value in
    /// `index` to get a position in `ring`.
    first: u64,
    index: IdMap<u64>,
    bytes: usize,
    jobs_max: u32,
    /// The number of jobs that are kept beyond `jobs_max`. Each finished job lowers it.
    extra: usize,
    pub(super) counts: BTreeMap<JobState, u64>,
}

impl Queue {
    /// Returns the size of the finished jobs in memory, in bytes.
    #[must_use]
    pub fn finished_bytes(&self) -> usize {
        self.ended.finished.bytes
    }

    /// Drops the oldest finished jobs from memory until at most `bytes` are left. Their ids are still checked
    /// for duplicates.
    pub fn trim_finished(&mut self, bytes: usize) {
        self.ended.finished.evict_while(|ring| ring.bytes > bytes);
    }
}

impl FinishedJobs {
    pub(super) fn new(seed: u64, jobs_max: u32) -> FinishedJobs {
        FinishedJobs {
            ring: VecDeque::new(),
            first: 0,
            index: IdMap::with_hasher(IdHash::new(seed)),
            bytes: 0,
            jobs_max,
            extra: 0,
            counts: BTreeMap::new(),
        }
    }

    pub(super) fn push(&mut self, job: Arc<Job>) {
        if self.jobs_max == 0 {
            return;
        }
        *self.counts.entry(state_of(&job)).or_default() += 1;
        self.bytes += job.weight();
        self.index.insert(job.id, self.first + self.ring.len() as u64);
        self.ring.push_back(Some(job));
        self.extra = self.extra.saturating_sub(1);
        self.trim();
    }

    /// Keeps more jobs for a while if many requests wait, unless a user has lowered the limit.
    pub(super) fn make_room_for(&mut self, waiters: &ResultWaiters) {
        if waiters.count >= MANY_WAITS && self.jobs_max >= limits::FINISHED_JOBS_DEFAULT {
            self.extra = EXTRA_JOBS_MAX;
        }
    }

    pub(super) fn set_max(&mut self, jobs_max: u32) {
        (self.jobs_max, self.extra) = (jobs_max, 0);
        self.trim();
    }

    pub(super) fn get(&self, id: &JobId) -> Option<&Arc<Job>> {
        let slot = self.index.get(id)?.checked_sub(self.first)?;
        self.ring.get(usize::try_from(slot).ok()?)?.as_ref()
    }

    pub(super) fn remove(&mut self, id: &JobId) -> Option<Arc<Job>> {
        let slot = self.index.remove(id)?.checked_sub(self.first)?;
        let job = self.ring.get_mut(usize::try_from(slot).ok()?)?.take()?;
        self.uncount(&job);
        Some(job)
    }

    /// Returns the finished jobs, newest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.ring.iter().rev().flatten()
    }

    fn trim(&mut self) {
        self.evict_while(|ring| {
            ring.ring.len() > ring.jobs_max as usize + ring.extra
                || ring.bytes > limits::FINISHED_BYTES_MAX && ring.ring.len() > 1
        });
    }

    /// Drops the oldest jobs while `over` returns `true`.
    fn evict_while(&mut self, over: impl Fn(&FinishedJobs) -> bool) {
        while over(self) {
            let Some(slot) = self.ring.pop_front() else { break };
            let number = self.first;
            self.first += 1;
            if let Some(job) = slot {
                // A newer job with the same id may have finished since. Keep its index entry.
                if self.index.get(&job.id) == Some(&number) {
                    self.index.remove(&job.id);
                }
                self.uncount(&job);
            }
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

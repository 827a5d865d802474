//! Collects the result of a scan: the number of matching jobs, the newest of them, and their failures.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use windlass_core::failure::Cause;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobState;
use windlass_core::requests::{FailureId, FailureView, JobView, ScanProgress, StateCounts};
use windlass_core::time::Timestamp;

/// The number of jobs on a page.
pub(super) const PAGE_JOBS: usize = 50;
/// The maximum number of failures that a scan lists.
const FAILURES_MAX: usize = 1_000;
/// The maximum number of further failures whose jobs are counted, so that a large one can still enter the
/// list.
const UNLISTED_FAILURES_MAX: usize = 100_000;
/// The number of jobs that are listed for one failure.
const JOBS_PER_FAILURE: usize = 10;

/// Identifies a job, and orders jobs by their last activity. A scan keeps these rather than the jobs, whose
/// payloads may be large and whose states change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobRef {
    pub(crate) at: Timestamp,
    pub(super) id: JobId,
    pub(super) queue: QueueName,
}

impl JobRef {
    fn of(job: &JobView) -> JobRef {
        JobRef { at: job.active_at(), id: job.id, queue: job.queue.clone() }
    }

    pub(super) fn to_cursor(&self) -> String {
        format!("{}.{}.{}", self.at.0, self.id, self.queue.to_word())
    }

    pub(super) fn from_cursor(text: &str) -> Option<JobRef> {
        let (at, rest) = text.split_once('.')?;
        let (id, queue) = rest.split_once('.')?;
        Some(JobRef {
            at: Timestamp(at.parse().ok()?),
            id: id.parse().ok()?,
            queue: QueueName::from_word(queue)?,
        })
    }
}

/// The `MAX` jobs with the most recent activity.
#[derive(Debug, Clone, Default)]
pub(crate) struct Newest<const MAX: usize>(BTreeSet<JobRef>);

impl<const MAX: usize> Newest<MAX> {
    /// Whether a job that was last active at `at` is too old for the list.
    pub(super) fn excludes(&self, at: Timestamp) -> bool {
        self.0.len() == MAX && self.0.first().is_some_and(|oldest| at < oldest.at)
    }

    fn offer(&mut self, job: JobRef) {
        self.0.insert(job);
        if self.0.len() > MAX {
            self.0.pop_first();
        }
    }

    /// Returns the jobs, newest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &JobRef> {
        self.0.iter().rev()
    }
}

/// The dead and retrying jobs of one failure.
#[derive(Debug, Clone, Default)]
pub(crate) struct FailedJobs {
    pub(crate) dead: u64,
    pub(crate) retrying: u64,
    pub(crate) queues: BTreeSet<QueueName>,
    newest_dead: Newest<JOBS_PER_FAILURE>,
    newest_retrying: Newest<JOBS_PER_FAILURE>,
}

impl FailedJobs {
    /// Returns the jobs to list. The dead ones come first, because only they need an operator.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &JobRef> {
        self.newest_dead.iter().chain(self.newest_retrying.iter()).take(JOBS_PER_FAILURE)
    }

    pub(crate) fn last_at(&self) -> Timestamp {
        self.newest_dead.iter().chain(self.newest_retrying.iter()).map(|job| job.at).max().unwrap_or_default()
    }
}

/// What a scan has found so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tally {
    pub(crate) progress: ScanProgress,
    pub(super) counts: StateCounts,
    /// One job more than a page, which shows whether there is a next page.
    pub(super) newest: Newest<{ PAGE_JOBS + 1 }>,
    pub(crate) failures: BTreeMap<Cause, FailedJobs>,
    /// The dead and retrying jobs of the failures that did not fit into `failures`. It is large, so copies of
    /// a tally share it.
    pub(super) unlisted: Arc<HashMap<FailureId, [u64; 2]>>,
    /// The number of jobs whose failures did not fit into `failures`.
    pub(crate) unlisted_jobs: u64,
}

impl Tally {
    /// Lists a job if it is one of the newest that are older than `before`.
    pub(super) fn list(&mut self, job: &JobView, before: Option<&JobRef>) {
        if !self.newest.excludes(job.active_at()) {
            let job = JobRef::of(job);
            if before.is_none_or(|before| job < *before) {
                self.newest.offer(job);
            }
        }
    }

    /// Counts a job of a failure that is not listed. If that failure has outgrown the smallest listed one,
    /// removes that one instead, and returns the counts without this job.
    fn make_room(&mut self, id: FailureId, state: JobState) -> Option<[u64; 2]> {
        let unlisted = Arc::make_mut(&mut self.unlisted);
        let before: u64 = unlisted.get(&id).map_or(0, |counts| counts.iter().sum());
        // Searching for the smallest failure is slow, so it is done only when the count has doubled.
        let search = || self.failures.iter().min_by_key(|(_, jobs)| jobs.dead + jobs.retrying);
        let smallest = (before > 1 && before.is_power_of_two()).then(search).flatten();
        if let Some((cause, jobs)) = smallest.filter(|(_, jobs)| jobs.dead + jobs.retrying < before) {
            let cause = cause.clone();
            unlisted.insert(cause.id(), [jobs.dead, jobs.retrying]);
            self.unlisted_jobs -= before - jobs.dead - jobs.retrying;
            self.failures.remove(&cause);
            return unlisted.remove(&id);
        }
        if before > 0 || unlisted.len() < UNLISTED_FAILURES_MAX {
            unlisted.entry(id).or_default()[usize::from(state != JobState::Dead)] += 1;
        }
        self.unlisted_jobs += 1;
        None
    }

    /// Returns the numbers of dead and retrying jobs of a failure that is not listed.
    pub(crate) fn unlisted_counts(&self, id: FailureId) -> Option<[u64; 2]> {
        self.unlisted.get(&id).copied()
    }

    /// Counts a dead or retrying job under the cause of its last error.
    pub(super) fn count_failure(&mut self, job: &JobView) {
        let Some(cause) = Cause::of(job) else { return };
        if self.failures.len() >= FAILURES_MAX && !self.failures.contains_key(&cause) {
            let Some([dead, retrying]) = self.make_room(cause.id(), job.state) else { return };
            self.failures.insert(cause.clone(), FailedJobs { dead, retrying, ..FailedJobs::default() });
        }
        let jobs = self.failures.entry(cause).or_default();
        let (count, newest) = match job.state {
            JobState::Dead => (&mut jobs.dead, &mut jobs.newest_dead),
            _ => (&mut jobs.retrying, &mut jobs.newest_retrying),
        };
        *count += 1;
        newest.offer(JobRef::of(job));
        if jobs.queues.len() < FailureView::QUEUES_MAX && !jobs.queues.contains(&job.queue) {
            jobs.queues.insert(job.queue.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cursor_round_trips_and_other_text_never_panics(at: u64, id: [u8; 16], queue in "[a-z./é ]{1,9}", text in ".*") {
            let job = JobRef { at: Timestamp(at), id: JobId(id), queue: QueueName::new(&format!("q{queue}")).unwrap() };
            prop_assert_eq!(JobRef::from_cursor(&job.to_cursor()), Some(job));
            prop_assert_eq!(JobRef::from_cursor(&format!("x{text}")), None);
        }
    }
}

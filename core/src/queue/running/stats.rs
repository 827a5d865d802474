//! Counts the attempts of a queue by kind and by cause of failure, until the server takes the counts.

use std::collections::BTreeMap;

use crate::failure::Cause;
use crate::id::JobId;
use crate::job::{AttemptOutcome, AttemptRecord, Job};
use crate::queue::machine::Queue;
use crate::requests::schedules::HEADER_SCHEDULE;
use crate::series::{CAUSES_MAX, KINDS_MAX, KindStats, OTHER, QueueStats};
use crate::time::Timestamp;

/// The attempts that have ended since the counts were last taken.
#[derive(Debug, Default)]
pub(crate) struct AttemptStats {
    /// A list is searched faster than a map, because most queues have very few kinds.
    kinds: Vec<(String, KindStats)>,
    /// The number of failed attempts of each cause, and its last job.
    causes: BTreeMap<Cause, (u64, JobId)>,
}

impl AttemptStats {
    /// Counts an attempt that is not in the job's history yet.
    pub(crate) fn record(&mut self, job: &Job, attempt: &AttemptRecord) {
        // A job whose worker was lost keeps its `run_at`, but has only waited since that attempt ended.
        let previous = job.past.as_ref().and_then(|past| past.history.last());
        let ready_at = job.run_at.max(previous.map_or(job.enqueued_at, |previous| previous.ended_at));
        let (wait_ms, run_ms) =
            (attempt.started_at.since_ms(ready_at), attempt.ended_at.since_ms(attempt.started_at));
        match self.kinds.iter_mut().find(|(kind, _)| *kind == job.kind) {
            Some((_, stats)) => stats.record(attempt.outcome, wait_ms, run_ms),
            None => self.add_kind(&job.kind).record(attempt.outcome, wait_ms, run_ms),
        }
        if matches!(attempt.outcome, AttemptOutcome::Failed | AttemptOutcome::Lost) {
            self.record_cause(job, &attempt.error);
        }
    }

    #[cold]
    fn add_kind(&mut self, kind: &str) -> &mut KindStats {
        let index = self.kinds.len().min(KINDS_MAX);
        if index == self.kinds.len() {
            self.kinds.push((if index < KINDS_MAX { kind } else { OTHER }.to_owned(), KindStats::default()));
        }
        &mut self.kinds[index].1
    }

    #[cold]
    fn record_cause(&mut self, job: &Job, error: &str) {
        let cause = Cause::new(&job.kind, error).in_schedule(job.meta().header(HEADER_SCHEDULE));
        if self.causes.len() < CAUSES_MAX || self.causes.contains_key(&cause) {
            let (attempts, last) = self.causes.entry(cause).or_insert((0, job.id));
            (*attempts, *last) = (*attempts + 1, job.id);
        }
    }
}

impl Queue {
    /// Returns the attempts that have ended since the last call, and frees their memory.
    pub fn take_stats(&mut self) -> QueueStats {
        let AttemptStats { kinds, causes } = std::mem::take(&mut self.stats);
        let mut stats = QueueStats::default();
        for (cause, (attempts, last)) in causes {
            stats.last_jobs.0.insert(cause.id(), last);
            stats.causes.insert(cause.without_text(), attempts);
        }
        kinds.into_iter().for_each(|(kind, more)| stats.kinds.entry(kind).or_default().add(&more));
        stats
    }

    /// Returns when the longest-waiting job became ready, or `None` if no ready job is in memory.
    pub fn waiting_since(&self) -> Option<Timestamp> {
        self.ready_since()
    }
}

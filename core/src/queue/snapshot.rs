//! Builds the read-only views of a queue and its jobs that the dashboard, API, metrics and tests use.

use super::admin::state_of_stored;
use super::command::Stored;
use super::ended::finished::state_of;
use super::machine::{JobSlot, Queue};
use super::running::leases::Lease;
use super::storage::unflushed::UnflushedState;
use crate::id::{JobId, WorkerId};
use crate::job::{Job, JobState};
use crate::requests::{AttemptView, JobView, QueueView, WorkerJob, show};
use crate::store::keys::GroupNo;
use crate::time::{Now, Timestamp};
use crate::wire::Token;

impl Queue {
    /// Returns the counts and settings of the queue. The caller fills in the rates and the number of workers.
    pub fn snapshot(&self, now: Now) -> QueueView {
        let mut counts = self.ended.counts();
        let ordered_retries = self.ready.groups().retrying_heads(None).count() as u64;
        counts.insert(JobState::Ready, self.ready.count() - ordered_retries);
        counts.insert(JobState::Running, self.leases.count() as u64);
        counts.insert(JobState::Retrying, self.timers.retrying() + ordered_retries);
        counts.insert(JobState::Scheduled, self.timers.count().saturating_sub(self.timers.retrying()));
        QueueView {
            name: self.name.clone(),
            paused: self.record.paused_at.is_some(),
            paused_at: self.record.paused_at,
            counts,
            oldest_wait_ms: self.ready_since().map_or(0, |oldest| now.wall.since_ms(oldest)),
            enqueued_total: self.totals.enqueued,
            succeeded_total: self.totals.succeeded,
            failed_total: self.totals.failed,
            dead_total: self.totals.dead,
            enqueue_rate: 0.0,
            done_rate: 0.0,
            workers: 0,
            finished_max: self.record.finished_max,
        }
    }

    /// Whether any job has steps or signals.
    pub fn has_steps(&self) -> bool {
        self.steps.sizes.bytes() > 0
    }

    /// Whether this lease is still active. A lease can end while its delivery waits for a commit, and the job
    /// must then not be delivered.
    pub fn is_leased(&self, id: &JobId, token: Token) -> bool {
        self.lease_of(id).is_some_and(|lease| lease.token == token)
    }

    /// Returns the view of a job that is in memory. For other jobs, see [`Queue::may_store`].
    pub fn view(&self, id: &JobId) -> Option<JobView> {
        match self.lease_of(id) {
            Some(lease) => Some(self.running_view(lease)),
            None => self.in_memory(id).map(|(job, state)| self.show(job, state)),
        }
    }

    /// Returns a job that is in memory, and its state.
    pub(super) fn in_memory(&self, id: &JobId) -> Option<(&Job, JobState)> {
        let stored = |place, job| (job, state_of_stored(place, job));
        match self.slots.get(id) {
            Some(JobSlot::Running(no)) => Some((&*self.leases.get(*no).job, JobState::Running)),
            Some(JobSlot::Ready(place, priority)) => {
                self.ready.get(*place, *priority).map(|entry| (&*entry.job, JobState::Ready))
            }
            Some(JobSlot::Timer(place)) => self.timers.get(*place).map(|entry| stored(*place, &entry.job)),
            None => match self.unflushed_state(id) {
                Some(UnflushedState::At(place, job)) => Some(stored(place, job)),
                _ => self.ended.find(id).map(|job| (&**job, state_of(job))),
            },
        }
    }

    /// Returns the view of a job that was read from the store. Newer state in memory takes precedence.
    /// Returns `None` if the job has since been removed.
    pub fn view_of(&self, stored: &Stored) -> Option<JobView> {
        let id = &stored.job.id;
        if let Some(at) = stored.place.as_archived() {
            return self.ended.archive.has(at).then(|| self.show(&stored.job, state_of(&stored.job)));
        }
        if self.slots.contains_key(id) {
            return self.view(id);
        }
        match self.unflushed_state(id) {
            Some(UnflushedState::Gone | UnflushedState::Deleted) => None,
            Some(UnflushedState::At(place, job)) => Some(self.show(job, state_of_stored(place, job))),
            None if self.chunks.is_deleted(stored.place, stored.in_chunk) => None,
            None => Some(self.show(&stored.job, state_of_stored(stored.place, &stored.job))),
        }
    }

    /// Views of the running jobs, by worker and id.
    pub fn running(&self) -> impl Iterator<Item = JobView> {
        self.leases.iter().map(|(_, lease)| self.running_view(lease))
    }

    /// Returns views of up to `limit` running jobs after the cursor `after`, longest running first.
    pub fn longest_running(&self, after: Option<(Timestamp, JobId)>, limit: usize) -> Vec<JobView> {
        let place = |lease: &Lease| (lease.started_at, lease.job.id);
        let mut leases: Vec<_> = self.leases.iter().map(|(no, lease)| (place(lease), no)).collect();
        leases.retain(|(place, _)| after.is_none_or(|after| *place > after));
        // There may be a hundred thousand leases, so sort and copy only the requested page.
        if limit < leases.len() {
            leases.select_nth_unstable(limit);
            leases.truncate(limit);
        }
        leases.sort_unstable();
        leases.into_iter().map(|(_, no)| self.running_view(self.leases.get(no))).collect()
    }

    /// Returns views of up to `limit` jobs that wait for their retry at the head of an ordered group. Each
    /// has a cursor to pass as `after`.
    pub fn ordered_retries(
        &self,
        after: Option<(Timestamp, GroupNo)>,
        limit: usize,
    ) -> Vec<((Timestamp, GroupNo), JobView)> {
        let heads = self.ready.groups().retrying_heads(after).take(limit);
        heads.map(|(position, job)| (position, self.show(job, JobState::Retrying))).collect()
    }

    /// The jobs that a worker runs.
    pub fn running_of(&self, worker: &WorkerId) -> Vec<WorkerJob> {
        let held = self.leases.held_by(worker);
        held.into_iter()
            .map(|(_, lease)| WorkerJob {
                queue: self.name.clone(),
                id: lease.job.id,
                kind: lease.job.kind.clone(),
                attempt: lease.attempt,
                started_at: lease.started_at,
            })
            .collect()
    }

    /// Whether jobs are being loaded from the store, or are about to be, so that a fetch which has just found
    /// no job may soon find one.
    pub fn is_reading_jobs(&self, now: Now) -> bool {
        if self.record.paused_at.is_some()
            || self.deliverable() != super::admission::shortage::Deliverable::All
            || self.limiter.room(now.mono, self.leases.count()) == 0
        {
            return false;
        }
        // Grouped jobs may stay on disk for a long time because of their limits, kinds or labels. All other
        // jobs are loaded in order.
        let grouped = self.ready.groups().stored();
        self.ready.cold() > grouped
            || grouped > 0 && self.loads.any_in_flight()
            || self.timers.has_unloaded_due(now.wall)
    }

    /// Whether the queue is waiting for records that it has requested from the store.
    pub fn is_loading(&self) -> bool {
        self.loads.any_in_flight()
    }

    pub(super) fn running_view(&self, lease: &Lease) -> JobView {
        let mut view = self.show(&lease.job, JobState::Running);
        view.attempt = lease.attempt;
        view.progress = lease.reported.as_ref().and_then(|reported| reported.progress.clone());
        view.cancel_requested = lease.cancel;
        if lease.must_compensate() {
            "it was cancelled, and compensates after its current step".clone_into(&mut view.reason);
        }
        view.attempts.push(AttemptView {
            attempt: lease.attempt,
            worker: lease.worker,
            worker_name: String::new(),
            started_at: lease.started_at,
            ended_at: None,
            outcome: None,
            error: String::new(),
            token: Some(lease.token),
        });
        view
    }

    /// Returns the number of ready jobs, in memory and in the store.
    pub fn ready_count(&self) -> u64 {
        self.ready.count()
    }

    /// Returns the view of a job of this queue that is in `state`.
    pub fn show(&self, job: &Job, state: JobState) -> JobView {
        // The first job of an ordered group keeps its ready position while it waits for a retry.
        let is_retrying = state == JobState::Ready && self.ready.groups().is_retrying(job);
        show(job, if is_retrying { JobState::Retrying } else { state }, self.name.clone())
    }
}

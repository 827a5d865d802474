//! Leases ready jobs to workers.

use std::sync::Arc;

use super::leases::Lease;
use super::suspects::{SuspectPermit, is_suspect};
use crate::id::WorkerId;
use crate::job::Job;
use crate::limits;
use crate::queue::admission::length::Length;
use crate::queue::effect::QueueOutput;
use crate::queue::machine::{EffectsBuilder, JobSlot, Queue};
use crate::queue::waiting::window::WaitingJob;
use crate::time::Now;
use crate::wire::Token;

/// A job to deliver, with the token of its lease and the number of the attempt.
pub(super) type LeasedJob = (Arc<Job>, Token, u32);

impl Queue {
    /// Leases up to `max.jobs` jobs, and stops after the job that reaches `max.bytes` or
    /// [`limits::FETCH_BYTES_MAX`].
    pub(crate) fn fetch(&mut self, now: Now, worker: WorkerId, max: Length, fx: &mut EffectsBuilder) {
        self.waiting_workers.remove(&worker);
        if max.jobs == 0 {
            return;
        }
        self.parking.fetched(now.mono);
        let wanted = max.jobs.min(limits::WORKER_SLOTS_MAX.into()) as usize;
        let slots = wanted.min(self.limiter.room(now.mono, self.leases.count()));
        let abilities = self.ready.workers_mut().register(worker);
        let mut bytes_left = max.bytes.clamp(1, limits::FETCH_BYTES_MAX as u64);
        let mut jobs = Vec::with_capacity(slots.min(self.ready.hot()));
        let mut lease_batch = self.leases.next_token(self.config.epoch);
        if !self.is_delivery_suspended(now) {
            while bytes_left > 0 && jobs.len() < slots {
                let Some(entry) = self.pull_for(now, &abilities, fx) else { break };
                let place = entry.place;
                if entry.job.is_expired(now.wall) {
                    self.split_batch(fx);
                    self.end_expired(now, entry, fx);
                    self.ready.not_started(place);
                } else if let Some(key) = self.reruns.key_in_use(&entry.job) {
                    self.block(key, entry, fx);
                } else if self.reruns.follows_begun(&entry.job) {
                    self.delay_behind_begun(now, entry, fx);
                } else {
                    let permit = match is_suspect(&entry.job).then(|| self.suspects.admit(worker)) {
                        Some(None) => {
                            self.postpone(now, entry, fx);
                            continue;
                        }
                        permit => permit.flatten().map(Box::new),
                    };
                    self.ready.started(place, &entry.job);
                    if jobs.len().is_multiple_of(limits::LEASE_BATCH_JOBS_MAX) {
                        lease_batch = self.leases.next_token(self.config.epoch);
                    }
                    bytes_left = bytes_left.saturating_sub(entry.job.weight() as u64);
                    jobs.push(self.lease(now, worker, permit, entry, lease_batch));
                }
            }
        }
        for together in jobs.chunks(limits::LEASE_BATCH_JOBS_MAX) {
            self.lease_batches.record(now.wall, worker, together, self.record.no, &mut fx.writes);
        }
        self.limiter.started(now, jobs.len(), self.record.no, fx);
        let drained = bytes_left > 0 && jobs.len() < wanted;
        self.parking.was_dry = drained && jobs.len() < slots;
        if drained {
            self.ready.workers_mut().worker_waits(&worker);
            self.waiting_workers.add(worker);
        }
        fx.now(QueueOutput::Deliver { worker, jobs, drained });
    }

    /// Stops tracking a job that a fetch has pulled but does not start. The caller must give the job a new
    /// position.
    pub(crate) fn put_aside(&mut self, entry: &WaitingJob, fx: &mut EffectsBuilder) {
        self.split_batch(fx);
        self.ready.not_started(entry.place);
        self.expiries.unwatch(entry);
        self.slots.remove(&entry.job.id);
    }

    fn lease(
        &mut self,
        now: Now,
        worker: WorkerId,
        suspect: Option<Box<SuspectPermit>>,
        entry: WaitingJob,
        lease_batch: Token,
    ) -> LeasedJob {
        self.expiries.unwatch(&entry);
        if self.reruns.started(&entry.job) || entry.job.runs_at_most_once() {
            // Otherwise a crash or a full disk could lose the lease. A second job with the same key could
            // then start, or a job that must not run twice could start again.
            self.commits.hold_deliveries();
        }
        let token = self.leases.take_token(self.config.epoch);
        let attempt = entry.job.attempts() + 1;
        let lease = Lease {
            job: entry.job.clone(),
            place: entry.place,
            worker,
            token,
            attempt,
            started_at: now.wall,
            cancel: false,
            lease_batch: Some(lease_batch),
            has_own_record: false,
            reported: None,
            recovered: false,
            is_stopping: false,
            delay_reason: None,
            held_since: now.mono,
            suspect,
        };
        let no = self.leases.insert(lease, now.mono.plus_ms(self.config.lease_ms));
        self.slots.insert(entry.job.id, JobSlot::Running(no));
        (entry.job, token, attempt)
    }
}

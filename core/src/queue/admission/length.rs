//! Measures the length of a queue in jobs and payload bytes, and enforces both kinds of length limit.
//!
//! An operator's limits count all waiting jobs, and refuse new ones. The limits that an AMQP client declares
//! count only the ready jobs, and can drop the oldest.

use std::sync::Arc;

use super::unique::KeyChanges;
pub use crate::job::length::Length;
use crate::job::length::QueueLoad;
use crate::job::{JobSpec, JobState};
use crate::queue::effect::Refusal;
use crate::queue::ended::hooks;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::{EnqueueOutcome, LengthLimits, LengthView};
use crate::time::{Mono, Now};

/// The reason recorded for a job that [`Command::Trim`](crate::queue::Command::Trim) has dropped.
pub const OVER_LENGTH: &str = "dropped: the queue was over its length";

/// How many jobs a queue has dropped since the server started.
#[derive(Debug, Default)]
pub(crate) struct Drops {
    over_length: u64,
    pub(crate) expired_messages: u64,
}

impl Queue {
    /// Returns the number of jobs that the length limit has dropped since the server started, excluding dead
    /// letters.
    pub fn dropped_over_length(&self) -> u64 {
        self.drops.over_length
    }

    /// Returns the number of published messages that have expired since the server started, excluding dead
    /// letters.
    pub fn expired_messages(&self) -> u64 {
        self.drops.expired_messages
    }

    /// Returns the number and size of all ready jobs, in memory and in the store.
    pub fn length(&self) -> Length {
        Length { jobs: self.ready.count(), bytes: self.ready.size().payload }
    }

    /// Returns the length limits of the queue.
    pub fn length_limits(&self) -> LengthLimits {
        self.admission.limits
    }

    /// Returns the length limits and their usage. The caller fills in the number of refusals.
    pub fn length_view(&self) -> LengthView {
        LengthView::new(self.admission.limits, self.waiting_length())
    }

    /// Returns the length and demand of the queue, which decide how many messages of a stream it gets.
    pub fn load(&self, now: Now) -> QueueLoad {
        let LengthLimits { max_length, max_bytes } = self.admission.limits;
        let [jobs, bytes] = [max_length, max_bytes].map(|max| max.unwrap_or(u64::MAX));
        let is_asked = !self.waiting_workers.is_empty() || self.parking.has_run_dry(now.mono);
        let may_start =
            self.limiter.room(now.mono, self.leases.count()) > 0 && !self.is_delivery_suspended(now);
        let (ready, waiting) = (self.length(), self.waiting_length());
        QueueLoad { ready, waiting, waiting_max: Length { jobs, bytes }, is_starved: is_asked && may_start }
    }

    /// Returns when a worker or consumer of any port last asked for jobs, or `now` if one is waiting.
    pub fn fetched_at(&self, now: Now) -> Mono {
        if self.waiting_workers.is_empty() { self.parking.fetched_at() } else { now.mono }
    }

    /// Returns the number and size of the ready, scheduled and retrying jobs, in memory and in the store.
    fn waiting_length(&self) -> Length {
        self.length() + Length { jobs: self.timers.count(), bytes: self.timers.size().payload }
    }

    /// Checks that the queue has room for the jobs of an enqueue that are not duplicates, and for the
    /// payloads that replace those of waiting jobs.
    pub(crate) fn check_new_jobs(
        &self,
        jobs: &[JobSpec],
        answers: &[EnqueueOutcome],
        keys: &KeyChanges,
    ) -> Result<(), Refusal> {
        if self.admission.limits.is_empty() {
            return Ok(());
        }
        let new = jobs.iter().zip(answers).filter(|(_, answer)| !answer.duplicate);
        let grown = Length { jobs: 0, bytes: keys.grown_bytes.values().sum() };
        self.check_length(grown + new.map(|(job, _)| Length::of(job)).sum())
    }

    /// Checks that the waiting jobs may grow by `added`.
    pub(crate) fn check_length(&self, added: Length) -> Result<(), Refusal> {
        let used = self.waiting_length() + self.admission.reserved;
        let checked = self.admission.limits.check(&self.name, used, added);
        checked.map_err(|error| Refusal::OverLimit(Box::new(error)))
    }

    /// Drops ready jobs from the front until the queue is within `max`. If jobs must be loaded first,
    /// trimming continues when they arrive.
    pub(crate) fn trim(&mut self, now: Now, max: Length, fx: &mut EffectsBuilder) {
        while self.length().exceeds(max)
            && let Some(mut entry) = self.ready.pull_surplus()
        {
            self.ready.not_started(entry.place);
            self.split_batch(fx);
            let to_dead = self.admission.declared.has_dead_letters;
            if to_dead && !entry.job.is_dead_lettered() && entry.job.membership().is_none() {
                Arc::make_mut(&mut entry.job).meta_mut().envelope.is_dead_lettered = true;
            }
            self.drops.over_length += u64::from(!entry.job.is_dead_lettered());
            // A hook would take the place of its job, so that the queue would never get shorter.
            if self.ended.hooks.0.contains_key(&entry.job.kind) {
                hooks::skip(&mut entry.job);
            }
            self.end_waiting(now, entry, JobState::Cancelled, OVER_LENGTH.to_owned(), fx);
        }
        self.loads.set_trimming(self.length().exceeds(max).then_some(max));
    }
}

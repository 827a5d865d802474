//! Refuses new jobs at the length limits that an operator has set.
//!
//! These limits count all waiting jobs and never drop one. The limits that AMQP clients declare count only
//! ready jobs; see [`length`](super::length).

use super::effect::{Refusal, Reply};
use super::length::Length;
use super::machine::{EffectsBuilder, Queue};
use super::unique::KeyChanges;
use crate::id::RequestId;
use crate::job::JobSpec;
use crate::requests::{Enqueued, LengthLimits, LengthView};
use crate::store::keys;

/// The length limits of a queue.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    pub(super) limits: LengthLimits,
    /// Whether the next enqueue is exempt from the limits. The driver sets this for published messages. They
    /// were checked before they were routed, and may already have been confirmed to their publisher.
    pub(super) is_waived: bool,
}

impl Queue {
    /// Returns the length limits of the queue.
    #[must_use]
    pub fn length_limits(&self) -> LengthLimits {
        self.capacity.limits
    }

    /// Returns the length limits and their usage. The caller fills in the number of refusals.
    #[must_use]
    pub fn length_view(&self) -> LengthView {
        LengthView::new(self.capacity.limits, self.waiting_length())
    }

    /// Returns the number and size of the ready, scheduled and retrying jobs, in memory and in the store.
    fn waiting_length(&self) -> Length {
        self.length() + Length { jobs: self.timers.count(), bytes: self.timers.payload_bytes() }
    }

    pub(super) fn set_length_limits(
        &mut self,
        reply: RequestId,
        limits: LengthLimits,
        fx: &mut EffectsBuilder,
    ) {
        if limits != self.capacity.limits {
            let key = keys::length_limits_key(self.record.no);
            if limits.is_empty() {
                fx.delete(key);
            } else {
                // Serialising plain data cannot fail.
                fx.put(key, serde_json::to_vec(&limits).unwrap_or_default().into());
                fx.writes.push(keys::new_settings_marker());
            }
            self.capacity.limits = limits;
        }
        fx.reply(reply, Reply::Done(1));
    }

    /// Checks that the queue has room for the jobs of an enqueue that are not duplicates, and for the
    /// payloads that replace those of waiting jobs.
    pub(super) fn check_new_jobs(
        &self,
        jobs: &[JobSpec],
        answers: &[Enqueued],
        keys: &KeyChanges,
    ) -> Result<(), Refusal> {
        if self.capacity.limits.is_empty() || self.capacity.is_waived {
            return Ok(());
        }
        let new = jobs.iter().zip(answers).filter(|(_, answer)| !answer.duplicate);
        let grown = Length { jobs: 0, bytes: keys.grown_bytes.values().sum() };
        self.check_length(grown + new.map(|(job, _)| Length::of(job)).sum())
    }

    /// Checks that the waiting jobs may grow by `added`.
    pub(super) fn check_length(&self, added: Length) -> Result<(), Refusal> {
        let checked = self.capacity.limits.check(&self.name, self.waiting_length(), added);
        checked.map_err(|error| Refusal::OverLimit(Box::new(error)))
    }
}

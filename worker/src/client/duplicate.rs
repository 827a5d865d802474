//! Refuses an enqueue whose work would be lost if it counted as a duplicate.

use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::{Comparison, EnqueueOutcome, Enqueued};

use super::Client;
use crate::error::Error;
use crate::room;
use crate::steps::threads::is_in_blocking_work;

pub(super) fn has_unique_key(job: &JobSpec) -> bool {
    job.unique().is_some()
}

impl Client {
    /// A retry of a handler may compute another payload for the same idempotency key.
    fn is_in_handler(&self) -> bool {
        room::is_in_handler() || self.job.strong_count() > 0 || is_in_blocking_work()
    }

    /// Makes the server take a handler's row or message as a duplicate, whatever its payload is.
    pub(crate) fn allow_other_payload(client: Option<&Client>, job: &mut JobSpec) {
        if job.id.is_some_and(|id| id.is_derived())
            && client.map_or_else(room::is_in_handler, Client::is_in_handler)
        {
            job.meta_mut().envelope.payload_digest = Some("*".to_owned());
        }
    }

    /// Fails if the job's idempotency key belongs to a different job, or if the running job is the duplicate
    /// of a job with a unique key that its handler has enqueued.
    pub(super) fn check_duplicate(
        &self,
        has_unique_key: bool,
        outcome: EnqueueOutcome,
    ) -> Result<Enqueued, Error> {
        let EnqueueOutcome { id, duplicate, comparison } = outcome;
        let own =
            || self.job.upgrade().map(|job| job.delivery.id).or_else(|| Some(room::current_job()?.id()));
        if duplicate && has_unique_key && own() == Some(id) {
            let text = "the running job holds this unique key itself, so the new job would be dropped; use \
                        `unique_rerun`, `Unique::until_start` or another unique key";
            return Err(Error::Invalid(text.to_owned()));
        }
        match comparison.filter(|_| id.is_derived()) {
            Some(Comparison { other_kind: Some(other_kind), .. }) => {
                Err(Error::IdempotencyKeyReused { id, other_kind })
            }
            Some(Comparison { other_payload: true, .. }) if self.is_in_handler() => {
                tracing::warn!(%id, "the idempotency key belongs to a job with another payload; keeping that job");
                Ok(Enqueued { id, duplicate })
            }
            Some(Comparison { other_payload: true, .. }) => Err(Error::OtherPayload { id }),
            _ => Ok(Enqueued { id, duplicate }),
        }
    }
}
